//! An in-memory window over the segment being verified.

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
    base: u64,
    filled: u64,
}

impl Window {
    pub(super) fn none() -> Self {
        let buffer = Blocks::zeroed(0);
        Self { segment: None, slides: false, buffer, base: 0, filled: 0 }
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
        (self.segment, self.slides, self.base, self.filled) = (Some(segment), slides, 0, 0);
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
            self.make_room(from, len);
            let at = (self.filled - self.base) as usize;
            let chunk = &mut self.buffer.bytes_mut()[at..at + len];
            if let Err(error) = medium.read(segment, self.filled, chunk) {
                self.segment = None;
                return Err(error);
            }
            self.filled += len as u64;
        }
        Ok(())
    }

    /// Makes room for `len` more bytes. A sliding window discards the blocks before `from`.
    fn make_room(&mut self, from: u64, len: usize) {
        let used = (self.filled - self.base) as usize;
        if used + len <= self.buffer.len() {
            return;
        }
        let gone = if self.slides { (from.min(self.filled) - self.base) as usize } else { 0 };
        let gone = gone / BLOCK_BYTES * BLOCK_BYTES;
        if used - gone + len <= self.buffer.len() {
            self.buffer.bytes_mut().copy_within(gone..used, 0);
        } else {
            let mut larger = Blocks::zeroed(2 * (used - gone + len));
            larger.bytes_mut()[..used - gone].copy_from_slice(&self.buffer.bytes()[gone..used]);
            self.buffer = larger;
        }
        self.base += gone as u64;
    }

    /// Returns the part of `from..to` that is in the window.
    pub(super) fn bytes(&self, from: u64, to: u64) -> &[u8] {
        let to = to.min(self.filled).saturating_sub(self.base) as usize;
        let from = from.saturating_sub(self.base) as usize;
        self.buffer.bytes().get(from..to).unwrap_or(&[])
    }
}
