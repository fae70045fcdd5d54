//! Tests of the check that a run is at its node's address.

use super::*;

const PENDING: [Result<(), HandshakeError>; 2] = [Err(HandshakeError::Pending); 2];

impl Node {
    /// Starts another run on this node's directory, which checks addresses.
    fn rerun(&self, incarnation: u64) -> Self {
        let runs = self.runs.lock().unwrap().clone();
        Self::start_with((self.hello.node.0, 3, incarnation), self.identity.state(), runs, true)
    }
}

/// Returns three nodes that check addresses, and have last connected in their current runs.
fn checking_cluster() -> [Node; 3] {
    cluster(10).map(|node| node.rerun(node.hello.incarnation))
}

#[test]
fn a_new_run_is_accepted_once_it_is_found_at_its_address() {
    let [one, two, three] = checking_cluster();
    let restarted = one.rerun(20);
    assert_eq!(restarted.dial(&two), PENDING);
    run_together(&[&restarted, &two, &three]);
    assert_eq!(restarted.dial(&two), [Ok(()); 2]);
}

#[test]
fn a_node_moves_if_it_finds_itself_and_its_former_address_is_vacant() {
    let [one, two, _] = checking_cluster();
    let (moved, misplaced) = (one.rerun(20), one.rerun(21));
    assert_eq!([moved.dial(&two), misplaced.dial(&two)], [PENDING; 2]);
    run(&[(&[&moved], &[&moved]), (&[&misplaced, &two], &[&two])], 0..1);
    let refused = [HandshakeError::NotAtAddress, HandshakeError::PeerNotAtAddress];
    assert_eq!(misplaced.dial(&two), refused.map(Err));
    assert_eq!(moved.dial(&two), [Ok(()); 2]);
}

#[test]
fn a_node_does_not_move_while_another_run_is_connected() {
    let [one, two, _] = checking_cluster();
    two.identity.set_connected(NodeId(1), true);
    let moved = one.rerun(20);
    assert_eq!(moved.dial(&two), PENDING);
    run(&[(&[&moved], &[&moved]), (&[&two], &[&two])], 0..1);
    assert_eq!(moved.dial(&two), PENDING);
    two.identity.set_connected(NodeId(1), false);
    assert_eq!(moved.dial(&two), [Ok(()); 2]);

    // Its own connection does not keep out its other shards, even before its run is recorded.
    two.identity.set_connected(NodeId(1), true);
    two.runs.lock().unwrap().seen.insert(1, one.hello.incarnation);
    assert_eq!(moved.dial(&two), [Ok(()); 2]);
}

#[test]
fn a_run_that_was_seen_beside_another_does_not_move_in_later() {
    let [one, two, three] = checking_cluster();
    let copy = one.rerun(20);
    assert_eq!(copy.dial(&two), PENDING);
    run(&[(&[&copy], &[&copy]), (&[&two], &[&one, &two])], 0..1);
    let refused = [HandshakeError::Copy, HandshakeError::PeerIsCopy].map(Err);
    assert_eq!(copy.dial(&two), refused);

    // The original stops. Node 3 has never seen both.
    assert_eq!(copy.dial(&three), PENDING);
    run(&[(&[&two, &three], &[&two, &three])], 1..2);
    assert_eq!(copy.dial(&two), refused);
    assert_eq!(copy.dial(&three)[1], Err(HandshakeError::PeerNotAtAddress));

    // The operator points the address at the copy.
    run(&[(&[&copy, &two, &three], &[&copy, &two, &three])], 2..3);
    assert_eq!([copy.dial(&two), copy.dial(&three)], [[Ok(()); 2]; 2]);
}

#[test]
fn a_copy_that_finds_its_original_refuses_peers_that_do_not_check() {
    let [one, two, _] = cluster(10);
    let copy = one.rerun(20);
    assert_eq!(copy.dial(&two), PENDING);
    run(&[(&[&copy], &[&one, &two])], 0..1);
    assert_eq!(copy.dial(&two), [HandshakeError::Copy, HandshakeError::RefusedByPeer].map(Err));
}

#[test]
fn a_node_of_another_cluster_at_the_former_address_does_not_prevent_a_move() {
    let ([one, two, _], [stranger, ..]) = (checking_cluster(), cluster(50));
    let moved = one.rerun(20);
    assert_eq!(moved.dial(&two), PENDING);
    run(&[(&[&moved], &[&moved]), (&[&two], &[&stranger, &two])], 0..1);
    assert_eq!(moved.dial(&two), [Ok(()); 2]);
}

#[test]
fn only_nodes_with_the_same_backup_found_a_restored_cluster() {
    let restored = |node, digest| {
        Node::start(node, 3, 10 + node, IdentityState::restored(digest, 100), Runs::default())
    };
    let nodes = [restored(1, 7), restored(2, 8), Node::founder(3, 3, 13)];
    run_together(&nodes.each_ref());
    assert!(nodes.iter().all(|node| node.uuid().is_none()));
    let nodes = [restored(1, 7), restored(2, 8), restored(3, 8)];
    run_together(&nodes.each_ref());
    assert_eq!(nodes.each_ref().map(|node| node.uuid().is_some()), [false, true, true]);
    assert_eq!(nodes[0].dial(&nodes[1]), PENDING);
}
