//! Decides whether a request is submitted here, redirected or parked.

use raft_core::{GroupId, Storage, Tick};

use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Submits a request if this node leads, redirects it if another node does, and parks it
    /// otherwise. `until` is the deadline of a request that was parked before.
    pub(in crate::shard) fn route(
        &mut self,
        group: GroupId,
        op: Op,
        to: ReplyTo,
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        let Some((op, to)) = self.deferred.pass(group, op, to) else { return };
        let node = self.ctx.node;
        let is_held = self.evaluations.holds_back(group, &op);
        let is_staging = self.staged.contains(group);
        let Some(replica) = self.ctx.replicas.get(group) else {
            return self.reject(group, to, RequestError::UnknownGroup(group), io);
        };
        let (leading, leader) = (replica.leading, replica.leader);
        if replica.stopped {
            let elsewhere = leader.filter(|leader| self.ctx.view.is_connected(*leader));
            let error = match elsewhere {
                Some(leader) => RequestError::NotLeader { leader },
                None if self.adoptions.expects_part(&self.ctx, group)
                    && !matches!(op, Op::ReadHere(_)) =>
                {
                    return self.park(group, op, to, until, io);
                }
                None if self.is_starting(group) => RequestError::Replaying,
                None => RequestError::Stopped,
            };
            return self.reject(group, to, error, io);
        }
        if let Op::ReadHere(query) = op {
            return self.serve_stale_read(group, query, to, io);
        }
        // A request with a deadline was counted before it was parked.
        if leading && until.is_none() {
            self.leadership.count_request(group);
        }
        match (leading, leader) {
            (true, _) if replica.is_catching_up() => self.park(group, op, to, until, io),
            // Preserve order: an earlier write of this caller may be parked.
            (true, _) if !replica.parked.is_empty() && (is_held || to.follows_writes()) => {
                self.park(group, op, to, until, io);
            }
            (true, _) if is_staging && (matches!(op, Op::Write(_)) || to.follows_writes()) => {
                self.park(group, op, to, until, io);
            }
            (true, _) => self.submit(group, op, None, to, until, io),
            // An unreachable leader is about to be replaced, so park the request rather than
            // redirect the client to it.
            (false, Some(leader)) if leader != node && self.ctx.view.is_connected(leader) => {
                self.reject(group, to, RequestError::NotLeader { leader }, io);
            }
            (false, _) => self.park(group, op, to, until, io),
        }
    }
}
