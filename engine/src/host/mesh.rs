//! The mesh: the queues through which other shards and threads reach a shard.
//!
//! Each shard has one bounded queue, and an eventfd for each place where it sleeps, which is
//! written only while it sleeps there. A sender pushes, fences, then reads the `sleeping` flag. The
//! shard sets the flag, fences, then checks its queue again. At least one of them sees the other's
//! write, so no wakeup is lost.
//!
//! Wake-ups of async tasks and of connections use the same protocol with their own queues, because
//! they must not be refused. A task or connection is queued at most once.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded, unbounded};
use net::{Hello, Secure};
use raft_core::{GroupId, Index, NodeId};
use rustix::event::{EventfdFlags, eventfd};
use wal::SegmentId;
use wal::scrub::ScrubConfig;

use super::handle::ShardTask;
use super::listener::AcceptedClient;
use crate::api::limits::Limits;
use crate::api::reply::{Caller, Request};
use crate::api::request::Outcome;
use crate::api::view::NodeSpec;
use crate::api::waker::WakeQueue;
use crate::shard::SnapshotEvent;

/// A message to a shard.
pub(crate) enum ShardMessage {
    /// Requests for groups it owns, and when they were sent.
    Requests(Vec<Request>, Instant),
    /// One request, from a thread outside the shards, and when it was sent.
    Request(Request, Instant),
    /// Outcomes for its callers.
    Replies(Vec<(Caller, Outcome)>),
    /// A peer connection for this shard, with its hello and the bytes read after it.
    PeerConnection { fd: OwnedFd, hello: Hello, input: BytesMut, secure: Option<Box<Secure>> },
    /// A client's connection.
    Connection(AcceptedClient),
    /// Closes the client connection with this key.
    Disconnect(u64),
    /// The result of a snapshot job.
    Snapshot(Box<SnapshotEvent>),
    /// An on-disk state machine has finished a task.
    DiskReport,
    /// Restarts the scrubber with these settings for the node.
    Scrub(ScrubConfig),
    /// Defragments the state machines, and then reports that.
    Defragment(std::sync::mpsc::Sender<()>),
    /// A finding of the scrubber.
    Corrupt(CorruptFile),
    /// The nodes of the cluster, from shard 0.
    Nodes(Arc<Vec<NodeSpec>>),
    /// This peer is busy. `None` means that any peer may be.
    PeerBusy(Option<NodeId>),
    /// A closure to run.
    Task(ShardTask),
    /// Starts the graceful shutdown.
    Shutdown,
    /// Stops the shard at once.
    Abort,
}

/// A file that the scrubber has found corrupt.
pub(crate) enum CorruptFile {
    Segment(SegmentId),
    Snapshot(GroupId, Index),
}

impl ShardMessage {
    /// Returns the bytes that count against `Limits::mesh_bytes`. Traffic between shards is already
    /// bounded by their admission limits.
    fn request_bytes(&self) -> usize {
        match self {
            Self::Request(request, _) => request.op.bytes(),
            _ => 0,
        }
    }
}

impl QueuedBytes {
    /// Adds `bytes` and returns the previous total, or 0 if `bytes` is 0.
    fn add(&self, bytes: usize) -> usize {
        if bytes == 0 { 0 } else { self.bytes.fetch_add(bytes, Ordering::Relaxed) }
    }

    fn take(&self, bytes: usize) {
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// The sending ends to all shards of a node.
#[derive(Clone)]
pub(crate) struct Mesh {
    endpoints: Arc<[Endpoint]>,
    /// The number of shards that have passed each [`Milestone`].
    passed: Arc<[AtomicUsize; 3]>,
}

/// A point of the shutdown at which each shard waits for the others.
#[derive(Clone, Copy)]
pub(super) enum Milestone {
    Transferred,
    Finished,
    Drained,
}

struct Endpoint {
    queue: Sender<ShardMessage>,
    waker: Arc<Waker>,
    queued: Arc<QueuedBytes>,
}

/// The request bytes queued for a shard by non-shard threads.
#[repr(align(64))]
struct QueuedBytes {
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// The receiving end of one shard.
pub(crate) struct MeshReceiver {
    queue: Receiver<ShardMessage>,
    waker: Arc<Waker>,
    queued: Arc<QueuedBytes>,
}

/// Where a shard sleeps.
#[derive(Clone, Copy)]
pub(super) enum Sleep {
    InRing = 1,
    InGlommio = 2,
}

const AWAKE: u8 = 0;

/// Wakes one shard.
// A shard writes it at every sleep, so it shares no cache line with that of another.
#[repr(align(64))]
pub(crate) struct Waker {
    /// [`AWAKE`] or a [`Sleep`].
    sleeping: AtomicU8,
    has_ended: AtomicBool,
    /// Read by the shard's ring.
    eventfd: File,
    /// Read by glommio.
    doorbell: File,
    woken_tasks: Wakeups<usize>,
    woken_connections: Wakeups<u64>,
}

/// An unbounded queue that only the shard takes from. Finding it empty costs one load.
struct Wakeups<T> {
    sender: Sender<T>,
    receiver: Receiver<T>,
    /// Raised after a send, so it never exceeds the length of the channel.
    len: AtomicUsize,
}

impl<T> Wakeups<T> {
    fn new() -> Self {
        let (sender, receiver) = unbounded();
        Self { sender, receiver, len: AtomicUsize::new(0) }
    }

    fn push(&self, item: T) {
        // It cannot fail while the receiver exists.
        let _ = self.sender.send(item);
        self.len.fetch_add(1, Ordering::Release);
    }

    fn is_empty(&self) -> bool {
        self.len.load(Ordering::Acquire) == 0
    }

    fn pop(&self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        self.len.fetch_sub(1, Ordering::Relaxed);
        self.receiver.try_recv().ok()
    }
}

impl Mesh {
    /// Creates the mesh and one receiver per shard.
    pub(crate) fn new(shards: usize, limits: &Limits) -> io::Result<(Self, Vec<MeshReceiver>)> {
        let mut endpoints = Vec::with_capacity(shards);
        let mut receivers = Vec::with_capacity(shards);
        for _ in 0..shards {
            let (sender, receiver) = bounded(limits.mesh_messages);
            let waker = Arc::new(Waker::new()?);
            let bytes_max = limits.mesh_bytes;
            let queued = Arc::new(QueuedBytes { bytes: AtomicUsize::new(0), bytes_max });
            let endpoint =
                Endpoint { queue: sender, waker: Arc::clone(&waker), queued: queued.clone() };
            endpoints.push(endpoint);
            receivers.push(MeshReceiver { queue: receiver, waker, queued });
        }
        Ok((Self { endpoints: endpoints.into(), passed: Arc::default() }, receivers))
    }

    /// Queues a message and wakes the shard. Returns the message if the queue is full or the shard
    /// has stopped.
    pub(crate) fn send(&self, shard: usize, message: ShardMessage) -> Result<(), SendError> {
        let Some(endpoint) = self.endpoints.get(shard).filter(|it| !it.waker.has_ended()) else {
            return Err(SendError::Ended(message));
        };
        let bytes = message.request_bytes();
        let before = endpoint.queued.add(bytes);
        // Always admit the first request, even if it alone exceeds the limit.
        if before > 0 && before.saturating_add(bytes) > endpoint.queued.bytes_max {
            endpoint.queued.take(bytes);
            return Err(SendError::Full(message));
        }
        endpoint.queue.try_send(message).map_err(|e| {
            endpoint.queued.take(bytes);
            match e {
                TrySendError::Full(message) => SendError::Full(message),
                TrySendError::Disconnected(message) => SendError::Ended(message),
            }
        })?;
        fence(Ordering::SeqCst);
        endpoint.waker.wake();
        Ok(())
    }

    /// Returns the waker of a shard, if the shard exists.
    pub(crate) fn waker(&self, shard: usize) -> Option<&Arc<Waker>> {
        self.endpoints.get(shard).map(|endpoint| &endpoint.waker)
    }

    pub(super) fn note_passed(&self, milestone: Milestone) {
        self.passed[milestone as usize].fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn all_passed(&self, milestone: Milestone) -> bool {
        self.passed[milestone as usize].load(Ordering::SeqCst) >= self.endpoints.len()
    }

    pub(crate) fn shards(&self) -> usize {
        self.endpoints.len()
    }
}

/// A message that could not be queued.
pub(crate) enum SendError {
    /// The queue is full; the sender may retry.
    Full(ShardMessage),
    /// The shard has stopped.
    Ended(ShardMessage),
}

impl MeshReceiver {
    /// Takes the next message, if any.
    pub(crate) fn take(&self) -> Option<ShardMessage> {
        // Unlike `try_recv`, this check needs no fence.
        if self.queue.is_empty() {
            return None;
        }
        let message = self.queue.try_recv().ok()?;
        self.queued.take(message.request_bytes());
        Some(message)
    }

    /// Makes further sends fail.
    pub(super) fn close(&self) {
        self.waker.has_ended.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Takes a message from a closed queue. Waits briefly for a send that was in progress.
    pub(super) fn take_late(&self) -> Option<ShardMessage> {
        self.queue.recv_timeout(Duration::from_millis(100)).ok()
    }

    /// Takes the slots of the tasks that other threads have woken.
    pub(super) fn take_woken_tasks(&self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || self.waker.woken_tasks.pop())
    }

    /// Takes the key of a connection whose waker was called.
    pub(super) fn take_woken_connection(&self) -> Option<u64> {
        self.waker.woken_connections.pop()
    }

    /// Returns the eventfd that wakes the shard while it sleeps in glommio.
    pub(crate) fn doorbell(&self) -> BorrowedFd<'_> {
        self.waker.doorbell.as_fd()
    }

    pub(super) fn waker(&self) -> &Arc<Waker> {
        &self.waker
    }

    /// Sets the `sleeping` flag. Returns false if anything is queued; the shard must then not
    /// sleep.
    pub(super) fn prepare_sleep(&self, place: Sleep) -> bool {
        self.waker.sleeping.store(place as u8, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.queue.is_empty()
            && self.waker.woken_tasks.is_empty()
            && self.waker.woken_connections.is_empty()
        {
            return true;
        }
        self.woke();
        false
    }

    /// Clears the `sleeping` flag.
    pub(super) fn woke(&self) {
        self.waker.sleeping.store(AWAKE, Ordering::Relaxed);
    }
}

impl Drop for MeshReceiver {
    /// Drops the queued messages, which tells their senders. The queue itself would keep them for
    /// as long as any sender exists.
    fn drop(&mut self) {
        self.close();
        while self.take().is_some() {}
    }
}

impl AsRawFd for MeshReceiver {
    fn as_raw_fd(&self) -> RawFd {
        self.waker.eventfd.as_raw_fd()
    }
}

impl Waker {
    fn new() -> io::Result<Self> {
        let create = || eventfd(0, EventfdFlags::CLOEXEC).map(File::from);
        let (eventfd, doorbell) = (create()?, create()?);
        Ok(Self {
            sleeping: AWAKE.into(),
            has_ended: false.into(),
            eventfd,
            doorbell,
            woken_tasks: Wakeups::new(),
            woken_connections: Wakeups::new(),
        })
    }

    /// Whether the shard has stopped. If this is false after [`Mesh::send`], the shard handles or
    /// drops that message.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Whether the shard is running and does not wait for an event.
    pub(crate) fn is_awake(&self) -> bool {
        self.sleeping.load(Ordering::Relaxed) == AWAKE && !self.has_ended()
    }

    /// Queues the task in `slot` for a poll, and wakes the shard.
    pub(super) fn wake_task(&self, slot: usize) {
        self.woken_tasks.push(slot);
        fence(Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if self.sleeping.load(Ordering::Relaxed) == AWAKE {
            return;
        }
        let mut eventfd = match self.sleeping.swap(AWAKE, Ordering::Relaxed) {
            AWAKE => return,
            // The ring could relay it, but the kernel defers a signal from one eventfd to another
            // by an RCU grace period, which takes milliseconds.
            place if place == Sleep::InGlommio as u8 => &self.doorbell,
            _ => &self.eventfd,
        };
        // This never blocks: the counter is read long before it could overflow. After an error, the
        // shard still wakes at its next deadline.
        let _ = eventfd.write(&1u64.to_ne_bytes());
    }
}

impl WakeQueue for Waker {
    fn push(&self, key: u64) {
        self.woken_connections.push(key);
        fence(Ordering::SeqCst);
        self.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_sleeping_shard_is_signalled_once_where_it_sleeps() {
        let (mesh, receivers) = Mesh::new(1, &Limits::default()).unwrap();
        let (receiver, waker) = (&receivers[0], mesh.waker(0).unwrap());
        // Adds one first, so that the read does not block.
        let signals = |mut eventfd: &File| {
            let mut count = 1u64.to_ne_bytes();
            eventfd.write_all(&count).and_then(|()| eventfd.read_exact(&mut count)).unwrap();
            u64::from_ne_bytes(count) - 1
        };
        for (place, expected) in [(Sleep::InRing, [1, 0]), (Sleep::InGlommio, [0, 1])] {
            assert!(receiver.prepare_sleep(place));
            waker.wake_task(7);
            waker.wake_task(8);
            assert_eq!([&waker.eventfd, &waker.doorbell].map(signals), expected);
            assert!(!receiver.prepare_sleep(place));
            assert_eq!(Vec::from_iter(receiver.take_woken_tasks()), [7, 8]);
        }
    }
}
