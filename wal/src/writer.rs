//! The write path as a state machine: an open batch, full batches, batches in flight, the durable
//! prefix.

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

use flight::{Flight, Load, State};

/// While a batch is in flight the next one waits for this many bytes: that is the group commit.
pub const PENDING_BYTES_MIN: usize = 64 << 10;

/// The first batch of a log with nothing in flight may always grow to this many bytes.
const FIRST_BYTES_MIN: usize = 128 << 10;

/// The most batches that may be in flight, whatever the configuration says. Recovery counts on
/// it.
pub const IN_FLIGHT_MAX: usize = 64;

/// What does not change in the life of a writer.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The store the log belongs to.
    pub store: u128,
    /// The core the log belongs to.
    pub core: u32,
    /// One more than the last opening's.
    pub epoch: u64,
    /// Length of a segment, in bytes.
    pub segment_bytes: u64,
    /// What all segments together should not exceed, in bytes; more is no failure.
    pub space_bytes_max: u64,
    /// A batch grows no further than this, unless a single unit is larger.
    pub batch_bytes_max: usize,
    /// The most batches that are not durable yet and given to the device.
    pub depth: usize,
    /// How they become durable.
    pub sync: SyncMethod,
    /// Bytes of written batches to keep in memory.
    pub tail_cache_bytes_max: usize,
}

impl Setup {
    /// The longest batch a segment can hold, in bytes.
    #[must_use]
    pub const fn batch_room(&self) -> usize {
        self.segment_bytes as usize - (1 + RESERVED_BLOCKS) * BLOCK_BYTES
    }
}

/// Where the log ends: what the next segment continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// The last segment in use; zero when there is none.
    pub segment: SegmentId,
    /// Where it ends, in bytes.
    pub end: u64,
    /// The chain after its last batch.
    pub chain: u32,
    /// The last batch.
    pub batch_seq: u64,
}

impl Tail {
    /// Describes the last segment as ending here.
    pub(crate) const fn to_live(self) -> LiveSegment {
        let Self { segment, end, chain, batch_seq } = self;
        LiveSegment { segment_id: segment.0, end, last_seq: batch_seq, chain, zero: 0 }
    }
}

/// A file that is ready to become a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreshSegment {
    /// Its number, above those of all segments before.
    pub id: SegmentId,
    /// Its slot in the index.
    pub slot: u16,
    /// A random number.
    pub salt: u64,
    /// Unix time in nanoseconds.
    pub created: u64,
    /// Whether it had held another segment; else it is zero.
    pub recycled: bool,
}

/// A batch that is durable, as is everything before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durable {
    /// Its segment.
    pub segment: SegmentId,
    /// The slot of its segment.
    pub slot: u16,
    /// Where it starts, in bytes.
    pub offset: u64,
    /// Its bytes.
    pub span: Span,
    /// Entries in it.
    pub entries: u32,
}

struct Current {
    segment: FreshSegment,
    end: u64,
    /// Its length, which is less than that of the next segments after [`Writer::grow`].
    bytes: u64,
    /// It is corrupt, and the next batch should start a new segment.
    is_corrupt: bool,
}

/// A batch that takes no more records and has no place yet.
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

/// The write path of one log.
pub struct Writer {
    setup: Setup,
    arena: Arena,
    header: Blocks,
    open: Builder,
    open_seq: u64,
    full: VecDeque<Full>,
    full_bytes: usize,
    /// Lengths of the first two batches since nothing was on its way.
    lately: [usize; 2],
    /// Everything that is not durable, in order.
    flying: VecDeque<Flight>,
    /// The flush under way.
    syncing: Option<SyncOp>,
    current: Option<Current>,
    fresh: VecDeque<FreshSegment>,
    tail: Tail,
    /// The newest durable checkpoint.
    anchor: Option<Anchor>,
    /// The segment that is recorded as the newest; `None` if the caller keeps no such record.
    recorded: Option<SegmentId>,
    durable_seq: u64,
    appended: Mark,
    next_op: u64,
    /// Batches became durable that no later batch proves.
    unproven: bool,
    written: bool,
    starved: bool,
    /// No segment can be made at the moment.
    full_disk: bool,
    closing: Closing,
    poisoned: Option<WalError>,
}

impl Writer {
    /// A writer that continues at `tail`, in a segment still to be offered, which names this
    /// checkpoint.
    #[must_use]
    pub fn new(mut setup: Setup, tail: Tail, anchor: Option<Anchor>) -> Self {
        // A batch that fits into no segment would never be written.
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
            lately: [0; 2],
            flying: VecDeque::new(),
            syncing: None,
            current: None,
            fresh: VecDeque::new(),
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
            closing: Closing::No,
            poisoned: None,
        }
    }

    /// Appends one unit of `bytes` bytes, which must fit into [`Setup::batch_room`] with the
    /// batch header; `fill` adds its records.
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

    /// How far the open batch may grow. With nothing on its way it is the first of two that will be
    /// written side by side, and should be half of what comes: as much as last time, as a rule.
    #[inline]
    fn open_bytes_max(&self) -> usize {
        let half = self.lately.iter().sum::<usize>() / 2;
        let halves = self.is_first() && self.setup.depth > 1;
        let bytes_max = if halves { half.max(FIRST_BYTES_MIN) } else { usize::MAX };
        bytes_max.min(self.setup.batch_bytes_max)
    }

    /// Whether nothing is on its way before the open batch.
    fn is_first(&self) -> bool {
        self.flying.is_empty() && self.full.is_empty()
    }

    fn end_batch(&mut self, flags: u16) {
        let len = whole_blocks(self.open.used);
        if self.is_first() {
            self.lately = [len, 0];
        } else if self.lately[1] == 0 {
            self.lately[1] = len;
        }
        self.arena.reserve(self.open.used, len);
        let span = self.arena.take(len);
        self.full.push_back(Full { span, builder: std::mem::take(&mut self.open), flags });
        self.full_bytes += len;
        self.open_seq += 1;
    }

    /// The next write, if the rules of group commit and of the segment switch allow one now.
    pub fn next_op(&mut self) -> Option<WriteOp> {
        if self.poisoned.is_some() {
            return None;
        }
        if self.closing == Closing::Wanted && self.is_idle() {
            self.end_batch(flags::CLOSE);
            self.closing = Closing::Written;
        }
        let waits = self.full.is_empty() && self.open.used < PENDING_BYTES_MIN;
        if self.batches() >= self.setup.depth || waits && self.is_busy() {
            return None;
        }
        let (len, kind, entries) = match self.full.front() {
            Some(full) => (full.span.len as usize, full.flags, full.builder.entries),
            None if self.open.is_empty() => return None,
            None => (whole_blocks(self.open.used), flags::NORMAL, self.open.entries),
        };
        let reserved = if kind == flags::NORMAL { RESERVED_BLOCKS * BLOCK_BYTES } else { 0 };
        match &self.current {
            Some(current) if current.is_corrupt && self.fresh.len() > 1 => {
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
        let chain = full.builder.seal(batch, expected, self.durable_seq, full.flags);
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
        let load = Load::Batch { seq, flags: full.flags, durable };
        Some(self.fly(segment, durable.offset, origin, full.span.len, load))
    }

    /// Begins the next segment. Its header says where the old one ends, so nothing of the old one
    /// may be in flight any more. For entries the last one that is ready is not touched while
    /// another may come; what was taken before the disk was known to be full is still written.
    fn switch_segment(&mut self, entries: bool) -> Option<WriteOp> {
        if !self.flying.is_empty() {
            return None;
        }
        let kept = entries && !self.full_disk && self.current.is_some() && self.fresh.len() == 1;
        let Some(segment) = (if kept { None } else { self.fresh.pop_front() }) else {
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
            Some(Current { segment, end, bytes: self.setup.segment_bytes, is_corrupt: false });
        self.tail = Tail { segment: segment.id, end, ..self.tail };
        Some(self.fly(segment.id, 0, Origin::Header, BLOCK_BYTES as u32, Load::Header))
    }

    fn fly(
        &mut self,
        segment: SegmentId,
        offset: u64,
        origin: Origin,
        len: u32,
        load: Load,
    ) -> WriteOp {
        let op = WriteOp { id: OpId(self.next_op), segment, offset, origin, len };
        self.next_op += 1;
        self.flying.push_back(Flight { op, load, state: State::Begun });
        op
    }

    /// Offers the file of a segment. Segments are used in the order they are offered.
    pub fn offer(&mut self, segment: FreshSegment) {
        self.fresh.push_back(segment);
    }

    /// Raises the size of the segments offered from now on. Returns the unused smaller ones.
    pub(crate) fn grow(&mut self, segment_bytes: u64) -> VecDeque<FreshSegment> {
        self.setup.segment_bytes = segment_bytes;
        std::mem::take(&mut self.fresh)
    }

    /// Makes sure that a segment after the corrupt `segment` is started, by a BEACON if the log is
    /// idle. The last spare is not used for this.
    pub(crate) fn leave(&mut self, segment: SegmentId) {
        match &mut self.current {
            Some(current) if current.segment.id == segment => {
                current.is_corrupt = true;
                self.unproven |= self.fresh.len() > 1;
            }
            Some(_) => {}
            None => self.unproven |= !self.fresh.is_empty(),
        }
    }

    /// Writes a BEACON if the log is idle and its last batch is not proven by a later one.
    pub fn beacon(&mut self) {
        if self.wants_beacon() {
            self.end_batch(flags::BEACON);
            self.unproven = false;
        }
    }

    /// Refuses appends from now on and ends the log with a CLOSE batch once the rest is durable.
    pub fn close(&mut self) {
        if self.closing == Closing::No {
            let untouched = self.is_idle() && !self.written;
            self.closing = if untouched { Closing::Closed } else { Closing::Wanted };
        }
    }
}

#[cfg(test)]
mod tests;
