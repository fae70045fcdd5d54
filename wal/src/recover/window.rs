//! An in-memory window over the segment being verified.

use std::ops::Range;

use super::{Medium, READ_BYTES};
use crate::arena::Blocks;
use crate::error::OpenError;
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;

/// The window size in bytes for a sealed segment, unless a batch is larger. It fits the CPU cache.
const SLIDING_BYTES: usize = 4 << 20;

/// The bytes `base..filled` of a segment.
pub(super) struct Window {
    segment: Option<SegmentId>,
    /// Whether consumed bytes may be discarded.
    slides: bool,
    buffer: Blocks,
    /// The previous buffer, which the medium gets in exchange for the next.
    previous: Blocks,
    /// The position of `base` in the buffer.
    start: usize,
    base: u64,
    filled: u64,
}

impl Window {
    pub(super) fn none() -> Self {
        let (buffer, previous) = (Blocks::zeroed(0), Blocks::zeroed(0));
        Self { segment: None, slides: false, buffer, previous, start: 0, base: 0, filled: 0 }
    }

    /// Returns the current segment, unless the window slides.
    pub(super) fn whole(&self) -> Option<SegmentId> {
        self.segment.filter(|_| !self.slides)
    }

    /// Points the window at a segment of `bytes` bytes.
    pub(super) fn load(&mut self, segment: SegmentId, bytes: u64, slides: bool) {
        if !slides && self.whole() == Some(segment) {
            return;
        }
        let bytes = bytes as usize / BLOCK_BYTES * BLOCK_BYTES;
        let room = if slides { bytes.min(SLIDING_BYTES) } else { bytes };
        if self.buffer.len() < room {
            self.buffer = Blocks::zeroed(room);
        }
        (self.segment, self.slides) = (Some(segment), slides);
        self.seek(0);
    }

    /// Empties the window. The next read starts at `offset`.
    pub(super) fn seek(&mut self, offset: u64) {
        (self.start, self.base, self.filled) = (0, offset, offset);
    }

    /// Reads until the window reaches `upto`, but never past `wanted`. Bytes before `from` may be
    /// discarded.
    pub(super) fn fill(
        &mut self,
        medium: &mut dyn Medium,
        (from, upto): (u64, u64),
        wanted: u64,
    ) -> Result<(), OpenError> {
        let Some(segment) = self.segment else { return Ok(()) };
        while self.filled < upto.min(wanted) {
            let len = (wanted - self.filled).min(READ_BYTES as u64) as usize;
            if !self.swap_in(medium, segment, from, len) {
                self.make_room(from, len);
                let at = self.position(self.filled);
                let chunk = &mut self.buffer.bytes_mut()[at..at + len];
                medium.read(segment, self.filled, chunk).inspect_err(|_| self.segment = None)?;
            }
            self.filled += len as u64;
        }
        Ok(())
    }

    /// Takes over the medium's buffer with the next `len` bytes, and copies only the blocks from
    /// `from` on in front of them. Returns whether that was possible.
    fn swap_in(
        &mut self,
        medium: &mut dyn Medium,
        segment: SegmentId,
        from: u64,
        len: usize,
    ) -> bool {
        let (base, needed) = self.needed(from);
        let fits = self.slides && needed.len() <= READ_BYTES;
        if !fits || !medium.swap_read(segment, self.filled, len, &mut self.previous) {
            return false;
        }
        std::mem::swap(&mut self.buffer, &mut self.previous);
        (self.start, self.base) = (READ_BYTES - needed.len(), base);
        let front = &mut self.buffer.bytes_mut()[self.start..READ_BYTES];
        front.copy_from_slice(&self.previous.bytes()[needed]);
        true
    }

    /// Makes room for `len` more bytes. A sliding window discards the blocks before `from`.
    fn make_room(&mut self, from: u64, len: usize) {
        let (base, needed) = self.needed(from);
        if needed.end + len <= self.buffer.len() {
            return;
        }
        if needed.len() + len <= self.buffer.len() {
            self.buffer.bytes_mut().copy_within(needed, 0);
        } else {
            let mut larger = Blocks::zeroed(2 * (needed.len() + len));
            larger.bytes_mut()[..needed.len()].copy_from_slice(&self.buffer.bytes()[needed]);
            self.buffer = larger;
        }
        (self.start, self.base) = (0, base);
    }

    /// Returns the segment offset and the buffer range of the blocks that must stay in the window.
    fn needed(&self, from: u64) -> (u64, Range<usize>) {
        let block = BLOCK_BYTES as u64;
        let base = if self.slides { from.min(self.filled) / block * block } else { self.base };
        (base, self.position(base)..self.position(self.filled))
    }

    fn position(&self, offset: u64) -> usize {
        self.start + offset.saturating_sub(self.base) as usize
    }

    /// Returns the part of `from..to` that is in the window.
    pub(super) fn bytes(&self, from: u64, to: u64) -> &[u8] {
        let range = self.position(from)..self.position(to.min(self.filled));
        self.buffer.bytes().get(range).unwrap_or(&[])
    }
}
