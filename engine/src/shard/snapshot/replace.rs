//! Takes the snapshots that replace corrupt files: a snapshot file, or entries in a WAL segment.
//!
//! The state machine in memory is intact, so a new snapshot makes the corrupt file unnecessary. If
//! nothing has been applied since a corrupt snapshot, the new one has the same index and file name.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, Storage};

use super::Snapshots;
use super::jobs::SnapshotJob;
use crate::shard::cut::Cuts;
use crate::shard::disk::DiskMachines;
use crate::shard::{Context, Effects, Shard};

/// The corrupt files that a group's next snapshot replaces. A zero index stands for none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Replacement {
    /// The index of the corrupt snapshot.
    snapshot: Index,
    /// The last entry in a corrupt WAL segment.
    entry: Index,
}

/// The groups with corrupt files.
pub(super) type Replacements = BTreeMap<GroupId, Replacement>;

impl Snapshots {
    /// Schedules a new snapshot if the unreadable one at `index` is the group's newest.
    pub(in crate::shard) fn snapshot_unreadable(
        &mut self,
        ctx: &Context<impl Storage>,
        disk: &mut DiskMachines,
        group: GroupId,
        index: Index,
        io: &mut impl Effects,
    ) {
        if ctx.is_on_disk {
            return disk.fail_export(ctx, self, group, index, io);
        }
        let is_newest = ctx.replicas.get(group).is_some_and(|r| !r.stopped && r.snapshot == index);
        if is_newest && index > Index(0) {
            if !self.is_corrupt(group, index) {
                tracing::error!(%group, %index, "snapshot is corrupt; replacing it");
            }
            self.replacements.entry(group).or_default().snapshot = index;
            self.want(group);
        }
    }

    /// Whether the snapshot at `index` waits to be replaced.
    pub(in crate::shard) fn is_corrupt(&self, group: GroupId, index: Index) -> bool {
        let replacement = self.replacements.get(&group);
        index > Index(0) && replacement.is_some_and(|replacement| replacement.snapshot == index)
    }

    /// Ends a group's replacement, now that the snapshot at `newest` has followed the one at
    /// `older`. Returns the index up to which the log should be purged.
    pub(super) fn finish_replacement(
        &mut self,
        ctx: &Context<impl Storage>,
        cuts: &mut Cuts,
        group: GroupId,
        (older, newest): (Index, Index),
        io: &mut impl Effects,
    ) -> Index {
        if self.is_corrupt(group, older) {
            tracing::info!(%group, index = %newest, "corrupt snapshot replaced");
            ctx.metrics.snapshots_replaced.add(1);
            if older < newest {
                io.snapshot(SnapshotJob::Reject { group, index: older });
            }
        } else if older < newest {
            cuts.snapshot_replaced(group, older);
        }
        let entry = self.replacements.remove(&group).unwrap_or_default().entry;
        // A snapshot that was rewritten in place keeps its fallback, and the log after that.
        let fallback = if older < newest { older } else { Index(0) };
        fallback.max(entry.min(newest))
    }
}

impl<S: Storage> Shard<S> {
    /// Handles a snapshot file that the scrub has found corrupt.
    pub(crate) fn snapshot_corrupt(&mut self, group: GroupId, index: Index, io: &mut impl Effects) {
        if self.ctx.replicas.get(group).is_some_and(|r| !r.stopped && index < r.snapshot) {
            io.snapshot(SnapshotJob::Reject { group, index });
        } else {
            self.snapshots.snapshot_unreadable(&self.ctx, &mut self.disk, group, index, io);
        }
    }

    /// Schedules a snapshot after which the log is purged up to the corrupt entry at `through`.
    pub(crate) fn purge_corrupt_entries(&mut self, group: GroupId, through: Index) {
        if self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped) {
            tracing::warn!(%group, %through, "purging the log to free a corrupt WAL segment");
            self.snapshots.replacements.entry(group).or_default().entry = through;
            self.snapshots.want(group);
        }
    }
}
