//! The listener and the stream that tasks use.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::{fmt, io};

use futures_lite::{AsyncRead, AsyncWrite};
use socket2::{Domain, Socket, Type};

use super::sockets::Endpoints;

/// The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// One endpoint, which is released when this is dropped.
struct Owner {
    endpoints: Rc<RefCell<Endpoints>>,
    slot: usize,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.endpoints.borrow_mut().release(self.slot);
    }
}

/// A TCP listener on a shard's own ring, from [`ShardHandle::bind`](crate::ShardHandle::bind).
///
/// It accepts at most a few connections ahead of [`ShardListener::accept`]. The others wait in the
/// kernel's queue. Dropping it closes the port, and the connections that it has not returned yet.
pub struct ShardListener {
    owner: Owner,
    address: SocketAddr,
}

impl ShardListener {
    pub(in crate::host) fn bind(
        endpoints: &Rc<RefCell<Endpoints>>,
        address: SocketAddr,
    ) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let listener = std::net::TcpListener::from(socket);
        let address = listener.local_addr()?;
        let slot = endpoints.borrow_mut().listen(listener);
        Ok(Self { owner: Owner { endpoints: Rc::clone(endpoints), slot }, address })
    }

    /// Returns the address that it is bound to.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the next connection. While the process lacks file descriptors, it waits longer.
    ///
    /// # Errors
    /// If the listener has closed, after which every call fails.
    pub async fn accept(&mut self) -> io::Result<ShardStream> {
        let Owner { endpoints, slot } = &self.owner;
        let (slot, peer) =
            poll_fn(|context| endpoints.borrow_mut().accept(*slot, context.waker())).await?;
        Ok(ShardStream { owner: Owner { endpoints: Rc::clone(endpoints), slot }, peer })
    }
}

/// A TCP connection on a shard's own ring, with `TCP_NODELAY` and keepalives. It implements the
/// `AsyncRead` and `AsyncWrite` of the `futures` crates.
///
/// The shard sends all writes at the end of its iteration, so they need neither a buffer nor a
/// flush. A write waits while 256 KiB are unsent. `close` sends the end of stream, after which the
/// peer can still be read. Dropping the stream closes it once its output is sent.
pub struct ShardStream {
    owner: Owner,
    peer: SocketAddr,
}

impl ShardStream {
    /// Returns the address of the other end.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }
}

impl AsyncRead for ShardStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.owner.endpoints.borrow_mut().read(self.owner.slot, buffer, context.waker())
    }
}

impl AsyncWrite for ShardStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.owner.endpoints.borrow_mut().write(self.owner.slot, bytes, context.waker())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.owner.endpoints.borrow_mut().close(self.owner.slot, context.waker())
    }
}

impl fmt::Debug for ShardListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardListener").field("address", &self.address).finish_non_exhaustive()
    }
}

impl fmt::Debug for ShardStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}
