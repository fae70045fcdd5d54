//! The health of a cluster's groups, assessed from the reports of all reachable shards.
//!
//! A group's leader decides who its members are and whether they keep up. A member's own report
//! explains why it does not.

#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft_core::{GroupId, NodeId};

use self::wire::{Member, Progress, ReplicaState, ShardHealth};
use super::view::{NodeView, shard_of};

/// The reason a member of a group adds no redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ReplicaFault {
    /// Its node is down or cut off.
    Unreachable,
    /// Its node runs but has no replica, as after the loss of its disk.
    Missing,
    /// The replica has stopped after a fault, or could not start.
    Stopped,
    /// The replica runs but has no contact with the leader.
    Isolated,
    /// The replica needs a snapshot, lacks many committed entries, or is replaying its log.
    Behind,
    /// Its node's WAL is out of space.
    DiskFull,
    /// Its node has pending WAL writes, and none has completed for two seconds.
    DiskStalled,
}

impl fmt::Display for ReplicaFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unreachable => "unreachable",
            Self::Missing => "missing",
            Self::Stopped => "stopped",
            Self::Isolated => "isolated",
            Self::Behind => "behind",
            Self::DiskFull => "out of disk space",
            Self::DiskStalled => "on a stalled disk",
        })
    }
}

/// A group that has no leader or has a faulty member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupHealth {
    /// The group.
    pub group: GroupId,
    /// The leader, if one has replied and can serve reads.
    pub leader: Option<NodeId>,
    /// Whether the voters without a fault are a majority, in both halves of a joint configuration.
    pub has_quorum: bool,
    /// The voters with a fault. The group is *under-replicated* if there are any.
    pub voter_faults: BTreeMap<NodeId, ReplicaFault>,
    /// The learners with a fault. A new learner is behind until it has caught up.
    pub learner_faults: BTreeMap<NodeId, ReplicaFault>,
}

/// The groups that need attention, as one node sees them. Returned by
/// [`Client::health`](crate::Client::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// In ascending order of number. Healthy groups are left out. If a leader runs a version
    /// without health reports, only the faults that its followers report are known.
    pub groups: Vec<GroupHealth>,
    /// The nodes whose WAL is out of space.
    pub full_disks: BTreeSet<NodeId>,
}

/// The replies to one round of health requests.
#[derive(Debug, Default)]
pub(crate) struct HealthReports {
    /// By node and shard.
    pub(crate) shards: BTreeMap<NodeId, BTreeMap<usize, ShardHealth>>,
    /// The nodes that do not support the request.
    pub(crate) unsupported: BTreeSet<NodeId>,
    pub(crate) stalled_disks: BTreeSet<NodeId>,
}

/// The replicas of one group, by node.
type Replicas<'a> = BTreeMap<NodeId, &'a ReplicaState>;

impl HealthReports {
    pub(crate) fn assess(&self, view: &NodeView) -> ClusterHealth {
        let known = view.groups();
        // The latest generation of each group number.
        let mut current: BTreeMap<u64, GroupId> =
            known.iter().map(|spec| (spec.id.number(), spec.id)).collect();
        let mut replicas: BTreeMap<GroupId, Replicas<'_>> = BTreeMap::new();
        let mut full_disks = BTreeSet::new();
        for (node, shards) in &self.shards {
            full_disks.extend(shards.values().any(|shard| shard.is_disk_full).then_some(*node));
            for (group, state) in shards.values().flat_map(|shard| &shard.replicas) {
                replicas.entry(*group).or_default().insert(*node, state);
                // Any other replica may be left over from a destroyed group.
                if matches!(state, ReplicaState::Leading { .. }) {
                    let latest = current.entry(group.number()).or_insert(*group);
                    *latest = (*latest).max(*group);
                }
            }
        }
        let none = Replicas::new();
        let assess = |group| self.assess_group(view, group, replicas.get(&group).unwrap_or(&none));
        ClusterHealth { groups: current.into_values().filter_map(assess).collect(), full_disks }
    }

    fn assess_group(
        &self,
        view: &NodeView,
        group: GroupId,
        replicas: &Replicas<'_>,
    ) -> Option<GroupHealth> {
        let leaders = replicas.iter().filter_map(|(node, state)| match state {
            ReplicaState::Leading { term, members } => Some((*term, *node, members)),
            _ => None,
        });
        let (leader, members) = match leaders.max_by_key(|(term, ..)| *term) {
            Some((_, node, members)) => (Some(node), members.clone()),
            None => {
                let older = view.leader(group).filter(|node| self.unsupported.contains(node));
                (older, members_without_leader(view, group, replicas))
            }
        };
        let (mut voter_faults, mut learner_faults) = (BTreeMap::new(), BTreeMap::new());
        for member in &members {
            let state = replicas.get(&member.node).copied();
            let fault = self.fault(view, group, member, state, leader.is_some());
            let faults =
                if member.votes.contains(&true) { &mut voter_faults } else { &mut learner_faults };
            faults.extend(fault.map(|fault| (member.node, fault)));
        }
        let has_quorum = [0, 1].into_iter().all(|half| {
            let voters = members.iter().filter(|member| member.votes[half]);
            let faulty = voters.clone().filter(|member| voter_faults.contains_key(&member.node));
            2 * faulty.count() < voters.count().max(1)
        });
        let is_healthy = leader.is_some() && voter_faults.is_empty() && learner_faults.is_empty();
        (!is_healthy).then_some(GroupHealth {
            group,
            leader,
            has_quorum,
            voter_faults,
            learner_faults,
        })
    }

    fn fault(
        &self,
        view: &NodeView,
        group: GroupId,
        member: &Member,
        state: Option<&ReplicaState>,
        has_leader: bool,
    ) -> Option<ReplicaFault> {
        let shard = self.shards.get(&member.node).and_then(|shards| {
            let count = shards.values().next()?.shards;
            shards.get(&shard_of(group, count))
        });
        let cannot_report =
            view.is_connected(member.node) && self.unsupported.contains(&member.node);
        Some(match (shard, state, member.progress) {
            (None, _, Progress::Silent) => ReplicaFault::Unreachable,
            (None, ..) if !has_leader && !cannot_report => ReplicaFault::Unreachable,
            // This node supports the request, so its shard is stalled.
            (None, ..) if has_leader && member.node == view.node() => ReplicaFault::Unreachable,
            (Some(_), None, _) => ReplicaFault::Missing,
            (_, Some(ReplicaState::Stopped), _) => ReplicaFault::Stopped,
            _ if self.stalled_disks.contains(&member.node) => ReplicaFault::DiskStalled,
            (_, Some(ReplicaState::Leaderless { .. }), _) if has_leader => ReplicaFault::Isolated,
            (.., Progress::Silent) => ReplicaFault::Isolated,
            (.., Progress::Behind) => ReplicaFault::Behind,
            (_, Some(ReplicaState::CatchingUp), _) if has_leader => ReplicaFault::Behind,
            (Some(shard), ..) if shard.is_disk_full => ReplicaFault::DiskFull,
            _ => return None,
        })
    }
}

/// Returns the members in the latest reported configuration, or else those in the local view.
fn members_without_leader(view: &NodeView, group: GroupId, replicas: &Replicas<'_>) -> Vec<Member> {
    let reported = replicas.values().filter_map(|state| match state {
        ReplicaState::Leaderless { epoch, members } if !members.is_empty() => {
            Some((*epoch, members))
        }
        _ => None,
    });
    if let Some((_, members)) = reported.max_by_key(|(epoch, _)| *epoch) {
        return members.clone();
    }
    let voter =
        |node: &NodeId| Member { node: *node, votes: [true, false], progress: Progress::Current };
    view.with_group(group, |spec| spec.replicas.iter().map(voter).collect()).unwrap_or_default()
}
