//! Detects groups that cannot commit because their followers' disks are full, so that the leader
//! refuses further writes with that cause instead of leaving them without a reply.
//!
//! A peer with a full disk announces itself as draining. So does one that shuts down, but that one
//! still acknowledges entries.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, NodeId, Storage, Tick};

use super::Shard;

/// Empty while no peer is draining.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// When `draining` was last updated.
    updated: Tick,
    draining: Vec<NodeId>,
    /// The groups whose uncommitted entries need a draining peer: their commit index, and the time
    /// at which they count as stalled if it is still the same.
    waiting: BTreeMap<GroupId, (Index, Tick)>,
}

impl<S: Storage> Shard<S> {
    /// Whether a group that this shard leads has waited for draining peers for an election timeout.
    #[inline]
    pub(super) fn waits_for_full_disks(&mut self, group: GroupId) -> bool {
        if self.stalls.updated != self.now {
            self.stalls.updated = self.now;
            self.stalls.draining = self.balance.draining_peers().collect();
            if self.stalls.draining.is_empty() {
                self.stalls.waiting.clear();
            }
        }
        !self.stalls.draining.is_empty() && self.is_stalled(group)
    }

    #[cold]
    fn is_stalled(&mut self, group: GroupId) -> bool {
        let Some(core) = self.raft.replica(group) else { return false };
        let is_draining = |node: &NodeId| self.stalls.draining.contains(node);
        let is_silent = |node: &NodeId| core.peers().any(|peer| peer.id == *node && !peer.active);
        let is_blocked = |voters: &Vec<NodeId>| {
            let out = voters.iter().filter(|node| is_draining(node) || is_silent(node)).count();
            voters.iter().any(is_draining) && 2 * out >= voters.len()
        };
        let (conf, commit) = (core.conf(), core.commit());
        let needs_draining = is_blocked(&conf.voters) || is_blocked(&conf.voters_outgoing);
        if !needs_draining || commit == core.status().last.index {
            self.stalls.waiting.remove(&group);
            return false;
        }
        let fresh = (commit, self.after_timeouts(1));
        let waiting = self.stalls.waiting.entry(group).or_insert(fresh);
        if waiting.0 != commit {
            *waiting = fresh;
        }
        waiting.1 <= self.now
    }
}
