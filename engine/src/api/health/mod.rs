//! The health of a cluster's groups, assessed from the reports of all reachable shards.
//!
//! A group's leader decides who its members are and whether they keep up. A member's own report
//! explains why it does not.

#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft_core::{GroupId, Index, NodeId};

use self::wire::{Member, Progress, ReplicaState, ShardHealth, VoteRule};
use super::view::{NodeView, shard_of};

/// The reason a member of a group needs attention. With any but [`ReplicaFault::SnapshotFailed`],
/// it adds no redundancy.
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
    /// The group has no leader, and the replica may not vote for the most up-to-date voter that
    /// runs. It has never had an entry, or has not caught up since it was created, so it may have
    /// lost entries that only an absent voter has. Start the absent voters.
    CannotVote,
    /// The replica works and counts toward the quorum, but its latest snapshot has failed. For a
    /// state in memory, the log grows until a retry succeeds. An on-disk state cannot be sent to a
    /// peer; that fault also ends after 75 election timeouts without another failure.
    SnapshotFailed,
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
            Self::CannotVote => "unable to vote",
            Self::SnapshotFailed => "unable to take snapshots",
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
    /// Whether the working voters are a majority, in both halves of a joint configuration.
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
            None => (None, members_without_leader(view, group, replicas)),
        };
        let (mut voter_faults, mut learner_faults) = (BTreeMap::new(), BTreeMap::new());
        for member in &members {
            let state = replicas.get(&member.node).copied();
            let cannot_vote =
                leader.is_none() && self.cannot_vote(group, member, &members, replicas);
            let shard = self.shard(member.node, group);
            let fails_snapshots =
                shard.is_some_and(|shard| shard.details.failing_snapshots.contains(&group));
            let fault = self
                .fault(view, group, member, state, leader.is_some())
                .or(cannot_vote.then_some(ReplicaFault::CannotVote))
                .or(fails_snapshots.then_some(ReplicaFault::SnapshotFailed));
            let faults =
                if member.votes.contains(&true) { &mut voter_faults } else { &mut learner_faults };
            faults.extend(fault.map(|fault| (member.node, fault)));
        }
        let has_quorum = [0, 1].into_iter().all(|half| {
            let voters = members.iter().filter(|member| member.votes[half]);
            let faults = voters.clone().filter_map(|member| voter_faults.get(&member.node));
            let faulty = faults.filter(|fault| !matches!(fault, ReplicaFault::SnapshotFailed));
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

    /// Returns the report of the shard that would hold a node's replica of `group`.
    fn shard(&self, node: NodeId, group: GroupId) -> Option<&ShardHealth> {
        let shards = self.shards.get(&node)?;
        shards.get(&shard_of(group, shards.values().next()?.shards))
    }

    /// Whether `member` is a voter that may not vote for the most up-to-date voter that runs.
    fn cannot_vote(
        &self,
        group: GroupId,
        member: &Member,
        members: &[Member],
        replicas: &Replicas<'_>,
    ) -> bool {
        let election = |node| self.shard(node, group)?.details.elections.get(&group).copied();
        let Some(own) = election(member.node).filter(|_| member.votes.contains(&true)) else {
            return false;
        };
        let runs =
            |node: &NodeId| replicas.get(node).is_some_and(|it| **it != ReplicaState::Stopped);
        let voters = members.iter().filter(|it| it.votes.contains(&true)).map(|it| it.node);
        // A voter that does not report its log, because it still has a leader, counts as up to
        // date.
        let mut logs = voters.filter(runs).map(|node| election(node).map(|it| it.last));
        match own.rule {
            VoteRule::Nobody => true,
            VoteRule::EmptyLog => logs.any(|last| last.is_none_or(|last| last.index > Index(0))),
            VoteRule::AtLeast(needed) => logs.all(|last| last.is_some_and(|last| last < needed)),
        }
    }

    fn fault(
        &self,
        view: &NodeView,
        group: GroupId,
        member: &Member,
        state: Option<&ReplicaState>,
        has_leader: bool,
    ) -> Option<ReplicaFault> {
        let shard = self.shard(member.node, group);
        Some(match (shard, state, member.progress) {
            (None, _, Progress::Silent) => ReplicaFault::Unreachable,
            (None, ..) if !has_leader => ReplicaFault::Unreachable,
            // No network lies between, so the shard is stalled.
            (None, ..) if member.node == view.node() => ReplicaFault::Unreachable,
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
