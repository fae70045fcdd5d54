//! Reads snapshots from the state machine in chunks.

use raft_core::{GroupId, Index, PeerState, RaftCore, SnapshotMeta, Storage};

use super::Snapshots;
use super::jobs::SnapshotJob;
use super::schedule::UNSUPPORTED;
use crate::api::state_machine::CHUNK_BYTES;
use crate::shard::apply::backlog::Backlog;
use crate::shard::apply::garbage::Garbage;
use crate::shard::cut::Cuts;
use crate::shard::disk::DiskMachines;
use crate::shard::replicas::panics::AfterPanic;
use crate::shard::replicas::replica::Replica;
use crate::shard::split::Adoptions;
use crate::shard::{Context, Effects, Shard};
use crate::telemetry::events::Event;

/// A snapshot being taken.
#[derive(Debug)]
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

impl Snapshots {
    /// Hands the next chunk of the state machine to the worker. Returns whether more follow.
    fn read_chunk(
        &mut self,
        ctx: &mut Context<impl Storage>,
        adoptions: &Adoptions,
        garbage: &mut Garbage,
        group: GroupId,
        io: &mut impl Effects,
    ) -> bool {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        let is_adopting = adoptions.is_adopting(group);
        let replica = ctx.replicas.get_mut(group).filter(|it| !it.stopped || is_adopting);
        let more = replica.and_then(|replica| {
            ctx.panics.query(group, || replica.machine.snapshot_chunk(CHUNK_BYTES, &mut chunk))
        });
        let Some(more) = more else {
            self.abort(group, io);
            self.retry_panicked_snapshot(ctx, group);
            return false;
        };
        self.write_chunks([chunk], !more, io);
        // The snapshot may have kept deleted data alive.
        garbage.insert(group);
        more
    }

    /// A group whose next entry is partly applied stays in the queue.
    fn take_due_snapshot(
        &mut self,
        ctx: &Context<impl Storage>,
        backlog: &Backlog,
    ) -> Option<GroupId> {
        let place = self.due.iter().position(|group| {
            let replica = ctx.replicas.get(*group);
            replica.is_none_or(|it| !backlog.is_within_entry(*group, it.applied.index))
        })?;
        self.due.remove(place)
    }

    pub(in crate::shard) fn is_writing(&self) -> bool {
        self.creating.is_some()
    }

    /// Returns the group of the snapshot in progress, if the worker has room for its next chunk.
    pub(in crate::shard) fn awaiting_chunk(&self) -> Option<GroupId> {
        let creating = self.creating.as_ref()?;
        (!creating.over && self.lag.has_room()).then_some(creating.group)
    }

    pub(in crate::shard) fn write_chunks(
        &mut self,
        chunks: impl IntoIterator<Item = Vec<u8>>,
        is_last: bool,
        io: &mut impl Effects,
    ) {
        let Some(creating) = &mut self.creating else { return };
        for chunk in chunks {
            self.lag.add_chunk(chunk.len());
            creating.bytes += chunk.len() as u64;
            io.snapshot(SnapshotJob::Piece(chunk));
        }
        if is_last {
            creating.over = true;
            io.snapshot(SnapshotJob::End);
        }
    }

    /// Whether a replica runs, and has applied entries since its snapshot or must replace that.
    pub(in crate::shard) fn is_useful(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let replaces = self.replacements.contains_key(&group) || self.shrinking.contains(group);
        let replica = ctx.replicas.get(group).filter(|replica| !replica.stopped);
        replica.is_some_and(|it| it.applied.index > if replaces { Index(0) } else { it.snapshot })
    }

    fn retry_panicked_snapshot(&mut self, ctx: &mut Context<impl Storage>, group: GroupId) {
        let was_called = !ctx.panics.contains(group);
        if let Some(replica) = ctx.replicas.get_mut(group).filter(|it| was_called && !it.stopped) {
            // Only a whole interval of log causes an early retry, because it may well panic again.
            replica.log_bytes = 0;
            self.note_failure(ctx, group);
            // After a reload, the replay would make the next snapshot due at once.
            ctx.check_intact(group, true, AfterPanic::Stop);
        }
    }

    pub(in crate::shard) fn begin_file(
        &mut self,
        group: GroupId,
        meta: SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let last = meta.last;
        tracing::debug!(%group, %last, "snapshot started");
        io.snapshot(SnapshotJob::Begin { group, meta });
        self.creating = Some(Creating { group, index: last.index, bytes: 0, over: false });
    }

    /// Whether a snapshot of `group` is being written.
    pub(in crate::shard) fn is_writing_for(&self, group: GroupId) -> bool {
        self.creating.as_ref().is_some_and(|creating| creating.group == group)
    }

    /// Aborts the snapshot in progress if it belongs to `group`.
    pub(in crate::shard) fn abort(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.is_writing_for(group) {
            self.creating = None;
            self.lag.end_snapshot();
            io.snapshot(SnapshotJob::Abort);
        }
    }

    /// Ends the snapshot in progress if it matches, and returns its size. Events of an
    /// aborted snapshot may arrive after another has started.
    fn finish_creating(&mut self, group: GroupId, index: Index) -> Option<u64> {
        let ends = |it: &mut Creating| it.over && (it.group, it.index) == (group, index);
        let creating = self.creating.take_if(ends)?;
        self.lag.end_snapshot();
        Some(creating.bytes)
    }

    /// Records that the worker has written a chunk.
    pub(super) fn chunk_written(&mut self) {
        self.lag.chunk_written();
    }

    /// Records a snapshot or checkpoint. The log is compacted only up to the previous one, so that
    /// the replica survives corruption of a new file and a slightly lagging follower needs none.
    pub(in crate::shard) fn compact_to_snapshot(
        &mut self,
        ctx: &mut Context<impl Storage>,
        cuts: &mut Cuts,
        disk: &mut DiskMachines,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        // An installed snapshot may have overtaken a checkpoint.
        let is_current = |r: &&mut Replica| !r.stopped && r.snapshot <= meta.last.index;
        let Some(replica) = ctx.replicas.get_mut(group).filter(is_current) else { return };
        let older = replica.snapshot;
        replica.snapshot = meta.last.index;
        let older = disk.finish_checkpoint(ctx, group, older, meta.last.index);
        let obsolete = self.finish_replacement(ctx, cuts, group, (older, meta.last.index), io);
        let obsolete = obsolete.max(self.shrinking.finish(ctx, disk, group, meta.last.index));
        let through = compaction_limit(ctx, group, obsolete);
        io.keep_snapshot(group, meta);
        tracing::debug!(%group, last = %meta.last, %through, "snapshot saved");
        if through > Index(0) && !disk.lacks_checkpoint(group) {
            io.compact(group, through);
            // Cannot fail: the group exists.
            let _ = ctx.raft.compacted(group, through);
        }
    }

    /// Handles a failed snapshot.
    pub(super) fn snapshot_not_taken(
        &mut self,
        ctx: &mut Context<impl Storage>,
        disk: &mut DiskMachines,
        group: GroupId,
        index: Index,
        io: &mut impl Effects,
    ) {
        if self.finish_creating(group, index).is_some() {
            tracing::warn!(%group, "failed to write a snapshot; the log keeps growing");
            self.note_failure(ctx, group);
            disk.fail_export(ctx, self, group, index, io);
            self.schedule_retry(ctx, group);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Advances the snapshot in progress, or starts the next one. Only one runs at a time, because
    /// a shard has one disk. Returns whether more work is ready.
    pub(in crate::shard) fn take_snapshots(&mut self, io: &mut impl Effects) -> bool {
        let more = self.advance_snapshots(io);
        if !self.snapshots.has_work() {
            self.snapshots.lag.reset();
        }
        if let Some(is_urgent) = self.snapshots.lag.take_urgency_change() {
            io.set_snapshots_urgent(is_urgent);
        }
        more
    }

    fn advance_snapshots(&mut self, io: &mut impl Effects) -> bool {
        if self.ctx.is_on_disk {
            self.check_disk_machines(io);
            while let Some(group) = self.snapshots.due.pop_front() {
                self.disk.request_checkpoint(&mut self.ctx, &self.snapshots, group, io);
            }
            self.disk.advance_exports(&mut self.snapshots, io);
            return false;
        }
        while !self.snapshots.is_writing() {
            let Some(group) = self.snapshots.take_due_snapshot(&self.ctx, &self.backlog) else {
                return false;
            };
            self.begin_snapshot(group, io);
        }
        let mut slice = self.ctx.limits.slice.start();
        while let Some(group) = self.snapshots.awaiting_chunk() {
            let more = self.snapshots.read_chunk(
                &mut self.ctx,
                &self.adoptions,
                &mut self.garbage,
                group,
                io,
            );
            slice.charge();
            if !more || !self.snapshots.lag.is_excessive() || slice.is_spent() {
                return more;
            }
        }
        false
    }

    fn begin_snapshot(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.adoptions.is_adopting(group) {
            return self.adoptions.save_part(&mut self.ctx, &mut self.snapshots, group, io);
        }
        if self.handovers.must_replay_split(&self.ctx, &self.membership, group) {
            return self.handovers.snapshot_after_handover(group);
        }
        let is_useful = self.snapshots.is_useful(&self.ctx, group);
        let Some(replica) = self.ctx.replicas.get_mut(group).filter(|_| is_useful) else { return };
        let last = replica.applied;
        // Bytes applied from here on count toward the next snapshot.
        replica.log_bytes = 0;
        match self.ctx.panics.query(group, || replica.machine.begin_snapshot()) {
            Some(true) => {}
            Some(false) => {
                replica.log_bytes = UNSUPPORTED;
                return self.snapshots.clear_failure(&self.ctx, group);
            }
            None => return self.snapshots.retry_panicked_snapshot(&mut self.ctx, group),
        }
        let core = self.ctx.raft.replica(group);
        let Some(conf) = core.and_then(|core| core.conf_at(last.index)).cloned() else {
            tracing::error!(%group, %last, "snapshot skipped: configuration not found");
            return;
        };
        self.snapshots.begin_file(group, SnapshotMeta { last, conf }, io);
    }

    /// Handles a durable snapshot file.
    pub(super) fn snapshot_taken(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let Some(bytes) = self.snapshots.finish_creating(group, meta.last.index) else { return };
        self.ctx.metrics.snapshots_taken.add(1);
        self.snapshots.clear_failure(&self.ctx, group);
        self.ctx.view.events().publish(Event::SnapshotTaken { group, last: meta.last });
        if self.ctx.is_on_disk {
            return self.finish_export(group, bytes, io);
        }
        if self.adoptions.is_adopting(group) {
            self.start_from_saved_part(group, meta, io);
            return self.snapshots.schedule_next(&mut self.ctx, &self.cuts, group, bytes);
        }
        if self.snapshots.is_reloading(group) {
            // It was read before the panic, and its file displaces an older one.
            return io.keep_snapshot(group, meta);
        }
        self.snapshots.schedule_next(&mut self.ctx, &self.cuts, group, bytes);
        self.snapshots.compact_to_snapshot(
            &mut self.ctx,
            &mut self.cuts,
            &mut self.disk,
            group,
            meta,
            io,
        );
    }
}

/// Returns the index up to which the log can be compacted, at most `older`. A follower that is
/// receiving a snapshot needs the entries after it, or it would need one snapshot after
/// another. The core bounds the delay by timing out the transfer.
fn compaction_limit(ctx: &Context<impl Storage>, group: GroupId, older: Index) -> Index {
    let peers = ctx.raft.replica(group).into_iter().flat_map(RaftCore::peers);
    let sent = peers.filter(|peer| peer.state == PeerState::Snapshot);
    sent.map(|peer| peer.next.prev()).fold(older, Index::min)
}
