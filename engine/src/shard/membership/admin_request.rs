//! Relays administrative operations to other nodes, and checks membership changes.

use std::collections::BTreeSet;

use raft_core::{ConfChange, ConfStep, GroupId, NodeId, Storage};

use crate::api::admin::AdminOp;
use crate::api::admin_step::UnsafeChange;
use crate::api::admin_wire::AdminRequest;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::forward::Requester;
use crate::shard::{Context, Effects, Shard};

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn admin_request(
        &mut self,
        address: GroupId,
        request: AdminRequest,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let AdminRequest { node, group, is_checked, .. } = request;
        if self.ctx.failed || self.ctx.view.shard_of(group) != self.ctx.index {
            return self.reply(to, Err(RequestError::Stopped), io);
        }
        if node != self.ctx.node {
            let to = Requester::Caller(to);
            return self.relay(node, address, request.encode(), to, RequestError::LOST, io);
        }
        let refusal = match &request.op {
            AdminOp::Change { change, .. } if is_checked => {
                check_change(&self.ctx, self.ctx.resolve(group), change)
            }
            _ => None,
        };
        match refusal {
            Some(refusal) => self.reply(to, Ok(refusal.encode()), io),
            None => self.admin(group, request.op, to, io),
        }
    }
}

/// Returns why a change is unsafe. Raft refuses those that are invalid, or sent to a follower.
fn check_change(
    ctx: &Context<impl Storage>,
    group: GroupId,
    change: &ConfChange,
) -> Option<UnsafeChange> {
    let core = ctx.raft.replica(group).filter(|core| core.status().established)?;
    let ConfChange::Steps { steps, .. } = change else { return None };
    let mut voters = BTreeSet::from_iter(core.conf().voters.iter().copied());
    for step in steps {
        let node = step.node();
        if !matches!(step, ConfStep::Remove(_)) && ctx.view.node_spec(node).is_none() {
            return Some(UnsafeChange::UnknownNode(node));
        }
        match step {
            ConfStep::AddVoter(_) => voters.insert(node),
            ConfStep::AddLearner(_) | ConfStep::Remove(_) => voters.remove(&node),
        };
    }
    let is_down = |node: &&NodeId| {
        let is_silent = core.peers().any(|peer| peer.id == **node && !peer.active);
        **node != ctx.node && (is_silent || !ctx.view.is_connected(**node))
    };
    let down = Vec::from_iter(voters.iter().filter(is_down).copied());
    down.first().filter(|_| 2 * down.len() >= voters.len()).copied().map(UnsafeChange::NoQuorum)
}
