//! Determines this node's condition, exchanges it with the peers and logs lasting problems.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use net::Impairment;
use raft_core::{Index, NodeId, Role, Tick};
use tokio::sync::watch;

use super::{Host, REFRESH_INTERVAL};
use crate::node::health::{Condition, HealthTracker, NodeHealth};
use crate::node::rpc::Rpc;
use crate::node::state_machine::StateMachine;

/// How long a problem must last before it is logged. An ordinary election is shorter.
const WARNING_DELAY: Duration = Duration::from_secs(4);
/// Interval at which an unchanged problem is logged again.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct HealthMonitor {
    published: watch::Sender<NodeHealth>,
    tracker: HealthTracker,
    condition: Condition,
    /// The published health is out of date.
    is_stale: bool,
    checked_at: Option<Instant>,
    /// When the leader was last heard.
    leader_heard: Tick,
    /// When the current problem began.
    degraded_since: Option<Instant>,
    /// The last warning and its time.
    warned: Option<(NodeHealth, Instant)>,
}

impl HealthMonitor {
    pub(super) fn new() -> (Self, watch::Receiver<NodeHealth>) {
        let condition = Condition::NoLeader;
        let (published, watched) = watch::channel(NodeHealth {
            condition,
            voters: BTreeMap::new(),
            corrupt_files: 0,
            snapshot_failures: 0,
        });
        let monitor = Self {
            published,
            tracker: HealthTracker::default(),
            condition,
            is_stale: true,
            checked_at: None,
            leader_heard: Tick(0),
            degraded_since: None,
            warned: None,
        };
        (monitor, watched)
    }

    /// Discards the report of a peer whose connection was reset.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.tracker.forget(peer);
        self.is_stale = true;
    }

    fn log_problems(&mut self, now: Instant) {
        let health = self.published.borrow().clone();
        if !health.is_degraded() && health.condition == Condition::Healthy {
            self.degraded_since = None;
            if self.warned.take().is_some() {
                tracing::info!("all voters are healthy again");
            }
            return;
        }
        let is_repeat = |(last, at): &(_, Instant)| *last == health && now - *at < WARNING_INTERVAL;
        let since = *self.degraded_since.get_or_insert(now);
        if now - since < WARNING_DELAY || self.warned.as_ref().is_some_and(is_repeat) {
            return;
        }
        let working = health.voters.values().filter(|it| it.is_serving()).count();
        if health.voters.is_empty() {
            tracing::warn!("this node has not been contacted by a leader");
        } else if working < health.quorum() {
            tracing::warn!("quorum is lost: {health}");
        } else if health.is_degraded() {
            tracing::warn!("redundancy is reduced: {health}");
        } else {
            tracing::warn!("this node {}", health.condition);
        }
        self.warned = Some((health, now));
    }
}

impl<M: StateMachine> Host<M> {
    /// Records that `from`, which may be the leader, was alive at tick `at`.
    pub(super) fn observe_leader_at(&mut self, from: NodeId, at: Tick) {
        if self.replica.core().leader() == Some(from) {
            self.health.leader_heard = at;
        }
    }

    /// Returns the leader, unless it has been silent for the longest election timeout. The core of
    /// a node that may not campaign, such as a learner, never forgets its leader.
    pub(super) fn live_leader(&self) -> Option<NodeId> {
        let core = self.replica.core();
        let deadline = self.health.leader_heard.0 + 2 * self.config.election_timeout_ticks;
        core.leader().filter(|_| core.role() == Role::Leader || core.now().0 < deadline)
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.health.tracker.is_lagging(self.replica.applied().index)
    }

    fn condition(&self) -> Condition {
        let impairment = self.io.transport.monitor().impairment();
        if self.io.log.is_full() {
            Condition::DiskFull
        } else if self.replica.is_catching_up() {
            Condition::CatchingUp
        } else if impairment == Some(Impairment::StalledDisk) {
            Condition::DiskStalled
        } else if self.live_leader().is_none() {
            Condition::NoLeader
        } else if self.is_lagging() {
            Condition::Lagging
        } else if self.scrub.has_unrepaired_entries() {
            Condition::Corrupt
        } else if impairment == Some(Impairment::SlowDisk) {
            Condition::SlowDisk
        } else if impairment == Some(Impairment::PacketLoss) {
            Condition::PacketLoss
        } else if self.snapshot_failures.is_failing() {
            Condition::SnapshotFailed
        } else {
            Condition::Healthy
        }
    }

    pub(super) fn report_to(&self, peer: NodeId) {
        let (condition, commit) = (self.health.condition, self.replica.core().commit());
        self.io.transport.send_rpc(peer, &Rpc::Report { condition, commit });
    }

    pub(super) fn handle_report(&mut self, from: NodeId, condition: Condition, commit: Index) {
        self.health.tracker.record_report(from, condition, commit);
        self.health.is_stale = true;
        if commit > Index(0) {
            self.replica.observe_history();
        }
    }

    /// Publishes the health if it may have changed, and reports a new condition to the peers.
    pub(super) fn update_health(&mut self) {
        let condition = self.condition();
        if std::mem::replace(&mut self.health.condition, condition) != condition {
            self.greeted.iter().for_each(|peer| self.report_to(*peer));
        } else if !self.health.is_stale {
            return;
        }
        self.health.is_stale = false;
        let of = |id: NodeId| match id {
            id if id == self.config.node => condition,
            id => self.health.tracker.condition(id),
        };
        let voters = self.replica.core().conf().voters.iter().map(|id| (*id, of(*id))).collect();
        self.health.published.send_replace(NodeHealth {
            condition,
            voters,
            corrupt_files: self.scrub.corrupt_files(),
            snapshot_failures: self.snapshot_failures.count(),
        });
    }

    /// Call once per second, and after a membership change.
    pub(super) fn check_health(&mut self) {
        self.health.is_stale = true;
        let now = Instant::now();
        if self.health.checked_at.is_some_and(|at| now - at < REFRESH_INTERVAL / 2) {
            return;
        }
        self.health.checked_at = Some(now);
        self.health.tracker.check(self.replica.core().commit());
        self.greeted.iter().for_each(|peer| self.report_to(*peer));
        self.update_health();
        self.health.log_problems(now);
        let health = self.health.published.borrow().clone();
        if health.condition == Condition::DiskFull
            && health.count(Condition::Healthy) >= health.quorum()
        {
            let healthy = health.voters.iter().find(|(_, found)| **found == Condition::Healthy);
            // Fails unless this node is the leader.
            let _ = healthy.map(|(id, _)| self.replica.transfer(*id));
        }
    }
}
