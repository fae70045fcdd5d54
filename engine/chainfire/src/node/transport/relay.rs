//! Peer connections through a third node: dials them, carries them, and probes the direct path.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use net::identity::Inquiry;
use net::relay::{Path, Step};
use net::{HANDSHAKE_TIMEOUT, Hello, encode_hello};
use raft_core::NodeId;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::handshake::{connect, handshake};
use super::{PeerConnection, Shared, Transport, run_connection};
use crate::node::stream::{PeerStream, handshake_error};

/// The time for a relay request or a probe at one address.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);

impl Transport {
    /// Whether a peer is silent here, although another node hears it.
    fn has_other_relay(&self, peer: NodeId) -> bool {
        let monitor = self.monitor();
        monitor.is_silent((peer, 0)) && monitor.relay_for(peer, 0).is_some()
    }

    /// Starts the relay requests and probes that are due. Call it after each health check.
    pub(super) fn check_paths(&self) {
        let connections = self.0.connections.borrow();
        for conn in connections.values().filter(|conn| conn.peer > self.0.own.node) {
            let path = match (conn.up.get(), conn.is_relayed.get()) {
                _ if conn.is_changing_path.get() => continue,
                (false, _) => Path::Down,
                (true, false) => Path::Direct,
                // The kernel of a frozen relay keeps the connection open.
                (true, true) if self.has_other_relay(conn.peer) => Path::Down,
                (true, true) => Path::Relayed,
            };
            if let Some(step) = conn.finder.borrow_mut().check(path) {
                conn.is_changing_path.set(true);
                spawn_local(take_step(Rc::clone(&self.0), Rc::clone(conn), step));
            }
        }
    }
}

async fn take_step(shared: Rc<Shared>, conn: Rc<PeerConnection>, step: Step) {
    let opened = timeout(HANDSHAKE_TIMEOUT, open_other_path(&shared, &conn, step)).await;
    conn.is_changing_path.set(false);
    if let Ok(Some((stream, rest))) = opened {
        run_connection(&shared, &conn, stream, rest).await;
    }
}

async fn open_other_path(
    shared: &Shared,
    conn: &PeerConnection,
    step: Step,
) -> Option<(PeerStream, BytesMut)> {
    let Step::Relay { attempt } = step else {
        let (_, address) = probe(shared, conn).await?;
        conn.finder.borrow_mut().probe_succeeded().then_some(())?;
        return connect(shared, conn, address).await.ok();
    };
    let relay = shared.monitor.borrow().relay_for(conn.peer, attempt)?;
    let relay = shared.connections.borrow().get(&relay).cloned()?;
    let request = async |stream: &mut PeerStream| {
        let mut output = Vec::new();
        encode_hello(&shared.own.relay_request(conn.peer, 0), &mut output);
        stream.write(&mut output)?;
        Ok(stream.read_hello().await?.node == relay.peer)
    };
    let asked = inquire(shared, &relay, request).await;
    let (socket, _) = asked.filter(|_| !conn.up.get() || conn.is_relayed.get())?;
    let ways = shared.ways_to_dial(conn.peer);
    let stream = PeerStream::dialed(socket, conn.peer, ways[attempt % ways.len()]).ok()?;
    handshake(shared, conn, stream, true).await.ok()
}

/// Exchanges credentials, whose size shows that the path carries full packets.
async fn probe(shared: &Shared, conn: &PeerConnection) -> Option<(TcpStream, SocketAddr)> {
    let exchange = async |stream: &mut PeerStream| {
        let (mut input, mut output) = (BytesMut::new(), Vec::new());
        let mut inquiry =
            Inquiry::new(shared.cluster.clone(), conn.peer, stream.channel(), &mut output);
        while !inquiry.on_bytes(&mut input, &mut output)? {
            stream.write(&mut output)?;
            stream.read_more(&mut input).await?;
        }
        Ok(true)
    };
    inquire(shared, conn, exchange).await
}

/// Runs `exchange` at each address of a peer until it succeeds. Returns that socket, without TLS.
async fn inquire(
    shared: &Shared,
    conn: &PeerConnection,
    exchange: impl AsyncFn(&mut PeerStream) -> io::Result<bool>,
) -> Option<(TcpStream, SocketAddr)> {
    for address in conn.addresses.resolve().await {
        for tls in shared.ways_to_dial(conn.peer) {
            let exchange = async {
                let mut stream =
                    PeerStream::dialed(TcpStream::connect(address).await?, conn.peer, tls)?;
                io::Result::Ok(exchange(&mut stream).await?.then_some(stream))
            };
            if let Ok(Ok(Some(stream))) = timeout(INQUIRY_TIMEOUT, exchange).await {
                conn.addresses.prefer(address);
                return Some((stream.into_socket(), address));
            }
        }
    }
    None
}

/// Serves a relay request, and replaces an earlier relay between the same nodes.
pub(super) async fn serve(
    shared: &Shared,
    request: &Hello,
    target: NodeId,
    mut stream: PeerStream,
) -> io::Result<()> {
    net::relay::validate(request, &shared.own, &shared.peers.borrow()).map_err(handshake_error)?;
    let unreachable = || io::Error::other(format!("cannot relay to node {target}"));
    let conn = shared.connections.borrow().get(&target).cloned();
    let conn = conn.filter(|it| it.up.get() && !it.is_relayed.get()).ok_or_else(unreachable)?;
    // The target may have dialed this node, which then does not know which address is current.
    let (_, address) = probe(shared, &conn).await.ok_or_else(unreachable)?;
    let mut outbound = PeerStream::new(TcpStream::connect(address).await?, None)?.into_socket();
    let mut reply = Vec::new();
    encode_hello(&shared.own, &mut reply);
    stream.write_all(&mut reply).await?;
    let mut inbound = stream.into_socket();
    // An error closes both sockets, which the two ends notice.
    let task =
        spawn_local(async move { drop(copy_bidirectional(&mut inbound, &mut outbound).await) });
    shared.relays.borrow_mut().insert((request.node, target), task).inspect(|old| old.abort());
    Ok(())
}
