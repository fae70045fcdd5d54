//! Gives a replica to a voter that has missed the creation of its group.
//!
//! The other voters record an *invitation*, and send it on every new connection until the node
//! confirms that it has a replica. An invitation may be old, and the node may have lost a replica
//! since. So it only permits a [rebuild](super::rebuild), which is safe in any case. A
//! [late start](super::late_start) needs more evidence.

use std::collections::BTreeSet;

use raft_core::{GroupId, Index, NodeId, Storage};

use super::Repair;
use super::wire::RepairMessage;
use crate::api::request::RequestError;
use crate::shard::membership::Membership;
use crate::shard::membership::annotations::Annotation;
use crate::shard::{Context, Effects, Shard};

impl Repair {
    pub(super) fn send_invitations(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        peer: NodeId,
    ) {
        for group in Vec::from_iter(membership.annotations().groups_inviting(peer)) {
            self.send_invitation(ctx, membership, group, peer);
        }
    }

    fn send_invitation(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
        node: NodeId,
    ) {
        self.send(node, RepairMessage::Invitation(group));
        self.offer_late_start(ctx, membership, group, node);
    }

    pub(super) fn receive_invitation(
        &mut self,
        ctx: &Context<impl Storage>,
        from: NodeId,
        group: GroupId,
    ) {
        match ctx.replicas.get(group) {
            // Only then is the replica's record certainly durable.
            Some(replica) if replica.applied.index > Index(0) => {
                self.send(from, RepairMessage::HasReplica(group));
            }
            // The sender may have missed the destruction of the group.
            None if ctx.may_hold(group) && ctx.first_live_generation(group) <= group => {
                let latest = self.invitations.entry(group.number()).or_insert(group);
                *latest = group.max(*latest);
            }
            _ => {}
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Records and sends invitations to a group that has a replica here.
    pub(in crate::shard) fn invite(
        &mut self,
        group: GroupId,
        nodes: &[NodeId],
        io: &mut impl Effects,
    ) -> Result<(), RequestError> {
        self.ctx.replicas.get(group).ok_or(RequestError::UnknownGroup(group))?;
        let known = self.membership.annotations().invitees(group);
        let is_peer =
            |node: &NodeId| *node != self.ctx.node && self.ctx.view.node_spec(*node).is_some();
        let all = BTreeSet::from_iter(known.iter().chain(nodes).copied().filter(is_peer));
        self.set_invitees(group, Vec::from_iter(all), io);
        self.record_invited_runs(group, io);
        nodes.iter().for_each(|node| {
            self.repair.send_invitation(&self.ctx, &self.membership, group, *node)
        });
        Ok(())
    }

    fn set_invitees(&mut self, group: GroupId, nodes: Vec<NodeId>, io: &mut impl Effects) {
        if nodes != self.membership.annotations().invitees(group) && !self.ctx.failed {
            self.annotate(group, Annotation::Invites(nodes), io);
        }
    }

    pub(super) fn end_invitation(&mut self, node: NodeId, group: GroupId, io: &mut impl Effects) {
        let mut nodes = self.membership.annotations().invitees(group).to_vec();
        nodes.retain(|other| *other != node);
        self.set_invitees(group, nodes, io);
    }
}
