//! TCP on a shared io_uring ring.
//!
//! [`Sockets`] holds the sockets of a shard. The owner calls [`Sockets::submit`] before it enters
//! the ring, and [`Sockets::complete`] for every completion with the tag. Neither blocks or waits
//! in the kernel. Cost depends on activity: idle sockets are not visited.

mod buffers;
mod complete;
mod listener;
mod op;
mod open;
mod pool;
mod socket;
mod submit;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use bytes::BytesMut;
use io_uring::Submitter;
use socket2::{Domain, Protocol, SockAddr, SockRef, TcpKeepalive, Type};

use buffers::Buffers;
use pool::Pool;
use raft_core::NodeId;
use socket::{CloseState, Role, Socket};

use crate::tls::{Channel, Secure};

pub use listener::bind_listener;
pub use open::OpenSocket;

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The number of unanswered probes that closes the connection.
const KEEPALIVE_RETRIES: u32 = 3;
/// The TCP keepalive idle time and probe interval of dialed connections. It is short because only
/// the dialer can reconnect to a rebooted peer, and it may have nothing to send.
pub const DIALED_KEEPALIVE: Duration = Duration::from_secs(2);
/// How long probes or data may go unacknowledged before a dialed connection is closed.
pub const DIALED_SILENCE_MAX: Duration = Duration::from_secs(8);

/// The limits of [`Sockets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketLimits {
    /// Maximum bytes per receive.
    pub recv_bytes: usize,
    /// The number of `recv_bytes` buffers for [`Sockets::share`]: a power of two, at most 32,768.
    /// Sockets take turns if more of them are readable at once.
    pub recv_buffers: u16,
    /// A socket stops receiving at this many unread bytes, and may overshoot by `recv_bytes`. Close
    /// a socket whose next request needs more than this.
    pub input_bytes_max: usize,
    /// The pause after an accept fails for lack of descriptors or memory.
    pub accept_backoff: Duration,
}

impl Default for SocketLimits {
    fn default() -> Self {
        Self {
            recv_bytes: 16 << 10,
            recv_buffers: 256,
            input_bytes_max: 8 << 20,
            accept_backoff: Duration::from_millis(100),
        }
    }
}

/// Identifies a socket within one [`Sockets`]. IDs are not reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SocketId(u64);

impl SocketId {
    const fn new(generation: u32, slot: u32) -> Self {
        Self((generation as u64) << 32 | slot as u64)
    }

    const fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }

    const fn slot(self) -> usize {
        self.0 as u32 as usize
    }
}

/// An event reported by [`Sockets::complete`].
#[derive(Debug)]
pub enum SocketEvent {
    /// A listener accepted a connection. Pass it to [`Sockets::adopt`] on any shard.
    Accepted {
        /// The listener.
        listener: SocketId,
        /// The connection.
        fd: OwnedFd,
        /// The address of its other end.
        peer: SocketAddr,
    },
    /// A socket from [`Sockets::connect`] is connected and has started receiving.
    Connected {
        /// The socket.
        id: SocketId,
    },
    /// New bytes are available in [`Sockets::input`].
    Received {
        /// The socket.
        id: SocketId,
    },
    /// All output has been handed to the kernel.
    Sent {
        /// The socket.
        id: SocketId,
    },
    /// [`Sockets::release`] completed. The connection is still open and now belongs to the caller.
    Released {
        /// The socket's ID, now invalid.
        id: SocketId,
        /// The connection.
        fd: OwnedFd,
        /// Received bytes that were not consumed.
        input: BytesMut,
        /// The TLS state, if any. Pass it to [`Sockets::secure`] after adopting the connection.
        secure: Option<Box<Secure>>,
    },
    /// The socket was closed by the caller, the peer or an error. This is the last event, reported
    /// exactly once, for every socket that was not released.
    Closed {
        /// The socket's ID, now invalid.
        id: SocketId,
        /// The cause; `None` after end of stream or [`Sockets::close`].
        error: Option<io::Error>,
    },
}

/// An entry of the slab.
#[derive(Debug)]
struct Slot {
    /// Incremented each time a socket is removed.
    generation: u32,
    socket: Option<Box<Socket>>,
}

/// The TCP sockets of a shard, driven through an io_uring that the caller owns.
///
/// Before dropping it, close all sockets and reap completions until [`Self::in_flight`] is zero.
/// Otherwise the sockets whose buffers the kernel still uses are leaked, with their descriptors.
#[derive(Debug)]
pub struct Sockets {
    tag: u8,
    limits: SocketLimits,
    slots: Vec<Slot>,
    /// Empty slots, reused in FIFO order so that generations wrap as late as possible.
    free: VecDeque<u32>,
    /// The slots that the next submit must visit, in FIFO order.
    dirty: VecDeque<u32>,
    pool: Pool,
    /// Sockets that found no free shared buffer, in FIFO order.
    starved: VecDeque<SocketId>,
    buffers: Buffers,
    in_flight: usize,
    len: usize,
    accept_stalls: u64,
}

impl Sockets {
    /// Creates an empty set on the ring of `submitter`. `tag` is the top byte of each submission's
    /// `user_data`, and must be unique on that ring.
    ///
    /// # Errors
    /// The OS error from registering the receive buffers, which requires Linux 5.19.
    ///
    /// # Panics
    /// If `recv_bytes` or `input_bytes_max` is zero, or `recv_bytes` is 4 GiB or more.
    pub fn new(tag: u8, limits: SocketLimits, submitter: &Submitter<'_>) -> io::Result<Self> {
        let receivable = (1..=u32::MAX as usize).contains(&limits.recv_bytes);
        assert!(receivable && limits.input_bytes_max > 0, "invalid socket receive limits");
        let pool = Pool::new(submitter, u16::from(tag), limits.recv_buffers, limits.recv_bytes)?;
        Ok(Self {
            tag,
            limits,
            slots: Vec::new(),
            free: VecDeque::new(),
            dirty: VecDeque::new(),
            pool,
            starved: VecDeque::new(),
            buffers: Buffers::default(),
            in_flight: 0,
            len: 0,
            accept_stalls: 0,
        })
    }

    /// Takes ownership of a connected stream socket and starts receiving. Enables `TCP_NODELAY`,
    /// and keepalives that detect a dead peer in about two minutes.
    pub fn adopt(&mut self, fd: OwnedFd) -> SocketId {
        // io_uring does the waiting. On a non-blocking socket, operations would fail instead.
        let blocking = SockRef::from(&fd).set_nonblocking(false);
        // The TCP options fail on other socket types, which do not need them.
        let _ = prepare(&SockRef::from(&fd));
        let mut socket = Socket::new(Some(fd), Role::Stream);
        if let Err(error) = blocking {
            socket.fail(error);
        }
        self.insert(socket)
    }

    /// Connects to `addr`; [`SocketEvent::Connected`] or [`SocketEvent::Closed`] follows. Output
    /// can be queued immediately. A dead peer is detected within seconds.
    pub fn connect(&mut self, addr: SocketAddr) -> SocketId {
        let role = Role::Connecting { addr: Box::new(SockAddr::from(addr)) };
        let created =
            socket2::Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))
                .and_then(|socket| prepare_dialed(&socket).map(|()| OwnedFd::from(socket)));
        let socket = match created {
            Ok(fd) => Socket::new(Some(fd), role),
            Err(error) => {
                let mut socket = Socket::new(None, role);
                socket.fail(error);
                socket
            }
        };
        self.insert(socket)
    }

    /// Enables TLS on a connection. Call it while no byte is in flight in either direction. It
    /// replaces any earlier TLS state.
    pub fn secure(&mut self, id: SocketId, secure: Box<Secure>) {
        if let Some(socket) = self.get_mut(id) {
            socket.secure = Some(secure);
            self.mark_dirty(id);
        }
    }

    /// Switches a connection to the shared receive buffers. It then holds no buffer while idle, but
    /// may have to wait for one. Call it before the first receive, or it keeps its own buffer too.
    pub fn share(&mut self, id: SocketId) {
        if let Some(socket) = self.get_mut(id) {
            socket.uses_pool = true;
            self.mark_dirty(id);
        }
    }

    /// Sets the maximum bytes per receive of a connection that has its own buffer, in place of
    /// [`SocketLimits::recv_bytes`]. It applies from the next receive on.
    pub fn set_recv_bytes(&mut self, id: SocketId, bytes: NonZeroU32) {
        if let Some(socket) = self.get_mut(id) {
            socket.recv_bytes = Some(bytes);
        }
    }

    /// Returns whether a connection is waiting for a shared buffer. If so, call [`Self::submit`]
    /// again without waiting for a completion.
    #[must_use]
    pub fn has_starved(&self) -> bool {
        !self.starved.is_empty()
    }

    /// Returns whether the peer's certificate is valid for `node`. Always true for an existing
    /// connection without TLS.
    #[must_use]
    pub fn speaks_for(&self, id: SocketId, node: NodeId) -> bool {
        let secure = self.get(id).map(|socket| socket.secure.as_ref());
        secure.is_some_and(|secure| secure.is_none_or(|secure| secure.speaks_for(node)))
    }

    /// Returns whether a connection has TLS.
    #[must_use]
    pub fn channel(&self, id: SocketId) -> Channel {
        Channel::of(self.get(id).and_then(|socket| socket.secure.as_ref()))
    }

    /// Returns the descriptor of a socket, to read its options and addresses.
    #[must_use]
    pub fn fd(&self, id: SocketId) -> Option<BorrowedFd<'_>> {
        Some(self.get(id)?.fd.as_ref()?.as_fd())
    }

    /// Returns the unread input, or `None` if the socket no longer exists. Consume from the front;
    /// the rest stays buffered, subject to [`SocketLimits::input_bytes_max`].
    pub fn input(&mut self, id: SocketId) -> Option<&mut BytesMut> {
        self.mark_dirty(id).map(|socket| &mut socket.input)
    }

    /// Returns whether the kernel had more data after the last receive. With shared buffers, a
    /// [`SocketEvent::Received`] then follows, even if only the end of stream was left.
    #[must_use]
    pub fn has_more(&self, id: SocketId) -> bool {
        self.get(id).is_some_and(|socket| socket.has_more)
    }

    /// Returns whether the end of stream has been received.
    #[must_use]
    pub fn is_input_closed(&self, id: SocketId) -> bool {
        self.get(id).is_some_and(|socket| socket.eof)
    }

    /// Returns the number of output bytes not yet handed to the kernel; 0 for an unknown socket.
    #[must_use]
    pub fn pending_output(&self, id: SocketId) -> usize {
        self.get(id).map_or(0, Socket::pending_output)
    }

    /// While paused a socket does not receive, beyond a receive already in flight, and an end of
    /// stream does not close it. Only a [pausable](Sockets::listen_pausable) listener is affected.
    pub fn pause(&mut self, id: SocketId, paused: bool) {
        if let Some(socket) = self.mark_dirty(id) {
            socket.paused = paused;
        }
    }

    /// Lets one socket buffer this many bytes more than [`SocketLimits::input_bytes_max`], up to
    /// 4 GiB.
    pub fn set_extra_input(&mut self, id: SocketId, bytes: usize) {
        if let Some(socket) = self.mark_dirty(id) {
            socket.extra_input_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        }
    }

    /// While held, a socket stays open after end of stream, so that a half-closed client can get
    /// its replies. Otherwise it closes once queued output is sent, and unread input is lost.
    pub fn hold(&mut self, id: SocketId, held: bool) {
        if let Some(socket) = self.mark_dirty(id) {
            socket.held = held;
        }
    }

    /// [Holds](Self::hold) a connection that uses the shared buffers, and has its end of stream
    /// reported by a [`SocketEvent::Received`].
    pub fn allow_half_close(&mut self, id: SocketId) {
        if let Some(socket) = self.mark_dirty(id) {
            (socket.held, socket.reports_eof) = (true, true);
        }
    }

    /// Closes a socket, after sending queued output if `flush` is set. A later call without `flush`
    /// closes it immediately. [`SocketEvent::Closed`] follows once its operations complete. Does
    /// nothing for an unknown socket.
    pub fn close(&mut self, id: SocketId, flush: bool) {
        if let Some(socket) = self.get_mut(id) {
            let close_state =
                if flush && !socket.is_listener() { CloseState::Flush } else { CloseState::Now };
            if socket.close_state != CloseState::Now {
                socket.close_state = close_state;
            }
            self.mark_dirty(id);
        }
    }

    /// Detaches a connection so that another shard can adopt it. [`SocketEvent::Released`] follows
    /// once its output is sent and its operations complete, or [`SocketEvent::Closed`] on failure.
    /// Returns false unless the socket is an open, established connection.
    pub fn release(&mut self, id: SocketId) -> bool {
        let Some(socket) = self.get_mut(id) else {
            return false;
        };
        if socket.close_state != CloseState::Open || !matches!(socket.role, Role::Stream) {
            return false;
        }
        socket.close_state = CloseState::Release;
        self.mark_dirty(id);
        true
    }

    /// Frees the spare buffers, which a burst may have grown to several MiB.
    pub fn shrink_to_fit(&mut self) {
        self.buffers = Buffers::default();
    }

    /// Returns the number of submitted operations that have not completed.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the number of sockets, including closing ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no sockets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns all socket IDs, including closing ones. Scans every slot; meant for shutdown.
    #[must_use]
    pub fn ids(&self) -> Vec<SocketId> {
        let taken = self.slots.iter().enumerate().filter(|(_, entry)| entry.socket.is_some());
        taken.map(|(slot, entry)| SocketId::new(entry.generation, slot as u32)).collect()
    }

    /// Returns how often a listener has backed off after a failed accept.
    #[must_use]
    pub fn accept_stalls(&self) -> u64 {
        self.accept_stalls
    }

    fn insert(&mut self, socket: Socket) -> SocketId {
        let slot = self.free.pop_front().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, socket: None });
            (self.slots.len() - 1) as u32
        });
        let entry = &mut self.slots[slot as usize];
        entry.socket = Some(Box::new(socket));
        let id = SocketId::new(entry.generation, slot);
        self.len += 1;
        self.mark_dirty(id);
        id
    }

    fn remove(&mut self, id: SocketId) -> Option<Box<Socket>> {
        let entry = self.slots.get_mut(id.slot()).filter(|p| p.generation == id.generation())?;
        let socket = entry.socket.take()?;
        entry.generation = entry.generation.wrapping_add(1);
        self.free.push_back(id.slot() as u32);
        self.len -= 1;
        Some(socket)
    }

    fn get(&self, id: SocketId) -> Option<&Socket> {
        let entry = self.slots.get(id.slot()).filter(|p| p.generation == id.generation())?;
        entry.socket.as_deref()
    }

    fn get_mut(&mut self, id: SocketId) -> Option<&mut Socket> {
        let entry = self.slots.get_mut(id.slot()).filter(|p| p.generation == id.generation())?;
        entry.socket.as_deref_mut()
    }

    /// Queues the socket for the next submit.
    #[inline]
    fn mark_dirty(&mut self, id: SocketId) -> Option<&mut Socket> {
        let entry = self.slots.get_mut(id.slot()).filter(|p| p.generation == id.generation())?;
        let socket = entry.socket.as_deref_mut()?;
        if !std::mem::replace(&mut socket.dirty, true) {
            self.dirty.push_back(id.slot() as u32);
        }
        Some(socket)
    }
}

fn prepare_dialed(socket: &socket2::Socket) -> io::Result<()> {
    prepare(socket)?;
    let keepalive = TcpKeepalive::new().with_time(DIALED_KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive.with_interval(DIALED_KEEPALIVE))?;
    socket.set_tcp_user_timeout(Some(DIALED_SILENCE_MAX))
}

/// Sets the TCP options common to accepted and dialed connections.
fn prepare(socket: &socket2::Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(KEEPALIVE_IDLE)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_RETRIES),
    )
}

impl Drop for Sockets {
    fn drop(&mut self) {
        if self.in_flight > 0 {
            self.pool.leak();
        }
        for slot in &mut self.slots {
            if let Some(socket) = slot.socket.take_if(|socket| !socket.is_idle()) {
                // The kernel may still write to it.
                std::mem::forget(socket);
            }
        }
    }
}
