//! The distribution of leaders over three nodes that share many groups.

use std::collections::BTreeMap;

use super::cluster::{Journal, MemLog, World};
use super::*;
use crate::api::view::{GroupSpec, NodeSpec};

const GROUPS: u64 = 9_000;
const TIMEOUT: u64 = 80;
/// 1/128 of the groups of a node that leads about half.
const BATCH_MAX: usize = 36;

/// Nodes that start one by one. Messages for a node that has not started are lost.
#[derive(Default)]
struct Nodes {
    running: BTreeMap<NodeId, (Shard<MemLog>, World)>,
    /// The most transfers that one node has started in one tick.
    burst: usize,
    transfers: usize,
    /// This node declines every transfer.
    declining: Option<NodeId>,
}

impl Nodes {
    fn start(&mut self, id: u64) {
        let node = NodeId(id);
        let peer_addr = "127.0.0.1:1".parse().unwrap();
        let specs = (1..=3).map(|id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None });
        let config = EngineConfig::new(node, specs.collect(), "unused");
        assert_eq!(config.election_timeout_ticks, TIMEOUT);
        let groups = (1..=GROUPS).map(|group| GroupSpec {
            id: GroupId(group),
            replicas: (0..3).map(|place| NodeId((group + place) % 3 + 1)).collect(),
        });
        let view = NodeView::new(node, 1, config.nodes.clone(), groups.clone().collect(), 1, None);
        let (mut shard, mut world) =
            (Shard::new(0, config::limits(&config), Arc::new(view)), World::default());
        shard.coalesce_heartbeats(&config, 1);
        for GroupSpec { id, replicas } in groups {
            let log = world.logs.entry(id).or_default().clone();
            let machine = Box::new(Journal::default());
            shard.create(id, replicas, core_config(&config, id), log, machine).unwrap();
        }
        for (peer, (other, _)) in &mut self.running {
            connect(&mut shard, *peer);
            connect(other, node);
        }
        self.running.insert(node, (shard, world));
    }

    /// Each tick has one turn per node, so an election takes several ticks.
    fn pass(&mut self, ticks: u64) {
        let ids = Vec::from_iter(self.running.keys().copied());
        for from in (0..ticks).flat_map(|_| ids.iter().copied()) {
            let (shard, world) = self.running.get_mut(&from).unwrap();
            shard.advance_to(Tick(shard.now.0 + 1));
            shard.durable(world.mark);
            shard.turn(world);
            let sent = std::mem::take(&mut world.sent);
            let beats = std::mem::take(&mut world.beats);
            let notes = std::mem::take(&mut world.notes);
            let transfers = sent.iter().filter(|m| matches!(m.2, Message::TimeoutNow(_))).count();
            self.burst = self.burst.max(transfers);
            self.transfers += transfers;
            for (node, (shard, world)) in &mut self.running {
                for (_, group, message) in sent.iter().filter(|m| m.0 == *node) {
                    match message {
                        Message::TimeoutNow(request) if self.declining == Some(*node) => {
                            shard.raft.decline_transfer(*group, from, *request).unwrap();
                        }
                        _ => shard.step(*group, from, message.clone()),
                    }
                }
                for (_, beat) in beats.iter().filter(|m| m.0 == *node) {
                    shard.step_node(from.into(), beat.clone());
                }
                for (_, note) in notes.iter().filter(|m| m.0 == *node) {
                    shard.receive_control(from.into(), note.clone(), world);
                }
            }
        }
    }

    fn led(&self) -> Vec<u64> {
        self.running.values().map(|(shard, _)| shard.led).collect()
    }
}

/// Does what the host does for a new connection.
fn connect(shard: &mut Shard<MemLog>, peer: NodeId) {
    let (view, own) = (Arc::clone(&shard.view), shard.node);
    view.note_connected(peer, true);
    shard.peer_up(peer, true);
    shard.campaign_where_preferred(|node| node == own || view.is_connected(node));
    shard.greet(peer);
}

#[test]
fn nodes_that_start_early_lead_exactly_their_preferred_groups() {
    for early in [1, 2] {
        let mut nodes = Nodes::default();
        (1..=early).for_each(|id| nodes.start(id));
        nodes.pass(3 * TIMEOUT / 2);
        (early + 1..=3).for_each(|id| nodes.start(id));
        nodes.pass(3 * TIMEOUT);
        assert_eq!(nodes.led(), [GROUPS / 3; 3], "{early} early nodes");
    }
}

#[test]
fn a_late_node_gets_its_share_promptly_in_small_batches() {
    let mut nodes = Nodes::default();
    nodes.start(1);
    nodes.start(2);
    // Reconnections do not keep the groups that prefer node 3 from electing a leader.
    for _ in 0..6 {
        nodes.pass(TIMEOUT);
        for (peer, (shard, _)) in [2, 1].into_iter().zip(nodes.running.values_mut()) {
            connect(shard, NodeId(peer));
        }
    }
    assert_eq!(nodes.led().iter().sum::<u64>(), GROUPS);

    nodes.start(3);
    nodes.pass(5 * TIMEOUT);
    // While it stalls, each of the others starts at most one more batch.
    let (stalled, before) = (nodes.running.remove(&NodeId(3)).unwrap(), nodes.transfers);
    nodes.pass(TIMEOUT / 2);
    assert!(nodes.transfers - before <= 2 * BATCH_MAX, "{}", nodes.transfers - before);
    nodes.running.insert(NodeId(3), stalled);

    nodes.pass(8 * TIMEOUT);
    let led = nodes.led();
    assert!(led.iter().all(|led| led.abs_diff(GROUPS / 3) < GROUPS / 3 / 64), "{led:?}");
    assert!(nodes.burst <= BATCH_MAX, "{} transfers at once", nodes.burst);
    assert!(
        nodes.transfers <= GROUPS as usize / 3 + 4 * BATCH_MAX,
        "{} transfers",
        nodes.transfers
    );
    assert!(nodes.running.values().all(|(shard, _)| shard.next_balance().is_none()));
}

#[test]
fn declined_transfers_are_repeated_with_backoff() {
    let mut nodes = Nodes::default();
    (1..=2).for_each(|id| nodes.start(id));
    nodes.pass(6 * TIMEOUT);
    nodes.start(3);
    // Its leader count does not change, so it sends no further report.
    nodes.declining = Some(NodeId(3));
    nodes.pass(20 * TIMEOUT);
    assert_eq!(nodes.led()[2], 0);
    assert!(nodes.transfers <= 20 * BATCH_MAX, "{} attempts", nodes.transfers);
    nodes.declining = None;
    nodes.pass(30 * TIMEOUT);
    assert!(nodes.led()[2].abs_diff(GROUPS / 3) < GROUPS / 3 / 64, "{:?}", nodes.led());
}
