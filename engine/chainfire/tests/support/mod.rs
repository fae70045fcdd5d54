//! What the tests of whole nodes share.

#![allow(dead_code, reason = "each test program uses its part")]

#[path = "../../../../net/tests/support/authority.rs"]
pub(crate) mod authority;
#[cfg(feature = "server")]
pub(crate) mod client;
#[cfg(feature = "server")]
pub(crate) mod process;

use std::collections::BTreeMap;
use std::future::Future;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use chainfire::{Bytes, LogId, NodeConfig, NodeId, RaftNode, RestoreError, StateMachine};
pub(crate) use test_support::ports::addresses;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Members numbered from 1 at such addresses.
pub(crate) fn members(count: usize) -> BTreeMap<NodeId, SocketAddr> {
    (1..).map(NodeId).zip(addresses(count)).collect()
}

/// Waits until something holds; panics saying what did not.
pub(crate) async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let late = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < late, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A list to which commands are appended; a snapshot of it is large enough to travel in pieces.
#[derive(Default, Debug)]
pub(crate) struct List {
    pub(crate) items: Vec<Bytes>,
    /// How many there were when others were last to be told of them.
    pub(crate) told: usize,
    /// How many of them this instance applied, as opposed to restored.
    pub(crate) applied: usize,
    /// How many of them the snapshot that is being drawn holds, and how many were drawn.
    drawn: (usize, usize),
}

impl StateMachine for List {
    type Reply = usize;

    fn apply(&mut self, _: LogId, command: &Bytes) -> usize {
        self.items.push(command.clone());
        self.applied += 1;
        self.items.len()
    }

    fn settled(&mut self) {
        self.told = self.items.len();
    }

    fn begin_snapshot(&mut self) -> bool {
        self.drawn = (self.items.len(), 0);
        true
    }

    fn snapshot_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        let (all, from) = self.drawn;
        for item in &self.items[from..all] {
            piece.extend_from_slice(&(item.len() as u32).to_le_bytes());
            piece.extend_from_slice(item);
            self.drawn.1 += 1;
            if piece.len() >= bytes {
                break;
            }
        }
        self.drawn.1 < all
    }

    fn restore_piece(&mut self, mut piece: &[u8]) -> Result<(), RestoreError> {
        while let Some((length, rest)) = piece.split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            let item = rest.get(..length).ok_or(RestoreError("cut short"))?;
            self.items.push(Bytes::copy_from_slice(item));
            piece = &rest[length..];
        }
        Ok(())
    }
}

/// The settings of a node that elects fast.
pub(crate) fn config(id: u64, members: &BTreeMap<NodeId, SocketAddr>, folder: &Path) -> NodeConfig {
    NodeConfig {
        election_timeout_ticks: 30,
        heartbeat_interval_ticks: 5,
        segment_bytes: 1 << 20,
        command_bytes_max: 200 << 10,
        request_timeout: PATIENCE,
        ..NodeConfig::new(NodeId(id), members.clone(), folder.join(format!("node-{id}")))
    }
}

pub(crate) async fn start(config: NodeConfig) -> RaftNode<List> {
    RaftNode::start(config, List::default).await.unwrap()
}

/// What a node holds at the moment.
pub(crate) async fn items(node: &RaftNode<List>) -> Vec<Bytes> {
    node.local(|list| list.items.clone()).await.unwrap()
}

/// The member that leads, by its place.
pub(crate) async fn leader(nodes: &[RaftNode<List>]) -> usize {
    let late = Instant::now() + PATIENCE;
    loop {
        let led = nodes.iter().position(|node| node.status().leader == Some(node.status().node));
        if let Some(place) = led {
            return place;
        }
        assert!(Instant::now() < late, "nobody leads");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Posts a text; the code and the text of the answer.
pub(crate) fn post(address: SocketAddr, path: &str, body: &str) -> (u16, String) {
    try_post(address, path, body, PATIENCE).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Like [`post`], but returns an error if the server is silent for `timeout`.
pub(crate) fn try_post(
    address: SocketAddr,
    path: &str,
    body: &str,
    timeout: Duration,
) -> std::io::Result<(u16, String)> {
    let mut stream = posting(address, path, body);
    stream.set_read_timeout(Some(timeout))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, text) = answer.split_once("\r\n\r\n").unwrap();
    Ok((head.split(' ').nth(1).unwrap().parse().unwrap(), text.to_owned()))
}

/// The same; the answer is still to come. HTTP/1.0 has no chunks.
pub(crate) fn posting(address: SocketAddr, path: &str, body: &str) -> TcpStream {
    let mut stream = test_support::connect(address);
    let length = body.len();
    write!(stream, "POST {path} HTTP/1.0\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
    stream
}
