//! An idle replica uses little memory, and causes no visits or allocations.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]

mod common;

use common::{Node, Store, config, exchange};
use raft_core::{GroupId, NodeId};
use test_support::allocations::{self, Counting, live_bytes};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const GROUPS: u64 = 3000;
/// The limit per idle replica of a three-voter group: the core and its entries in the shard's
/// lists, without storage.
const BYTES_MAX: i64 = 1024 + DEBUG_BYTES;
/// The extra bytes that debug builds keep to check invariants.
const DEBUG_BYTES: i64 = if cfg!(debug_assertions) { 80 } else { 0 };

/// Three connected nodes without groups.
fn connected_nodes() -> Vec<Node> {
    let mut nodes: Vec<Node> = (1..=3)
        .map(|id| Node::with(id, std::collections::BTreeMap::new(), config(), Some(1)))
        .collect();
    for (a, b) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        nodes[a].multi.peer_up(NodeId(b + 1));
    }
    nodes
}

fn quiesced_replicas(nodes: &[Node]) -> usize {
    nodes
        .iter()
        .map(|n| n.multi.quiet_groups())
        .map(|(followers, leaders)| followers + leaders)
        .sum()
}

#[test]
fn an_idle_replica_is_small_and_costs_nothing() {
    let mut nodes = connected_nodes();
    // The stores belong to the test, so they are created before counting starts.
    let stores: Vec<Vec<Store>> =
        (0..3).map(|_| (0..GROUPS).map(|_| Store::new(&[1, 2, 3])).collect()).collect();
    let before = live_bytes();
    for group in 1..=GROUPS {
        for (node, stores) in nodes.iter_mut().zip(&stores) {
            let store = stores[group as usize - 1].clone();
            node.multi.create(GroupId(group), config(), store).unwrap();
        }
    }
    let created = (live_bytes() - before) / (3 * GROUPS as i64);
    for (node, stores) in nodes.iter_mut().zip(&stores) {
        node.stores = (1..).map(GroupId).zip(stores.iter().cloned()).collect();
    }
    for first in (1..=GROUPS).step_by(64) {
        for group in first..(first + 64).min(GROUPS + 1) {
            nodes[group as usize % 3].multi.campaign(GroupId(group)).unwrap();
        }
        exchange(&mut Vec::from_iter(&mut nodes));
    }
    for _ in 0..60 {
        nodes.iter_mut().for_each(|n| n.multi.tick());
        exchange(&mut Vec::from_iter(&mut nodes));
    }
    assert_eq!(quiesced_replicas(&nodes) as u64, 3 * GROUPS);
    // Count only the shards: memory that remains after dropping them belongs to the test.
    let with = live_bytes();
    let touched: u64 = nodes.iter().map(|n| n.multi.touches()).sum();
    let allocations_before = allocations::count();
    for _ in 0..60 {
        nodes.iter_mut().for_each(|n| n.multi.tick());
        exchange(&mut Vec::from_iter(&mut nodes));
    }
    let beats = allocations::count() - allocations_before;
    assert!(beats < 60 * 30, "{beats} allocations for the beats of three nodes");
    assert_eq!(nodes.iter().map(|n| n.multi.touches()).sum::<u64>(), touched);
    let with = with.max(live_bytes());
    for node in &mut nodes {
        node.multi = multi_raft::MultiRaft::new(node.id);
    }
    let idle = (with - live_bytes()) / (3 * GROUPS as i64);
    println!("{created} bytes per replica created, {idle} idle");
    assert!(idle <= BYTES_MAX, "{idle} bytes per idle replica");
}
