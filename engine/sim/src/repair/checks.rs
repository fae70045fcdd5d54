//! The invariants of repair.

use raft_core::{GroupId, LogId, NodeId, RaftCore, Role};

use super::Repair;
use crate::cluster::Cluster;
use crate::disk::GroupStorage;
use crate::oracle::{CheckResult, Observation};

impl Repair {
    /// Whether a node has a reason to stop its replica of a group.
    pub(crate) fn may_stop(&self, node: usize, group: GroupId) -> bool {
        let running = self.nodes.get(node).and_then(|state| state.running.as_ref());
        self.tainted.contains(&(node, group))
            || self.suspect.contains(&(node, group))
            || running.is_some_and(|run| run.is_rolled_back())
    }

    /// Whether a node has lost its replica of a group, and has not rebuilt it yet.
    pub(crate) fn is_missing(&self, node: usize, group: GroupId) -> bool {
        self.missing.contains(&(node, group))
    }

    /// A replica that has lost data neither votes nor acknowledges until it is replaced.
    pub(crate) fn observe(&mut self, node: usize, observation: &Observation) -> CheckResult {
        match observation {
            Observation::Tombstoned { group } => {
                self.tainted.remove(&(node, *group));
            }
            // The catalogue also rewrites the record of a tainted replica that still exists.
            Observation::Seeded { group } => {
                let replica = (node, *group);
                if self.forgotten.contains(&replica) && !self.tainted.contains(&replica) {
                    return Err(format!(
                        "Lost Replicas Are Silent: node {} is seeded for group {group} again, \
                         after it has lost a replica that took part",
                        node + 1
                    ));
                }
            }
            // Asking for votes is harmless, and precedes the check of the peers' replies.
            Observation::Voted { candidate, .. } if candidate.0 == node as u64 + 1 => {}
            Observation::Voted { group, .. } | Observation::Acked { group, .. } => {
                if self.tainted.contains(&(node, *group)) {
                    return Err(format!(
                        "Lost Replicas Are Silent: node {} took part in group {group} with a \
                         replica that has lost data: {observation:?}",
                        node + 1
                    ));
                }
                self.active.insert((node, *group));
                self.suspect.remove(&(node, *group));
                self.counts.rebuilt += u64::from(self.missing.remove(&(node, *group)));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Cluster {
    /// Call it before a crash. A node that notices a loss also stops the replicas that it has
    /// created since its start, and they stay stopped in its next run.
    pub(crate) fn note_stopped_replicas(&mut self, node: usize) {
        for group in self.groups().into_iter().chain(self.splits.pending_children()) {
            let host = self.nodes[self.plan.place_of(node, group)].host.as_ref();
            if self.repair.may_stop(node, group)
                && host.is_some_and(|it| it.shard.has_stopped(group))
            {
                self.repair.suspect.insert((node, group));
            }
        }
    }

    /// The replica of a group on a node, if it runs and has lost nothing.
    fn healthy(&self, node: NodeId, group: GroupId) -> Option<&RaftCore<GroupStorage>> {
        let node = node.0 as usize - 1;
        let host = self.nodes[self.plan.place_of(node, group)].host.as_ref()?;
        let is_lost = host.shard.has_stopped(group) || self.repair.tainted.contains(&(node, group));
        host.shard.raft().replica(group).filter(|_| !is_lost)
    }

    /// Whether the group has a leader, and each of its voters a healthy replica.
    fn is_redundant(&self, group: GroupId) -> bool {
        let replicas = self.all_nodes().into_iter().filter_map(|node| self.healthy(node, group));
        let leader = replicas.filter(|r| r.role() == Role::Leader).max_by_key(|r| r.term());
        leader.is_some_and(|leader| {
            leader.conf().voters.iter().all(|voter| self.healthy(*voter, group).is_some())
        })
    }

    pub(crate) fn has_full_redundancy(&self) -> bool {
        self.groups().into_iter().all(|group| self.is_redundant(group))
    }

    /// Whether no group is being created or destroyed, or has fewer than three voters.
    pub(super) fn tolerates_loss(&self) -> bool {
        let is_large = |group: GroupId| {
            let mut replicas = self.all_nodes().into_iter().filter_map(|n| self.healthy(n, group));
            replicas.all(|replica| !(1..3).contains(&replica.conf().voters.len()))
        };
        let is_stable = self.lifecycle.creating.is_empty()
            && self.lifecycle.destroying.is_empty()
            && self.splits.tolerates_loss();
        is_stable && self.groups().into_iter().all(is_large) && self.new_groups_tolerate_loss()
    }

    /// Whether the groups that splits create and merges retire can lose a replica. A founding
    /// member votes only for empty logs until it has received entries. A retired group is no longer
    /// checked for redundancy, but needs its quorum until it is destroyed.
    fn new_groups_tolerate_loss(&self) -> bool {
        let is_replicated = |group| {
            let mut replicas = self.all_nodes().into_iter().filter_map(|n| self.healthy(n, group));
            self.is_redundant(group)
                && replicas.all(|r| r.conf().voters.is_empty() || r.status().durable.0 > 0)
        };
        let hosts = self.nodes.iter().filter_map(|node| node.host.as_ref());
        let mut hosted = hosts.flat_map(|host| host.shard.raft().groups());
        // A state machine that opens slowly also keeps a founding member without entries, and so
        // does a stranger at its address.
        self.plan.reshard.is_none()
            && !self.plan.has_splits
            && !self.is_on_disk
            && self.strangers.is_none()
            || hosted.all(|group| self.lifecycle.has(group) || self.splits.is_pending(group))
                && self.groups().into_iter().all(is_replicated)
    }

    /// Whether a group must recover. It need not if it has lost a quorum, to the loss of a majority
    /// of the nodes or because the operator has made it small.
    pub(crate) fn must_recover(&self, group: GroupId) -> bool {
        let may_lose_quorum =
            self.repair.counts.majorities > 0 || self.plan.member_change_ms.is_some();
        if !self.repair.is_automatic || !may_lose_quorum {
            return true;
        }
        let has_quorum = |voters: &[NodeId]| {
            // A founding member votes only for empty logs until it has received entries.
            let healthy = voters.iter().filter_map(|voter| self.healthy(*voter, group));
            let healthy = healthy.filter(|replica| replica.status().last != LogId::default());
            voters.is_empty() || 2 * healthy.count() > voters.len()
        };
        let replicas = self.all_nodes().into_iter().filter_map(|node| self.healthy(node, group));
        let mut confs = replicas.map(RaftCore::conf).filter(|c| !c.voters.is_empty()).peekable();
        confs.peek().is_some()
            && confs.all(|conf| has_quorum(&conf.voters) && has_quorum(&conf.voters_outgoing))
    }

    /// Groups with a replica that was not rebuilt by the end of the run.
    pub(crate) fn unrepaired(&self) -> Vec<String> {
        let groups = self.groups().into_iter().filter(|_| self.repair.is_enabled);
        let broken = groups.filter(|group| self.must_recover(*group) && !self.is_redundant(*group));
        let describe = |group| {
            let state = |node| Some((node, self.healthy(node, group)?));
            let replicas = self.all_nodes().into_iter().filter_map(state);
            let states: Vec<_> =
                replicas.map(|(node, r)| (node.0, r.term(), r.status().last, r.conf())).collect();
            format!("Repaired: group {group} lacks a leader or a replica; it has {states:?}")
        };
        broken.map(describe).collect()
    }
}
