//! Request forwarding, mailboxes, cuts, wake-ups and node messages, through the public API and over
//! real sockets.

mod bank;
mod crashes;
mod cuts;
mod embedded;
pub(crate) mod mock_peer;
mod protocol;
mod wakeups;

use std::path::Path;

use bytes::Bytes;
use engine::{
    Engine, EngineBuilder, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, Outcome, Pending,
};
use test_support::wait::TIMEOUT;

use crate::support::{self, member};

/// Nodes with peer and client addresses.
fn nodes(count: usize) -> Vec<NodeSpec> {
    let with_clients =
        |node| NodeSpec { client_addr: Some(test_support::ports::address()), ..node };
    support::nodes(count).into_iter().map(with_clients).collect()
}

/// `placement` lists the replicas of groups 1, 2 and so on. The election timeout is so long that a
/// starved machine causes neither a leader change nor a forwarding timeout.
fn config(node: u64, nodes: &[NodeSpec], placement: &[&[u64]], dir: &Path) -> EngineConfig {
    let group = |(id, replicas): (u64, &&[u64])| GroupSpec {
        id: GroupId(id),
        replicas: replicas.iter().copied().map(NodeId).collect(),
    };
    EngineConfig {
        groups: (1..).zip(placement).map(group).collect(),
        shards: 2,
        election_timeout_ticks: 500,
        ..member(NodeId(node), nodes.to_vec(), dir.join(node.to_string()))
    }
}

fn builder(config: EngineConfig) -> EngineBuilder {
    let node = config.node;
    Engine::builder(config)
        .state_machine(move |group| Box::new(bank::Account::new(node, group)))
        .protocol(|_| Box::new(protocol::Server::default()))
}

fn start(config: EngineConfig) -> Engine {
    builder(config).start().unwrap()
}

#[track_caller]
fn outcome(pending: Pending) -> Outcome {
    pending.wait_timeout(TIMEOUT).unwrap()
}

#[track_caller]
fn reply(pending: Pending) -> Bytes {
    outcome(pending).unwrap()
}

fn encode<const N: usize>(words: [u64; N]) -> Vec<u8> {
    words.map(u64::to_le_bytes).concat()
}

/// The first `N` words of `bytes`.
fn decode<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    [(); N].map(|()| bytes::Buf::get_u64_le(&mut bytes))
}

/// Bytes with a prime period, which reveals a misplaced chunk.
fn pattern(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..251).repeat(length.div_ceil(251));
    bytes.truncate(length);
    bytes
}
