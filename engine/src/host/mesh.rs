//! The mesh: how shards of a node reach each other, and how foreign threads reach a shard.
//!
//! One bounded queue per shard, and one eventfd that is written only when the shard sleeps. The
//! sender pushes, fences, then looks at the sleeper's flag; the sleeper sets the flag, fences, then
//! looks at its queue once more: one of the two always sees the other.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::time::Instant;

use bytes::BytesMut;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use net::{Hello, Secure};

use super::handle::ShardTask;
use crate::api::limits::Limits;
use crate::api::reply::{Caller, Request};
use crate::api::request::Outcome;
use crate::api::view::NodeSpec;
use crate::shard::SnapshotEvent;

/// What is sent to a shard.
pub(crate) enum ShardMessage {
    /// Requests for groups it owns, and when they were sent.
    Requests(Vec<Request>, Instant),
    /// One request, from a thread outside the shards, and when it was sent.
    Request(Request, Instant),
    /// Outcomes for callers that live there.
    Replies(Vec<(Caller, Outcome)>),
    /// A peer's connection, with the hello that says it belongs there and the bytes read after it.
    PeerConnection { fd: OwnedFd, hello: Hello, input: BytesMut, secure: Option<Box<Secure>> },
    /// A client's connection.
    Connection { fd: OwnedFd, peer: std::net::SocketAddr },
    /// The end of the client connection with this key.
    Disconnect(u64),
    /// What became of work on snapshot files.
    Snapshot(Box<SnapshotEvent>),
    /// The nodes of the cluster, from shard 0.
    Nodes(Arc<Vec<NodeSpec>>),
    /// Something to run there.
    Task(ShardTask),
    /// End of work.
    Shutdown,
}

impl ShardMessage {
    /// What a request of another thread weighs, in bytes; what shards send each other is bounded by
    /// what they let in.
    fn request_bytes(&self) -> usize {
        match self {
            Self::Request(request, _) => request.op.bytes(),
            _ => 0,
        }
    }
}

impl QueuedBytes {
    /// Adds bytes and says how many there were before.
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
    /// Shards that have nothing under way any more, at the end of the node.
    drained: Arc<AtomicUsize>,
    /// Shards that lead nothing any more, at the end of the node.
    transferred: Arc<AtomicUsize>,
}

struct Endpoint {
    queue: Sender<ShardMessage>,
    waker: Arc<Waker>,
    queued: Arc<QueuedBytes>,
}

/// The bytes of the requests of other threads that wait for a shard.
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

/// Wakes one shard.
struct Waker {
    sleeping: AtomicBool,
    eventfd: File,
}

impl Mesh {
    /// A mesh between this many shards, with the receiving end of each.
    pub(crate) fn new(shards: usize, limits: &Limits) -> io::Result<(Self, Vec<MeshReceiver>)> {
        let mut endpoints = Vec::with_capacity(shards);
        let mut receivers = Vec::with_capacity(shards);
        for _ in 0..shards {
            let (sender, receiver) = bounded(limits.mesh_parcels);
            let waker = Arc::new(Waker::new()?);
            let bytes_max = limits.mesh_bytes;
            let queued = Arc::new(QueuedBytes { bytes: AtomicUsize::new(0), bytes_max });
            let endpoint =
                Endpoint { queue: sender, waker: Arc::clone(&waker), queued: queued.clone() };
            endpoints.push(endpoint);
            receivers.push(MeshReceiver { queue: receiver, waker, queued });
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

    /// Sends a parcel and wakes the shard if it sleeps. A full queue or an ended shard gives it
    /// back.
    pub(crate) fn send(&self, shard: usize, message: ShardMessage) -> Result<(), SendError> {
        let Some(endpoint) = self.endpoints.get(shard) else {
            return Err(SendError::Ended(message));
        };
        let bytes = message.request_bytes();
        let before = endpoint.queued.add(bytes);
        // One always passes: what is larger than all the room waits for nobody.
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

    /// A shard has nothing under way any more. It goes on for the others until all say so.
    pub(super) fn note_drained(&self) {
        self.drained.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn all_drained(&self) -> bool {
        self.drained.load(Ordering::SeqCst) >= self.endpoints.len()
    }

    /// A shard leads nothing any more that another node could lead.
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

/// A parcel that could not be delivered.
pub(crate) enum SendError {
    /// The shard has too much to do; it may be tried again.
    Full(ShardMessage),
    /// The shard has ended.
    Ended(ShardMessage),
}

impl MeshReceiver {
    /// The next parcel, if any.
    pub(crate) fn take(&self) -> Option<ShardMessage> {
        let message = self.queue.try_recv().ok()?;
        self.queued.take(message.request_bytes());
        Some(message)
    }

    /// Announces sleep. False if there is work after all: then do not sleep.
    pub(super) fn prepare_sleep(&self) -> bool {
        self.waker.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.queue.is_empty() {
            return true;
        }
        self.woke();
        false
    }

    /// Says that the shard is awake: senders need not wake it.
    pub(super) fn woke(&self) {
        self.waker.sleeping.store(false, Ordering::Relaxed);
    }
}

impl AsRawFd for MeshReceiver {
    fn as_raw_fd(&self) -> RawFd {
        self.waker.eventfd.as_raw_fd()
    }
}

impl Waker {
    fn new() -> io::Result<Self> {
        // SAFETY: plain system call without pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just made and nobody else owns it.
        let eventfd = unsafe { File::from_raw_fd(fd) };
        Ok(Self { sleeping: AtomicBool::new(false), eventfd })
    }

    fn wake(&self) {
        if self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::Relaxed) {
            // Never blocks: the counter is read long before it could fill up. An error has no
            // remedy here, and the shard still wakes at its next deadline.
            let _ = (&self.eventfd).write(&1u64.to_ne_bytes());
        }
    }
}
