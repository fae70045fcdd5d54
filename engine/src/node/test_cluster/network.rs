//! A TCP proxy in front of each node's peer port. The dialer's hello tells who is calling.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_core::NodeId;

use super::delay_line::{self, Capacity};

const CAPACITY: Capacity = Capacity { read_bytes: 64 << 10, reads: 1024 };

#[derive(Debug, Default)]
pub(super) struct Network {
    proxies: BTreeMap<NodeId, TcpListener>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The real address of each running node.
    running: BTreeMap<NodeId, SocketAddr>,
    /// These nodes reach only each other.
    separated: BTreeSet<NodeId>,
    /// The delay in each direction.
    latency: Duration,
    connections: Vec<Weak<Connection>>,
}

/// The dialer, then the acceptor.
#[derive(Debug)]
struct Connection {
    nodes: [NodeId; 2],
    sockets: [TcpStream; 2],
}

impl Network {
    /// Returns the address at which the peers reach `node`.
    pub(super) fn address_of(&mut self, node: NodeId) -> io::Result<SocketAddr> {
        if !self.proxies.contains_key(&node) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let (accepting, shared) = (listener.try_clone()?, Arc::clone(&self.shared));
            thread::Builder::new().spawn(move || {
                for dialer in accepting.incoming().map_while(Result::ok) {
                    let shared = Arc::clone(&shared);
                    // After an error, the dialer sees its connection close and tries again.
                    drop(thread::Builder::new().spawn(move || shared.connect(dialer, node)));
                }
            })?;
            self.proxies.insert(node, listener);
        }
        self.proxies[&node].local_addr()
    }

    pub(super) fn attach(&self, node: NodeId, addr: SocketAddr) {
        self.shared.lock().running.insert(node, addr);
    }

    /// Closes the connections of a node, and accepts no more.
    pub(super) fn detach(&self, node: NodeId) {
        let mut state = self.shared.lock();
        state.running.remove(&node);
        let connections = state.connections.iter().filter_map(Weak::upgrade);
        connections.filter(|it| it.nodes.contains(&node)).for_each(|it| it.close());
    }

    pub(super) fn set_latency(&self, latency: Duration) {
        self.shared.lock().latency = latency;
    }

    pub(super) fn separate(&self, nodes: &[NodeId]) {
        self.shared.lock().separated = nodes.iter().copied().collect();
        self.shared.changed.notify_all();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for (node, listener) in &self.proxies {
            self.detach(*node);
            // Makes `accept` fail.
            let _ = socket2::SockRef::from(listener).shutdown(Shutdown::Both);
        }
        self.separate(&[]);
    }
}

impl Connection {
    fn close(&self) {
        // Fails only if it is closed already.
        self.sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks while a partition lies between two nodes.
    fn wait_for_path(&self, nodes: [NodeId; 2]) -> MutexGuard<'_, State> {
        let is_cut = |state: &mut State| {
            state.separated.contains(&nodes[0]) != state.separated.contains(&nodes[1])
        };
        self.changed.wait_while(self.lock(), is_cut).unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves one connection until it ends.
    fn connect(&self, mut dialer: TcpStream, to: NodeId) -> io::Result<()> {
        let mut hello = [0; net::HELLO_BYTES];
        dialer.read_exact(&mut hello)?;
        let Ok(Some(from)) = net::read_hello(&mut BytesMut::from(&hello[..])) else {
            return Ok(());
        };
        let nodes = [from.node, to];
        let mut state = self.wait_for_path(nodes);
        let [Some(_), Some(addr)] = nodes.map(|it| state.running.get(&it)) else { return Ok(()) };
        let mut acceptor = TcpStream::connect(addr)?;
        acceptor.write_all(&hello)?;
        let connection = Arc::new(Connection { nodes, sockets: [dialer, acceptor] });
        connection.sockets.iter().try_for_each(|socket| socket.set_nodelay(true))?;
        state.connections.retain(|it| it.strong_count() > 0);
        state.connections.push(Arc::downgrade(&connection));
        drop(state);
        thread::scope(|scope| {
            thread::Builder::new().spawn_scoped(scope, || self.copy(&connection, 1))?;
            self.copy(&connection, 0);
            Ok(())
        })
    }

    /// Copies one direction. As with real packet loss, a partition delays both data and the close.
    fn copy(&self, connection: &Connection, from: usize) {
        let schedule = |_| {
            let latency = self.lock().latency;
            (!latency.is_zero()).then(|| Instant::now() + latency)
        };
        let admit = |_| drop(self.wait_for_path(connection.nodes));
        let (source, sink) = (&connection.sockets[from], &connection.sockets[1 - from]);
        delay_line::copy(source, sink, &CAPACITY, schedule, admit);
    }
}
