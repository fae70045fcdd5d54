//! Reads snapshots from the state machine in chunks.

use raft_core::{GroupId, Index, PeerState, RaftCore, SnapshotMeta, Storage};
use wal::alias::require_chunk;

use super::jobs::SnapshotJob;
use super::schedule::UNSUPPORTED;
use crate::api::state_machine::CHUNK_BYTES;
use crate::shard::replicas::panics::AfterPanic;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Effects, Shard};
use crate::telemetry::events::Event;

/// A snapshot being taken.
pub(super) struct Creating {
    group: GroupId,
    /// The last index of the snapshot.
    index: Index,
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
        let more = self.advance_snapshots(io);
        if !self.has_snapshot_work() {
            self.snapshots.lag.reset();
        }
        if let Some(is_urgent) = self.snapshots.lag.take_urgency_change() {
            io.set_snapshots_urgent(is_urgent);
        }
        more
    }

    fn advance_snapshots(&mut self, io: &mut impl Effects) -> bool {
        if self.disk.is_enabled() {
            self.check_disk_machines(io);
            while let Some(group) = self.snapshots.due.pop_front() {
                self.request_checkpoint(group, io);
            }
            self.advance_exports(io);
            return false;
        }
        while !self.is_writing_snapshot() {
            let Some(group) = self.take_due_snapshot() else {
                return false;
            };
            self.begin_snapshot(group, io);
        }
        let mut slice = self.limits.slice.start();
        while let Some(group) = self.snapshot_awaiting_chunk() {
            let more = self.read_snapshot_chunk(group, io);
            slice.charge();
            if !more || !self.snapshots.lag.is_excessive() || slice.is_spent() {
                return more;
            }
        }
        false
    }

    /// Hands the next chunk of the state machine to the worker. Returns whether more follow.
    fn read_snapshot_chunk(&mut self, group: GroupId, io: &mut impl Effects) -> bool {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        let is_adopting = self.is_adopting(group);
        let replica = self.replicas.get_mut(group).filter(|it| !it.stopped || is_adopting);
        let more = replica.and_then(|replica| {
            let fill = |chunk: &mut _| replica.machine.snapshot_chunk(CHUNK_BYTES, chunk);
            self.panics.query(group, || require_chunk(&mut chunk, fill))
        });
        let Some(more) = more else {
            self.abort_snapshot(group, io);
            self.retry_panicked_snapshot(group);
            return false;
        };
        self.write_snapshot_chunks([chunk], !more, io);
        // The snapshot may have kept deleted data alive.
        self.garbage.insert(group);
        more
    }

    /// A group whose next entry is partly applied stays in the queue.
    fn take_due_snapshot(&mut self) -> Option<GroupId> {
        let place = self.snapshots.due.iter().position(|group| {
            let replica = self.replicas.get(*group);
            replica.is_none_or(|it| !self.backlog.is_within_entry(*group, it.applied.index))
        })?;
        self.snapshots.due.remove(place)
    }

    pub(in crate::shard) fn is_writing_snapshot(&self) -> bool {
        self.snapshots.creating.is_some()
    }

    /// Returns the group of the snapshot in progress, if the worker has room for its next chunk.
    pub(in crate::shard) fn snapshot_awaiting_chunk(&self) -> Option<GroupId> {
        let creating = self.snapshots.creating.as_ref()?;
        (!creating.over && self.snapshots.lag.has_room()).then_some(creating.group)
    }

    pub(in crate::shard) fn write_snapshot_chunks(
        &mut self,
        chunks: impl IntoIterator<Item = Vec<u8>>,
        is_last: bool,
        io: &mut impl Effects,
    ) {
        let Some(creating) = &mut self.snapshots.creating else { return };
        for chunk in chunks {
            self.snapshots.lag.add_chunk(chunk.len());
            creating.bytes += chunk.len() as u64;
            io.snapshot(SnapshotJob::Piece(chunk));
        }
        if is_last {
            creating.over = true;
            io.snapshot(SnapshotJob::End);
        }
    }

    /// Whether a replica runs, and has applied entries since its snapshot or has a corrupt file.
    pub(in crate::shard) fn is_snapshot_useful(&self, group: GroupId) -> bool {
        let replaces = self.snapshots.replacements.contains_key(&group);
        let replica = self.replicas.get(group).filter(|replica| !replica.stopped);
        replica.is_some_and(|it| it.applied.index > if replaces { Index(0) } else { it.snapshot })
    }

    fn begin_snapshot(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.is_adopting(group) {
            return self.save_part(group, io);
        }
        if self.must_replay_split(group) {
            return self.snapshot_after_handover(group);
        }
        let is_useful = self.is_snapshot_useful(group);
        let Some(replica) = self.replicas.get_mut(group).filter(|_| is_useful) else { return };
        let last = replica.applied;
        // Bytes applied from here on count toward the next snapshot.
        replica.log_bytes = 0;
        match self.panics.query(group, || replica.machine.begin_snapshot()) {
            Some(true) => {}
            Some(false) => {
                replica.log_bytes = UNSUPPORTED;
                return self.clear_snapshot_failure(group);
            }
            None => return self.retry_panicked_snapshot(group),
        }
        let core = self.raft.replica(group);
        let Some(conf) = core.and_then(|core| core.conf_at(last.index)).cloned() else {
            tracing::error!(%group, %last, "snapshot skipped: configuration not found");
            return;
        };
        self.begin_snapshot_file(group, SnapshotMeta { last, conf }, io);
    }

    fn retry_panicked_snapshot(&mut self, group: GroupId) {
        let was_called = !self.panics.contains(group);
        if let Some(replica) = self.replica(group).filter(|it| was_called && !it.stopped) {
            // Only a whole interval of log causes an early retry, because it may well panic again.
            replica.log_bytes = 0;
            self.note_snapshot_failure(group);
            // After a reload, the replay would make the next snapshot due at once.
            self.check_intact(group, true, AfterPanic::Stop);
        }
    }

    pub(in crate::shard) fn begin_snapshot_file(
        &mut self,
        group: GroupId,
        meta: SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let last = meta.last;
        tracing::debug!(%group, %last, "snapshot started");
        io.snapshot(SnapshotJob::Begin { group, meta });
        self.snapshots.creating =
            Some(Creating { group, index: last.index, bytes: 0, over: false });
    }

    /// Whether a snapshot of `group` is being written.
    pub(in crate::shard) fn is_being_snapshotted(&self, group: GroupId) -> bool {
        self.snapshots.creating.as_ref().is_some_and(|creating| creating.group == group)
    }

    /// Aborts the snapshot in progress if it belongs to `group`.
    pub(in crate::shard) fn abort_snapshot(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.is_being_snapshotted(group) {
            self.snapshots.creating = None;
            self.snapshots.lag.end_snapshot();
            io.snapshot(SnapshotJob::Abort);
        }
    }

    /// Ends the snapshot in progress if it matches, and returns its size. Events of an
    /// aborted snapshot may arrive after another has started.
    fn finish_creating(&mut self, group: GroupId, index: Index) -> Option<u64> {
        let ends = |it: &mut Creating| it.over && (it.group, it.index) == (group, index);
        let creating = self.snapshots.creating.take_if(ends)?;
        self.snapshots.lag.end_snapshot();
        Some(creating.bytes)
    }

    /// Records that the worker has written a chunk.
    pub(super) fn snapshot_wrote(&mut self) {
        self.snapshots.lag.chunk_written();
    }

    /// Handles a durable snapshot file.
    pub(super) fn snapshot_taken(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let Some(bytes) = self.finish_creating(group, meta.last.index) else { return };
        self.metrics.snapshots_taken.add(1);
        self.clear_snapshot_failure(group);
        self.view.events().publish(Event::SnapshotTaken { group, last: meta.last });
        if self.disk.is_enabled() {
            return self.finish_export(group, bytes, io);
        }
        if self.is_adopting(group) {
            self.start_from_saved_part(group, meta, io);
            return self.schedule_next_snapshot(group, bytes);
        }
        if self.is_reloading(group) {
            // It was read before the panic, and its file displaces an older one.
            return io.keep_snapshot(group, meta);
        }
        self.schedule_next_snapshot(group, bytes);
        self.compact_to_snapshot(group, meta, io);
    }

    /// Records a snapshot or checkpoint. The log is compacted only up to the previous one, so that
    /// the replica survives corruption of a new file and a slightly lagging follower needs none.
    pub(in crate::shard) fn compact_to_snapshot(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        // An installed snapshot may have overtaken a checkpoint.
        let is_current = |r: &&mut Replica| !r.stopped && r.snapshot <= meta.last.index;
        let Some(replica) = self.replica(group).filter(is_current) else { return };
        let older = replica.snapshot;
        replica.snapshot = meta.last.index;
        let older = self.finish_checkpoint(group, older, meta.last.index);
        let obsolete = self.finish_replacement(group, (older, meta.last.index), io);
        let through = self.compaction_limit(group, obsolete);
        io.keep_snapshot(group, meta);
        tracing::debug!(%group, last = %meta.last, %through, "snapshot saved");
        if through > Index(0) && !self.disk.lacks_checkpoint(group) {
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
    pub(super) fn snapshot_not_taken(
        &mut self,
        group: GroupId,
        index: Index,
        io: &mut impl Effects,
    ) {
        if self.finish_creating(group, index).is_some() {
            tracing::warn!(%group, "failed to write a snapshot; the log keeps growing");
            self.note_snapshot_failure(group);
            self.fail_export(group, index, io);
            self.schedule_snapshot_retry(group);
        }
    }
}
