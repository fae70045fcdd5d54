//! A restored cluster takes over the name and the addresses of the old one, but not its members.

use super::*;

fn restored(node: u64, incarnation: u64) -> Node {
    Node::start(node, 3, incarnation, IdentityState::restored(8, 77), Runs::default())
}

/// Asserts that nodes 1 and 2, restored while `old` runs as node 3, form a cluster without it.
fn assert_stays_out(old: &Node) -> [Node; 2] {
    let ([one, two], uuid) = ([1, 2].map(|node| restored(node, 50 + node)), old.uuid());
    run(&[(&[&one, &two, old], &[&one, &two, old])], 20..30);
    assert_eq!(one.dial(&two), [Ok(()); 2]);
    assert!(one.uuid().is_some() && one.uuid() != uuid && old.uuid() == uuid);
    assert!([one.dial(old), old.dial(&two)].concat().iter().all(Result::is_err));
    [one, two]
}

#[test]
fn a_member_with_the_old_uuid_stays_out() {
    assert_stays_out(&cluster(10)[2]);
}

#[test]
fn a_member_of_an_earlier_restore_of_the_same_backup_stays_out() {
    let old = [1, 2, 3].map(|node| restored(node, 10 + node));
    run_together(&[&old[0], &old[1]]);
    // A restored node that starts late does join.
    run(&[(&old.each_ref(), &old.each_ref())], 10..20);
    assert_eq!([old[0].dial(&old[2]), old[1].dial(&old[2])], [[Ok(()); 2]; 2]);
    assert_stays_out(&old[2]);
}

#[test]
fn a_member_without_a_uuid_stays_out_also_of_nodes_that_joined_later() {
    let old = upgraded(3, 3);
    let [one, _] = assert_stays_out(&old);
    assert_eq!(one.dial(&old), [Err(HandshakeError::BeforeRestore); 2]);

    let emptied = Node::start(2, 3, 60, IdentityState::empty(None), Runs::default());
    run(&[(&[&one, &emptied, &old], &[&one, &emptied])], 30..35);
    run(&[(&[&one, &emptied, &old], &[&one, &emptied, &old])], 35..40);
    assert_eq!((emptied.uuid(), old.uuid()), (one.uuid(), None));
    assert_eq!(emptied.dial(&old), [Err(HandshakeError::BeforeRestore); 2]);
}

#[test]
fn a_refused_member_without_a_uuid_does_not_learn_the_new_one() {
    let old = upgraded(3, 3);
    let [one, _] = assert_stays_out(&old);
    let inbound = crate::identity::verifier::Direction::Inbound;
    let request = old.identity.lock().credentials(NodeId(1), None, inbound);
    let reply = one.identity.lock().credentials(NodeId(3), Some(&request), inbound);
    assert_eq!(reply.uuid(), None);
}

#[test]
fn a_second_restore_takes_no_uuid_of_the_first_from_a_node_that_has_never_met_it() {
    let first = [1, 2, 3].map(|node| restored(node, 10 + node));
    run_together(&[&first[0], &first[1]]);
    assert_eq!(first[0].dial(&first[1]), [Ok(()); 2]);
    run(&[(&[&first[0], &first[2]], &[&first[0], &first[2]])], 10..20);
    assert_eq!(first[2].uuid(), first[0].uuid());
    let nodes = [&first[0], &restored(2, 52), &first[2]];
    run(&[(&nodes, &nodes)], 20..30);
    assert_eq!(nodes[1].uuid(), None);
}
