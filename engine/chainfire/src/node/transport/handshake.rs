//! Both sides of the handshake that opens a peer connection.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use net::relay::FEATURE_RELAYED;
use net::{
    FEATURE_REVERSE_DIAL, Hello, Refusal, Session, SessionEvent, Tls, encode_hello, validate,
};
use raft_core::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{PeerConnection, Shared, relay};
use crate::node::stream::{PeerStream, handshake_error, tls_error};

/// The time after which the next address of a peer is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Shared {
    /// Starts TLS to `peer` on a dialed socket, if it is configured.
    pub(super) fn secure_dial(&self, socket: TcpStream, peer: NodeId) -> io::Result<PeerStream> {
        let secure = self.tls.as_ref().map(|tls| tls.dial(peer)).transpose().map_err(tls_error)?;
        PeerStream::new(socket, secure)
    }
}

pub(super) async fn connect(
    shared: &Shared,
    conn: &PeerConnection,
    address: SocketAddr,
) -> io::Result<(PeerStream, BytesMut)> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    handshake(shared, conn, stream, false).await
}

/// Returns the stream, and the input that followed the peer's hello.
pub(super) async fn handshake(
    shared: &Shared,
    conn: &PeerConnection,
    socket: TcpStream,
    is_relayed: bool,
) -> io::Result<(PeerStream, BytesMut)> {
    let mut stream = shared.secure_dial(socket, conn.peer)?;
    let relayed = if is_relayed { FEATURE_RELAYED } else { 0 };
    let known = shared.peers.borrow().incarnation(conn.peer).unwrap_or(0);
    let reverse = if conn.peer < shared.own.node { FEATURE_REVERSE_DIAL } else { 0 };
    let own = Hello { features: shared.own.features | reverse | relayed, ..shared.own };
    let mut session = Session::dial(own, conn.peer).not_before(known);
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    loop {
        match session.on_bytes(&mut input, &mut output).map_err(handshake_error)? {
            SessionEvent::Established(theirs) => {
                shared.observe(conn, &theirs, is_relayed);
                return Ok((stream, input));
            }
            SessionEvent::Waiting => {
                stream.write(&mut output)?;
                stream.read_more(&mut input).await?;
            }
        }
    }
}

/// Returns `None` for a relay request.
pub(super) async fn accept_handshake(
    shared: &Shared,
    stream: TcpStream,
) -> io::Result<Option<(Rc<PeerConnection>, PeerStream)>> {
    let secure = shared.tls.as_ref().map(Tls::accept).transpose().map_err(tls_error)?;
    let mut stream = PeerStream::new(stream, secure)?;
    let theirs = stream.read_hello().await?;
    let node = theirs.node;
    if stream.secure().is_some_and(|secure| !secure.speaks_for(node)) {
        let what = format!("peer certificate is not valid for node {node}");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    }
    if let Some(target) = theirs.relay_target() {
        return relay::serve(shared, &theirs, target, stream).await.map(|()| None);
    }
    shared.end_inquiry(&theirs, &mut stream).await?;
    validate(&theirs, &shared.own, &shared.peers.borrow()).map_err(handshake_error)?;
    let conn = shared.connections.borrow().get(&node).cloned();
    let conn = conn.ok_or_else(|| handshake_error(Refusal::UnknownNode { node }))?;
    let is_same_process = shared.peers.borrow().incarnation(node) == Some(theirs.incarnation);
    if theirs.features & FEATURE_REVERSE_DIAL != 0 && is_same_process && conn.up.get() {
        // A reverse dial that crossed this node's own, or was meant for another node.
        return Err(handshake_error(Refusal::Direction { node }));
    }
    shared.observe(&conn, &theirs, theirs.features & FEATURE_RELAYED != 0);
    let mut output = Vec::new();
    encode_hello(&shared.own.answer_to(&theirs), &mut output);
    stream.write(&mut output)?;
    Ok(Some((conn, stream)))
}
