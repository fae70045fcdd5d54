//! The chunks of a snapshot file that may be in flight.

use std::ops::Range;
use std::time::Duration;

use super::window::{BYTES_MAX, Window};

/// The time that a chunk may wait for the two disks and the connection.
const QUEUE_TARGET: Duration = Duration::from_millis(50);
const INITIAL_BYTES: u64 = 256 << 10;

/// The sender's position in the file that it sends to one peer.
///
/// The first chunk travels alone, because its reply says where an interrupted transfer resumes. A
/// reply without progress shows that a chunk was dropped, and the sender goes back to it. If that
/// repetition is dropped too, the caller times out, and starts the transfer again.
#[derive(Debug)]
pub struct ChunkWindow {
    window: Window,
    chunk_bytes: u64,
    /// The offset up to which the receiver has stored the file.
    stored: u64,
    /// The offset of the next chunk.
    next: u64,
    /// The end of the chunks that were in flight when `next` last jumped. Up to this offset, a
    /// reply without progress may belong to one of them.
    abandoned_end: Option<u64>,
}

impl ChunkWindow {
    /// The most bytes in flight, apart from one more chunk.
    pub const BYTES_MAX: usize = BYTES_MAX as usize;

    /// Creates a window at the start of a file.
    #[must_use]
    pub const fn new(chunk_bytes: usize) -> Self {
        let window = Window::new(QUEUE_TARGET, INITIAL_BYTES);
        Self { window, chunk_bytes: chunk_bytes as u64, stored: 0, next: 0, abandoned_end: None }
    }

    /// Moves to the start of another file, and keeps the measurements of the path.
    pub fn rewind(&mut self) {
        self.seek(0);
        self.abandoned_end = None;
    }

    fn seek(&mut self, offset: u64) {
        self.window.forget_in_flight();
        self.abandoned_end = Some(self.next);
        (self.stored, self.next) = (offset, offset);
    }

    /// Returns the bytes that the receiver has stored.
    #[must_use]
    pub const fn stored(&self) -> u64 {
        self.stored
    }

    /// Returns the part of the file that has been taken and not acknowledged.
    #[must_use]
    pub const fn in_flight(&self) -> Range<u64> {
        self.stored..self.next
    }

    /// Returns whether another chunk may be sent. `file_bytes` does not matter for the first one.
    #[must_use]
    pub const fn has_room(&self, file_bytes: u64) -> bool {
        self.next == 0 || self.stored > 0 && self.next < file_bytes && self.window.room() > 0
    }

    /// Returns the offset of the next chunk, which is in flight from now on.
    pub fn take(&mut self, now: Duration) -> u64 {
        self.window.restart_if_idle(now);
        self.window.add_sent(self.chunk_bytes);
        self.window.probe(now);
        self.next += self.chunk_bytes;
        self.next - self.chunk_bytes
    }

    /// Takes the offset in a reply. Returns whether it is progress.
    pub fn acknowledge(&mut self, stored: u64, now: Duration) -> bool {
        let has_advanced = stored > self.stored;
        let ends_chunk =
            stored <= self.next && (self.next - stored).is_multiple_of(self.chunk_bytes);
        if has_advanced && ends_chunk {
            self.window.acknowledge(self.window.sent() - (self.next - stored), now);
            self.stored = stored;
        } else if stored != self.stored || self.abandoned_end.is_none_or(|end| stored > end) {
            // The receiver has more from an earlier transfer, has discarded its part, or has
            // dropped a chunk.
            self.seek(stored);
        }
        has_advanced
    }
}
