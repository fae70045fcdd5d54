//! Keeps the list of groups in the node's view in step with the local replicas.
//!
//! Servers route by that list, and use it to decide which groups a keyspace command covers.

use raft_core::{GroupId, NodeId, Storage};

use super::Membership;
use crate::api::view::GroupSpec;
use crate::plant::Plant;
use crate::shard::Context;
use crate::shard::repair::Repair;

impl Membership {
    /// Updates the view from the local replica of a group, or from its absence. It runs whenever a
    /// replica is added or destroyed, or its configuration changes.
    pub(in crate::shard) fn publish_group(
        &self,
        ctx: &Context<impl Storage>,
        repair: &Repair,
        group: GroupId,
    ) {
        if Plant::RebuildNotPublished.is_enabled() && repair.is_rebuilding(group) {
            return;
        }
        let listed = ctx.view.with_group(group, GroupSpec::clone);
        if listed.as_ref().is_some_and(|listed| listed.id > group) {
            return;
        }
        let listed = listed.filter(|listed| listed.id == group).map(|listed| listed.replicas);
        let inactive = self.inactive.get(&group);
        let replicas = match ctx.voters(group) {
            // The configuration is unknown, but not whether this node has a member's replica.
            [] => {
                let initial = inactive.map(|inactive| inactive.origin.voters.clone());
                let Some(mut replicas) = listed.or(initial) else { return };
                replicas.retain(|node| *node != ctx.node);
                replicas.extend(inactive.filter(|inactive| inactive.is_member).map(|_| ctx.node));
                replicas
            }
            voters => voters.to_vec(),
        };
        ctx.view.note_group(GroupSpec { id: group, replicas });
    }
}

impl<S: Storage> Context<S> {
    /// Records the leader of a group whose replica is missing here. A leader announces its group
    /// only to non-voters, so this may be all that the node learns of it.
    pub(super) fn publish_leader(&self, group: GroupId, leader: NodeId) {
        let is_listed = self.view.with_group(group, |listed| listed.id >= group) == Some(true);
        if !is_listed && self.may_hold(group) && !Plant::RebuildNotPublished.is_enabled() {
            self.view.note_group(GroupSpec { id: group, replicas: vec![leader] });
        }
        self.view.note_leader(group, Some(leader));
    }
}
