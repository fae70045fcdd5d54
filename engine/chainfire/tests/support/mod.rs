//! Shared by the tests of whole nodes: a state machine and the set-up of nodes.

#![allow(dead_code, reason = "each test program uses its part")]

#[cfg(feature = "server")]
pub(crate) mod auth;
#[cfg(feature = "server")]
pub(crate) mod client;
#[cfg(feature = "server")]
pub(crate) mod cluster;
#[cfg(feature = "server")]
pub(crate) mod etcdctl;
#[cfg(feature = "server")]
pub(crate) mod queues;
#[cfg(feature = "server")]
pub(crate) mod released_data;
#[cfg(feature = "server")]
pub(crate) mod restore;
#[cfg(feature = "server")]
pub(crate) mod server;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;

use chainfire::{
    Bytes, Condition, LogId, NodeConfig, NodeId, RaftNode, RestoreError, StateMachine,
};
use engine::{EngineConfig, LogSync};
pub(crate) use test_support::ports::addresses;
use test_support::wait::{TIMEOUT, wait_for_async};

/// Returns members with reserved addresses, numbered from 1.
pub(crate) fn members(count: usize) -> BTreeMap<NodeId, SocketAddr> {
    (1..).map(NodeId).zip(addresses(count)).collect()
}

/// Appends each command to a list, and replies with its length.
#[derive(Default, Debug)]
pub(crate) struct List {
    pub(crate) items: Vec<Bytes>,
    /// The number of items at the end of the last batch, when a server would notify its watchers.
    pub(crate) notified: usize,
    /// How many of them this instance applied, as opposed to restored.
    pub(crate) applied: usize,
    /// The items that the current snapshot has yet to write.
    unwritten: Range<usize>,
}

impl StateMachine for List {
    type Reply = usize;

    fn apply(&mut self, _: LogId, command: &Bytes) -> usize {
        self.items.push(command.clone());
        self.applied += 1;
        self.items.len()
    }

    fn on_batch_applied(&mut self) {
        self.notified = self.items.len();
    }

    fn begin_snapshot(&mut self) -> bool {
        self.unwritten = 0..self.items.len();
        true
    }

    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        for item in self.unwritten.by_ref().map(|index| &self.items[index]) {
            chunk.extend_from_slice(&(item.len() as u32).to_le_bytes());
            chunk.extend_from_slice(item);
            if chunk.len() >= bytes {
                break;
            }
        }
        !self.unwritten.is_empty()
    }

    fn restore_chunk(&mut self, mut chunk: &[u8]) -> Result<(), RestoreError> {
        while let Some((length, rest)) = chunk.split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            let item = rest.get(..length).ok_or(RestoreError("truncated item"))?;
            self.items.push(Bytes::copy_from_slice(item));
            chunk = &rest[length..];
        }
        Ok(())
    }
}

/// Returns a configuration with a short election timeout.
pub(crate) fn config(id: u64, members: &BTreeMap<NodeId, SocketAddr>, dir: &Path) -> NodeConfig {
    NodeConfig {
        election_timeout_ticks: 30,
        heartbeat_interval_ticks: 5,
        segment_bytes: 1 << 20,
        command_bytes_max: 200 << 10,
        request_timeout: TIMEOUT,
        ..NodeConfig::new(NodeId(id), members.clone(), dir.join(format!("node-{id}")))
    }
}

pub(crate) async fn start(config: NodeConfig) -> RaftNode<List> {
    RaftNode::start(config, List::default).await.unwrap()
}

/// Waits until every node may vote. One that missed the first election has to catch up first, and
/// until then the group does not survive the loss of another node.
pub(crate) async fn wait_for_voters(nodes: &[RaftNode<List>]) {
    for node in nodes {
        node.read(|_| ()).await.unwrap();
        let may_vote = async || node.health().condition != Condition::CatchingUp;
        wait_for_async("the node has caught up", may_vote).await;
    }
}

/// Starts all members with the usual [`config`], and waits until they may vote.
pub(crate) async fn start_all(
    members: &BTreeMap<NodeId, SocketAddr>,
    dir: &Path,
) -> Vec<RaftNode<List>> {
    let mut nodes = Vec::new();
    for id in members.keys() {
        nodes.push(start(config(id.0, members, dir)).await);
    }
    wait_for_voters(&nodes).await;
    nodes
}

/// Returns the items that a node has applied so far.
pub(crate) async fn items(node: &RaftNode<List>) -> Vec<Bytes> {
    node.local(|list| list.items.clone()).await.unwrap()
}

/// Waits for a leader, and returns its index.
pub(crate) async fn leader(nodes: &[RaftNode<List>]) -> usize {
    let leads = |node: &RaftNode<List>| node.status().leader == Some(node.status().node);
    wait_for_async("a node leads", async || nodes.iter().position(leads)).await
}

/// Makes an engine cheap to start: it neither calibrates its disk nor fills large segments.
pub(crate) fn small(config: EngineConfig) -> EngineConfig {
    EngineConfig { log_sync: LogSync::Dsync, pin: false, segment_bytes: 1 << 20, ..config }
}
