//! The bytes inside the relay: their buffers, their limit and their delivery times.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::Link;

const BUFFER_BYTES: usize = 64 << 10;
/// A shorter read is copied, so that a small message does not occupy a whole buffer.
const SHORT_READ_BYTES: usize = BUFFER_BYTES / 4;
/// A chunk is delivered as a whole. On a slow link it is limited to this transmission time, but not
/// to less than a packet.
const CHUNK_TIME: Duration = Duration::from_millis(2);
const PACKET_BYTES: usize = 1500;
/// The limit of a queue without a bandwidth. It allows 1,280 MiB/s at a round trip of 50 ms.
const QUEUE_BYTES: usize = 32 << 20;
/// With a bandwidth, a queue holds the bytes in flight and this many that wait for the link.
const BACKLOG_BYTES: usize = 1 << 20;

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
    /// Reads one chunk of a size that suits the link.
    pub(super) fn read(&mut self, mut source: impl Read, link: Link) -> io::Result<Chunk> {
        let size = link.bytes_in(CHUNK_TIME).unwrap_or(BUFFER_BYTES);
        let mut buffer = self.0.pop().unwrap_or_else(|| vec![0; BUFFER_BYTES]);
        match source.read(&mut buffer[..size.clamp(PACKET_BYTES, BUFFER_BYTES)]) {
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

/// One direction of a route. It transmits the chunks of all its connections in FIFO order.
#[derive(Clone, Default)]
pub(super) struct Bottleneck {
    busy_until: Option<Instant>,
}

impl Bottleneck {
    /// Reserves the link for bytes that arrive at `now`, and returns their delivery time.
    pub(super) fn schedule(&mut self, link: Link, now: Instant, bytes: usize) -> Instant {
        let start = self.busy_until.map_or(now, |until| until.max(now));
        let end = start + link.transmission_time(bytes);
        self.busy_until = Some(end);
        end + link.delay()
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
    pub(super) fn is_full(&self, link: Link) -> bool {
        let in_flight = link.bytes_in(link.delay());
        self.bytes >= in_flight.map_or(QUEUE_BYTES, |bytes| bytes + BACKLOG_BYTES)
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
    use super::*;

    #[test]
    fn connections_share_the_bandwidth_and_fill_bounded_queues() {
        // 1,000 bytes per millisecond, on a simulated clock.
        let link = Link::new(Duration::from_millis(20), Some(8.0));
        let (mut pool, mut bottleneck) = (BufferPool::default(), Bottleneck::default());
        let (mut queues, start) = ([Queue::default(), Queue::default()], Instant::now());
        while !queues[0].is_full(link) {
            for queue in &mut queues {
                let chunk = pool.read(io::repeat(7), link).unwrap();
                queue.push(bottleneck.schedule(link, start, chunk.bytes().len()), chunk);
            }
        }
        for queue in &mut queues {
            assert_eq!(queue.bytes, 1_060_000);
            let (mut received, now) = (Vec::<u8>::new(), start + Duration::from_millis(111));
            assert_eq!(queue.flush(&mut received, now, &mut pool), Flush::Done);
            assert_eq!(received.len(), 50_000);
            assert!(!queue.is_full(link));
        }
    }
}
