//! Creates the listening sockets of the peer port and the client port.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{Instant, sleep};

use super::StartError;

/// Large enough for all clients of a failed member to reconnect at once.
const BACKLOG: u32 = 4096;
/// How long to retry a port that is in use. A closed listener keeps its port while a child process
/// that has not yet called `exec` has a copy of the descriptor.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Listens on `address`. Like [`net::bind_listener`], it waits briefly for a port that is in use.
pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, StartError> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(BIND_RETRY_INTERVAL).await;
            }
            result => return result.map_err(|error| StartError::Bind { address, error }),
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
