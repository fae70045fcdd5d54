//! The bytes inside the relay: their buffers, their limit and their delivery times.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::time::Instant;

const BUFFER_BYTES: usize = 64 << 10;
/// A shorter read is copied, so that a small message does not occupy a whole buffer.
const SHORT_READ_BYTES: usize = BUFFER_BYTES / 4;
/// The limit of a queue. It allows 1,280 MiB/s at a round trip of 50 ms.
const QUEUE_BYTES: usize = 32 << 20;

/// The bytes of one read. An empty chunk marks the end of the stream.
#[derive(Default)]
pub(super) struct Chunk {
    buffer: Vec<u8>,
    unwritten: Range<usize>,
}

impl Chunk {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.unwritten.clone()]
    }
}

/// Reusable buffers. Bulk data is written from the buffer into which it was read.
#[derive(Default)]
pub(super) struct BufferPool(Vec<Vec<u8>>);

impl BufferPool {
    /// Reads one chunk.
    pub(super) fn read(&mut self, mut source: impl Read) -> io::Result<Chunk> {
        let mut buffer = self.0.pop().unwrap_or_else(|| vec![0; BUFFER_BYTES]);
        match source.read(&mut buffer) {
            Ok(read) if read >= SHORT_READ_BYTES => Ok(Chunk { buffer, unwritten: 0..read }),
            result => {
                let chunk = result
                    .map(|read| Chunk { buffer: buffer[..read].to_vec(), unwritten: 0..read });
                self.0.push(buffer);
                chunk
            }
        }
    }

    fn recycle(&mut self, buffer: Vec<u8>) {
        if buffer.len() == BUFFER_BYTES {
            self.0.push(buffer);
        }
    }
}

/// The reason that [`Queue::flush`] stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// Nothing more is due.
    Done,
    /// The socket's send buffer is full.
    Blocked,
    /// The stream has ended, or a write has failed.
    Closed,
}

/// The chunks of one direction of a connection, with their delivery times.
#[derive(Default)]
pub(super) struct Queue {
    chunks: VecDeque<(Instant, Chunk)>,
    bytes: usize,
}

impl Queue {
    pub(super) fn push(&mut self, due: Instant, chunk: Chunk) {
        self.bytes += chunk.bytes().len();
        self.chunks.push_back((due, chunk));
    }

    /// Returns whether the relay must stop reading from the sender.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= QUEUE_BYTES
    }

    /// Writes the chunks that are due at `now`.
    pub(super) fn flush(
        &mut self,
        mut sink: impl Write,
        now: Instant,
        pool: &mut BufferPool,
    ) -> Flush {
        while let Some((_, chunk)) = self.chunks.front_mut().filter(|entry| entry.0 <= now) {
            if chunk.bytes().is_empty() {
                return Flush::Closed;
            }
            let written = match sink.write(chunk.bytes()) {
                Ok(written) if written > 0 => written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Flush::Blocked,
                _ => return Flush::Closed,
            };
            chunk.unwritten.start += written;
            self.bytes -= written;
            if chunk.bytes().is_empty() {
                pool.recycle(std::mem::take(&mut chunk.buffer));
                self.chunks.pop_front();
            }
        }
        Flush::Done
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_queue_is_bounded_and_delivers_only_the_chunks_that_are_due() {
        let (mut pool, mut queue) = (BufferPool::default(), Queue::default());
        let start = Instant::now();
        // One chunk is due in each millisecond of a simulated clock.
        let mut due = start;
        while !queue.is_full() {
            due += Duration::from_millis(1);
            queue.push(due, pool.read(io::repeat(7)).unwrap());
        }
        assert_eq!(queue.bytes, QUEUE_BYTES);
        let (mut received, now) = (Vec::<u8>::new(), start + Duration::from_millis(3));
        assert_eq!(queue.flush(&mut received, now, &mut pool), Flush::Done);
        assert_eq!(received.len(), 3 * BUFFER_BYTES);
        assert!(!queue.is_full());
    }
}
