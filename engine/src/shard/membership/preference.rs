//! The leaders that an embedder prefers. Any other leader of such a group transfers it there.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_core::{GroupId, NodeId, Storage, Tick};

use crate::shard::Shard;

/// Maximum transfers per election timeout.
const TRANSFERS_MAX: usize = 256;

/// The settings of a node for the placement of leaders.
#[derive(Clone, Default)]
pub(crate) struct LeaderPolicy {
    pub(crate) is_balancing_off: bool,
    pub(crate) preferred: Option<Arc<dyn Fn(GroupId) -> Option<NodeId> + Send + Sync>>,
}

#[derive(Default)]
pub(in crate::shard) struct Preferences {
    policy: LeaderPolicy,
    /// The groups that this shard may lead although they prefer another node.
    misplaced: BTreeSet<GroupId>,
    next_round: Tick,
}

impl Preferences {
    pub(super) fn of(&self, group: GroupId) -> Option<NodeId> {
        self.policy.preferred.as_ref()?(group)
    }

    pub(super) fn allows_balancing(&self) -> bool {
        !self.policy.is_balancing_off
    }

    /// Call it when the node `own` has won an election.
    pub(in crate::shard) fn note_leader(&mut self, group: GroupId, own: NodeId) {
        if self.of(group).is_some_and(|preferred| preferred != own) {
            self.misplaced.insert(group);
        }
    }

    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        (!self.misplaced.is_empty()).then_some(self.next_round)
    }
}

impl<S: Storage> Shard<S> {
    pub(crate) fn set_leader_policy(&mut self, policy: LeaderPolicy) {
        self.preferences.policy = policy;
    }

    /// Transfers the groups whose preferred node is ready to lead them.
    pub(super) fn transfer_to_preferred(&mut self) {
        if self.preferences.next_deadline().is_none_or(|at| self.now < at) {
            return;
        }
        self.preferences.next_round = self.after_timeouts(1);
        let (mut misplaced, mut transfers) = (std::mem::take(&mut self.preferences.misplaced), 0);
        misplaced.retain(|&group| {
            let leads = self.replicas.get(group).is_some_and(|replica| replica.leading);
            let Some(to) = self.preferences.of(group).filter(|to| leads && *to != self.node) else {
                return false;
            };
            let is_ready =
                self.balance.accepts(to, group) && self.successors(group).any(|it| it == to);
            if is_ready && transfers < TRANSFERS_MAX && !self.is_transferring(group) {
                transfers += usize::from(self.raft.transfer_leader(group, to).is_ok());
            }
            true
        });
        self.preferences.misplaced = misplaced;
    }
}
