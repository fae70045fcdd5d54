//! The mesh: the queues through which other shards and threads reach a shard.
//!
//! Each shard has one bounded queue, and one eventfd that is written only while it sleeps. A sender
//! pushes, fences, then reads the `sleeping` flag. The shard sets the flag, fences, then checks its
//! queue again. At least one of them sees the other's write, so no wakeup is lost.
//!
//! Wake-ups of async tasks use the same protocol with a second queue, because they must not be
//! refused. A task is in it at most once.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::time::Instant;

use bytes::BytesMut;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded, unbounded};
use net::{Hello, Secure};

use super::handle::ShardTask;
use super::listener::AcceptedClient;
use crate::api::limits::Limits;
use crate::api::reply::{Caller, Request};
use crate::api::request::Outcome;
use crate::api::view::NodeSpec;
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
    /// The nodes of the cluster, from shard 0.
    Nodes(Arc<Vec<NodeSpec>>),
    /// A closure to run.
    Task(ShardTask),
    /// Starts the graceful shutdown.
    Shutdown,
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
    /// The number of shards that have drained their requests during shutdown.
    drained: Arc<AtomicUsize>,
    /// The number of shards that have finished their leadership transfers during shutdown.
    transferred: Arc<AtomicUsize>,
}

struct Endpoint {
    queue: Sender<ShardMessage>,
    waker: Arc<Waker>,
    queued: Arc<QueuedBytes>,
}

/// The request bytes queued for a shard by non-shard threads.
struct QueuedBytes {
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// The receiving end of one shard.
pub(crate) struct MeshReceiver {
    queue: Receiver<ShardMessage>,
    woken_tasks: Receiver<usize>,
    waker: Arc<Waker>,
    queued: Arc<QueuedBytes>,
}

/// Wakes one shard.
pub(crate) struct Waker {
    sleeping: AtomicBool,
    has_ended: AtomicBool,
    eventfd: File,
    woken_tasks: Sender<usize>,
}

impl Mesh {
    /// Creates the mesh and one receiver per shard.
    pub(crate) fn new(shards: usize, limits: &Limits) -> io::Result<(Self, Vec<MeshReceiver>)> {
        let mut endpoints = Vec::with_capacity(shards);
        let mut receivers = Vec::with_capacity(shards);
        for _ in 0..shards {
            let (sender, receiver) = bounded(limits.mesh_parcels);
            let (wake_task, woken_tasks) = unbounded();
            let waker = Arc::new(Waker::new(wake_task)?);
            let bytes_max = limits.mesh_bytes;
            let queued = Arc::new(QueuedBytes { bytes: AtomicUsize::new(0), bytes_max });
            let endpoint =
                Endpoint { queue: sender, waker: Arc::clone(&waker), queued: queued.clone() };
            endpoints.push(endpoint);
            receivers.push(MeshReceiver { queue: receiver, woken_tasks, waker, queued });
        }
        Ok((
            Self {
                endpoints: endpoints.into(),
                drained: Arc::default(),
                transferred: Arc::default(),
            },
            receivers,
        ))
    }

    /// Queues a message and wakes the shard. Returns the message if the queue is full or the shard
    /// has stopped.
    pub(crate) fn send(&self, shard: usize, message: ShardMessage) -> Result<(), SendError> {
        let Some(endpoint) = self.endpoints.get(shard) else {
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

    /// Records that a shard has drained. It keeps running until all shards have.
    pub(super) fn note_drained(&self) {
        self.drained.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn all_drained(&self) -> bool {
        self.drained.load(Ordering::SeqCst) >= self.endpoints.len()
    }

    /// Records that a shard has finished its leadership transfers.
    pub(super) fn note_transferred(&self) {
        self.transferred.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn all_transferred(&self) -> bool {
        self.transferred.load(Ordering::SeqCst) >= self.endpoints.len()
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
        let message = self.queue.try_recv().ok()?;
        self.queued.take(message.request_bytes());
        Some(message)
    }

    /// Takes the slots of the tasks that other threads have woken.
    pub(super) fn take_woken_tasks(&self) -> impl Iterator<Item = usize> {
        self.woken_tasks.try_iter()
    }

    pub(super) fn waker(&self) -> &Arc<Waker> {
        &self.waker
    }

    /// Sets the `sleeping` flag. Returns false if anything is queued; the shard must then not
    /// sleep.
    pub(super) fn prepare_sleep(&self) -> bool {
        self.waker.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.queue.is_empty() && self.woken_tasks.is_empty() {
            return true;
        }
        self.woke();
        false
    }

    /// Clears the `sleeping` flag.
    pub(super) fn woke(&self) {
        self.waker.sleeping.store(false, Ordering::Relaxed);
    }
}

impl Drop for MeshReceiver {
    /// Drops the queued messages, which tells their senders. The queue itself would keep them for
    /// as long as any sender exists.
    fn drop(&mut self) {
        self.waker.has_ended.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        while self.take().is_some() {}
    }
}

impl AsRawFd for MeshReceiver {
    fn as_raw_fd(&self) -> RawFd {
        self.waker.eventfd.as_raw_fd()
    }
}

impl Waker {
    fn new(woken_tasks: Sender<usize>) -> io::Result<Self> {
        // SAFETY: plain system call without pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        let eventfd = unsafe { File::from_raw_fd(fd) };
        Ok(Self { sleeping: false.into(), has_ended: false.into(), eventfd, woken_tasks })
    }

    /// Whether the shard has stopped. If this is false after [`Mesh::send`], the shard handles or
    /// drops that message.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Queues the task in `slot` for a poll, and wakes the shard.
    pub(super) fn wake_task(&self, slot: usize) {
        // Fails only if the shard has stopped.
        let _ = self.woken_tasks.send(slot);
        fence(Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::Relaxed) {
            // This never blocks: the counter is read long before it could overflow. After an error,
            // the shard still wakes at its next deadline.
            let _ = (&self.eventfd).write(&1u64.to_ne_bytes());
        }
    }
}
