//! A queue of encoded frames, which can leave in fragments.

use super::wire::seal_fragment;
use crate::frame::sealed_bytes;

/// An empty queue keeps no larger buffer.
const KEPT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    bytes: Vec<u8>,
    /// The bytes before this offset have been sent.
    head: usize,
    /// The unsent bytes of a frame whose first fragment has been sent.
    rest_of_frame: usize,
    sent: u64,
}

impl FrameQueue {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.head
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the bytes that have ever left the queue.
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the buffer to append complete frames to.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Moves all frames to `out`, if possible by swapping the buffers. None may be sent in part.
    #[inline]
    pub(super) fn take_all(&mut self, out: &mut Vec<u8>) {
        debug_assert_eq!((self.head, self.rest_of_frame), (0, 0));
        if self.is_empty() {
            return;
        }
        if out.is_empty() && out.capacity() <= KEPT_BYTES_MAX {
            std::mem::swap(out, &mut self.bytes);
            self.sent += out.len() as u64;
        } else {
            out.extend_from_slice(&self.bytes);
            self.consume(self.len());
        }
    }

    /// Moves about `quantum` bytes to `out`, and returns their number. A frame of more than
    /// `whole_max` bytes leaves as fragments of `stream`.
    pub(super) fn take(
        &mut self,
        stream: usize,
        (quantum, whole_max): (usize, usize),
        out: &mut Vec<u8>,
    ) -> usize {
        let mut taken = 0;
        while taken < quantum.min(self.len()) {
            let unsent = &self.bytes[self.head + taken..];
            if self.rest_of_frame == 0 {
                let frame_bytes = sealed_bytes(unsent);
                if frame_bytes <= whole_max {
                    out.extend_from_slice(&unsent[..frame_bytes]);
                    taken += frame_bytes;
                    continue;
                }
                self.rest_of_frame = frame_bytes;
            }
            let bytes = self.rest_of_frame.min(quantum);
            seal_fragment(stream, &unsent[..bytes], out);
            self.rest_of_frame -= bytes;
            taken += bytes;
        }
        self.consume(taken);
        taken
    }

    fn consume(&mut self, bytes: usize) {
        self.head += bytes;
        self.sent += bytes as u64;
        if self.head >= 2 * self.len() {
            self.bytes.drain(..std::mem::take(&mut self.head));
        }
        if self.bytes.is_empty() && self.bytes.capacity() > KEPT_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }
}
