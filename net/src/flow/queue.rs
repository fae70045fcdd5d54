//! A queue of encoded frames, which can leave in fragments.

use super::wire::seal_fragment;
use crate::frame::sealed_bytes;

/// An empty queue keeps no larger buffer.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Frames enter one buffer and leave from another. The two are swapped, so no bytes are shifted.
#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    /// The oldest frames.
    front: Vec<u8>,
    /// The number of unsent bytes, which are the last of `front`.
    front_unsent: usize,
    /// The frames behind those of `front`.
    back: Vec<u8>,
    /// The unsent bytes of a frame whose first fragment has been sent.
    rest_of_frame: usize,
    sent: u64,
}

impl FrameQueue {
    pub(super) fn len(&self) -> usize {
        self.front_unsent + self.back.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes that have ever left the queue.
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the buffer to append complete frames to.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.back
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.front.shrink_to_fit();
        self.back.shrink_to_fit();
    }

    /// Moves all frames to `out`, if possible by swapping the buffers. None may be sent in part.
    #[inline]
    pub(super) fn take_all(&mut self, out: &mut Vec<u8>) {
        debug_assert_eq!((self.front_unsent, self.rest_of_frame), (0, 0));
        if self.back.is_empty() {
            return;
        }
        if out.is_empty() && out.capacity() <= KEPT_BYTES_MAX {
            std::mem::swap(out, &mut self.back);
            self.sent += out.len() as u64;
        } else {
            out.extend_from_slice(&self.back);
            self.sent += self.back.len() as u64;
            recycle(&mut self.back);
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
        while taken < quantum && !self.is_empty() {
            if self.front_unsent == 0 {
                self.front.clear();
                std::mem::swap(&mut self.front, &mut self.back);
                self.front_unsent = self.front.len();
            }
            let unsent = &self.front[self.front.len() - self.front_unsent..];
            if self.rest_of_frame == 0 {
                let frame_bytes = sealed_bytes(unsent);
                if frame_bytes <= whole_max {
                    out.extend_from_slice(&unsent[..frame_bytes]);
                    self.front_unsent -= frame_bytes;
                    taken += frame_bytes;
                    continue;
                }
                self.rest_of_frame = frame_bytes;
            }
            let bytes = self.rest_of_frame.min(quantum);
            seal_fragment(stream, &unsent[..bytes], out);
            self.rest_of_frame -= bytes;
            self.front_unsent -= bytes;
            taken += bytes;
        }
        self.sent += taken as u64;
        if self.is_empty() {
            recycle(&mut self.front);
            recycle(&mut self.back);
        }
        taken
    }
}

/// Empties a buffer, and frees it if it is large.
fn recycle(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}
