//! Listens for members of a running cluster before a node founds one by itself, with blocking I/O.
//!
//! A cluster that began as one node may have grown. If that node loses its disk, its configuration
//! names no peer to ask. The others poll its address, though.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_core::NodeId;

use super::FEATURE_IDENTITY;
use super::credentials::Credentials;
use super::verifier::UNLISTED_WAIT;
use crate::blocking::BlockingStream;
use crate::inquiry::receive;
use crate::session::read_hello;
use crate::tls::{Channel, PlaintextPolicy, Secure, Tls};

const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);
/// The time for the exchange with one caller.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node of a running cluster that has called, and remembers this node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CallingMember {
    /// Its ID.
    pub node: NodeId,
    /// It has used TLS and named its address, so this node can join it without listing it.
    pub is_introduced: bool,
}

/// Listens at `addr` for a fraction of a second, and returns a node of a running cluster that has
/// called and remembers `node`. Call it before a new node can commit entries without its peers.
///
/// Returns `None` at once if the address cannot be bound.
#[must_use]
pub fn await_member(
    (cluster_id, node): (u128, NodeId),
    addr: SocketAddr,
    tls: Option<&Tls>,
) -> Option<CallingMember> {
    let listener = TcpListener::bind(addr).ok().filter(|_| addr.port() != 0)?;
    listener.set_nonblocking(true).ok()?;
    let until = Instant::now() + UNLISTED_WAIT;
    while Instant::now() < until {
        let Ok((socket, from)) = listener.accept() else {
            std::thread::sleep(ACCEPT_INTERVAL);
            continue;
        };
        match exchange((cluster_id, node), socket, tls) {
            Ok(theirs) if theirs.remembers() => {
                let is_proven = theirs.channel == Channel::Authenticated;
                let is_introduced = is_proven && theirs.peer_addr.is_some();
                return Some(CallingMember { node: theirs.node, is_introduced });
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%from, %error, "early peer handshake failed"),
        }
    }
    None
}

/// Returns the credentials of a caller.
fn exchange(
    (cluster_id, node): (u128, NodeId),
    socket: TcpStream,
    tls: Option<&Tls>,
) -> io::Result<Credentials> {
    // The members may be about to get the secret. A caller can only keep this node from founding.
    let mut first = [0];
    socket.set_read_timeout(Some(EXCHANGE_TIMEOUT))?;
    socket.peek(&mut first)?;
    let needs_tls = |tls: &&Tls| {
        first == [Secure::FIRST_BYTE] || tls.plaintext_policy() == PlaintextPolicy::Never
    };
    let secure = tls.filter(needs_tls).map(Tls::accept).transpose().map_err(io::Error::other)?;
    let channel = Channel::of(secure.as_ref());
    let mut stream = BlockingStream::new(socket, secure, EXCHANGE_TIMEOUT)?;
    let (until, mut input) = (Instant::now() + EXCHANGE_TIMEOUT, BytesMut::new());
    let mut has_hello = false;
    while Instant::now() < until {
        receive(&mut stream, &mut input)?;
        if has_hello {
            if let Some(theirs) = Credentials::take(&mut input).map_err(io::Error::other)? {
                return Ok(Credentials { channel, ..theirs });
            }
        } else if let Some(hello) = read_hello(&mut input).map_err(io::Error::other)? {
            if hello.cluster_id != cluster_id || hello.features & FEATURE_IDENTITY == 0 {
                return Err(io::Error::other("the caller has no credentials of this cluster"));
            }
            let mut output = Vec::new();
            Credentials { node, is_new: true, ..Credentials::default() }.encode(&mut output);
            stream.send(&output)?;
            has_hello = true;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
