//! Relays a request for a shard address to that shard of one given node.
//!
//! Unlike a forwarded request, it is sent once and has no order relative to others.

use std::collections::BTreeMap;

use bytes::Bytes;
use multi_raft::PeerShard;
use raft_core::{GroupId, NodeId, Storage, Tick};

use super::large_replies::reads_cut_data;
use super::wire::{Body, Record};
use crate::api::protocol::PipelineId;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, Outcome, RequestError};
use crate::shard::{Effects, Shard};

/// How long a reply may take, in election timeouts.
const REPLY_TIMEOUTS: u64 = 2;
/// How often that time starts again for the data of a cut, while other large replies arrive.
const EXTENSIONS_MAX: u8 = 15;

/// Who gets the outcome of a relayed request.
#[derive(Debug)]
pub(in crate::shard) enum Requester {
    Caller(ReplyTo),
    /// The reads of this group that wait for a read index.
    FollowerReads(GroupId),
}

#[derive(Debug)]
struct Relayed {
    node: NodeId,
    address: GroupId,
    deadline: Tick,
    extensions_left: u8,
    to: Requester,
    /// The outcome if no reply arrives.
    if_lost: RequestError,
}

/// The relayed requests that have no outcome yet, by ID.
#[derive(Debug, Default)]
pub(super) struct Relays {
    pending: BTreeMap<u64, Relayed>,
    last_id: u64,
}

impl Relays {
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        if self.pending.is_empty() {
            return None;
        }
        self.pending.values().map(|relayed| relayed.deadline).min()
    }

    pub(super) fn peer_lost(&mut self, lost: PeerShard) {
        for relayed in self.pending.values_mut().filter(|it| lost.serves(it.node, it.address)) {
            (relayed.deadline, relayed.extensions_left) = (Tick(0), 0);
        }
    }
}

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn relay(
        &mut self,
        node: NodeId,
        address: GroupId,
        request: Bytes,
        to: Requester,
        if_lost: RequestError,
        io: &mut impl Effects,
    ) {
        let (id, deadline) =
            (self.forwarding.relays.last_id + 1, self.ctx.after_timeouts(REPLY_TIMEOUTS));
        // A request makes one hop.
        let has_hopped = matches!(to, Requester::Caller(ReplyTo::Forwarded(_)));
        let link = self.forwarding.link_to(node, address).filter(|_| !has_hopped);
        let Some(link) = link.filter(|link| !link.is_congested()) else {
            return self.reply_relayed(to, Err(RequestError::Stopped), io);
        };
        let op = Op::Read(request);
        let extensions_left = if reads_cut_data(address, &op) { EXTENSIONS_MAX } else { 0 };
        let body = Body::Request { op, pipeline: PipelineId::FIRST, follows: false };
        Record { group: address, id, body }.encode(&mut link.output);
        self.forwarding.relays.last_id = id;
        let relayed = Relayed { node, address, deadline, extensions_left, to, if_lost };
        self.forwarding.relays.pending.insert(id, relayed);
    }

    pub(super) fn finish_relay(&mut self, id: u64, outcome: Outcome, io: &mut impl Effects) {
        if let Some(Relayed { to, .. }) = self.forwarding.relays.pending.remove(&id) {
            self.reply_relayed(to, outcome, io);
        }
    }

    fn reply_relayed(&mut self, to: Requester, outcome: Outcome, io: &mut impl Effects) {
        match to {
            Requester::Caller(to) => self.reply(to, outcome, io),
            Requester::FollowerReads(group) => self.receive_read_index(group, &outcome, io),
        }
    }

    /// Fails or extends the relayed requests whose deadline is not after `now`.
    pub(super) fn expire_relays(&mut self, now: Tick, io: &mut impl Effects) {
        let due = self.forwarding.relays.pending.iter().filter(|(_, it)| it.deadline <= now);
        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            let Some(mut late) = self.forwarding.relays.pending.remove(&id) else { continue };
            if late.extensions_left > 0
                && self.forwarding.backlog_until(late.node, late.address) > now
            {
                late.extensions_left -= 1;
                late.deadline = self.ctx.after_timeouts(REPLY_TIMEOUTS);
                self.forwarding.relays.pending.insert(id, late);
            } else {
                self.reply_relayed(late.to, Err(late.if_lost), io);
            }
        }
    }
}
