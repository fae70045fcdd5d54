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
use crate::shard::SnapshotNews;

/// What is sent to a shard.
pub(crate) enum Parcel {
    /// Requests for groups it owns, and when they were sent.
    Requests(Vec<Request>, Instant),
    /// One request, from a thread outside the shards, and when it was sent.
    Request(Request, Instant),
    /// Outcomes for callers that live there.
    Replies(Vec<(Caller, Outcome)>),
    /// A peer's connection, with the hello that says it belongs there and the bytes read after it.
    Lane { fd: OwnedFd, hello: Hello, input: BytesMut, secure: Option<Box<Secure>> },
    /// A client's connection.
    Connection { fd: OwnedFd, peer: std::net::SocketAddr },
    /// The end of the client connection with this key.
    Disconnect(u64),
    /// What became of work on snapshot files.
    Snapshot(Box<SnapshotNews>),
    /// The nodes of the cluster, from shard 0.
    Nodes(Arc<Vec<NodeSpec>>),
    /// Something to run there.
    Task(ShardTask),
    /// End of work.
    Shutdown,
}

impl Parcel {
    /// What a request of another thread weighs, in bytes; what shards send each other is bounded by
    /// what they let in.
    fn request_bytes(&self) -> usize {
        match self {
            Self::Request(request, _) => request.op.bytes(),
            _ => 0,
        }
    }
}

impl Weight {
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
    doors: Arc<[Door]>,
    /// Shards that have nothing under way any more, at the end of the node.
    drained: Arc<AtomicUsize>,
    /// Shards that lead nothing any more, at the end of the node.
    rid: Arc<AtomicUsize>,
}

struct Door {
    queue: Sender<Parcel>,
    waker: Arc<Waker>,
    weight: Arc<Weight>,
}

/// The bytes of the requests of other threads that wait for a shard.
struct Weight {
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// The receiving end of one shard.
pub(crate) struct Inlet {
    queue: Receiver<Parcel>,
    waker: Arc<Waker>,
    weight: Arc<Weight>,
}

/// Wakes one shard.
struct Waker {
    sleeping: AtomicBool,
    eventfd: File,
}

impl Mesh {
    /// A mesh between this many shards, with the receiving end of each.
    pub(crate) fn new(shards: usize, limits: &Limits) -> io::Result<(Self, Vec<Inlet>)> {
        let mut doors = Vec::with_capacity(shards);
        let mut inlets = Vec::with_capacity(shards);
        for _ in 0..shards {
            let (sender, receiver) = bounded(limits.mesh_parcels);
            let waker = Arc::new(Waker::new()?);
            let bytes_max = limits.mesh_bytes;
            let weight = Arc::new(Weight { bytes: AtomicUsize::new(0), bytes_max });
            let door = Door { queue: sender, waker: Arc::clone(&waker), weight: weight.clone() };
            doors.push(door);
            inlets.push(Inlet { queue: receiver, waker, weight });
        }
        Ok((Self { doors: doors.into(), drained: Arc::default(), rid: Arc::default() }, inlets))
    }

    /// Sends a parcel and wakes the shard if it sleeps. A full queue or an ended shard gives it
    /// back.
    pub(crate) fn send(&self, shard: usize, parcel: Parcel) -> Result<(), SendRefused> {
        let Some(door) = self.doors.get(shard) else {
            return Err(SendRefused::Ended(parcel));
        };
        let bytes = parcel.request_bytes();
        let before = door.weight.add(bytes);
        // One always passes: what is larger than all the room waits for nobody.
        if before > 0 && before.saturating_add(bytes) > door.weight.bytes_max {
            door.weight.take(bytes);
            return Err(SendRefused::Full(parcel));
        }
        door.queue.try_send(parcel).map_err(|e| {
            door.weight.take(bytes);
            match e {
                TrySendError::Full(parcel) => SendRefused::Full(parcel),
                TrySendError::Disconnected(parcel) => SendRefused::Ended(parcel),
            }
        })?;
        fence(Ordering::SeqCst);
        door.waker.wake();
        Ok(())
    }

    /// A shard has nothing under way any more. It goes on for the others until all say so.
    pub(crate) fn note_drained(&self) {
        self.drained.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn all_drained(&self) -> bool {
        self.drained.load(Ordering::SeqCst) >= self.doors.len()
    }

    /// A shard leads nothing any more that another node could lead.
    pub(crate) fn note_rid(&self) {
        self.rid.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn all_rid(&self) -> bool {
        self.rid.load(Ordering::SeqCst) >= self.doors.len()
    }

    pub(crate) fn shards(&self) -> usize {
        self.doors.len()
    }
}

/// A parcel that could not be delivered.
pub(crate) enum SendRefused {
    /// The shard has too much to do; it may be tried again.
    Full(Parcel),
    /// The shard has ended.
    Ended(Parcel),
}

impl Inlet {
    /// The next parcel, if any.
    pub(crate) fn take(&self) -> Option<Parcel> {
        let parcel = self.queue.try_recv().ok()?;
        self.weight.take(parcel.request_bytes());
        Some(parcel)
    }

    /// Announces sleep. False if there is work after all: then do not sleep.
    pub(crate) fn prepare_sleep(&self) -> bool {
        self.waker.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.queue.is_empty() {
            return true;
        }
        self.woke();
        false
    }

    /// Says that the shard is awake: senders need not wake it.
    pub(crate) fn woke(&self) {
        self.waker.sleeping.store(false, Ordering::Relaxed);
    }
}

impl AsRawFd for Inlet {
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
