//! Edge cases of coalesced heartbeats: lost snapshots, groups without a quorum, the first heartbeat
//! and busy nodes.

use std::collections::BTreeMap;

use raft_core::{
    ConfChange, ConfStep, Config, GroupId, Heartbeat, Index, LogId, Message, NodeId, PeerState,
    Role, SnapshotMeta, Term,
};

use crate::common::{Node, Store, config};

const G: GroupId = GroupId(1);
const VOTERS: [u64; 3] = [1, 2, 3];
const TIMEOUT: u64 = 10;

/// Three nodes with coalesced heartbeats and one group.
fn nodes(config: &Config) -> Vec<Node> {
    nodes_of(config, &VOTERS)
}

/// Like `nodes`, with these voters in the group.
fn nodes_of(config: &Config, voters: &[u64]) -> Vec<Node> {
    let mut nodes = unconnected(config, voters);
    for (a, node) in nodes.iter_mut().enumerate() {
        let others = VOTERS.iter().filter(|id| **id != a as u64 + 1);
        others.for_each(|id| node.multi.peer_up(NodeId(*id)));
    }
    nodes
}

/// Three nodes that have reported no peer, and so send per-group heartbeats.
fn unconnected(config: &Config, voters: &[u64]) -> Vec<Node> {
    let store = || BTreeMap::from([(G, Store::new(voters))]);
    VOTERS.iter().map(|id| Node::with(*id, store(), config.clone(), Some(1))).collect()
}

/// Exchanges messages among the nodes `on` until idle. Messages to other nodes are dropped.
fn exchange(nodes: &mut [Node], on: &[usize]) {
    let running = nodes.iter_mut().filter(|node| on.contains(&(node.id.0 as usize - 1)));
    crate::common::exchange(&mut Vec::from_iter(running));
}

fn run_ticks(nodes: &mut [Node], on: &[usize], ticks: u64) {
    for _ in 0..ticks {
        on.iter().for_each(|n| nodes[*n].multi.tick());
        exchange(nodes, on);
    }
}

/// A node fails during a snapshot transfer, and the loss is not reported. The leader quiesces
/// without the node, and sends another snapshot when it returns.
#[test]
fn a_quiesced_leader_resends_a_lost_snapshot() {
    let config = Config { snapshot_timeout_ticks: 4 * TIMEOUT, ..config() };
    let mut nodes = nodes(&config);
    nodes[0].multi.campaign(G).unwrap();
    exchange(&mut nodes, &[0, 1, 2]);
    run_ticks(&mut nodes, &[0, 1, 2], 3);
    nodes[0].propose(1, "a");
    exchange(&mut nodes, &[0, 1]);
    let last = LogId::new(nodes[0].replica(1).term(), Index(2));
    let conf = nodes[0].replica(1).conf_at(last.index).unwrap().clone();
    nodes[0].stores[&G].compact(SnapshotMeta { last, conf });
    nodes[0].multi.compacted(G, last.index).unwrap();
    nodes[0].multi.unreachable(G, NodeId(3)).unwrap();
    exchange(&mut nodes, &[0, 1]);
    let state = |node: &Node| node.replica(1).peers().find(|p| p.id == NodeId(3)).unwrap().state;
    assert_eq!(state(&nodes[0]), PeerState::Snapshot);

    run_ticks(&mut nodes, &[0, 1], 3 * TIMEOUT);
    assert!(nodes[0].replica(1).sleeps(), "a quorum is quiesced");
    let time = nodes[0].multi.now();
    nodes[2].multi.advance_to(time);
    nodes[0].multi.peer_up(NodeId(3));
    nodes[2].multi.peer_up(NodeId(1));
    run_ticks(&mut nodes, &[0, 1, 2], 10 * TIMEOUT);
    assert_eq!(nodes[2].replica(1).status().applied, nodes[0].replica(1).status().applied);
    assert!(nodes[0].replica(1).sleeps());
}

/// A learner sends nothing unprompted. Its node stays connected but is silent at first: the leader
/// quiesces without it, and finds it once it responds.
#[test]
fn a_quiesced_leader_finds_a_silent_learner() {
    let mut nodes = nodes_of(&config(), &[1, 2]);
    nodes[0].multi.campaign(G).unwrap();
    exchange(&mut nodes, &[0, 1]);
    let add = ConfChange::new([ConfStep::AddLearner(NodeId(3))]);
    nodes[0].multi.propose_conf_change(G, &add).unwrap();
    run_ticks(&mut nodes, &[0, 1], 3 * TIMEOUT);
    assert!(nodes[0].replica(1).sleeps(), "a quorum is quiesced");
    let time = nodes[0].multi.now();
    nodes[2].multi.advance_to(time);
    run_ticks(&mut nodes, &[0, 1, 2], 10 * TIMEOUT);
    assert_eq!(nodes[2].replica(1).status().applied, nodes[0].replica(1).status().applied);
    assert!(nodes[0].replica(1).sleeps() && nodes[2].replica(1).hangs());
}

/// The leader's node started while another node was down, and has never had contact with it.
#[test]
fn a_leader_quiesces_without_a_node_that_never_connected() {
    let mut nodes = nodes(&config());
    nodes[0].crash(0);
    nodes[0].multi.peer_up(NodeId(2));
    nodes[0].multi.campaign(G).unwrap();
    exchange(&mut nodes, &[0, 1]);
    run_ticks(&mut nodes, &[0, 1], 3 * TIMEOUT);
    assert!(nodes[0].replica(1).sleeps() && nodes[1].replica(1).hangs());
    nodes[0].multi.peer_up(NodeId(3));
    let time = nodes[0].multi.now();
    nodes[2].multi.advance_to(time);
    run_ticks(&mut nodes, &[0, 1, 2], 3 * TIMEOUT);
    assert!(nodes[0].replica(1).sleeps() && nodes[2].replica(1).hangs());
}

/// The only follower restarts before it can time out.
#[test]
fn a_quiesced_leader_stays_leader_when_a_follower_restarts() {
    let mut nodes = nodes_of(&config(), &[1, 2]);
    nodes[0].multi.campaign(G).unwrap();
    exchange(&mut nodes, &[0, 1]);
    run_ticks(&mut nodes, &[0, 1], 9 * TIMEOUT);
    assert!(nodes[0].replica(1).sleeps());
    nodes[1].crash(0);
    nodes[1].multi.peer_up(NodeId(1));
    nodes[0].multi.peer_up(NodeId(2));
    for _ in 0..3 * TIMEOUT {
        run_ticks(&mut nodes, &[0, 1], 1);
        assert_eq!(nodes[0].replica(1).role(), Role::Leader);
    }
    assert!(nodes[0].replica(1).sleeps() && nodes[1].replica(1).hangs());
}

/// Groups without a quorum retry their elections forever. They must not block another group's
/// election.
#[test]
fn election_retries_without_a_quorum_do_not_block_other_groups() {
    const STUCK: u64 = 1000;
    let stuck = (2..=STUCK).map(|g| (GroupId(g), Store::new(&[1, 8, 9])));
    let stores = stuck.chain([(G, Store::new(&VOTERS))]).collect();
    let mut node = Node::with(1, stores, config(), Some(1));
    let heartbeat = Message::Heartbeat(Heartbeat { term: Term(1), commit: Index(0), round: 0 });
    let electing = |node: &Node, group| node.multi.replica(group).unwrap().is_electing();
    let all_campaign = |node: &Node| (2..=STUCK).all(|g| electing(node, GroupId(g)));
    for tick in 0_u64.. {
        assert!(tick < STUCK, "every group eventually campaigns");
        node.multi.step(G, NodeId(2), heartbeat.clone()).unwrap();
        node.multi.tick();
        node.settle();
        if all_campaign(&node) {
            break;
        }
    }
    assert_eq!(node.replica(1).role(), Role::Follower);
    for _ in 0..2 * TIMEOUT + 2 {
        node.multi.tick();
        node.settle();
    }
    assert!(electing(&node, G), "its leader is silent, and it asks");
}

/// The same when all groups start at once, as after a restart: groups with a quorum have their own
/// budget.
#[test]
fn first_elections_without_a_quorum_do_not_block_other_groups() {
    const STUCK: u64 = 1000;
    let last = GroupId(STUCK + 1);
    let stuck = (1..=STUCK).map(|g| (GroupId(g), Store::new(&[1, 8, 9])));
    let stores = stuck.chain([(last, Store::new(&VOTERS))]).collect();
    let mut node = Node::with(1, stores, config(), Some(1));
    for up in [2, 8] {
        node.multi.peer_up(NodeId(up));
    }
    node.multi.peer_down(NodeId(8));
    for _ in 0..2 * TIMEOUT {
        node.multi.tick();
        node.settle();
    }
    assert!(node.multi.replica(last).unwrap().is_electing());
    let asking = (1..=STUCK).filter(|g| node.replica(*g).is_electing()).count();
    assert!(asking < STUCK as usize / 2, "{asking} ask at once");
}

/// The first heartbeat after a period without any is due at the next tick. A deadline in the past
/// would make the host busy-loop until then.
#[test]
fn the_first_beat_waits_for_the_next_tick() {
    let mut nodes = nodes(&config());
    run_ticks(&mut nodes, &[0, 1, 2], 5);
    nodes[0].multi.campaign(G).unwrap();
    exchange(&mut nodes, &[0, 1, 2]);
    let mut waits = 0;
    for _ in 0..TIMEOUT {
        run_ticks(&mut nodes, &[0, 1, 2], 1);
        for node in &nodes {
            let next = node.multi.next_deadline();
            assert!(next.is_none_or(|at| at > node.multi.now()), "nothing is due in the past");
            waits += u64::from(next.is_some());
        }
    }
    assert!(waits > 0 && nodes[0].replica(1).sleeps());
}

const GRACE: u64 = 10 * TIMEOUT;

/// Returns three nodes whose group node 1 leads, quiesced or not.
fn led(is_quiesced: bool) -> Vec<Node> {
    let mut nodes = if is_quiesced { nodes(&config()) } else { unconnected(&config(), &VOTERS) };
    nodes[0].multi.campaign(G).unwrap();
    run_ticks(&mut nodes, &[0, 1, 2], 2 * TIMEOUT);
    assert_eq!(nodes[0].replica(1).sleeps(), is_quiesced);
    nodes
}

/// Runs only the nodes `on`, which hear on every tick that the others are busy.
fn run_ticks_with_busy_peers(nodes: &mut [Node], on: &[usize], ticks: u64) {
    for _ in 0..ticks {
        for (index, busy) in on.iter().flat_map(|p| (0..3).map(move |busy| (*p, busy))) {
            let multi = &mut nodes[index].multi;
            if !on.contains(&busy) {
                multi.peer_busy(NodeId(busy as u64 + 1), multi.now(), GRACE);
            }
        }
        run_ticks(nodes, on, 1);
    }
}

#[test]
fn followers_wait_for_a_busy_leader_until_the_grace_period_ends() {
    for is_quiesced in [true, false] {
        let mut nodes = led(is_quiesced);
        run_ticks_with_busy_peers(&mut nodes, &[1, 2], GRACE);
        assert!(nodes[1..].iter().all(|node| node.replica(1).follows(NodeId(1), Term(1))));
        assert_eq!(nodes[1].replica(1).hangs(), is_quiesced);
        run_ticks_with_busy_peers(&mut nodes, &[1, 2], 4 * TIMEOUT);
        assert!(nodes[1..].iter().any(|node| node.replica(1).role() == Role::Leader));
    }
}

#[test]
fn a_leader_waits_for_busy_followers_until_the_grace_period_ends() {
    for is_quiesced in [true, false] {
        let mut nodes = led(is_quiesced);
        run_ticks_with_busy_peers(&mut nodes, &[0], GRACE);
        assert_eq!(nodes[0].replica(1).role(), Role::Leader);
        assert_eq!(nodes[0].replica(1).sleeps(), is_quiesced);
        run_ticks_with_busy_peers(&mut nodes, &[0], TIMEOUT + 2);
        assert_ne!(nodes[0].replica(1).role(), Role::Leader);
    }
}

#[test]
fn a_node_that_dies_while_busy_is_replaced_after_the_usual_timeout() {
    for is_quiesced in [true, false] {
        let mut nodes = led(is_quiesced);
        run_ticks_with_busy_peers(&mut nodes, &[1, 2], 3 * TIMEOUT);
        run_ticks(&mut nodes, &[1, 2], 2 * TIMEOUT);
        assert!(nodes[1..].iter().any(|node| node.replica(1).term() > Term(1)));
    }
}

#[test]
fn busy_followers_do_not_extend_a_lease() {
    let mut nodes = nodes(&Config { lease_ticks: 3, ..config() });
    run_ticks(&mut nodes, &[0, 1, 2], 5 * TIMEOUT);
    let leader = (0..3).find(|index| nodes[*index].replica(1).role() == Role::Leader).unwrap();
    let serves_alone = |node: &mut Node| {
        node.multi.read_index(G, raft_core::ReadId(1)).unwrap();
        node.settle();
        node.reads.pop().is_some()
    };
    assert!(serves_alone(&mut nodes[leader]));
    run_ticks_with_busy_peers(&mut nodes, &[leader], 3);
    assert!(!serves_alone(&mut nodes[leader]));
}

mod reads;
