//! Dispatches the requests that are addressed to a shard instead of a group.

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Storage};

use crate::api::cut::CutRequest;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::shard_request::ShardRequest;
use crate::shard::forward::Requester;
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    #[inline(never)]
    pub(super) fn addressed_request(
        &mut self,
        address: GroupId,
        op: Op,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let (Op::Read(bytes) | Op::Write(bytes)) = op else {
            return self.reply(to, Err(RequestError::UnknownGroup(address)), io);
        };
        let is_served = |request| !self.ctx.failed || matches!(request, CutRequest::Health);
        let (node, request) = match ShardRequest::decode(&bytes) {
            Some(ShardRequest::Admin(request)) => {
                return self.admin_request(address, request, to, io);
            }
            Some(ShardRequest::FollowerRead { group, query }) => {
                return self.queue_follower_read(group, query, to, io);
            }
            Some(ShardRequest::Seeding(request)) => {
                return self.seeding_request(address, request, to, io);
            }
            Some(ShardRequest::Replica(request)) => {
                return self.replica_request(address, request, to, io);
            }
            Some(ShardRequest::Cut { node, request }) if is_served(request) => (node, request),
            Some(ShardRequest::Cut { .. }) | None => {
                return self.reply(to, Err(RequestError::UnknownGroup(address)), io);
            }
        };
        if node != self.ctx.node && node != NodeId(0) {
            if self.ctx.failed {
                return self.reply(to, Err(RequestError::Stopped), io);
            }
            // A node that is computing a digest may reply late.
            let may_be_slow = matches!(request, CutRequest::Digest { .. });
            let if_lost = if may_be_slow { RequestError::LOST } else { RequestError::Stopped };
            return self.relay(node, address, bytes, Requester::Caller(to), if_lost, io);
        }
        let outcome = match request {
            CutRequest::Take(options) => return self.cuts.queue_cut(options, to),
            CutRequest::Pause { cut, ticks } => return self.pause(cut, ticks, to, io),
            CutRequest::Part { group, snapshot, offset, bytes } => {
                return self.read_snapshot(group, snapshot, offset, bytes, to, io);
            }
            CutRequest::ReadIndex { group } => return self.serve_read_index(group, to, io),
            CutRequest::Digest { group, index } => self.poll_digest(group, index),
            CutRequest::PinAll { cut, keep } => {
                self.cuts.pin_everywhere(&self.ctx, cut, keep);
                Ok(Bytes::new())
            }
            CutRequest::Pin { cut, keep } => {
                self.cuts.renew_pin(&self.ctx, cut, keep);
                Ok(Bytes::new())
            }
            CutRequest::Health => Ok(self.health().encode()),
            CutRequest::Probe => Ok(self.report_replicas(|replica| Some(replica.applied))),
            CutRequest::Resume { cut } => self.resume(cut, io).ok_or(RequestError::NoLeader),
            CutRequest::Base { group, .. } | CutRequest::Entries { group, .. }
                if self.membership.is_sealed(group) =>
            {
                Err(RequestError::Stopped)
            }
            CutRequest::Base { group, last } => self.export_base(group, last, io),
            CutRequest::Entries { group, first, last, bytes } => {
                self.ctx.export_log(group, first, last, bytes, io)
            }
        };
        self.reply(to, outcome, io);
    }
}
