//! The nodes that are busy: alive, but temporarily unable to send.
//!
//! A report costs nothing per group. A group consults the list when its timeout expires.

use raft_core::{NodeId, RaftCore, Storage, Tick};

use crate::multi::MultiRaft;

/// When each node was last reported busy. Usually empty.
#[derive(Debug, Default)]
pub(crate) struct BusyNodes {
    reports: Vec<(NodeId, Tick)>,
    grace_ticks: u64,
}

impl BusyNodes {
    /// Call it before a replica's clock advances to `now`.
    #[inline(always)]
    pub(crate) fn postpone_timeouts<S: Storage>(&self, core: &mut RaftCore<S>, now: Tick) {
        if !self.reports.is_empty() {
            let busy_at = |node| self.reports.iter().find(|(id, _)| *id == node).map(|(_, at)| *at);
            core.excuse_busy(now, self.grace_ticks, busy_at);
        }
    }

    /// Forgets the reports that are older than the grace period.
    pub(crate) fn expire(&mut self, now: Tick) {
        self.reports.retain(|(_, at)| now.0 <= at.0.saturating_add(self.grace_ticks));
    }
}

impl<S: Storage> MultiRaft<S> {
    /// Reports that the disk of all groups has just completed a write; see
    /// [`RaftCore::note_disk_progress`].
    #[inline]
    pub fn note_disk_progress(&mut self) {
        self.disk_progress = self.now();
    }

    /// Reports that `node` is alive at tick `at` but may be unable to send. Its groups count their
    /// timeouts from `at`; see [`RaftCore::excuse_busy`]. Repeat the report while that holds.
    ///
    /// A group waits at most `grace_ticks` longer than usual, so a hung node still loses its
    /// leaders. Use a constant of at least two election timeouts.
    pub fn peer_busy(&mut self, node: NodeId, at: Tick, grace_ticks: u64) {
        self.busy.reports.retain(|(id, _)| *id != node);
        self.busy.reports.push((node, at));
        self.busy.grace_ticks = grace_ticks;
        if let Some(coalescer) = &mut self.coalescer {
            coalescer.note_busy(node, at, grace_ticks);
        }
    }
}
