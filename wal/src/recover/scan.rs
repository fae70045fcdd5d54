//! Reads segments batch by batch and verifies every byte.

use super::window::Window;
use super::{Leftover, Medium, READ_BYTES, TornTail};
use crate::arena::Blocks;
use crate::batch::{Expected, Fault, is_zero, verify};
use crate::error::{Damage, OpenError};
use crate::index::IndexError;
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, BatchHeader, LiveSegment, flags};
use crate::segment::{RECYCLED, SegmentHeader};
use crate::writer::{IN_FLIGHT_MAX, Tail};

pub(super) struct VerifiedBatch<'a> {
    pub(super) offset: u64,
    pub(super) seq: u64,
    pub(super) bytes: &'a [u8],
}

/// Receives each verified batch in order.
pub(super) type Sink<'a> = &'a mut dyn FnMut(VerifiedBatch<'_>) -> Result<(), IndexError>;

/// A segment reader, positioned after the last verified batch.
pub(super) struct Scan<'a> {
    medium: &'a mut dyn Medium,
    window: Window,
    /// The newest segment, which is read first and needed again last.
    kept: Window,
    pub(super) tail: Tail,
    pub(super) epoch: u64,
    pub(super) bytes: u64,
    pub(super) batches: u64,
    pub(super) torn_tail: Option<TornTail>,
    /// The flags of the last batch.
    flags: u16,
}

impl<'a> Scan<'a> {
    pub(super) fn new(medium: &'a mut dyn Medium) -> Self {
        Self {
            medium,
            window: Window::none(),
            kept: Window::none(),
            tail: Tail::default(),
            epoch: 0,
            bytes: 0,
            batches: 0,
            torn_tail: None,
            flags: flags::NORMAL,
        }
    }

    /// Resets the byte and batch counters.
    pub(super) fn restart(&mut self) {
        (self.bytes, self.batches) = (0, 0);
    }

    /// Hints which segments are verified next, each with its end.
    pub(super) fn read_ahead<'h>(
        &mut self,
        segments: impl Iterator<Item = (&'h SegmentHeader, Option<&'h LiveSegment>)>,
    ) {
        let have = self.kept.whole();
        let wanted = |(header, end): (&SegmentHeader, Option<&LiveSegment>)| {
            (SegmentId(header.segment_id), wanted(header, end))
        };
        let segments = segments.map(wanted).filter(|(segment, _)| have != Some(*segment));
        self.medium.read_ahead(&segments.collect::<Vec<_>>());
    }

    /// Keeps the newest segment in memory for later, if it was the last one read.
    pub(super) fn keep(&mut self) {
        if self.window.whole().is_some() {
            self.kept = std::mem::replace(&mut self.window, Window::none());
        }
    }

    /// Points the window at `segment`.
    fn load(&mut self, segment: SegmentId, bytes: u64, slides: bool) {
        if self.kept.whole() == Some(segment) {
            self.window = std::mem::replace(&mut self.kept, Window::none());
        }
        self.window.load(segment, bytes, slides);
    }

    /// Verifies a segment up to `end`. The last segment has no `end`, and is verified up to its
    /// first invalid batch.
    pub(super) fn segment(
        &mut self,
        header: &SegmentHeader,
        end: Option<LiveSegment>,
        sink: Sink<'_>,
    ) -> Result<(), OpenError> {
        let segment = SegmentId(header.segment_id);
        self.load(segment, header.segment_bytes, end.is_some());
        self.tail = Tail {
            segment,
            end: BLOCK_BYTES as u64,
            chain: header.prev_chain,
            batch_seq: header.base_seq.saturating_sub(1),
        };
        (self.epoch, self.flags) = (header.epoch, flags::NORMAL);
        let fault = self.batches(header, end.map_or(header.segment_bytes, |end| end.end), sink)?;
        match end {
            Some(end) => self.check_sealed_end(fault, end),
            None => self.check_tail(fault, header),
        }
    }

    /// Verifies batches up to `end` and passes them to `sink`. Returns the first fault, if any.
    fn batches(
        &mut self,
        header: &SegmentHeader,
        end: u64,
        sink: Sink<'_>,
    ) -> Result<Option<Fault>, OpenError> {
        if end > header.segment_bytes {
            return Ok(Some(Fault::Length));
        }
        let wanted = end.next_multiple_of(BLOCK_BYTES as u64);
        let segment = SegmentId(header.segment_id);
        while self.tail.end < end {
            let at = self.tail.end;
            self.window.fill(self.medium, (at, at + BLOCK_BYTES as u64), wanted)?;
            let next = BatchHeader::read(self.window.bytes(at, end));
            if let Some(next) = next.filter(BatchHeader::is_intact) {
                let upto = at + u64::from(next.total_len);
                self.window.fill(self.medium, (at, upto), wanted)?;
            }
            // If the header is intact, the window now covers the whole batch.
            let rest = self.window.bytes(at, end);
            let expected = Expected {
                salt: header.salt,
                epoch: header.epoch,
                batch_seq: self.tail.batch_seq + 1,
                prev_chain: self.tail.chain,
            };
            let batch = match verify(rest, expected) {
                Ok(batch) => batch,
                Err(fault) => return Ok(Some(fault)),
            };
            let (len, offset) = (batch.total_len as usize, self.tail.end);
            let verified = VerifiedBatch { offset, seq: batch.batch_seq, bytes: &rest[..len] };
            sink(verified).map_err(|index_error| open_error(index_error, segment, offset))?;
            self.tail.end += len as u64;
            self.tail.chain = batch.chain();
            self.tail.batch_seq += 1;
            self.bytes += len as u64;
            self.batches += 1;
            self.flags = batch.flags;
        }
        Ok(None)
    }

    /// Checks that a sealed segment ends at the recorded offset, chain and sequence number.
    fn check_sealed_end(&self, fault: Option<Fault>, end: LiveSegment) -> Result<(), OpenError> {
        let tail = &self.tail;
        let joins =
            tail.end == end.end && tail.chain == end.chain && tail.batch_seq == end.last_seq;
        match fault {
            None if joins => Ok(()),
            fault => Err(OpenError::Corrupt(self.damage(fault))),
        }
    }

    /// Decides whether a fault in the last segment is a torn tail or corruption.
    fn check_tail(
        &mut self,
        fault: Option<Fault>,
        header: &SegmentHeader,
    ) -> Result<(), OpenError> {
        if fault.is_none() {
            return Ok(());
        }
        let Tail { segment, end, batch_seq, .. } = self.tail;
        let all = header.segment_bytes;
        self.window.fill(self.medium, (0, all), all)?;
        let rest = self.window.bytes(end, all);
        let due = batch_seq + 1;
        let in_segment =
            |batch: &BatchHeader| batch.salt == header.salt && batch.epoch == header.epoch;
        let proof = later_batches(rest, due, in_segment).any(|batch| {
            let beyond = batch.batch_seq > due;
            let far = batch.batch_seq.saturating_sub(due) > IN_FLIGHT_MAX as u64;
            beyond && (batch.durable_seq >= due || far)
        });
        if proof {
            return Err(OpenError::Corrupt(self.damage(fault)));
        }
        // Stale batches in a recycled file are not a sign of a torn write.
        let has_torn_write = match header.compat & RECYCLED {
            0 => !is_zero(rest),
            _ => later_batches(rest, due, in_segment).next().is_some(),
        };
        if has_torn_write && self.flags != flags::CLOSE {
            self.torn_tail = Some(TornTail { segment, offset: end, batch_seq: due });
        }
        Ok(())
    }

    /// Classifies a file that is not part of the WAL. One without a valid header is unused, unless
    /// its batches prove that the header was durable.
    pub(super) fn leftover(
        &mut self,
        segment: SegmentId,
        bytes: u64,
        has_header: bool,
    ) -> Result<Leftover, OpenError> {
        if has_header {
            return Ok(Leftover { segment, bytes, clean: false });
        }
        let whole = bytes.min(crate::segment::SEGMENT_BYTES_MAX);
        let clean = whole % BLOCK_BYTES as u64 == 0;
        let whole = whole / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        self.load(segment, whole, true);
        // Segments are written from the start, so a used one has data there.
        self.window.fill(self.medium, (0, READ_BYTES as u64), whole)?;
        let newer = segment > self.tail.segment;
        let seen = self.window.bytes(0, whole);
        let blank = newer && !seen.is_empty() && is_zero(seen);
        if blank && self.is_rest_zero(segment, whole)? {
            return Ok(Leftover { segment, bytes, clean });
        }
        self.load(segment, whole, false);
        self.window.fill(self.medium, (0, whole), whole)?;
        let due = self.tail.batch_seq + 1;
        let proof = |batch: BatchHeader| {
            batch.epoch >= self.epoch && batch.durable_seq >= due && batch.batch_seq > due
        };
        let found = self.window.bytes(0, whole);
        if newer && later_batches(found, due, |_| true).any(proof) {
            return Err(match self.torn_tail {
                Some(_) => OpenError::Corrupt(self.damage(None)),
                None => OpenError::DamagedHeader { segment },
            });
        }
        Ok(Leftover { segment, bytes, clean: clean && newer && is_zero(found) })
    }

    /// Returns whether the first block of every later chunk is zero. The rest is not read.
    fn is_rest_zero(&mut self, segment: SegmentId, bytes: u64) -> Result<bool, OpenError> {
        let mut block = Blocks::zeroed(BLOCK_BYTES);
        for at in (READ_BYTES as u64..bytes).step_by(READ_BYTES) {
            self.medium.read(segment, at, block.bytes_mut())?;
            if !is_zero(block.bytes()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn damage(&self, fault: Option<Fault>) -> Damage {
        let Tail { segment, end, batch_seq, .. } = self.tail;
        let (inside, identity) = match fault {
            Some(Fault::Record { offset, identity }) => (offset as u64, identity),
            _ => (0, None),
        };
        Damage { segment, offset: end + inside, batch_seq: batch_seq + 1, identity }
    }
}

/// Returns how many bytes of a segment to read: up to `end`, or all of the last segment.
fn wanted(header: &SegmentHeader, end: Option<&LiveSegment>) -> u64 {
    let all = header.segment_bytes;
    end.map_or(all, |end| end.end.next_multiple_of(BLOCK_BYTES as u64).min(all))
}

/// Iterates over the intact batch headers at block boundaries that match `wanted`. Their bodies are
/// skipped, because a payload may look like a header. A header older than `due` is a misdirected
/// write, so the blocks after it are not its body and are still scanned.
fn later_batches(
    bytes: &[u8],
    due: u64,
    wanted: impl Fn(&BatchHeader) -> bool,
) -> impl Iterator<Item = BatchHeader> {
    let mut at = 0;
    std::iter::from_fn(move || {
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            let header = BatchHeader::read(rest).filter(BatchHeader::is_intact).filter(&wanted);
            let belongs = header.filter(|header| header.batch_seq >= due);
            let len = belongs.map_or(0, |header| header.total_len as usize);
            at +=
                len.next_multiple_of(BLOCK_BYTES).clamp(BLOCK_BYTES, bytes.len().max(BLOCK_BYTES));
            if header.is_some() {
                return header;
            }
        }
        None
    })
}

/// Converts an index error in the batch at offset `batch`.
fn open_error(index_error: IndexError, segment: SegmentId, batch: u64) -> OpenError {
    match index_error {
        IndexError::Hole { offset, group, expected, found } => {
            let offset = batch + offset as u64;
            OpenError::Hole { segment, offset, group, expected, found }
        }
        IndexError::Unknown { offset, kind } => {
            OpenError::UnknownRecord { segment, offset: batch + offset as u64, kind }
        }
        IndexError::Lost { group, index } => OpenError::LostEntry { group, index },
    }
}

/// Converts an index error found at the end of the WAL.
pub(super) fn open_error_at_tail(index_error: IndexError, tail: Tail) -> OpenError {
    open_error(index_error, tail.segment, tail.end)
}
