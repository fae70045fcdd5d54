//! Reads that coalesced heartbeats confirm.

use raft_core::{NodeMessage, ReadId, ReadOutcome};

use super::*;

const ALL: [usize; 3] = [0, 1, 2];

/// Starts a read on node 1, and returns the reply of node 2 to the heartbeat for it.
fn ask_node_2(nodes: &mut [Node], id: u64) -> NodeMessage {
    nodes[0].multi.read_index(G, ReadId(id)).unwrap();
    nodes[0].settle();
    assert!(nodes[0].outbox.is_empty(), "no per-group heartbeat is sent");
    let (to, beat) = nodes[0].node_messages.drain(..).next().unwrap();
    assert_eq!(to, NodeId(2));
    nodes[1].multi.step_node(NodeId(1), beat);
    nodes[1].settle();
    nodes[1].node_messages.pop().unwrap().1
}

/// Passes a reply of node 2 to node 1, and returns the reads that it confirms.
fn confirmed_by(nodes: &mut [Node], reply: NodeMessage) -> Vec<u64> {
    nodes[0].multi.step_node(NodeId(2), reply);
    nodes[0].settle();
    let reads = nodes[0].reads.drain(..);
    reads.filter(|read| read.2 != ReadOutcome::Lost).map(|(_, id, _)| id.0).collect()
}

#[test]
fn followers_confirm_the_reads_of_many_groups_without_visiting_any() {
    let (mut nodes, groups) = (led(true), (2..=100).map(GroupId));
    for group in groups.clone() {
        for node in &mut nodes {
            node.stores.insert(group, Store::new(&VOTERS));
            node.multi.create(group, config(), node.stores[&group].clone()).unwrap();
        }
        nodes[0].multi.campaign(group).unwrap();
    }
    run_ticks(&mut nodes, &ALL, 2 * TIMEOUT);
    let visits = nodes[1].multi.touches();
    groups.for_each(|group| nodes[0].multi.read_index(group, ReadId(1)).unwrap());
    let reply = ask_node_2(&mut nodes, 1);
    assert_eq!((nodes[0].reads.len(), nodes[1].multi.touches()), (0, visits));
    assert_eq!(confirmed_by(&mut nodes, reply).len(), 100);
}

#[test]
fn a_reply_confirms_only_the_reads_that_preceded_its_heartbeat() {
    let mut nodes = led(true);
    let [first, _lost, third] = [1, 2, 3].map(|id| ask_node_2(&mut nodes, id));
    assert_eq!(confirmed_by(&mut nodes, first.clone()), [1]);
    assert_eq!(confirmed_by(&mut nodes, first), []);
    assert_eq!(confirmed_by(&mut nodes, third), [2, 3]);
}

#[test]
fn a_replica_that_no_longer_follows_confirms_nothing() {
    let changes: [fn(&mut Node); 4] = [
        |node| node.crash(0),
        |node| node.multi.stop(G).unwrap(),
        |node| _ = node.multi.destroy(G, false).unwrap(),
        |node| {
            let heartbeat = Heartbeat { term: Term(9), commit: Index(0), round: 1 };
            node.multi.step(G, NodeId(3), Message::Heartbeat(heartbeat)).unwrap();
        },
    ];
    for change in changes {
        let mut nodes = led(true);
        change(&mut nodes[1]);
        let reply = ask_node_2(&mut nodes, 1);
        assert_eq!(confirmed_by(&mut nodes, reply), []);
        assert_eq!(nodes[0].outbox.len(), 2, "the group sends its own heartbeats at once");
    }
}

#[test]
fn a_new_connection_repeats_the_heartbeat_of_a_read() {
    let mut nodes = led(true);
    ask_node_2(&mut nodes, 1);
    nodes[0].multi.peer_up(NodeId(2));
    exchange(&mut nodes, &[0, 1]);
    assert!(matches!(nodes[0].reads[..], [(G, ReadId(1), ReadOutcome::Ready { .. })]));
}

#[test]
fn a_group_under_writes_confirms_a_read_itself_after_a_lost_heartbeat() {
    let mut nodes = led(true);
    ask_node_2(&mut nodes, 1);
    for _ in 0..=config().heartbeat_interval_ticks {
        nodes[0].propose(1, "write");
        exchange(&mut nodes, &ALL);
        nodes[0].multi.tick();
        nodes[0].settle();
        nodes[0].node_messages.clear();
    }
    assert!(matches!(nodes[0].reads[..], [(G, ReadId(1), ReadOutcome::Ready { .. })]));
}
