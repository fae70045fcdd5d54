//! Splits a group in place. See decision 0168.
//!
//! - `propose`: the parent's leader logs the split.
//! - `handover`: each replica of the parent offers the detached part to the child on its node.
//! - `adoption`: the child's replica makes that part durable, and starts from it.
//! - `reservation`: a child whose caller has disappeared cancels the split.
//!
//! Handovers are not durable. After a restart, the parent's state leads to the same offers again.

mod adoption;
mod handover;
mod propose;
mod reservation;

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Storage};

pub(super) use self::adoption::Adoptions;
pub(super) use self::handover::Handovers;
use self::propose::{check_split_support, deciding_entry, splits_of};
pub(super) use self::reservation::Reservations;
use super::mail::MailPacket;
use super::seeding::NOT_NOW;
use super::{Context, Effects, Shard};
use crate::api::cut::address_on;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::api::seeding::{SeedingOp, SeedingRequest};
use crate::api::splits::request::SplitOp;

/// The reply to an offer if the child has adopted the part, or never will.
const PART_UNNEEDED: &[u8] = &[1];
/// The reply if the child still waits for a state, but has found no part.
const PART_MISSING: &[u8] = &[0];
/// The reply to [`SplitOp::Confirm`].
const CONFIRMED: &[u8] = &[2];
/// Begins the reply to [`SplitOp::Confirm`] of a node without a reserved replica. Its ID follows.
const NOT_RESERVED: u8 = 3;
/// The reply to an offer if the child has no replica on this node yet.
const NO_CHILD: &[u8] = &[4];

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
                let outcome =
                    check_split_support(&self.ctx, &self.disk, group).map(|()| Bytes::new());
                self.reply(to, outcome, io);
            }
            SplitOp::Query(child) => {
                let entry =
                    splits_of(&self.ctx, &self.disk, group).map(|splits| splits.query_entry(child));
                self.propose_split_entry(group, entry, to, io);
            }
            SplitOp::Reserve { parent, seed } => {
                match self.reserve_child(parent, group, seed, io) {
                    Ok(()) if self.ctx.failed => self.reply(to, Err(RequestError::LOST), io),
                    Ok(()) => self.reply_when_durable(to, Ok(Bytes::new()), io),
                    Err(why) => self.reply(to, Err(RequestError::Refused(why)), io),
                }
            }
            SplitOp::Propose { child, seed, argument } => {
                let entry = deciding_entry(&self.ctx, &self.disk, group, child, &seed, &argument);
                self.propose_split_entry(group, entry, to, io);
            }
            SplitOp::Cancel { child, fingerprint } => {
                let entry = splits_of(&self.ctx, &self.disk, group)
                    .map(|it| it.refusal_entry(child, fingerprint));
                self.propose_split_entry(group, entry, to, io);
            }
            SplitOp::Confirm { split, fingerprint } => {
                let seed = self.membership.annotations().seed(group);
                let outcome = if self.ctx.is_independent(group, split) {
                    Ok(Bytes::from_static(CONFIRMED))
                } else if seed.is_some_and(|seed| seed.fingerprint == fingerprint) {
                    Err(NOT_NOW)
                } else {
                    Ok([NOT_RESERVED].into_iter().chain(self.ctx.node.0.to_le_bytes()).collect())
                };
                self.reply(to, outcome, io);
            }
            SplitOp::Offer(offer) => {
                let outcome = self.receive_offer(group, offer).map(Bytes::from_static);
                self.reply(to, outcome, io);
            }
        }
    }
}

impl<S: Storage> Context<S> {
    fn split_packet(&self, ticket: u64, node: NodeId, group: GroupId, op: SplitOp) -> MailPacket {
        let command = SeedingRequest { node, group, op: SeedingOp::Split(op) }.encode();
        MailPacket { ticket, group: address_on(node, group, &self.view), command }
    }
}
