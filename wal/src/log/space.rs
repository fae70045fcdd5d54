//! Decides when to checkpoint and compact, and frees segments.

use raft_core::{Entry, GroupId};

use super::{Log, WalSpace};
use crate::batch::Builder;
use crate::checkpoint::{CHUNK_BYTES_MAX, Checkpoint, cost};
use crate::op::SegmentId;
use crate::record::{BATCH_HEADER_BYTES, LiveSegment, record_bytes};
use crate::relocate::{Relocation, Sweep, victims};
use crate::segment::Anchor;
use crate::table::Freed;
use crate::writer::Setup;

/// The number of dead segments at which an idle WAL starts a checkpoint.
const DEAD_MAX: usize = 4;

impl Log {
    /// Returns the next freed segment. Its file can be removed or, if [`Freed::reusable`], offered
    /// under a new ID once its header is erased.
    pub fn take_freed(&mut self) -> Option<Freed> {
        self.freed.pop_front()
    }

    /// Frees the next spare for recycling if `wanted` says so. Keeps the reserve, a spare for the
    /// next switch, and the spares that compaction counts on.
    pub(crate) fn recycle_next_spare_if(&mut self, wanted: impl FnOnce(SegmentId) -> bool) {
        if self.writer.spares() > 2
            && self.sweep.is_none()
            && !self.writer.is_full_disk()
            && let Some(spare) = self.writer.take_spare_if(wanted)
        {
            self.freed.extend(self.table.free(spare.slot));
        }
    }

    /// Frees all but `kept` spares, unless compaction counts on them.
    pub(crate) fn free_spares_beyond(&mut self, kept: usize) {
        while self.writer.spares() > kept
            && self.sweep.is_none()
            && let Some(spare) = self.writer.take_spare_if(|_| true)
        {
            self.freed.extend(self.table.free(spare.slot));
        }
    }

    /// Returns whether a checkpoint is in progress. It advances with each durable batch.
    #[must_use]
    pub const fn is_checkpointing(&self) -> bool {
        self.checkpoint.is_some()
    }

    /// Returns current usage. Scans all groups and segments, so keep it off the hot path.
    #[must_use]
    pub fn space(&self) -> WalSpace {
        let live = self.index.live_total();
        let segments = self.table.len() as u64;
        WalSpace {
            segments,
            bytes: segments * self.writer.setup().segment_bytes,
            live_entries: live.entries,
            live_bytes: live.bytes,
            index_bytes: self.index.bytes(),
        }
    }

    /// Returns whether compaction is in progress. It advances with each [`Log::relocations`] call.
    #[must_use]
    pub const fn is_relocating(&self) -> bool {
        self.sweep.is_some()
    }

    /// Sets whether the disk is too full to create a segment. While it is, appends that would use
    /// up the last spare are rejected, reserving it for the records that free space.
    pub fn set_full(&mut self, full: bool) {
        if full && !self.writer.is_full_disk() {
            // Compaction relied on spares that appends may now use up. Restart it without those.
            self.sweep = None;
        }
        self.writer.set_full_disk(full);
    }

    /// Reclaims space without waiting for the next segment switch, if the disk may be full, many
    /// segments are dead or compaction was deferred.
    pub(super) fn make_room(&mut self) {
        if self.writer.is_full_disk() || self.writer.spares() == 0 || self.has_many_dead_segments()
        {
            self.begin_checkpoint(self.writer.tail().segment);
        }
        if !self.writer.is_full_disk() {
            self.swept = None;
            if self.sweep_due {
                self.begin_sweep();
            }
        } else if self.sweep.is_none() && self.checkpoint.is_none() {
            // Try once per change in live bytes.
            let live_bytes = self.index.live_total().bytes;
            if self.swept.replace(live_bytes) != Some(live_bytes) {
                self.begin_sweep();
            }
        }
    }

    /// See [`crate::Wal::free_dead_segments`].
    pub(crate) fn free_dead_segments(&mut self) {
        if self.writer.is_idle() && self.writer.has_segment() {
            self.begin_checkpoint(self.writer.tail().segment);
        }
    }

    /// Returns whether an idle WAL has many dead segments, as after a group is deleted. The next
    /// segment switch may be days away. Counts once per change in live bytes.
    fn has_many_dead_segments(&mut self) -> bool {
        let live_bytes = self.index.live_total().bytes;
        let is_new =
            self.writer.is_idle() && std::mem::replace(&mut self.counted, live_bytes) != live_bytes;
        is_new && self.dead_segments() >= DEAD_MAX
    }

    /// Returns the bytes needed to free segments: a checkpoint and one compaction chunk.
    pub(super) fn room_to_free(&self) -> u64 {
        cost(self.index.len(), self.table.len()) + CHUNK_BYTES_MAX as u64
    }

    /// Returns whether the segments exceed `space_bytes_max`.
    fn is_over_budget(&self) -> bool {
        let Setup { segment_bytes, space_bytes_max, .. } = *self.writer.setup();
        self.table.len() as u64 * segment_bytes > space_bytes_max
    }

    /// Starts compacting mostly dead segments or, above the budget, those with the least live data.
    /// The copies and the checkpoint that follows must fit in the allocated space. Deferred while
    /// the next spare is being prepared.
    pub(super) fn begin_sweep(&mut self) {
        let awaits_spare = self.writer.spares() == 0 && !self.writer.is_full_disk();
        self.sweep_due = awaits_spare;
        if self.sweep.is_some() || awaits_spare {
            return;
        }
        let live = |(slot, _): (u16, LiveSegment)| (self.index.live(slot), slot);
        let candidates = self.table.sealed().map(live).filter(|(live, _)| live.entries > 0);
        let sealed = candidates.map(|(live, slot)| (live.bytes, slot)).collect();
        let urgent = self.is_over_budget();
        let after = self.room_to_free();
        let ready = self.writer.ready_bytes();
        // On a full disk, count only on the reserve, because appends may use the rest.
        let guaranteed = if self.writer.is_full_disk() {
            self.writer.setup().batch_room() as u64
        } else {
            ready
        };
        let room = ready.min(guaranteed).saturating_sub(after);
        let segment_bytes = self.writer.setup().segment_bytes;
        let victims = victims(sealed, segment_bytes, room, urgent);
        if !victims.is_empty() {
            let groups = self.index.groups().map(|(id, _)| id).collect();
            self.sweep = Some(Sweep::new(victims, groups, urgent));
            self.stats.sweeps += 1;
        }
    }

    /// Returns the next group that should snapshot and purge; see
    /// [`crate::Wal::take_should_compact`].
    pub fn take_should_compact(&mut self) -> Option<GroupId> {
        self.should_compact.pop_front()
    }

    /// Appends to `out` the live entries that compaction should copy now. Read each and pass it to
    /// [`Log::relocate`]. An entry that cannot be read stays in place.
    pub fn relocations(&mut self, out: &mut Vec<Relocation>) {
        let durable = self.writer.durable();
        let stopped = self.writer.is_closing() || self.writer.poisoned().is_some();
        if stopped || self.sweep.as_ref().is_some_and(|sweep| sweep.is_done(durable)) {
            self.sweep = None;
        }
        // Do not add to a batch that is waiting for a segment.
        let starved = self.writer.is_starved();
        let grown = self.stats.bytes - self.copied_at;
        let is_due = |sweep: &&mut Sweep| !starved && sweep.is_due(durable, grown);
        if let Some(sweep) = self.sweep.as_mut().filter(is_due) {
            sweep.advance(&self.index, grown, &mut self.reported, out);
            if !out.is_empty() {
                self.copied_at = self.stats.bytes;
            }
            let before = self.should_compact.len();
            self.should_compact.extend(sweep.take_large());
            if self.should_compact.len() > before {
                // The skipped groups are copied in the next round.
                self.swept = None;
            }
        }
    }

    /// Appends a copy of an entry from [`Log::relocations`], if it is still live at that location.
    pub fn relocate(&mut self, what: &Relocation, entry: &Entry) {
        let bytes = record_bytes(entry.data.len());
        let fits = bytes + BATCH_HEADER_BYTES <= self.writer.setup().batch_room();
        // A copy must not follow a record that replaces or deletes the original.
        let is_current = self.index.can_relocate(what, self.writer.durable());
        if let Some(sweep) = self.sweep.as_mut().filter(|_| fits && is_current) {
            let fill = |open: &mut Builder, batch: &mut [u8]| {
                open.push_copy(batch, what.group, entry);
            };
            sweep.wrote(self.writer.append(bytes, fill));
            self.stats.relocated += 1;
            self.stats.relocated_bytes += bytes as u64;
        }
    }

    /// Starts a checkpoint in the active segment `from`, if it would free enough space.
    pub(super) fn begin_checkpoint(&mut self, from: SegmentId) {
        let dead = self.dead_segments();
        let (segments, groups) = (self.table.len() - dead, self.index.len());
        let segment_bytes = self.writer.setup().segment_bytes;
        let (cost, gain) = (cost(groups, segments), dead as u64 * segment_bytes);
        // A checkpoint fills segments that the next one frees. It must free more than that, or an
        // idle WAL would checkpoint forever.
        let gain_min = if cost < segment_bytes / 4 { 1 } else { 2 * (cost + segment_bytes) };
        if self.checkpoint.is_some() || gain < gain_min && !self.has_empty_corrupt_segment() {
            return;
        }
        let live: Vec<LiveSegment> = self.live_segments().collect();
        let anchor = Anchor { from, id: self.writer.open_seq() };
        self.checkpoint = Some(Checkpoint::new(anchor, live, self.index.watch()));
    }

    /// Returns the number of sealed segments without live entries.
    fn dead_segments(&self) -> usize {
        self.table.sealed().count() - self.live_segments().count()
    }

    fn live_segments(&self) -> impl Iterator<Item = LiveSegment> {
        let is_live = |&(slot, _): &(u16, _)| self.index.live(slot).entries > 0;
        self.table.sealed().filter(is_live).map(|(_, end)| end)
    }

    /// Adds the next checkpoint chunk to the open batch, once the previous chunk is durable.
    pub(super) fn continue_checkpoint(&mut self) {
        let Some(checkpoint) = &mut self.checkpoint else { return };
        let durable = self.writer.durable();
        if self.writer.is_closing() || self.writer.poisoned().is_some() {
            self.abandon_checkpoint();
        } else if checkpoint.is_due(durable) {
            let room = self.writer.setup().batch_bytes_max.min(CHUNK_BYTES_MAX);
            let chunk = checkpoint.next_chunk(&mut self.index, room - BATCH_HEADER_BYTES);
            let fill = |open: &mut _, batch: &mut _| checkpoint.fill(&chunk, durable, open, batch);
            let mark = self.writer.append(chunk.bytes, fill);
            checkpoint.wrote(&chunk, mark);
        }
    }

    fn abandon_checkpoint(&mut self) {
        self.checkpoint = None;
        self.index.unwatch();
    }

    /// Once the whole checkpoint is durable, frees the segments that it does not need.
    pub(super) fn end_checkpoint(&mut self) {
        let durable = self.writer.durable();
        let Some(checkpoint) = self.checkpoint.take_if(|check| check.is_durable(durable)) else {
            return;
        };
        self.index.unwatch();
        self.writer.set_anchor(checkpoint.anchor());
        self.stats.checkpoints += 1;
        let unneeded = |&(_, end): &(u16, LiveSegment)| checkpoint.frees(SegmentId(end.segment_id));
        let slots: Vec<u16> = self.table.sealed().filter(unneeded).map(|(slot, _)| slot).collect();
        for slot in slots {
            assert_eq!(
                self.index.live(slot).entries,
                0,
                "Space Safety: a freed segment must contain no live entry"
            );
            let is_corrupt = self.retiring.remove(slot);
            let freed = self.table.free(slot);
            self.freed.extend(freed.map(|f| Freed { reusable: f.reusable && !is_corrupt, ..f }));
            self.stats.freed += 1;
        }
    }
}
