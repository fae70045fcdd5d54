//! The leaders that an embedder prefers. Any other leader of such a group transfers it there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use net::health::Monitor;
use raft_core::{GroupId, NodeId, Storage, Tick};

use super::Leadership;
use crate::shard::{Context, Shard};

/// Maximum transfers per election timeout.
const TRANSFERS_MAX: usize = 256;

/// The settings of a node for the placement of leaders.
#[derive(Clone, Default)]
pub(crate) struct LeaderPolicy {
    pub(crate) is_balancing_off: bool,
    pub(crate) preferred: Option<Arc<dyn Fn(GroupId) -> Option<NodeId> + Send + Sync>>,
}

#[derive(Debug, Default)]
pub(in crate::shard) struct Preferences {
    policy: LeaderPolicy,
    /// The groups that this shard may lead although they prefer another voter, by that voter.
    misplaced: BTreeMap<NodeId, BTreeSet<GroupId>>,
    next_round: Tick,
}

impl Preferences {
    pub(in crate::shard) fn of(&self, group: GroupId) -> Option<NodeId> {
        self.policy.preferred.as_ref()?(group)
    }

    pub(super) fn allows_balancing(&self) -> bool {
        !self.policy.is_balancing_off
    }

    /// Call it when the node `own` has won an election, or leads a group whose members change.
    pub(in crate::shard) fn note_leader(&mut self, group: GroupId, own: NodeId) {
        if let Some(preferred) = self.of(group).filter(|preferred| *preferred != own) {
            self.misplaced.entry(preferred).or_default().insert(group);
        }
    }

    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        (!self.misplaced.is_empty()).then_some(self.next_round)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.misplaced.retain(|_, groups| {
            groups.remove(&group);
            !groups.is_empty()
        });
    }
}

impl std::fmt::Debug for LeaderPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaderPolicy")
            .field("is_balancing_off", &self.is_balancing_off)
            .finish_non_exhaustive()
    }
}

impl Leadership {
    /// Transfers the groups whose preferred node is ready to lead them.
    pub(super) fn transfer_to_preferred(
        &mut self,
        ctx: &mut Context<impl Storage>,
        monitor: &Monitor,
    ) {
        if self.preferences.next_deadline().is_none_or(|at| ctx.now < at) {
            return;
        }
        self.preferences.next_round = ctx.after_timeouts(1);
        let (mut misplaced, mut transfers) = (std::mem::take(&mut self.preferences.misplaced), 0);
        // The groups of a node that is down cost nothing.
        for (&to, groups) in &mut misplaced {
            if !ctx.view.is_connected(to) {
                continue;
            }
            groups.retain(|&group| {
                let leads = ctx.replicas.get(group).is_some_and(|replica| replica.leading);
                let is_wanted = leads && self.preferences.of(group) == Some(to);
                let can_lead = self.successors(ctx, group).any(|it| it == to);
                let is_ready = is_wanted && can_lead && self.accepts(monitor, to, group);
                let is_busy = ctx.is_transferring(group) || ctx.is_sending_snapshot(group);
                if is_ready && transfers < TRANSFERS_MAX && !is_busy {
                    transfers += usize::from(ctx.raft.transfer_leader(group, to).is_ok());
                }
                is_wanted && ctx.voters(group).contains(&to)
            });
        }
        misplaced.retain(|_, groups| !groups.is_empty());
        self.preferences.misplaced = misplaced;
    }
}

impl<S: Storage> Shard<S> {
    pub(crate) fn set_leader_policy(&mut self, policy: LeaderPolicy) {
        self.leadership.preferences.policy = policy;
    }
}
