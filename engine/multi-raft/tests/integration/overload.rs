//! Elections of many groups on hosts that are short of CPU time.

use std::collections::BTreeSet;

use raft_core::{GroupId, NodeId, Role, Tick};

use crate::common::{Node, Store, config, exchange};

const VOTERS: [u64; 3] = [1, 2, 3];
const GROUPS: u64 = 1500;

/// Returns connected nodes on which every group campaigns, because all messages were lost so far.
fn nodes_after_an_outage() -> [Node; 3] {
    VOTERS.map(|id| {
        let stores = (1..=GROUPS).map(|group| (GroupId(group), Store::new(&VOTERS)));
        let mut node = Node::with(id, stores.collect(), config(), Some(1));
        for peer in VOTERS.into_iter().filter(|peer| *peer != id) {
            node.multi.peer_up(NodeId(peer));
        }
        for _ in 0..GROUPS / 2 {
            node.multi.tick();
            node.settle();
            node.outbox.clear();
        }
        assert!((1..=GROUPS).all(|group| node.replica(group).is_electing()));
        node
    })
}

fn leaders(nodes: &[Node]) -> u64 {
    let leads = |node: &Node, group| node.replica(group).role() == Role::Leader;
    (1..=GROUPS).filter(|group| nodes.iter().any(|node| leads(node, *group))).count() as u64
}

/// The retries of all groups would make the next turn as long as the one that let them time out.
#[test]
fn each_turn_retries_a_limited_number_of_elections_and_none_starves() {
    let [mut node, ..] = nodes_after_an_outage();
    for ticks_per_turn in [1, 2 * config().election_timeout_ticks] {
        let mut retried = BTreeSet::new();
        for _ in 0..GROUPS / 2 {
            node.multi.advance_to(Tick(node.multi.now().0 + ticks_per_turn));
            node.settle();
            let messages = node.outbox.drain(..).flat_map(|batch| batch.messages);
            let groups = BTreeSet::from_iter(messages.map(|(group, _)| group));
            assert!(groups.len() <= 64, "{} groups retry at once", groups.len());
            retried.extend(groups);
        }
        assert_eq!(retried.len() as u64, GROUPS, "with {ticks_per_turn} ticks per turn");
    }
}

/// Elections that have timed out do not count as in flight, so fast hosts use the whole budget.
#[test]
fn deferred_retries_do_not_slow_down_the_recovery_from_an_outage() {
    let mut nodes = nodes_after_an_outage();
    for _ in 0..4 * config().election_timeout_ticks {
        nodes.iter_mut().for_each(|node| node.multi.tick());
        exchange(&mut nodes.each_mut());
    }
    assert_eq!(leaders(&nodes), GROUPS);
}
