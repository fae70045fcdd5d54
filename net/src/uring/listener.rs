//! Creates listening sockets.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::{Duration, Instant};

use io_uring::types::Timespec;
use socket2::{Domain, Protocol, Socket, Type};

use super::socket::{self, Role};
use super::{SocketId, Sockets};
use crate::error::BindError;

/// The length of the accept queue.
const BACKLOG: i32 = 1024;

/// How long to retry a port that is in use. The kernel tears down a killed process's ring, and with
/// it the sockets, only after the process exits. An immediate restart therefore finds the port in
/// use for milliseconds, or longer on a busy machine.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);

const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(5);

impl Sockets {
    /// Accepts connections from `listener` until it is closed; see [`bind_listener`].
    pub fn listen(&mut self, listener: TcpListener) -> SocketId {
        self.add_listener(listener, false)
    }

    /// Like [`Sockets::listen`], but accepts one connection per submission, and at most one more
    /// once it is [paused](Sockets::pause). The others wait in the kernel's queue.
    pub fn listen_pausable(&mut self, listener: TcpListener) -> SocketId {
        self.add_listener(listener, true)
    }

    fn add_listener(&mut self, listener: TcpListener, is_pausable: bool) -> SocketId {
        let backoff = Timespec::from(self.limits.accept_backoff);
        let blocking = listener.set_nonblocking(false);
        let role = Role::Listener { backoff, stalled: false, is_pausable };
        let mut socket = socket::Socket::new(Some(listener.into()), role);
        if let Err(error) = blocking {
            socket.fail(error);
        }
        self.insert(socket)
    }
}

/// Binds a TCP listener to `addr`. Sets `SO_REUSEADDR` for fast restarts, but not `SO_REUSEPORT`,
/// which would let two servers share a port unnoticed. Retries for up to two seconds while the port
/// is in use, because a killed process holds it until its io_uring is torn down.
///
/// # Errors
/// A [`BindError`] with the cause and the remedy.
pub fn bind_listener(addr: SocketAddr) -> Result<TcpListener, BindError> {
    bind_with_retry(addr).map_err(|source| match source.raw_os_error() {
        Some(libc::EADDRINUSE) => BindError::InUse { addr },
        Some(libc::EACCES | libc::EPERM) => BindError::NotPermitted { addr },
        Some(libc::EADDRNOTAVAIL) => BindError::NotLocal { addr },
        Some(libc::EMFILE | libc::ENFILE) => BindError::Descriptors { addr },
        _ => BindError::Other { addr, source },
    })
}

fn bind_with_retry(addr: SocketAddr) -> io::Result<TcpListener> {
    let until = Instant::now() + BIND_TIMEOUT;
    loop {
        match bind(addr) {
            Err(error)
                if error.raw_os_error() == Some(libc::EADDRINUSE) && Instant::now() < until =>
            {
                thread::sleep(BIND_RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named_with_the_remedy() {
        let first = bind_listener(([127, 0, 0, 1], 0).into()).unwrap();
        let addr = first.local_addr().unwrap();
        let error = bind_listener(addr).unwrap_err();
        let port = addr.port();
        assert_eq!(
            error.to_string(),
            format!(
                "port {port} on 127.0.0.1 is already in use; stop the other process or choose \
                 another port"
            )
        );
        drop(first);
        bind_listener(addr).unwrap();
    }

    #[test]
    fn a_port_that_is_freed_in_time_is_bound() {
        let first = bind_listener(([127, 0, 0, 1], 0).into()).unwrap();
        let addr = first.local_addr().unwrap();
        let holder = thread::spawn(move || {
            thread::sleep(Duration::from_millis(50));
            drop(first);
        });
        bind_listener(addr).unwrap();
        holder.join().unwrap();
    }

    #[test]
    fn a_foreign_address_is_named() {
        let addr: SocketAddr = ([192, 0, 2, 1], 0).into();
        let error = bind_listener(addr).unwrap_err();
        assert!(matches!(error, BindError::NotLocal { .. }), "{error}");
    }

    #[test]
    fn a_port_is_not_shared() {
        let listener = bind_listener(([127, 0, 0, 1], 0).into()).unwrap();
        let socket = socket2::SockRef::from(&listener);
        assert!(!socket.reuse_port().unwrap());
        assert!(socket.reuse_address().unwrap());
    }
}
