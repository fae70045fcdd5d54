//! The inputs of a simulated shard that concern slow work and health.

use std::time::Duration;

use net::health::{LinkId, Monitor, Segments};
use raft_core::{GroupId, NodeId, Storage, Tick};

use super::{BareShard, Bridge, ShardIo};
use crate::api::slice::SliceLength;

impl<S: Storage> BareShard<S> {
    /// Ends each time slice after `steps` entries and reads, and leaves the rest for later turns.
    /// A replica that is more than one slice behind then avoids leadership. By default slices are
    /// unlimited.
    pub fn limit_slices(&mut self, steps: u32) {
        self.shard.ctx.limits.lag_entries_max = steps.into();
        self.shard.ctx.limits = self.shard.ctx.limits.with_slice(SliceLength::Steps(steps));
    }

    /// Returns the health monitor.
    pub fn monitor(&mut self) -> &mut Monitor {
        self.shard.monitor_mut()
    }

    /// Runs a check of the health monitor, and returns the reports to send.
    pub fn check_health(
        &mut self,
        now: Duration,
        segments: impl Fn(LinkId) -> Option<Segments>,
        io: &mut impl ShardIo,
    ) -> Vec<(LinkId, Vec<u8>)> {
        let reports = self.shard.check_health(now, segments);
        self.shard.react_to_disk_health(&mut Bridge(io));
        reports
    }

    /// Returns whether entries or reads of a group wait for a later time slice.
    #[must_use]
    pub fn has_backlog(&self, group: GroupId) -> bool {
        self.shard.is_overloaded() && self.shard.backlog.contains(group)
    }

    /// Reports that `node` is alive at tick `at`, although it may be silent. Call it for a busy
    /// notice, and for each connected peer before time advances to `at` after a stall of half
    /// an election timeout.
    pub fn peer_busy(&mut self, node: NodeId, at: Tick) {
        self.shard.peer_busy(node, at);
    }
}
