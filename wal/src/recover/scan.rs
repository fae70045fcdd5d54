//! Reads segments batch by batch and verifies every byte.

use std::ops::Range;

use super::search::HeaderSearch;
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
    /// The batches of the newest segment, which are read first and needed again last. While they
    /// are in `window`, this is the sliding window.
    kept: Window,
    /// Whether the rest of the newest segment has been searched.
    is_tail_checked: bool,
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
            is_tail_checked: false,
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
            std::mem::swap(&mut self.window, &mut self.kept);
        }
    }

    /// Points the window at `segment`.
    fn load(&mut self, segment: SegmentId, bytes: u64, slides: bool) {
        if self.kept.whole() == Some(segment) {
            std::mem::swap(&mut self.window, &mut self.kept);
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
        if fault.is_none() || self.is_tail_checked {
            return Ok(());
        }
        let Tail { segment, end, batch_seq, .. } = self.tail;
        let all = header.segment_bytes;
        let due = batch_seq + 1;
        let (mut has_batch, mut proof) = (false, false);
        let mut visit = |batch: &BatchHeader| {
            let in_segment = batch.salt == header.salt && batch.epoch == header.epoch;
            let beyond = batch.batch_seq > due;
            let far = batch.batch_seq.saturating_sub(due) > IN_FLIGHT_MAX as u64;
            has_batch |= in_segment;
            proof |= in_segment && beyond && (batch.durable_seq >= due || far);
            in_segment
        };
        let mut search = HeaderSearch::new(due, &mut visit);
        let in_memory = self.window.bytes(end, all);
        search.feed(in_memory);
        self.search(segment, end + in_memory.len() as u64..all, &mut search)?;
        let is_blank = search.is_zero();
        if proof {
            return Err(OpenError::Corrupt(self.damage(fault)));
        }
        // Stale batches in a recycled file are not a sign of a torn write.
        let has_torn_write = if header.compat & RECYCLED == 0 { !is_blank } else { has_batch };
        if has_torn_write && self.flags != flags::CLOSE {
            self.torn_tail = Some(TornTail { segment, offset: end, batch_seq: due });
        }
        self.is_tail_checked = true;
        Ok(())
    }

    /// Feeds `range` to `search` through the sliding window.
    fn search(
        &mut self,
        segment: SegmentId,
        range: Range<u64>,
        search: &mut HeaderSearch<'_>,
    ) -> Result<(), OpenError> {
        let Range { start, end } = range;
        self.keep();
        self.window.load(segment, end - start, true);
        self.window.seek(start);
        for at in range.step_by(READ_BYTES) {
            self.window.fill(self.medium, (at, at + READ_BYTES as u64), end)?;
            search.feed(self.window.bytes(at, end));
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
        let clean = whole.is_multiple_of(BLOCK_BYTES as u64);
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
        let (due, epoch, mut proof) = (self.tail.batch_seq + 1, self.epoch, false);
        let mut visit = |batch: &BatchHeader| {
            proof |= batch.epoch >= epoch && batch.durable_seq >= due && batch.batch_seq > due;
            true
        };
        let mut search = HeaderSearch::new(due, &mut visit);
        self.medium.read_ahead(&[(segment, whole)]);
        self.search(segment, 0..whole, &mut search)?;
        let clean = clean && newer && search.is_zero();
        if newer && proof {
            return Err(match self.torn_tail {
                Some(_) => OpenError::Corrupt(self.damage(None)),
                None => OpenError::DamagedHeader { segment },
            });
        }
        Ok(Leftover { segment, bytes, clean })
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
