//! Serves the requests for one node's replica of a group, whatever its role.

use raft_core::{GroupId, Storage};

use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::shard_request::{ReplicaOp, ReplicaRequest};
use crate::shard::forward::Requester;
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    #[cold]
    pub(super) fn replica_request(
        &mut self,
        address: GroupId,
        request: ReplicaRequest,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if self.ctx.failed {
            return self.reply(to, Err(RequestError::Stopped), io);
        }
        if request.node != self.ctx.node {
            let to = Requester::Caller(to);
            return self.relay(request.node, address, request.encode(), to, RequestError::LOST, io);
        }
        let group = self.ctx.resolve(request.group);
        let Some(replica) = self.ctx.replicas.get(group) else {
            return self.reply(to, Err(RequestError::UnknownGroup(group)), io);
        };
        match request.op {
            // A redirect would have another replica answer.
            ReplicaOp::Read(_) if replica.stopped => self.reply(to, Err(RequestError::Stopped), io),
            ReplicaOp::Read(query) => self.route(group, Op::ReadHere(query), to, None, io),
            ReplicaOp::Suspect(cause) => {
                if !replica.stopped && self.ctx.is_on_disk {
                    self.disk.suspect_machine(&self.ctx, group, &String::from_utf8_lossy(&cause));
                }
                self.reply(to, Ok(Default::default()), io);
            }
            ReplicaOp::Rebuild(cause) => {
                let outcome = self.stop_for_rebuild(group, &String::from_utf8_lossy(&cause), io);
                self.reply(to, outcome.map(|()| Default::default()), io);
            }
        }
    }
}
