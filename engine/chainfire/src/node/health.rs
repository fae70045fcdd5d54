//! The health of a node and its group, derived from the reports that members exchange.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use raft_core::{Index, NodeId};

/// Checks, one second apart, after which a peer's report is out of date.
const REPORT_CHECKS_MAX: u32 = 4;
/// Checks within which a member must apply a committed entry.
const LAG_CHECKS_MAX: usize = 5;

/// Whether a member works and, if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum Condition {
    /// The member follows a leader, or is one, and is up to date.
    Healthy = 0,
    /// The member is stopped, disconnected or silent.
    Unreachable = 1,
    /// The member has no contact with a leader.
    NoLeader = 2,
    /// The member is new or has lost entries, and does not vote until it has caught up.
    CatchingUp = 3,
    /// The member has not applied entries that were committed five seconds ago.
    Lagging = 4,
    /// The member's WAL has no space.
    DiskFull = 5,
    /// The member serves requests, but its WAL is corrupt and would not survive a restart.
    Corrupt = 6,
    /// The member has pending WAL writes, and none has completed for two seconds.
    DiskStalled = 7,
    /// The member serves requests, but its WAL writes take far longer than those of its peers.
    SlowDisk = 8,
    /// The member serves requests, but its connections lose far more packets than others do.
    PacketLoss = 9,
    /// The member serves requests, but its latest snapshot has failed, so its log keeps growing.
    SnapshotFailed = 10,
}

impl Condition {
    /// Whether the member serves requests and counts toward the quorum.
    pub(crate) fn is_serving(self) -> bool {
        use Condition::*;
        matches!(self, Healthy | Corrupt | SlowDisk | PacketLoss | SnapshotFailed)
    }

    /// Decodes a reported condition. One from a later version counts as lagging.
    pub(super) fn from_u8(byte: u8) -> Self {
        use Condition::*;
        let all = [Healthy, Unreachable, NoLeader, CatchingUp, DiskFull, Corrupt];
        let mut all = all.into_iter().chain([DiskStalled, SlowDisk, PacketLoss, SnapshotFailed]);
        all.find(|condition| *condition as u8 == byte).unwrap_or(Lagging)
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "is healthy",
            Self::Unreachable => "is unreachable",
            Self::NoLeader => "has no leader",
            Self::CatchingUp => "is catching up and does not vote",
            Self::Lagging => "is lagging",
            Self::DiskFull => "has a full disk",
            Self::Corrupt => "has a corrupt WAL",
            Self::DiskStalled => "has a stalled disk",
            Self::SlowDisk => "has a slow disk",
            Self::PacketLoss => "has packet loss",
            Self::SnapshotFailed => "is unable to take snapshots",
        })
    }
}

/// A node's view of its own health and that of the voters, returned by
/// [`RaftNode::health`](crate::RaftNode::health). Displays as a summary that names each problem.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeHealth {
    /// This node's condition.
    pub condition: Condition,
    /// The condition of each voter.
    pub voters: BTreeMap<NodeId, Condition>,
    /// How often the scrub has found a corrupt file on this node since it started.
    pub corrupt_files: u64,
    /// How many snapshots of this node have panicked or could not be written since it started.
    pub snapshot_failures: u64,
}

impl NodeHealth {
    /// Returns the number of voters in `condition`.
    #[must_use]
    pub fn count(&self, condition: Condition) -> usize {
        self.voters.values().filter(|found| **found == condition).count()
    }

    /// Returns the number of voters that form a majority.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns whether any voter is not healthy.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.count(Condition::Healthy) < self.voters.len()
    }
}

impl fmt::Display for NodeHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (healthy, all) = (self.count(Condition::Healthy), self.voters.len());
        write!(f, "{healthy} of {all} voters are healthy, and a quorum is {}", self.quorum())?;
        let mut problems = self.voters.iter().filter(|(_, found)| **found != Condition::Healthy);
        problems.try_for_each(|(node, condition)| write!(f, "; node {node} {condition}"))
    }
}

/// Tracks the peers' reports and how far the group has committed.
#[derive(Debug, Default)]
pub(super) struct HealthTracker {
    /// Each peer's last reported condition, and the checks since.
    reports: BTreeMap<NodeId, (Condition, u32)>,
    /// The highest commit index reported since the last check.
    commit: Index,
    /// That index at each of the latest checks, oldest first.
    commits: VecDeque<Index>,
}

impl HealthTracker {
    pub(super) fn record_report(&mut self, peer: NodeId, condition: Condition, commit: Index) {
        self.reports.insert(peer, (condition, 0));
        self.commit = self.commit.max(commit);
    }

    pub(super) fn forget(&mut self, peer: NodeId) {
        self.reports.remove(&peer);
    }

    /// Call once per second with this node's commit index.
    pub(super) fn check(&mut self, commit: Index) {
        self.reports.retain(|_, (_, age)| {
            *age += 1;
            *age <= REPORT_CHECKS_MAX
        });
        self.commits.push_back(std::mem::take(&mut self.commit).max(commit));
        if self.commits.len() > LAG_CHECKS_MAX + 1 {
            self.commits.pop_front();
        }
    }

    pub(super) fn is_lagging(&self, applied: Index) -> bool {
        self.commits.len() > LAG_CHECKS_MAX && applied < self.commits[0]
    }

    pub(super) fn condition(&self, peer: NodeId) -> Condition {
        self.reports.get(&peer).map_or(Condition::Unreachable, |(condition, _)| *condition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_reports_byte_10_fails_its_snapshots_and_still_serves() {
        assert_eq!(Condition::from_u8(10), Condition::SnapshotFailed);
        assert!(Condition::SnapshotFailed.is_serving());
    }

    #[test]
    fn old_commits_mean_lag_and_old_reports_mean_an_unreachable_peer() {
        let (mut tracker, peer) = (HealthTracker::default(), NodeId(2));
        for second in 1..=6 {
            assert!(!tracker.is_lagging(Index(0)));
            tracker.record_report(peer, Condition::Healthy, Index(100 * second));
            tracker.check(Index(0));
        }
        assert!(tracker.is_lagging(Index(99)) && !tracker.is_lagging(Index(100)));
        assert_eq!(tracker.condition(peer), Condition::Healthy);
        (0..REPORT_CHECKS_MAX).for_each(|_| tracker.check(Index(0)));
        assert_eq!(tracker.condition(peer), Condition::Unreachable);
    }
}
