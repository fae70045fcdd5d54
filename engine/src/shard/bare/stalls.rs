//! The inputs of a simulated shard that concern slow work.

use raft_core::{GroupId, NodeId, Storage, Tick};

use super::BareShard;
use crate::api::slice::SliceLength;

impl<S: Storage> BareShard<S> {
    /// Ends each time slice after `steps` entries and reads, and leaves the rest for later turns.
    /// A replica that is more than one slice behind then avoids leadership. By default slices are
    /// unlimited.
    pub fn limit_slices(&mut self, steps: u32) {
        self.shard.limits.lag_entries_max = steps.into();
        self.shard.limits = self.shard.limits.with_slice(SliceLength::Steps(steps));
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
