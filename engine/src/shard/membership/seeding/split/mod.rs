//! Splits a group in place. See decision 0168.
//!
//! - `propose`: the parent's leader logs the split.
//! - `handover`: each replica of the parent offers the detached part to the child on its node.
//! - `adoption`: the child's replica makes that part durable, and starts from it.
//!
//! Nothing here is durable. After a restart, the parent's state leads to the same offers again.

mod adoption;
mod handover;
mod propose;

use bytes::Bytes;
use raft_core::{GroupId, Storage};

pub(super) use self::adoption::Children;
pub(super) use self::handover::Parents;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::api::splits::request::SplitOp;
use crate::shard::{Effects, Shard};

/// The reply to an offer if the child has adopted the part, or never will.
const PART_UNNEEDED: &[u8] = &[1];
/// The reply if the child still waits for a state, but has found no part.
const PART_MISSING: &[u8] = &[0];

impl<S: Storage> Shard<S> {
    pub(super) fn split_request(
        &mut self,
        group: GroupId,
        op: SplitOp,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        match op {
            SplitOp::Check => {
                let outcome = self.check_split_support(group).map(|()| Bytes::new());
                self.reply(to, outcome, io);
            }
            SplitOp::Query(child) => {
                let entry = self.splits_of(group).map(|splits| splits.query_entry(child));
                self.propose_split_entry(group, entry, to, io);
            }
            SplitOp::Reserve(seed) => match self.reserve_child(group, seed, io) {
                Ok(()) if self.failed => self.reply(to, Err(RequestError::LOST), io),
                Ok(()) => self.reply_when_durable(to, Ok(Bytes::new()), io),
                Err(why) => self.reply(to, Err(RequestError::Refused(why)), io),
            },
            SplitOp::Propose { child, seed, argument } => {
                let entry = self.deciding_entry(group, child, &seed, &argument);
                self.propose_split_entry(group, entry, to, io);
            }
            SplitOp::Offer(offer) => {
                let outcome = self.receive_offer(group, offer).map(Bytes::from_static);
                self.reply(to, outcome, io);
            }
        }
    }

    /// Call it when a replica is replaced or removed. Its handovers continue.
    pub(in crate::shard) fn forget_splits(&mut self, group: GroupId) {
        self.membership.seeding.parents.forget(group);
        self.membership.seeding.children.forget(group);
    }
}
