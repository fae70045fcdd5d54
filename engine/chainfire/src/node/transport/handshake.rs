//! Both sides of the handshake that opens a peer connection.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::identity::{Acceptor, Dialer, HandshakeError};
use net::relay::FEATURE_RELAYED;
use net::{FEATURE_REVERSE_DIAL, Hello, Refusal, Session, Tls, encode_hello, validate};
use raft_core::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{PeerConnection, Shared, relay};
use crate::node::stream::{PeerStream, handshake_error, tls_error};

/// The time after which the next address of a peer is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a refusal is not logged again.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum refusals that are logged within that time.
const REFUSALS_LOGGED_MAX: usize = 64;

/// The refusals that were logged recently.
#[derive(Default)]
pub(super) struct RefusalLog(Vec<(Instant, NodeId, HandshakeError)>);

impl RefusalLog {
    fn allows(&mut self, peer: NodeId, error: HandshakeError) -> bool {
        self.0.retain(|(at, ..)| at.elapsed() < REFUSAL_LOG_INTERVAL);
        let is_repeated = self.0.iter().any(|logged| (logged.1, logged.2) == (peer, error));
        let is_allowed = !is_repeated && self.0.len() < REFUSALS_LOGGED_MAX;
        self.0.extend(is_allowed.then(|| (Instant::now(), peer, error)));
        is_allowed
    }
}

impl Shared {
    /// Logs a failed handshake, and returns it as an error.
    fn refuse(&self, peer: NodeId, error: HandshakeError) -> io::Error {
        if !error.is_pending() && self.refusals.borrow_mut().allows(peer, error) {
            tracing::warn!(%peer, "peer connection rejected: {error}");
        }
        io::Error::new(io::ErrorKind::ConnectionRefused, error)
    }

    /// Returns the ways to dial `peer`: with TLS, or with `None` in plaintext.
    pub(super) fn ways_to_dial(&self, peer: NodeId) -> Vec<Option<&Tls>> {
        Tls::ways_to_dial(self.tls.as_ref(), peer)
    }
}

pub(super) async fn connect(
    shared: &Shared,
    conn: &PeerConnection,
    address: SocketAddr,
) -> io::Result<(PeerStream, BytesMut)> {
    let mut result = Err(io::ErrorKind::NotConnected.into());
    for tls in shared.ways_to_dial(conn.peer) {
        let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        result = handshake(shared, conn, PeerStream::dialed(socket, conn.peer, tls)?, false).await;
        // A peer that has taken part in the handshake needs no other way.
        if result.as_ref().map_or_else(|error| cause_of(error).is_some(), |_| true) {
            break;
        }
    }
    result
}

/// Returns why the handshake has failed, unless the connection has.
pub(super) fn cause_of(error: &io::Error) -> Option<&HandshakeError> {
    error.get_ref()?.downcast_ref()
}

/// Returns the stream, and the input that followed the peer's hello.
pub(super) async fn handshake(
    shared: &Shared,
    conn: &PeerConnection,
    mut stream: PeerStream,
    is_relayed: bool,
) -> io::Result<(PeerStream, BytesMut)> {
    let relayed = if is_relayed { FEATURE_RELAYED } else { 0 };
    let known = shared.peers.borrow().incarnation(conn.peer).unwrap_or(0);
    let reverse = if conn.peer < shared.own.node { FEATURE_REVERSE_DIAL } else { 0 };
    let own = Hello { features: shared.own.features | reverse | relayed, ..shared.own };
    let session = Session::dial(own, conn.peer).not_before(known);
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    let mut dialer =
        Dialer::new(shared.cluster.clone(), session, conn.peer, stream.channel(), &mut output);
    loop {
        stream.write(&mut output)?;
        stream.read_more(&mut input).await?;
        let step = dialer.on_bytes(&mut input, &mut output);
        if let Some(theirs) = step.map_err(|error| shared.refuse(conn.peer, error))? {
            shared.observe(conn, &theirs, is_relayed);
            return Ok((stream, input));
        }
    }
}

/// Checks the credentials of the dialer.
async fn verify(
    shared: &Shared,
    mut acceptor: Acceptor,
    stream: &mut PeerStream,
) -> io::Result<()> {
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    loop {
        let step = acceptor.on_bytes(&mut input, &mut output);
        stream.write_all(&mut output).await?;
        if step.map_err(|error| shared.refuse(acceptor.hello().node, error))? {
            return Ok(());
        }
        stream.read_more(&mut input).await?;
    }
}

/// Returns the peer with its stream, or `None` for a relay request.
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
    let acceptor = Acceptor::new(shared.cluster.clone(), theirs, stream.channel());
    let acceptor = acceptor.map_err(|error| shared.refuse(node, error))?;
    if let Some(target) = theirs.relay_target() {
        return relay::serve(shared, &theirs, target, stream).await.map(|()| None);
    }
    if theirs.shards > 0 || theirs.cluster_id != shared.own.cluster_id {
        let valid = validate(&theirs, &shared.own, &shared.peers.borrow());
        valid.map_err(|refusal| shared.refuse(node, refusal.into()))?;
    }
    verify(shared, acceptor, &mut stream).await?;
    shared.end_inquiry(&theirs, &mut stream).await?;
    // Another connection may have reached a later incarnation meanwhile.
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
