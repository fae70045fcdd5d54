//! The write path as a state machine. A batch is open, then full, then in flight, and finally part
//! of the durable prefix.

use std::collections::VecDeque;

use crate::arena::{Arena, Blocks, HUGE_BYTES};
use crate::batch::{Builder, Expected};
use crate::error::WalError;
use crate::op::{Mark, OpId, Origin, SegmentId, Span, SyncMethod, SyncOp, WriteOp};
use crate::record::{BLOCK_BYTES, LiveSegment, flags, whole_blocks};
use crate::segment::{
    Anchor, FORMAT_MAJOR, FORMAT_MINOR, RECYCLED, RESERVED_BLOCKS, SEGMENT_MAGIC, SegmentHeader,
};

mod flight;
mod view;

use flight::{Contents, InFlightWrite, State};

/// The group commit threshold: while a batch is in flight, the next one waits for this many bytes.
pub(crate) const PENDING_BYTES_MIN: usize = 64 << 10;

/// With nothing in flight, the open batch is not split below this many bytes.
const FIRST_BYTES_MIN: usize = 128 << 10;

/// The hard limit on batches in flight, regardless of the configuration. Recovery relies on it.
pub(crate) const IN_FLIGHT_MAX: usize = 64;

/// The settings of a writer.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The store that owns the WAL.
    pub store: u128,
    /// The core that owns the WAL.
    pub core: u32,
    /// The recovered epoch plus one.
    pub epoch: u64,
    /// The size of new segments, in bytes.
    pub segment_bytes: u64,
    /// Soft limit on total segment bytes. Exceeding it is not an error.
    pub space_bytes_max: u64,
    /// The maximum batch size in bytes, unless a single append is larger.
    pub batch_bytes_max: usize,
    /// The maximum number of batches that are submitted but not durable.
    pub depth: usize,
    /// How writes are made durable.
    pub sync: SyncMethod,
    /// Bytes of written batches to keep in memory.
    pub tail_cache_bytes_max: usize,
}

impl Setup {
    /// Returns the size of the largest batch that fits in a segment, in bytes.
    #[must_use]
    pub(crate) const fn batch_room(&self) -> usize {
        self.segment_bytes as usize - (1 + RESERVED_BLOCKS) * BLOCK_BYTES
    }
}

/// The end of the WAL, from which the next segment continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// The last segment in use; zero when there is none.
    pub segment: SegmentId,
    /// Its end offset, in bytes.
    pub(crate) end: u64,
    /// The checksum chain after its last batch.
    pub(crate) chain: u32,
    /// The sequence number of the last batch.
    pub batch_seq: u64,
}

impl Tail {
    /// Describes the last segment as ending here.
    pub(crate) const fn to_live(self) -> LiveSegment {
        let Self { segment, end, chain, batch_seq } = self;
        LiveSegment { segment_id: segment.0, end, last_seq: batch_seq, chain, zero: 0 }
    }
}

/// A spare: a file that is ready to become a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreshSegment {
    /// Its ID, higher than those of all earlier segments.
    pub(crate) id: SegmentId,
    /// Its slot in the index.
    pub(crate) slot: u16,
    /// A random number.
    pub(crate) salt: u64,
    /// Unix time in nanoseconds.
    pub(crate) created: u64,
    /// Whether the file held another segment before. Otherwise it is zero-filled.
    pub(crate) recycled: bool,
}

/// A batch in the durable prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Durable {
    /// Its segment.
    pub(crate) segment: SegmentId,
    /// The slot of its segment.
    pub(crate) slot: u16,
    /// Its offset in the segment, in bytes.
    pub(crate) offset: u64,
    /// Its bytes.
    pub(crate) span: Span,
    /// Entries in it.
    pub(crate) entries: u32,
}

struct Current {
    segment: FreshSegment,
    end: u64,
    /// Its length, which is less than that of the next segments after [`Writer::grow`].
    bytes: u64,
    /// It is corrupt or slow to write, and the next batch should start a new segment.
    ends_early: bool,
}

/// A batch that accepts no more records and has not been assigned an offset yet.
struct Full {
    span: Span,
    builder: Builder,
    flags: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    No,
    Wanted,
    Written,
    Closed,
}

/// The write path of one WAL.
pub struct Writer {
    setup: Setup,
    arena: Arena,
    header: Blocks,
    open: Builder,
    open_seq: u64,
    full: VecDeque<Full>,
    full_bytes: usize,
    /// The lengths of the first two batches since the pipeline was last empty.
    burst_lens: [usize; 2],
    /// The submitted writes that have not been acknowledged, in order.
    unacked: VecDeque<InFlightWrite>,
    /// The flush in flight.
    syncing: Option<SyncOp>,
    current: Option<Current>,
    spares: VecDeque<FreshSegment>,
    tail: Tail,
    /// The newest durable checkpoint.
    anchor: Option<Anchor>,
    /// The segment that is recorded as the newest; `None` if the caller keeps no such record.
    recorded: Option<SegmentId>,
    durable_seq: u64,
    appended: Mark,
    next_op: u64,
    /// No later batch proves that the last batch is durable, so a BEACON is needed.
    unproven: bool,
    written: bool,
    starved: bool,
    /// Segments cannot be created at the moment.
    full_disk: bool,
    /// The errno with which a write was deferred. No new write starts until it has succeeded.
    stall: Option<i32>,
    closing: Closing,
    poisoned: Option<WalError>,
}

impl Writer {
    /// Creates a writer that continues from `tail` in the first segment offered to it. That
    /// segment's header will name the checkpoint `anchor`.
    #[must_use]
    pub(crate) fn new(mut setup: Setup, tail: Tail, anchor: Option<Anchor>) -> Self {
        // A batch larger than a segment could never be written.
        setup.batch_bytes_max = setup.batch_bytes_max.min(setup.batch_room());
        let is_large = setup.tail_cache_bytes_max >= 4 * HUGE_BYTES;
        let slab = setup.batch_bytes_max.max(if is_large { HUGE_BYTES } else { 0 });
        Self {
            setup,
            arena: Arena::new(slab, setup.tail_cache_bytes_max),
            header: Blocks::zeroed(BLOCK_BYTES),
            open: Builder::default(),
            open_seq: tail.batch_seq + 1,
            full: VecDeque::new(),
            full_bytes: 0,
            burst_lens: [0; 2],
            unacked: VecDeque::new(),
            syncing: None,
            current: None,
            spares: VecDeque::new(),
            tail,
            anchor,
            recorded: None,
            durable_seq: tail.batch_seq,
            appended: Mark(tail.batch_seq),
            next_op: 0,
            unproven: false,
            written: false,
            starved: false,
            full_disk: false,
            stall: None,
            closing: Closing::No,
            poisoned: None,
        }
    }

    /// Appends one atomic unit of `bytes` bytes, whose records `fill` adds. Together with a batch
    /// header it must fit in [`Setup::batch_room`].
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        bytes: usize,
        fill: impl FnOnce(&mut Builder, &mut [u8]),
    ) -> Mark {
        if self.open.used + bytes > self.open_bytes_max() && !self.open.is_empty() {
            self.end_batch(flags::NORMAL);
        }
        let mut batch = self.arena.open_mut();
        if batch.len() < self.open.used + bytes {
            self.arena.reserve(self.open.used, self.open.used + bytes);
            batch = self.arena.open_mut();
        }
        fill(&mut self.open, batch);
        self.appended = Mark(self.open_seq);
        self.appended
    }

    /// Returns the size limit of the open batch. With an empty pipeline, a burst is split into two
    /// concurrent writes, so the limit is half the size of the previous burst.
    #[inline]
    fn open_bytes_max(&self) -> usize {
        let half = self.burst_lens.iter().sum::<usize>() / 2;
        let splits = self.is_first() && self.setup.depth > 1;
        let bytes_max = if splits { half.max(FIRST_BYTES_MIN) } else { usize::MAX };
        bytes_max.min(self.setup.batch_bytes_max)
    }

    /// Returns whether no write is queued or in flight ahead of the open batch.
    fn is_first(&self) -> bool {
        self.unacked.is_empty() && self.full.is_empty()
    }

    fn end_batch(&mut self, flags: u16) {
        let len = whole_blocks(self.open.used);
        if self.is_first() {
            self.burst_lens = [len, 0];
        } else if self.burst_lens[1] == 0 {
            self.burst_lens[1] = len;
        }
        self.arena.reserve(self.open.used, len);
        let span = self.arena.take(self.open.used);
        self.full.push_back(Full { span, builder: std::mem::take(&mut self.open), flags });
        self.full_bytes += len;
        self.open_seq += 1;
    }

    /// Returns the next write, if group commit and segment switching allow one now.
    pub(crate) fn next_op(&mut self) -> Option<WriteOp> {
        if self.poisoned.is_some() || self.stall.is_some() {
            return None;
        }
        if self.closing == Closing::Wanted && self.is_idle() {
            self.end_batch(flags::CLOSE);
            self.closing = Closing::Written;
        }
        if self.full.is_empty() && self.open.is_empty() {
            return None;
        }
        let waits = self.full.is_empty() && self.open.used < PENDING_BYTES_MIN;
        if self.batches() >= self.setup.depth || waits && self.is_busy() {
            return None;
        }
        let (len, kind, entries) = match self.full.front() {
            Some(full) => (full.span.len as usize, full.flags, full.builder.entries),
            None => (whole_blocks(self.open.used), flags::NORMAL, self.open.entries),
        };
        let reserved = if kind == flags::NORMAL { RESERVED_BLOCKS * BLOCK_BYTES } else { 0 };
        match &self.current {
            Some(current) if current.ends_early && self.spares.len() > 1 => {
                self.switch_segment(entries > 0)
            }
            Some(current) if current.end + (len + reserved) as u64 <= current.bytes => {
                self.issue_batch()
            }
            _ => self.switch_segment(entries > 0),
        }
    }

    fn issue_batch(&mut self) -> Option<WriteOp> {
        if self.full.is_empty() {
            self.end_batch(flags::NORMAL);
        }
        let (full, current) = (self.full.pop_front()?, self.current.as_mut()?);
        self.full_bytes -= full.span.len as usize;
        let seq = self.tail.batch_seq + 1;
        let expected = Expected {
            salt: current.segment.salt,
            epoch: self.setup.epoch,
            batch_seq: seq,
            prev_chain: self.tail.chain,
        };
        let batch = self.arena.bytes_mut(full.span);
        let chain = full.builder.seal_padded(batch, expected, self.durable_seq, full.flags);
        let durable = Durable {
            segment: current.segment.id,
            slot: current.segment.slot,
            offset: current.end,
            span: full.span,
            entries: full.builder.entries,
        };
        let (segment, origin) = (current.segment.id, Origin::Arena(full.span));
        current.end += u64::from(full.span.len);
        self.tail = Tail { segment, end: current.end, chain, batch_seq: seq };
        self.written = true;
        let contents = Contents::Batch { seq, flags: full.flags, durable };
        Some(self.start_write(segment, durable.offset, origin, full.span.len, contents))
    }

    /// Starts the next segment. Its header records the end of the old one, so no write may be in
    /// flight. A batch with entries does not use the last spare, but waits for another. Once the
    /// disk is known to be full, entries that were already accepted may use it.
    fn switch_segment(&mut self, entries: bool) -> Option<WriteOp> {
        if !self.unacked.is_empty() {
            return None;
        }
        let is_reserve =
            entries && !self.full_disk && self.current.is_some() && self.spares.len() == 1;
        let Some(segment) = (if is_reserve { None } else { self.spares.pop_front() }) else {
            self.starved = true;
            return None;
        };
        self.starved = false;
        let header = SegmentHeader {
            magic: SEGMENT_MAGIC,
            major: FORMAT_MAJOR,
            minor: FORMAT_MINOR,
            crc: 0,
            incompat: 0,
            compat: if segment.recycled { RECYCLED } else { 0 },
            store: self.setup.store.to_le_bytes(),
            core: self.setup.core,
            block_bytes: BLOCK_BYTES as u32,
            segment_bytes: self.setup.segment_bytes,
            segment_id: segment.id.0,
            epoch: self.setup.epoch,
            salt: segment.salt,
            base_seq: self.tail.batch_seq + 1,
            prev_segment_id: self.tail.segment.0,
            prev_end: self.tail.end,
            prev_chain: self.tail.chain,
            reserved: 0,
            created: segment.created,
            checkpoint_from: self.anchor.map_or(0, |anchor| anchor.from.0),
            checkpoint_id: self.anchor.map_or(0, |anchor| anchor.id),
        };
        if let Some(block) = self.header.bytes_mut().first_chunk_mut() {
            header.encode(block);
        }
        let end = BLOCK_BYTES as u64;
        self.current =
            Some(Current { segment, end, bytes: self.setup.segment_bytes, ends_early: false });
        self.tail = Tail { segment: segment.id, end, ..self.tail };
        Some(self.start_write(segment.id, 0, Origin::Header, BLOCK_BYTES as u32, Contents::Header))
    }

    fn start_write(
        &mut self,
        segment: SegmentId,
        offset: u64,
        origin: Origin,
        len: u32,
        contents: Contents,
    ) -> WriteOp {
        let op = WriteOp { id: OpId(self.next_op), segment, offset, origin, len };
        self.next_op += 1;
        self.unacked.push_back(InFlightWrite { op, contents, state: State::Submitted });
        op
    }

    /// Offers the file of a segment. Segments are used in the order they are offered.
    pub(crate) fn offer(&mut self, segment: FreshSegment) {
        self.spares.push_back(segment);
    }

    /// Takes back the next spare if `wanted` says so.
    pub(crate) fn take_spare_if(
        &mut self,
        wanted: impl FnOnce(SegmentId) -> bool,
    ) -> Option<FreshSegment> {
        if wanted(self.spares.front()?.id) { self.spares.pop_front() } else { None }
    }

    /// Ends the active segment early if `wanted` says so, given that segment and the next.
    pub(crate) fn switch_if(&mut self, wanted: impl FnOnce(SegmentId, SegmentId) -> bool) {
        if let Some((current, next)) = self.current.as_mut().zip(self.spares.front()) {
            current.ends_early |= wanted(current.segment.id, next.id);
        }
    }

    /// Raises the size of the segments offered from now on. Returns the unused smaller ones.
    pub(crate) fn grow(&mut self, segment_bytes: u64) -> VecDeque<FreshSegment> {
        self.setup.segment_bytes = segment_bytes;
        std::mem::take(&mut self.spares)
    }

    /// Makes sure that a segment after the corrupt `segment` is started, by a BEACON if the log is
    /// idle. The last spare is not used for this.
    pub(crate) fn switch_from_corrupt(&mut self, segment: SegmentId) {
        match &mut self.current {
            Some(current) if current.segment.id == segment => {
                current.ends_early = true;
                self.unproven |= self.spares.len() > 1;
            }
            Some(_) => {}
            None => self.unproven |= !self.spares.is_empty(),
        }
    }

    /// Queues a BEACON if the WAL is idle and no later batch proves that its last batch is durable.
    pub fn beacon(&mut self) {
        if self.wants_beacon() {
            self.end_batch(flags::BEACON);
            self.unproven = false;
        }
    }

    /// Rejects further appends, and ends the WAL with a CLOSE batch once all others are durable.
    pub fn close(&mut self) {
        if self.closing == Closing::No {
            let untouched = self.is_idle() && !self.written;
            self.closing = if untouched { Closing::Closed } else { Closing::Wanted };
        }
    }
}

#[cfg(test)]
mod tests;
