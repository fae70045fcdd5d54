//! A TCP proxy in front of each node's peer port. The dialer's hello tells who is calling.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_core::NodeId;

const READ_BYTES: usize = 64 << 10;
/// The reads that one direction of a delayed connection holds, before the sender must wait.
const DELAYED_READS_MAX: usize = 1024;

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
        let (mut source, mut sink) = (&connection.sockets[from], &connection.sockets[1 - from]);
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let bytes = source.read(&mut buffer).unwrap_or(0);
            let latency = self.wait_for_path(connection.nodes).latency;
            if !latency.is_zero() {
                return self.copy_delayed(connection, from, buffer, bytes);
            }
            if bytes == 0 || sink.write_all(&buffer[..bytes]).is_err() {
                return connection.close();
            }
        }
    }

    /// Continues a copy of which `buffer` has the next `bytes`. A second thread writes, so that the
    /// delays of successive reads overlap.
    fn copy_delayed(
        &self,
        connection: &Connection,
        from: usize,
        mut buffer: Vec<u8>,
        mut bytes: usize,
    ) {
        let (mut source, mut sink) = (&connection.sockets[from], &connection.sockets[1 - from]);
        let (sender, receiver) = mpsc::sync_channel::<(Instant, Vec<u8>)>(DELAYED_READS_MAX);
        thread::scope(|scope| {
            scope.spawn(move || {
                for (due, data) in receiver {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    drop(self.wait_for_path(connection.nodes));
                    if data.is_empty() || sink.write_all(&data).is_err() {
                        return connection.close();
                    }
                }
            });
            loop {
                let due = Instant::now() + self.lock().latency;
                if sender.send((due, buffer[..bytes].to_vec())).is_err() || bytes == 0 {
                    break;
                }
                bytes = source.read(&mut buffer).unwrap_or(0);
            }
        });
    }
}
