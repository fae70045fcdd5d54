//! Follows the nodes to new addresses.
//!
//! A node that has moved publishes its address only after it has connected to a peer. Until then,
//! the node table has the old one, at which nothing answers, or another node does.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use engine::{AdminStep, NodeId};

use super::{AskError, BACKOFF, Cluster, Remote, decode, parse_me, words};

/// How long a running node may take to connect to its peers and to publish its address.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that publishes its address connects to its peers again, and misses them for a moment.
const RECONNECTION_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Remote {
    /// Connects, and checks that `node` answers. A node that refuses to tell its ID passes.
    fn connect_to(&mut self, node: NodeId) -> Result<(), AskError> {
        match self.ask(&["ME"]).map(|text| parse_me(&text)) {
            Err(error @ AskError::Unreachable { .. }) => Err(error),
            Ok(Some(me)) if me.node != node => {
                (self.dialed, self.retry_at) = (None, Some(Instant::now() + BACKOFF));
                let error = io::Error::other(format!("it is node {}, not node {node}", me.node));
                Err(AskError::Unreachable { addr: self.addr, error })
            }
            _ => Ok(()),
        }
    }
}

impl Cluster {
    /// Returns the connection to a node. If it has to be opened and that fails, looks for a new
    /// address of the node. No request of the caller is sent twice.
    pub(super) fn locate(&mut self, node: NodeId) -> Result<&mut Remote, AskError> {
        let remote = self.remote(node)?;
        if remote.dialed.is_none()
            && !remote.is_backing_off()
            && let Err(error) = remote.connect_to(node)
        {
            if !self.await_new_address(node)? {
                return Err(error);
            }
            self.remote(node)?.connect_to(node)?;
        }
        self.remote(node)
    }

    /// Returns whether the node has another address now. Waits for one while the node is connected
    /// to its peers, or they have only just started.
    fn await_new_address(&mut self, node: NodeId) -> Result<bool, AskError> {
        let (old, mut seen_at) = (self.remote(node)?.addr, Duration::ZERO);
        loop {
            let Some((at, identity, table)) = self.ask_any_node() else { return Ok(false) };
            let records = decode(&AdminStep::nodes(), table).unwrap_or_default();
            records.into_iter().for_each(|record| self.merge_record(record));
            if parse_me(&identity).is_some_and(|me| me.node == node) {
                self.remotes.insert(node, Remote::new(at, self.dialer()));
                return Ok(true);
            } else if self.remote(node)?.addr != old {
                return Ok(true);
            }
            let running = words(&identity).get("running").copied().unwrap_or_default();
            let is_running = running.split(',').any(|id| id.parse() == Ok(node.0));
            let waited = self.waited.entry(node).or_default();
            if is_running {
                seen_at = *waited;
            }
            if *waited >= PUBLICATION_TIMEOUT.min(seen_at + RECONNECTION_TIMEOUT) {
                return Ok(false);
            }
            *waited += POLL_INTERVAL;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the address, the identity and the node table of the first node, or else of one with
    /// an open connection.
    fn ask_any_node(&mut self) -> Option<(SocketAddr, String, String)> {
        let open = self.remotes.values_mut().filter(|remote| remote.dialed.is_some());
        // A first node that has failed may hang, so it is not dialled again.
        let first = Some(&mut self.first).filter(|first| first.retry_at.is_none());
        let mut remotes = first.into_iter().chain(open);
        remotes.find_map(|it| Some((it.addr, it.ask(&["ME"]).ok()?, it.ask(&["NODES"]).ok()?)))
    }
}
