//! Peer connections: one per peer, dialled and redialled by the node with the lower ID. The wire
//! protocol is the engine's (see PROTOCOL.md in `net`), with this node as shard 0 of 1. A node that
//! is not dialled for a while dials too, because its address may have changed.

mod handshake;
mod output;
mod relay;
mod versions;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use net::flow::{Class, Scheduler};
use net::health::{Monitor, Segments};
use net::identity::{BASE_FEATURES, ClusterIdentity, HandshakeError};
use net::relay::PathFinder;
use net::{
    Backoff, Bulk, HANDSHAKE_TIMEOUT, Hello, Inbox, NodeVersions, OutboxLimits, PROTOCOL_VERSION,
    Peers, REVERSE_DIAL_WAIT, Tls, TlsError,
};
use raft_core::{Entry, GroupId, Message, NodeId};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use self::handshake::{RefusalLog, accept_handshake, cause_of, connect};
use super::identity::Identity;
use super::peer_addresses::PeerAddresses;
use super::rpc::{Rpc, VERSION};
use super::stream::PeerStream;

/// Capacity of the inbound queue. Sockets are not read while it is full.
const INBOUND_MAX: usize = 4096;
/// Maximum unsent bytes of RPCs and entries per peer. Exceeding it closes the connection.
const RPC_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// Maximum pending inbound handshakes. Each holds a file descriptor that the WAL may need.
const HANDSHAKES_MAX: usize = 16;

/// An event from a peer connection.
#[derive(Debug)]
pub(crate) enum Inbound {
    Message(NodeId, Message),
    Rpc(NodeId, Rpc),
    Bulk(NodeId, Bulk),
    /// The peer is alive, but its event loop is stalled.
    Busy(NodeId),
    /// The connection opened or closed. Messages in flight in either direction are lost.
    Reset(NodeId),
}

/// Connection state and output queues for one peer.
struct PeerConnection {
    peer: NodeId,
    addresses: PeerAddresses,
    scheduler: RefCell<Scheduler>,
    rpc: RefCell<Vec<u8>>,
    /// The request IDs of the proposals in `rpc`.
    unsent_proposals: RefCell<Vec<u64>>,
    wake: Notify,
    /// Generation of the newest connection. Tasks of older generations exit.
    generation: Cell<u64>,
    up: Cell<bool>,
    is_relayed: Cell<bool>,
    finder: RefCell<PathFinder>,
    /// A step of `finder` is running.
    is_changing_path: Cell<bool>,
    /// The kernel's totals. The connection's task reads them again once they have been taken.
    segments: Cell<Option<Segments>>,
}

struct Shared {
    own: Hello,
    cluster: ClusterIdentity,
    refusals: RefCell<RefusalLog>,
    group: GroupId,
    tls: Option<Tls>,
    peers: RefCell<Peers>,
    versions: RefCell<NodeVersions>,
    versions_changed: Cell<bool>,
    connections: RefCell<BTreeMap<NodeId, Rc<PeerConnection>>>,
    monitor: RefCell<Monitor>,
    /// The connections that this node relays, by dialer and target.
    relays: RefCell<BTreeMap<(NodeId, NodeId), JoinHandle<()>>>,
    inbound: mpsc::Sender<Inbound>,
}

pub(crate) fn own_hello(identity: &Identity) -> Hello {
    Hello {
        protocol_version: PROTOCOL_VERSION,
        cluster_id: identity.cluster,
        node: identity.node,
        incarnation: identity.incarnation,
        shard: 0,
        shards: 1,
        features: BASE_FEATURES,
        command_version: VERSION,
        key_groups: 0,
    }
}

/// All peer connections. Their tasks run on the creating thread and stop with its runtime.
pub(crate) struct Transport(Rc<Shared>);

impl Transport {
    pub(crate) fn open(
        identity: &Identity,
        cluster: ClusterIdentity,
        group: GroupId,
        tls: Option<Tls>,
        listener: TcpListener,
    ) -> (Self, mpsc::Receiver<Inbound>) {
        let (inbound, inbound_rx) = mpsc::channel(INBOUND_MAX);
        let shared = Rc::new(Shared {
            own: own_hello(identity),
            cluster,
            refusals: RefCell::default(),
            group,
            tls,
            peers: RefCell::default(),
            versions: RefCell::default(),
            versions_changed: Cell::new(false),
            connections: RefCell::default(),
            monitor: RefCell::default(),
            relays: RefCell::default(),
            inbound,
        });
        spawn_local(accept(Rc::clone(&shared), listener));
        (Self(shared), inbound_rx)
    }

    /// Admits `peer` and adds a candidate address for it.
    pub(crate) fn set_peer_address(&self, peer: NodeId, address: SocketAddr) {
        self.admit(peer).inspect(|conn| conn.addresses.add(address));
    }

    /// Admits `peer` and replaces its `host:port` names.
    pub(crate) fn set_peer_names(&self, peer: NodeId, names: Vec<String>) {
        self.admit(peer).inspect(|conn| conn.addresses.set_names(names));
    }

    /// Returns the connection to `peer`, creating it if needed. Returns `None` for this node.
    fn admit(&self, peer: NodeId) -> Option<Rc<PeerConnection>> {
        let shared = &self.0;
        if peer == shared.own.node {
            return None;
        }
        if let Some(conn) = shared.connections.borrow().get(&peer) {
            return Some(Rc::clone(conn));
        }
        shared.peers.borrow_mut().admit(peer);
        let conn = Rc::new(PeerConnection {
            peer,
            addresses: PeerAddresses::default(),
            scheduler: RefCell::new(Scheduler::new(OutboxLimits::default())),
            rpc: RefCell::default(),
            unsent_proposals: RefCell::default(),
            wake: Notify::new(),
            generation: Cell::new(0),
            up: Cell::new(false),
            is_relayed: Cell::new(false),
            finder: RefCell::default(),
            is_changing_path: Cell::new(false),
            segments: Cell::new(None),
        });
        shared.connections.borrow_mut().insert(peer, Rc::clone(&conn));
        spawn_local(dial(Rc::clone(shared), Rc::clone(&conn)));
        Some(conn)
    }

    /// Calls `put` if the peer is connected, and returns whether it is.
    fn with(&self, to: NodeId, put: impl FnOnce(&PeerConnection)) -> bool {
        let connections = self.0.connections.borrow();
        connections.get(&to).filter(|conn| conn.up.get()).map(|conn| put(conn)).is_some()
    }

    pub(crate) fn send(&self, to: NodeId, message: &Message) {
        self.with(to, |conn| {
            conn.scheduler.borrow_mut().push(self.0.group, message);
        });
    }

    /// Queues an RPC. Returns `false` if the peer is disconnected.
    pub(crate) fn send_rpc(&self, to: NodeId, rpc: &Rpc) -> bool {
        self.with(to, |conn| {
            rpc.encode(&mut conn.rpc.borrow_mut());
            if let Rpc::Propose { request_id, .. } = rpc {
                conn.unsent_proposals.borrow_mut().push(*request_id);
            }
        })
    }

    pub(crate) fn send_bulk(&self, to: NodeId, bulk: &Bulk) {
        let class = if matches!(bulk, Bulk::Piece(_)) { Class::Snapshots } else { Class::Urgent };
        self.with(to, |conn| bulk.seal_into(conn.scheduler.borrow_mut().queue(class)));
    }

    pub(crate) fn is_up(&self, to: NodeId) -> bool {
        self.0.connections.borrow().get(&to).is_some_and(|conn| conn.up.get())
    }

    /// Returns the connected peers, with their addresses as `host:port`.
    pub(crate) fn connected_peers(&self) -> Vec<(NodeId, Vec<String>)> {
        let connections = self.0.connections.borrow();
        let connected = connections.values().filter(|conn| conn.up.get());
        connected.map(|conn| (conn.peer, conn.addresses.unresolved())).collect()
    }

    /// Returns the addresses of all peers, as `host:port`.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Vec<String>> {
        let connections = self.0.connections.borrow();
        connections.values().map(|conn| (conn.peer, conn.addresses.unresolved())).collect()
    }

    pub(crate) fn monitor(&self) -> RefMut<'_, Monitor> {
        self.0.monitor.borrow_mut()
    }

    /// Runs a check of the monitor, and sends its reports.
    pub(crate) fn check_health(&self, now: Duration, is_lagging: bool) {
        let segments = |(peer, _)| self.0.connections.borrow().get(&peer)?.segments.take();
        let reports = self.monitor().check(now, is_lagging, 0, segments);
        for ((peer, _), report) in reports {
            self.send_rpc(peer, &Rpc::Measurements(report.into()));
        }
        self.check_paths();
    }

    /// Wakes the connections that have queued output.
    pub(crate) fn flush(&self) {
        for conn in self.0.connections.borrow().values().filter(|conn| conn.has_output()) {
            conn.wake.notify_one();
        }
    }
}

/// Keeps a peer connected, redialling with backoff.
async fn dial(shared: Rc<Shared>, conn: Rc<PeerConnection>) {
    let mut backoff = Backoff::new(shared.own.incarnation ^ conn.peer.0);
    loop {
        let generation = conn.generation.get();
        if conn.peer < shared.own.node || conn.up.get() {
            sleep(REVERSE_DIAL_WAIT).await;
        }
        // The peer may have dialled in the meantime.
        let is_wanted = || !conn.up.get() && conn.generation.get() == generation;
        if !is_wanted() {
            continue;
        }
        for address in conn.addresses.resolve().await {
            if !is_wanted() {
                break;
            }
            // If another peer has taken over the address, a dial would displace its connection.
            let is_taken = |other: &Rc<PeerConnection>| {
                other.up.get() && other.addresses.is_preferred(address)
            };
            if shared.connections.borrow().values().any(is_taken) {
                continue;
            }
            let connected = timeout(HANDSHAKE_TIMEOUT, connect(&shared, &conn, address)).await;
            match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((stream, rest)) => {
                    backoff.reset();
                    conn.addresses.prefer(address);
                    run_connection(&shared, &conn, stream, rest).await;
                }
                Err(error) => {
                    TlsError::log_refusal("peer", address.ip(), &error);
                    if cause_of(&error).is_some_and(HandshakeError::is_pending) {
                        backoff.shorten();
                    }
                    tracing::debug!(peer = %conn.peer, %address, %error, "failed to dial peer");
                }
            }
        }
        sleep(backoff.next_wait()).await;
    }
}

/// Accepts inbound peer connections.
async fn accept(shared: Rc<Shared>, listener: TcpListener) {
    let mut handshakes: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept peer connection");
                sleep(HANDSHAKE_TIMEOUT / 50).await;
                continue;
            }
        };
        // Real peers complete the handshake promptly, so evict the oldest pending one.
        handshakes.retain(|handshake| !handshake.is_finished());
        if handshakes.len() >= HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
            // Wait until its file descriptor is closed.
            let _ = oldest.await;
        }
        let shared = Rc::clone(&shared);
        let handshake = spawn_local(async move {
            match timeout(HANDSHAKE_TIMEOUT, accept_handshake(&shared, stream)).await {
                Ok(Ok(None)) => {}
                Ok(Ok(Some((conn, stream)))) => {
                    spawn_local(async move {
                        run_connection(&shared, &conn, stream, BytesMut::new()).await;
                    });
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "inbound peer handshake failed");
                    TlsError::log_refusal("peer", from.ip(), &error);
                }
                Err(_) => tracing::debug!("inbound peer handshake timed out"),
            }
        });
        handshakes.push_back(handshake);
    }
}

/// Runs a connection until it fails or a newer one replaces it.
async fn run_connection(
    shared: &Shared,
    conn: &PeerConnection,
    mut stream: PeerStream,
    rest: BytesMut,
) {
    let generation = conn.generation.get() + 1;
    conn.generation.set(generation);
    conn.wake.notify_one();
    conn.reset(&shared.inbound).await;
    conn.up.set(true);
    shared.cluster.set_connected(conn.peer, true);
    conn.segments.set(None);
    let is_relayed = conn.is_relayed.get();
    shared.monitor.borrow_mut().connected((conn.peer, 0), is_relayed);
    let path = if is_relayed { " through a relay" } else { "" };
    tracing::info!(peer = %conn.peer, "peer connected{path}");
    let ended = exchange_frames(shared, conn, &mut stream, rest, generation).await;
    if conn.generation.get() == generation {
        conn.up.set(false);
        shared.cluster.set_connected(conn.peer, false);
        shared.monitor.borrow_mut().disconnected((conn.peer, 0));
        conn.reset(&shared.inbound).await;
    }
    if let Err(error) = ended {
        tracing::info!(peer = %conn.peer, %error, "peer disconnected");
    }
}

async fn exchange_frames(
    shared: &Shared,
    conn: &PeerConnection,
    stream: &mut PeerStream,
    mut input: BytesMut,
    generation: u64,
) -> io::Result<()> {
    let (mut inbox, mut rpc, mut output) = (Inbox::new(), BytesMut::new(), Vec::new());
    let opened = Instant::now();
    if conn.generation.get() == generation {
        conn.scheduler.borrow_mut().measure_path(Duration::ZERO);
    }
    while conn.generation.get() == generation {
        inbox.feed_from(&mut input);
        dispatch(shared, conn.peer, &mut inbox, &mut rpc).await?;
        if conn.generation.get() != generation {
            // The queued output belongs to the newer connection.
            break;
        }
        conn.scheduler.borrow_mut().receive(&mut inbox, || opened.elapsed());
        // A proposal that is written to a closed connection would have an unknown outcome.
        let is_closed = !conn.unsent_proposals.borrow().is_empty() && stream.is_closed_by_peer();
        let can_write =
            |stream: &PeerStream| !is_closed && stream.is_flushed() && conn.has_output();
        if can_write(stream) {
            conn.seal_into(opened, &mut output);
            stream.write(&mut output)?;
        }
        if conn.backlog_bytes() > RPC_BACKLOG_BYTES_MAX {
            // The peer is not reading. Drop the backlog with the connection.
            return Err(io::Error::other("RPC backlog limit exceeded: the peer is not reading"));
        }
        conn.segments.set(conn.segments.get().or_else(|| Some(stream.segments())));
        stream.try_flush()?;
        // Output queued during the previous write has already consumed its wakeup.
        if stream.try_read(&mut input)? || can_write(stream) {
            continue;
        }
        tokio::select! {
            ready = stream.ready() => ready?,
            () = conn.wake.notified() => {}
        }
    }
    Ok(())
}

/// Decodes complete frames into the inbound queue.
async fn dispatch(
    shared: &Shared,
    peer: NodeId,
    inbox: &mut Inbox,
    rpc: &mut BytesMut,
) -> io::Result<()> {
    let corrupt =
        |what: &dyn std::error::Error| io::Error::new(io::ErrorKind::InvalidData, what.to_string());
    loop {
        let message = inbox.next().map_err(|error| corrupt(&error))?;
        // Deliver RPCs before the Raft messages that were sent with them.
        while let Some(bulk) = inbox.take_bulk() {
            let Bulk::Note(note) = bulk else {
                let _ = shared.inbound.send(Inbound::Bulk(peer, bulk)).await;
                continue;
            };
            rpc.extend_from_slice(&note);
            while let Some(item) = Rpc::decode(rpc).map_err(|error| corrupt(&error))? {
                let _ = shared.inbound.send(Inbound::Rpc(peer, item)).await;
            }
        }
        let Some((group, mut message)) = message else {
            return Ok(());
        };
        if group == shared.group {
            if let Message::AppendEntries(append) = &mut message {
                append.entries = append.entries.iter().map(detached).collect::<Vec<_>>().into();
            }
            let _ = shared.inbound.send(Inbound::Message(peer, message)).await;
        }
    }
}

/// Copies an entry, so that a state machine that retains the command does not pin the whole receive
/// buffer.
fn detached(entry: &Entry) -> Entry {
    Entry { data: Bytes::copy_from_slice(&entry.data), ..*entry }
}

#[cfg(test)]
mod tests;
