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
    /// The number of groups, if it is not [`GROUPS`]. The nodes then run health checks.
    groups: Option<u64>,
    /// The requests per tick that the leaders of some groups get.
    hot: Vec<(u64, usize)>,
}

impl Nodes {
    fn start(&mut self, id: u64) {
        let node = NodeId(id);
        let peer_addr = "127.0.0.1:1".parse().unwrap();
        let specs = (1..=3).map(|id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None });
        let config = EngineConfig::new(node, specs.collect(), "unused");
        assert_eq!(config.election_timeout_ticks, TIMEOUT);
        let groups = (1..=self.groups.unwrap_or(GROUPS)).map(|group| GroupSpec {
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
            if self.groups.is_some() {
                shard.monitor.connected((*peer, 0), false);
                other.monitor.connected((node, 0), false);
            }
        }
        self.running.insert(node, (shard, world));
    }

    /// Each tick has one turn per node, so an election takes several ticks.
    fn pass(&mut self, ticks: u64) {
        let ids = Vec::from_iter(self.running.keys().copied());
        for from in (0..ticks).flat_map(|_| ids.iter().copied()) {
            let (shard, world) = self.running.get_mut(&from).unwrap();
            shard.advance_to(Tick(shard.ctx.now.0 + 1));
            shard.durable(world.mark);
            for (group, requests) in self.hot.iter().map(|(id, count)| (GroupId(*id), *count)) {
                let leads = shard.ctx.replicas.get_mut(group).unwrap().leading;
                (0..requests).filter(|_| leads).for_each(|_| shard.leadership.count_request(group));
            }
            let now = Duration::from_millis(10 * shard.ctx.now.0);
            let reports = shard.monitor.is_due(now).then(|| shard.check_health(now, |_| None));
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
                            shard.ctx.raft.decline_transfer(*group, from, *request).unwrap();
                        }
                        _ => shard.step(*group, from, message.clone()),
                    }
                }
                for (_, report) in reports.iter().flatten().filter(|(to, _)| to.0 == *node) {
                    assert!(shard.monitor.receive((from, 0), report, now));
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
        self.running.values().map(|(shard, _)| shard.ctx.led).collect()
    }
}

/// Does what the host does for a new connection.
fn connect(shard: &mut Shard<MemLog>, peer: NodeId) {
    let (view, own) = (Arc::clone(&shard.ctx.view), shard.ctx.node);
    view.note_connected(peer, true);
    shard.peer_up(peer);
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

fn started(groups: u64) -> Nodes {
    let mut nodes = Nodes { groups: Some(groups), ..Nodes::default() };
    (1..=3).for_each(|id| nodes.start(id));
    nodes.pass(5 * TIMEOUT);
    nodes
}

#[test]
fn a_node_without_replicas_does_not_stop_the_balancing() {
    let mut nodes = started(18);
    nodes
        .running
        .values_mut()
        .for_each(|(shard, _)| shard.leadership.balance_mut().heard(NodeId(4), 0, false));
    nodes.pass(5 * TIMEOUT + 1);
    for (shard, _) in nodes.running.values_mut() {
        // Only the leader of each group succeeds.
        (1..=12).for_each(|group| _ = shard.ctx.raft.transfer_leader(GroupId(group), NodeId(1)));
    }
    nodes.pass(TIMEOUT / 2);
    assert_eq!(nodes.led(), [14, 2, 2]);
    nodes.pass(6 * TIMEOUT);
    assert_eq!(nodes.led(), [6, 6, 6]);
}

#[test]
fn hot_groups_spread_over_the_nodes_and_then_stay() {
    // Node 1 leads them all at first.
    let mut nodes = Nodes { hot: vec![(3, 50), (6, 40), (9, 60)], ..started(9) };
    nodes.pass(100 * TIMEOUT);
    let view = Arc::clone(&nodes.running[&NodeId(1)].0.ctx.view);
    let leaders = BTreeSet::from([3, 6, 9].map(|group| view.leader(GroupId(group))));
    assert_eq!((leaders.len(), nodes.led()), (3, vec![3, 3, 3]));
    let transfers = nodes.transfers;
    nodes.hot = vec![(3, 500), (1, 7), (2, 7), (4, 7), (5, 7)];
    nodes.pass(100 * TIMEOUT);
    assert_eq!(nodes.transfers, transfers, "no transfer helps a single hot group");
}

#[test]
fn a_former_leader_with_a_stalled_disk_gives_up_its_deferred_replies() {
    let mut nodes = started(3);
    let (shard, world) = nodes.running.get_mut(&NodeId(1)).unwrap();
    // It leads only group 3.
    for group in [1, 3] {
        shard.deferred.defer(
            &shard.ctx,
            GroupId(group),
            LogId::default(),
            super::cluster::caller(group, false),
        );
    }
    shard.monitor.disk().submitted(u64::MAX, Duration::from_secs(4));
    for (second, waiting) in [(5, &[1, 3][..]), (6, &[3])] {
        shard.check_health(Duration::from_secs(second), |_| None);
        shard.react_to_disk_health(world);
        assert_eq!(Vec::from_iter(shard.deferred.groups().iter().map(|it| it.0)), waiting);
    }
}
