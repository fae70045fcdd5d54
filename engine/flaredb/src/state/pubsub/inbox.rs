//! The bounded queue of messages that wait for one subscriber.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use engine::ConnectionWaker;

use super::reserved::is_sentinel_channel;
use crate::resp::{Version, Writer};
use crate::state::Port;
use crate::sync::lock;

/// A subscriber is disconnected when more than this many bytes wait for it.
pub(super) const INBOX_BYTES_MAX: usize = 32 << 20;
/// While the waiting messages of all subscribers take more memory than this, the limit of each is
/// [`INBOX_BYTES_MIN`].
pub(super) const NODE_BYTES_MAX: usize = 256 << 20;
const INBOX_BYTES_MIN: usize = 256 << 10;
/// The memory that a message is taken to need in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

/// A rendered message, shared by its receivers.
#[derive(Debug)]
pub(super) struct Frame {
    /// A RESP2 array, or a line of MONITOR.
    bytes: Vec<u8>,
    node_bytes: Arc<AtomicUsize>,
}

impl Frame {
    /// Renders `words`, and adds their size to `node_bytes` until the frame is dropped.
    pub(super) fn new(words: &[&[u8]], node_bytes: &Arc<AtomicUsize>) -> Arc<Self> {
        let mut bytes = Vec::with_capacity(words.iter().map(|word| word.len() + 14).sum());
        let mut writer = Writer::new(&mut bytes, Version::Two);
        writer.array(words.len());
        words.iter().for_each(|word| writer.bulk(word));
        Self::rendered(bytes, node_bytes)
    }

    pub(super) fn rendered(bytes: Vec<u8>, node_bytes: &Arc<AtomicUsize>) -> Arc<Self> {
        let frame = Self { bytes, node_bytes: Arc::clone(node_bytes) };
        node_bytes.fetch_add(frame.size(), Ordering::Relaxed);
        Arc::new(frame)
    }

    fn size(&self) -> usize {
        self.bytes.len() + OVERHEAD_BYTES
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.node_bytes.fetch_sub(self.size(), Ordering::Relaxed);
    }
}

/// A frame's place in an inbox. With many subscribers, these take more memory than the frames.
#[derive(Debug)]
struct Entry(Arc<Frame>);

impl Entry {
    /// Includes the spare capacity of the queue.
    const BYTES: usize = 2 * size_of::<Self>();

    fn new(frame: &Arc<Frame>) -> Self {
        frame.node_bytes.fetch_add(Self::BYTES, Ordering::Relaxed);
        Self(Arc::clone(frame))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.0.node_bytes.fetch_sub(Self::BYTES, Ordering::Relaxed);
    }
}

/// Turns the array that begins at `start` into a push if the client speaks RESP3.
pub(super) fn mark_as_push(writer: &mut Writer<'_>, start: usize) {
    if writer.version == Version::Three && writer.out[start] == b'*' {
        writer.out[start] = b'>';
    }
}

/// Any thread adds messages; the subscriber's connection takes them.
#[derive(Debug)]
pub(super) struct Inbox {
    waker: ConnectionWaker,
    queue: Mutex<Queue>,
    /// Set on the Sentinel port, which carries no messages of applications.
    takes_only_events: bool,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Entry>,
    bytes: usize,
    /// Why the subscriber must be disconnected. It has missed a message, so it gets no later one.
    eviction: Option<&'static str>,
}

/// Tells CLIENT LIST what waits in an inbox. The default has nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct InboxGauge(pub(super) std::sync::Weak<Inbox>);

impl InboxGauge {
    /// Returns the number and the size of the messages.
    pub(crate) fn read(&self) -> (u64, u64) {
        let Some(inbox) = self.0.upgrade() else { return (0, 0) };
        let queue = lock(&inbox.queue);
        (queue.frames.len() as u64, queue.bytes as u64)
    }
}

impl Inbox {
    pub(super) fn new(waker: ConnectionWaker, port: Port) -> Self {
        Self { waker, queue: Mutex::default(), takes_only_events: port == Port::Sentinel }
    }

    pub(super) fn takes(&self, channel: &[u8]) -> bool {
        !self.takes_only_events || is_sentinel_channel(channel)
    }

    /// Queues a message, or evicts the subscriber if too many wait. Returns whether it was queued.
    pub(super) fn push(&self, frame: &Arc<Frame>) -> bool {
        let is_node_full = frame.node_bytes.load(Ordering::Relaxed) > NODE_BYTES_MAX;
        let mut queue = lock(&self.queue);
        if queue.eviction.is_some() {
            return false;
        }
        if queue.bytes + frame.size() > INBOX_BYTES_MAX
            || is_node_full && queue.bytes > INBOX_BYTES_MIN
        {
            drop(queue);
            self.evict("too many unread messages");
            return false;
        }
        queue.bytes += frame.size();
        queue.frames.push_back(Entry::new(frame));
        // With a backlog, the connection continues after its next send.
        if queue.frames.len() == 1 {
            self.waker.wake();
        }
        true
    }

    pub(super) fn evict(&self, reason: &'static str) {
        *lock(&self.queue) = Queue { eviction: Some(reason), ..Queue::default() };
        self.waker.wake();
    }

    pub(super) fn eviction(&self) -> Option<&'static str> {
        lock(&self.queue).eviction
    }

    /// Writes messages until `room` bytes are used. Returns whether more are waiting.
    pub(super) fn write(&self, writer: &mut Writer<'_>, room: usize) -> bool {
        let (mut queue, end) = (lock(&self.queue), writer.out.len().saturating_add(room));
        while writer.out.len() < end {
            let Some(Entry(frame)) = &queue.frames.pop_front() else {
                queue.frames.shrink_to(64);
                break;
            };
            queue.bytes -= frame.size();
            let start = writer.out.len();
            writer.out.extend_from_slice(&frame.bytes);
            mark_as_push(writer, start);
        }
        !queue.frames.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_holds_32_mib_or_256_kib_on_a_node_with_over_256_mib() {
        for (on_node, unread, is_queued) in [
            (256 << 20, (32 << 20) - OVERHEAD_BYTES, true),
            (256 << 20, (32 << 20) - OVERHEAD_BYTES + 1, false),
            ((256 << 20) + 1, 256 << 10, true),
            ((256 << 20) + 1, (256 << 10) + 1, false),
        ] {
            let (inbox, node_bytes) =
                (Inbox::new(ConnectionWaker::default(), Port::Cluster), Arc::default());
            assert!(inbox.push(&Frame::rendered(vec![0; unread - OVERHEAD_BYTES], &node_bytes)));
            let next = Frame::rendered(Vec::new(), &node_bytes);
            node_bytes.store(on_node, Ordering::Relaxed);
            assert_eq!((inbox.push(&next), inbox.eviction().is_none()), (is_queued, is_queued));
        }
    }
}
