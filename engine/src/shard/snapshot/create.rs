//! Reads snapshots from the state machine in chunks.

use raft_core::{GroupId, Index, PeerState, RaftCore, SnapshotMeta, Storage};

use super::jobs::SnapshotJob;
use super::schedule::UNSUPPORTED;
use crate::api::state_machine::CHUNK_BYTES;
use crate::shard::{Effects, Shard};
use crate::telemetry::events::Event;

/// Maximum chunks in flight to the snapshot worker.
const CHUNKS_MAX: u32 = 2;

/// A snapshot being taken.
pub(super) struct Creating {
    group: GroupId,
    /// The last index of the snapshot.
    index: Index,
    /// Chunks in flight to the snapshot worker.
    chunks: u32,
    /// The size of the chunks so far.
    bytes: u64,
    /// The state machine has produced its last chunk.
    over: bool,
}

impl Creating {
    /// Whether this is a snapshot of `group` that includes index `through`.
    pub(super) fn covers(&self, group: GroupId, through: Index) -> bool {
        self.group == group && self.index >= through
    }
}

impl<S: Storage> Shard<S> {
    /// Advances the snapshot in progress, or starts the next one. Only one runs at a time, because
    /// a shard has one disk. Returns whether more work is ready.
    pub(in crate::shard) fn take_snapshots(&mut self, io: &mut impl Effects) -> bool {
        while self.snapshots.creating.is_none() {
            let Some(group) = self.snapshots.due.pop_front() else {
                return false;
            };
            self.begin_snapshot(group, io);
        }
        let Some(creating) = &mut self.snapshots.creating else {
            return false;
        };
        if creating.over || creating.chunks >= CHUNKS_MAX {
            return false;
        }
        creating.chunks += 1;
        let group = creating.group;
        let mut piece = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        let more = self.replicas.get_mut(group).filter(|r| !r.stopped).and_then(|replica| {
            self.panics.guard(group, || replica.machine.snapshot_piece(CHUNK_BYTES, &mut piece))
        });
        let Some(more) = more else {
            self.abort_snapshot(group, io);
            return false;
        };
        if let Some(creating) = &mut self.snapshots.creating {
            (creating.bytes, creating.over) = (creating.bytes + piece.len() as u64, !more);
        }
        io.snapshot(SnapshotJob::Piece(piece));
        if !more {
            io.snapshot(SnapshotJob::End);
        }
        more
    }

    fn begin_snapshot(&mut self, group: GroupId, io: &mut impl Effects) {
        let replaces = self.snapshots.replacements.contains_key(&group);
        let Some(replica) = self.replicas.get_mut(group).filter(|r| !r.stopped) else {
            return;
        };
        let last = replica.applied;
        if last.index <= replica.snapshot && !replaces || last.index == Index(0) {
            return;
        }
        // Bytes applied from here on count toward the next snapshot.
        replica.log_bytes = 0;
        if self.panics.guard(group, || replica.machine.begin_snapshot()) != Some(true) {
            replica.log_bytes = UNSUPPORTED;
            return;
        }
        let core = self.raft.replica(group);
        let Some(conf) = core.and_then(|core| core.conf_at(last.index)).cloned() else {
            tracing::error!(%group, %last, "snapshot skipped: configuration not found");
            return;
        };
        tracing::debug!(%group, %last, "snapshot started");
        io.snapshot(SnapshotJob::Begin { group, meta: SnapshotMeta { last, conf } });
        self.snapshots.creating =
            Some(Creating { group, index: last.index, chunks: 0, bytes: 0, over: false });
    }

    /// Whether a snapshot of `group` is being written.
    pub(super) fn is_being_snapshotted(&self, group: GroupId) -> bool {
        self.snapshots.creating.as_ref().is_some_and(|creating| creating.group == group)
    }

    /// Aborts the snapshot in progress if it belongs to `group`.
    pub(in crate::shard) fn abort_snapshot(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.is_being_snapshotted(group) {
            self.snapshots.creating = None;
            io.snapshot(SnapshotJob::Abort);
        }
    }

    /// Ends the snapshot in progress if it matches, and returns its size. Events of an
    /// aborted snapshot may arrive after another has started.
    fn finish_creating(&mut self, group: GroupId, index: Index) -> Option<u64> {
        let ends = |creating: &mut Creating| (creating.group, creating.index) == (group, index);
        self.snapshots.creating.take_if(ends).map(|creating| creating.bytes)
    }

    /// Records that the worker has written a chunk.
    pub(super) fn snapshot_wrote(&mut self) {
        if let Some(creating) = &mut self.snapshots.creating {
            creating.chunks = creating.chunks.saturating_sub(1);
        }
    }

    /// Handles a durable snapshot. The log is compacted only up to the previous snapshot, so that
    /// the replica survives corruption of the new one and a slightly lagging follower needs none.
    pub(super) fn snapshot_taken(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let Some(bytes) = self.finish_creating(group, meta.last.index) else { return };
        self.schedule_next_snapshot(group, bytes);
        self.metrics.snapshots_taken.add(1);
        self.view.events().publish(Event::SnapshotTaken { group, last: meta.last });
        let Some(replica) = self.replica(group).filter(|r| !r.stopped) else {
            return;
        };
        let older = replica.snapshot;
        replica.snapshot = meta.last.index;
        let obsolete = self.finish_replacement(group, (older, meta.last.index), io);
        let through = self.compaction_limit(group, obsolete);
        io.keep_snapshot(group, meta);
        tracing::debug!(%group, last = %meta.last, %through, "snapshot saved");
        if through > Index(0) {
            io.compact(group, through);
            // Cannot fail: the group exists.
            let _ = self.raft.compacted(group, through);
        }
    }

    /// Returns the index up to which the log can be compacted, at most `older`. A follower that is
    /// receiving a snapshot needs the entries after it, or it would need one snapshot after
    /// another. The core bounds the delay by timing out the transfer.
    fn compaction_limit(&self, group: GroupId, older: Index) -> Index {
        let peers = self.raft.replica(group).into_iter().flat_map(RaftCore::peers);
        let sent = peers.filter(|peer| peer.state == PeerState::Snapshot);
        sent.map(|peer| peer.next.prev()).fold(older, Index::min)
    }

    /// Handles a failed snapshot.
    pub(super) fn snapshot_not_taken(&mut self, group: GroupId, index: Index) {
        if self.finish_creating(group, index).is_some() {
            tracing::warn!(%group, "failed to write a snapshot; the log keeps growing");
            self.schedule_snapshot_retry(group);
        }
    }
}
