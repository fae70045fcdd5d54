//! Checkpoints and exports of on-disk state machines.
//!
//! A checkpoint takes the place of a snapshot, and copies nothing. An *export* is a checkpoint
//! whose state is pinned, and written to a snapshot file once a follower, a cut or an operator asks
//! for it. There is no later checkpoint while it exists, so the log continues it.
//!
//! A cut usually needs a checkpoint before one is due. Such an *extra* checkpoint compacts nothing
//! and leaves the schedule of the regular ones alone, so a follower that is down keeps its log.

use std::collections::BTreeSet;

use multi_raft::MultiReady;
use raft_core::{GroupId, Index, Message, NodeId, SnapshotMeta, SnapshotStatus, Storage, Tick};

use super::DiskMachines;
use super::task::Job;
use crate::api::request::RequestError;
use crate::plant::Plant;
use crate::shard::membership::inactive::ASK_TICKS;
use crate::shard::snapshot::Snapshots;
use crate::shard::{Context, Effects, Shard, SnapshotJob};

/// An export ends after at least this many election timeouts without use.
const IDLE_TIMEOUTS: u64 = 10;
/// An export may retain this many times `snapshot_log_bytes` of log, or twice its own size.
const LOG_FACTOR: u64 = 16;
/// Followers get no further export while a shard writes or sends this many. Each takes disk space.
const TRANSFERS_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct Export {
    serial: u64,
    meta: SnapshotMeta,
    stage: Stage,
    /// The state machine has returned from `snapshot`. Until then, no file is begun.
    is_pinned: bool,
    /// The inactive replicas that have asked for it.
    requesters: BTreeSet<NodeId>,
    expires_at: Tick,
    /// Its checkpoint is an extra one, and has not finished yet.
    awaits_extra_checkpoint: bool,
    /// A regular checkpoint must follow its end.
    is_checkpoint_due: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Cut,
    /// A follower or an operator wants a snapshot.
    Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unused,
    /// The file is wanted, and the runner has no job for it.
    Wanted,
    /// The runner is reading chunks.
    Reading,
    /// The file is complete, and has this many bytes.
    Written(u64),
}

impl DiskMachines {
    fn export(&mut self, group: GroupId) -> Option<&mut Export> {
        self.replicas.get_mut(&group)?.export.as_deref_mut()
    }

    /// Queues a regular checkpoint, unless there is nothing new. An export delays it.
    pub(in crate::shard) fn request_checkpoint(
        &mut self,
        ctx: &mut Context<impl Storage>,
        snapshots: &Snapshots,
        group: GroupId,
        io: &mut impl Effects,
    ) {
        if let Some(export) = self.export(group) {
            export.is_checkpoint_due = true;
            return;
        }
        let disk = self.replicas.get(&group);
        let follows_extra = disk.is_some_and(|disk| disk.regular_checkpoint.is_some());
        if !follows_extra && !snapshots.is_useful(ctx, group) {
            return;
        }
        let checkpoint = self.queue_checkpoint(ctx, group, false);
        if let Some(meta) = checkpoint.filter(|_| Plant::EarlyCompaction.is_enabled()) {
            io.compact(group, meta.last.index);
            let _ = ctx.raft.compacted(group, meta.last.index);
        }
    }

    fn queue_checkpoint(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        is_extra: bool,
    ) -> Option<SnapshotMeta> {
        let replica = ctx.replicas.get_mut(group).filter(|replica| !replica.stopped)?;
        let last = Some(replica.applied).filter(|last| last.index > Index(0))?;
        if !is_extra {
            replica.log_bytes = 0;
        }
        let conf = ctx.raft.replica(group)?.conf_at(last.index)?.clone();
        let meta = SnapshotMeta { last, conf };
        self.enqueue(group).jobs.push_back(Job::Checkpoint(Box::new(meta.clone())));
        Some(meta)
    }

    /// Records that a snapshot or checkpoint at `newest` has followed the one at `older`. Returns
    /// the index up to which it makes the log obsolete: that of the previous regular one, or zero
    /// if it is an extra checkpoint.
    pub(in crate::shard) fn finish_checkpoint(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        older: Index,
        newest: Index,
    ) -> Index {
        let Some(disk) = self.replicas.get_mut(&group) else { return older };
        let export = disk.export.as_deref_mut().filter(|it| it.meta.last.index == newest);
        if export.is_some_and(|it| std::mem::take(&mut it.awaits_extra_checkpoint)) {
            disk.regular_checkpoint = disk.regular_checkpoint.or(Some(older));
            return Index(0);
        }
        let Some(regular) = disk.regular_checkpoint.take() else { return older };
        // A snapshot may have been installed since.
        let compacted = ctx.raft.replica(group).map(|core| core.storage().first_index().prev());
        regular.max(compacted.unwrap_or_default())
    }

    /// Pins the current state for a cut, unless the group has a recent export.
    pub(in crate::shard) fn pin_state(
        &mut self,
        ctx: &mut Context<impl Storage>,
        snapshots: &mut Snapshots,
        group: GroupId,
        io: &mut impl Effects,
    ) {
        if self.is_export_outdated(ctx, group) && !ctx.is_sending_snapshot(group) {
            self.end_export(snapshots, group, io);
        }
        self.begin_export(ctx, group, Purpose::Cut);
        self.renew_export(ctx, group);
    }

    fn begin_export(&mut self, ctx: &mut Context<impl Storage>, group: GroupId, purpose: Purpose) {
        let disk = self.replicas.get(&group);
        let is_free = disk.is_some_and(|it| it.export.is_none() && it.export_retry_at <= ctx.now);
        if !is_free || self.is_unavailable(group, ctx.now) {
            return;
        }
        let log_bytes = ctx.replicas.get(group).map_or(0, |replica| replica.log_bytes);
        let is_extra = purpose == Purpose::Cut && log_bytes < ctx.limits.snapshot_log_bytes;
        let Some(meta) = self.queue_checkpoint(ctx, group, is_extra) else { return };
        let (serial, expires_at) = (self.next_serial(), ctx.after_timeouts(IDLE_TIMEOUTS));
        let disk = self.watch(group);
        disk.jobs.push_back(Job::BeginExport(serial));
        disk.export = Some(Box::new(Export {
            serial,
            meta,
            stage: Stage::Unused,
            is_pinned: false,
            requesters: BTreeSet::new(),
            expires_at,
            awaits_extra_checkpoint: is_extra,
            is_checkpoint_due: purpose == Purpose::Snapshot,
        }));
    }

    /// Sends the export to an inactive replica once it is written, if it covers `through`.
    pub(in crate::shard) fn await_export(&mut self, group: GroupId, to: NodeId, through: Index) {
        if let Some(export) = self.export(group).filter(|it| it.meta.last.index >= through) {
            export.requesters.insert(to);
        }
    }

    pub(super) fn note_pinned(&mut self, ctx: &Context<impl Storage>, group: GroupId, serial: u64) {
        let Some(export) = self.export(group).filter(|it| it.serial == serial) else { return };
        export.is_pinned = true;
        if export.stage == Stage::Wanted {
            self.exports_due.push_back(group);
        }
        self.renew_export(ctx, group);
    }

    pub(super) fn note_failed_export(
        &mut self,
        ctx: &Context<impl Storage>,
        snapshots: &mut Snapshots,
        group: GroupId,
        serial: u64,
        cause: &str,
        io: &mut impl Effects,
    ) {
        self.suspect_machine(ctx, group, &format!("snapshot: {cause}"));
        snapshots.note_failure(ctx, group);
        if let Some(export) = self.export(group).filter(|it| it.serial == serial) {
            let index = export.meta.last.index;
            self.fail_export(ctx, snapshots, group, index, io);
        }
    }

    /// Whether a group may export its state for a follower now.
    fn admit_transfer(&mut self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let mut groups = std::mem::take(&mut self.transfers);
        groups.retain(|&other| match self.export(other).map(|export| export.stage) {
            Some(Stage::Written(_)) => ctx.is_sending_snapshot(other),
            Some(Stage::Wanted | Stage::Reading) => !self.is_unavailable(other, ctx.now),
            Some(Stage::Unused) | None => false,
        });
        let is_written = self.export(group).is_some_and(|it| matches!(it.stage, Stage::Written(_)));
        if groups.len() < TRANSFERS_MAX || is_written {
            groups.insert(group);
        }
        self.transfers = groups;
        self.transfers.contains(&group)
    }

    /// Asks for the next chunks of the file that is being written, or starts the next file.
    pub(in crate::shard) fn advance_exports(
        &mut self,
        snapshots: &mut Snapshots,
        io: &mut impl Effects,
    ) {
        while !snapshots.is_writing() {
            let Some(group) = self.exports_due.pop_front() else { return };
            if let Some(export) =
                self.export(group).filter(|it| it.is_pinned && it.stage == Stage::Wanted)
            {
                let meta = export.meta.clone();
                snapshots.begin_file(group, meta, io);
            }
        }
        let Some(group) = snapshots.awaiting_chunk() else { return };
        if let Some(export) = self.export(group).filter(|it| it.stage == Stage::Wanted) {
            export.stage = Stage::Reading;
            let job = Job::ExportChunks(export.serial);
            self.enqueue(group).jobs.push_back(job);
        }
    }

    pub(super) fn write_export(
        &mut self,
        snapshots: &mut Snapshots,
        group: GroupId,
        serial: u64,
        chunks: Vec<Vec<u8>>,
        io: &mut impl Effects,
    ) {
        let Some(export) = self.export(group).filter(|it| it.serial == serial) else { return };
        export.stage = Stage::Wanted;
        let (index, is_last) = (export.meta.last.index, chunks.is_empty());
        snapshots.write_chunks(chunks, is_last, io);
        if is_last {
            let disk = self.enqueue(group);
            disk.jobs.push_back(Job::EndExport);
            disk.files.insert(index);
        }
    }

    /// Ends the export at `index`, if any, and begins no other for a while.
    pub(in crate::shard) fn fail_export(
        &mut self,
        ctx: &Context<impl Storage>,
        snapshots: &mut Snapshots,
        group: GroupId,
        index: Index,
        io: &mut impl Effects,
    ) {
        if self.export(group).is_some_and(|export| export.meta.last.index == index) {
            self.end_export(snapshots, group, io);
            self.watch(group).export_retry_at = ctx.after_timeouts(IDLE_TIMEOUTS);
        }
    }

    pub(in crate::shard) fn renew_export(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        // It must last until an inactive replica asks again.
        let expires_at = ctx.after_timeouts(IDLE_TIMEOUTS).max(Tick(ctx.now.0 + 2 * ASK_TICKS));
        self.export(group).into_iter().for_each(|export| export.expires_at = expires_at);
    }

    fn end_export(&mut self, snapshots: &mut Snapshots, group: GroupId, io: &mut impl Effects) {
        snapshots.abort(group, io);
        let disk = self.enqueue(group);
        disk.jobs.push_back(Job::EndExport);
        if disk.export.take().is_some_and(|export| export.is_checkpoint_due) {
            snapshots.want(group);
        }
    }

    /// Whether an export retains more log than it is worth. One that is being written never does.
    fn is_export_outdated(&mut self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let bytes = match self.export(group).map(|export| export.stage) {
            Some(Stage::Unused) => 0,
            Some(Stage::Written(bytes)) => bytes,
            _ => return false,
        };
        let budget = ctx.limits.snapshot_log_bytes.saturating_mul(LOG_FACTOR).max(2 * bytes);
        ctx.replicas.get(group).is_some_and(|it| it.log_bytes > budget)
    }

    /// Deletes the snapshot files that the state includes, except that of the export.
    pub(super) fn delete_obsolete_files(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        io: &mut impl Effects,
    ) {
        let disk = self.replicas.get_mut(&group);
        let disk = disk.filter(|disk| !disk.is_restoring && !disk.lacks_checkpoint);
        let Some((disk, replica)) = disk.zip(ctx.replicas.get(group)) else { return };
        let exported = disk.export.as_ref().map(|export| export.meta.last.index);
        disk.files.retain(|&index| {
            let is_obsolete = index <= replica.applied.index && Some(index) != exported;
            if is_obsolete {
                io.snapshot(SnapshotJob::Reject { group, index });
            }
            !is_obsolete
        });
    }
}

impl<S: Storage> Shard<S> {
    /// Returns the index of a snapshot file that covers `through`. If there is none, starts writing
    /// one, and the caller asks again later.
    pub(in crate::shard) fn request_export(
        &mut self,
        group: GroupId,
        through: Index,
        io: &mut impl Effects,
    ) -> Option<Index> {
        self.ctx.replicas.get(group).filter(|replica| replica.applied.index >= through)?;
        if self.disk.export(group).is_some_and(|export| export.meta.last.index < through) {
            if self.ctx.is_sending_snapshot(group) || self.cuts.delays_snapshots() {
                return None;
            }
            self.disk.end_export(&mut self.snapshots, group, io);
        }
        self.disk.begin_export(&mut self.ctx, group, Purpose::Snapshot);
        let export = self.disk.export(group)?;
        match export.stage {
            Stage::Written(_) => return Some(export.meta.last.index),
            Stage::Unused => export.stage = Stage::Wanted,
            Stage::Wanted | Stage::Reading => return None,
        }
        if export.is_pinned {
            self.disk.exports_due.push_back(group);
        }
        None
    }

    /// Returns the snapshot from which a cut at `last` is read. Zero means that the log is
    /// complete.
    pub(in crate::shard) fn export_for_cut(
        &mut self,
        group: GroupId,
        last: Index,
        io: &mut impl Effects,
    ) -> Result<Index, RequestError> {
        if self.ctx.replicas.get(group).is_some_and(|replica| replica.applied.index == last) {
            self.disk.begin_export(&mut self.ctx, group, Purpose::Cut);
        }
        if self.disk.export(group).is_some_and(|export| export.meta.last.index <= last) {
            self.disk.renew_export(&self.ctx, group);
            return self.request_export(group, Index(0), io).ok_or(RequestError::Replaying);
        }
        let first = self.ctx.raft.replica(group).map(|core| core.storage().first_index());
        if first == Some(Index(1)) { Ok(Index(0)) } else { Err(RequestError::Stopped) }
    }

    /// Removes the snapshots that have no file yet from Raft's messages. Raft sends them again.
    #[inline(never)]
    pub(in crate::shard) fn withhold_snapshots(
        &mut self,
        ready: &mut MultiReady,
        io: &mut impl Effects,
    ) {
        let is_snapshot = |(_, message): &(_, _)| matches!(message, Message::InstallSnapshot(_));
        for batch in ready.messages.iter_mut().filter(|it| it.messages.iter().any(is_snapshot)) {
            batch.messages.retain(|(group, message)| {
                let Message::InstallSnapshot(install) = message else { return true };
                let index = install.snapshot.last.index;
                if self.handovers.has_dependent_child(&self.membership, *group)
                    || !self.disk.admit_transfer(&self.ctx, *group)
                    || self.request_export(*group, Index(0), io) != Some(index)
                {
                    self.report_snapshot(*group, batch.to, SnapshotStatus::Failed);
                    return false;
                }
                true
            });
        }
    }

    /// Records that the file of an export is durable.
    pub(in crate::shard) fn finish_export(
        &mut self,
        group: GroupId,
        bytes: u64,
        io: &mut impl Effects,
    ) {
        let Some(export) = self.disk.export(group) else { return };
        export.stage = Stage::Written(bytes);
        for to in std::mem::take(&mut export.requesters) {
            self.send_repair_snapshot(to, group, Index(0), io);
        }
        self.disk.renew_export(&self.ctx, group);
    }

    /// Ends an export that nobody needs.
    pub(super) fn check_export(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(export) = self.disk.export(group) else { return };
        let (stage, expires_at, index) = (export.stage, export.expires_at, export.meta.last.index);
        let is_writing = matches!(stage, Stage::Wanted | Stage::Reading);
        // A follower that is restoring the file needs the log after it.
        let is_awaited = self.cuts.delays_snapshots() || self.ctx.has_lagging_follower(group);
        // A shard writes one file at a time.
        let blocks_others = stage == Stage::Reading
            && !self.disk.exports_due.is_empty()
            && self.disk.has_stalled(&self.disk.replicas[&group], self.ctx.now);
        if blocks_others || self.persistence.is_full(self.ctx.now) {
            self.disk.fail_export(&self.ctx, &mut self.snapshots, group, index, io);
        } else if is_writing
            || self.ctx.is_sending_snapshot(group)
            || is_awaited && !self.disk.is_export_outdated(&self.ctx, group)
        {
            self.disk.renew_export(&self.ctx, group);
        } else if expires_at <= self.ctx.now {
            self.disk.end_export(&mut self.snapshots, group, io);
        }
    }
}
