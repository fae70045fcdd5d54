//! A cluster gets a secret by a rolling restart.

use super::*;

const OK: [Result<(), HandshakeError>; 2] = [Ok(()); 2];

impl Node {
    /// Restarts this node, with the secret if there is a `policy`.
    fn restart(&self, incarnation: u64, policy: Option<PlaintextPolicy>) -> Self {
        let (runs, state) = (self.runs.lock().unwrap().clone(), self.identity.state());
        let stored = self.authenticated.borrow().clone();
        let node =
            Self::start_as(
                (self.hello.node.0, 3, incarnation),
                state,
                runs,
                |settings| match policy {
                    Some(policy) => settings.authenticates(policy, stored.clone()),
                    None => settings,
                },
            );
        Self { authenticated: stored.into(), has_secret: policy.is_some(), ..node }
    }

    fn with_secret(&self, incarnation: u64) -> Self {
        self.restart(incarnation, Some(PlaintextPolicy::UntilAuthenticated))
    }

    /// Returns what this node, as the acceptor, makes of a dial by `dialer` in plaintext.
    fn verdict_on(&self, dialer: &Self) -> Result<(), HandshakeError> {
        Acceptor::new(self.identity.clone(), dialer.hello, Channel::Plaintext)?;
        dialer.dial_over(self, Channel::Plaintext)[1]
    }
}

#[test]
fn a_member_is_admitted_in_plaintext_until_it_has_been_seen_with_the_secret() {
    let [one, two, three] = cluster(10);
    let upgraded = two.with_secret(20);
    assert_eq!(upgraded.identity.plaintext_members(), [NodeId(1), NodeId(3)]);
    assert_eq!(upgraded.dial(&three), OK);
    assert_eq!(upgraded.verdict_on(&one), Err(HandshakeError::Pending));
    run_together(&[&one, &upgraded, &three]);
    assert_eq!(one.dial(&upgraded), OK);

    let secured = one.with_secret(30);
    assert_eq!(upgraded.verdict_on(&secured), Err(HandshakeError::Pending));
    assert_eq!(secured.dial(&upgraded), [Err(HandshakeError::Pending); 2], "not durable yet");
    run_together(&[&secured, &upgraded, &three]);
    assert_eq!(secured.dial(&upgraded), OK);
    assert_eq!(upgraded.identity.plaintext_members(), [NodeId(3)]);

    let rolled_back = secured.restart(40, None);
    for node in [upgraded.with_secret(50), upgraded] {
        assert_eq!(node.verdict_on(&rolled_back), Err(HandshakeError::Unauthenticated));
        let insecure = node.restart(60, Some(PlaintextPolicy::Anyone));
        assert_eq!(insecure.verdict_on(&rolled_back), Ok(()));
    }
}

#[test]
fn an_empty_directory_is_refused_also_at_the_address_of_a_member() {
    let [one, two, _] = cluster(10);
    let (upgraded, stranger) = (one.with_secret(20), Node::founder(3, 3, 30));
    run_together(&[&upgraded, &two, &stranger]);
    assert_eq!(stranger.uuid(), one.uuid(), "the member without the secret has told it");
    assert_eq!(upgraded.verdict_on(&stranger), Err(HandshakeError::UnprovenPlaintext));
    let refused = [Err(HandshakeError::UnprovenPlaintext), Err(HandshakeError::RefusedByPeer)];
    assert_eq!(upgraded.dial(&stranger), refused);
}

#[test]
fn the_credentials_of_a_member_that_is_down_are_refused_from_another_address() {
    let [one, two, three] = cluster(10);
    let upgraded = two.with_secret(20);
    assert_eq!(upgraded.verdict_on(&one), Err(HandshakeError::Pending));
    run_together(&[&one, &upgraded, &three]);
    assert_eq!(one.dial(&upgraded), OK);
    [true, false].into_iter().for_each(|is_up| upgraded.identity.set_connected(NodeId(1), is_up));
    let moved = one.restart(30, None);
    for _ in 0..2 {
        assert!(upgraded.verdict_on(&one).is_err() && upgraded.verdict_on(&moved).is_err());
        run(&[(&[&upgraded], &[&upgraded, &three])], 10..20);
    }
    assert_eq!(upgraded.verdict_on(&moved), Err(HandshakeError::UnprovenPlaintext));
}

#[test]
fn a_new_cluster_and_required_tls_admit_nobody_in_plaintext() {
    let new = [1, 2].map(|node| Node::founder(node, 3, 10 + node).with_secret(20 + node));
    run_together(&new.each_ref());
    assert_eq!(new[0].dial(&new[1]), OK);
    assert_eq!(new[0].with_secret(30).identity.plaintext_members(), []);
    assert_eq!(new[0].verdict_on(&Node::founder(3, 3, 40)), Err(HandshakeError::Unauthenticated));

    let [one, two, _] = cluster(50);
    let strict = two.restart(60, Some(PlaintextPolicy::Never));
    assert_eq!(strict.verdict_on(&one), Err(HandshakeError::Unauthenticated));
}

#[test]
fn a_removed_node_is_refused_and_a_learner_is_not() {
    let [one, two, _] = cluster(10);
    let upgraded = two.with_secret(20);
    upgraded.identity.set_members([2, 3].map(NodeId));
    assert_eq!(upgraded.verdict_on(&one), Err(HandshakeError::Unauthenticated));
    upgraded.identity.set_learners(vec![NodeId(1)]);
    assert_eq!(upgraded.dial(&one), OK);
    assert_eq!(upgraded.identity.plaintext_members(), [NodeId(3), NodeId(1)]);
}

#[test]
fn a_join_request_needs_the_secret() {
    let [one, two, _] = cluster(10);
    let accept = |channel| {
        Acceptor::new(two.with_secret(20).identity, one.hello.join_request(), channel).map(drop)
    };
    assert_eq!(accept(Channel::Plaintext), Err(HandshakeError::Unauthenticated));
    assert_eq!(accept(Channel::Authenticated), Ok(()));
}

#[test]
fn a_node_that_cannot_store_its_peers_still_connects_and_refuses_plaintext() {
    let [one, two, _] = cluster(10);
    let nodes = [one.with_secret(20), two.with_secret(21)];
    assert_eq!(nodes[0].dial(&nodes[1]), [Err(HandshakeError::Pending); 2]);
    nodes.iter().for_each(|node| node.identity.peers_stored(None));
    assert_eq!(nodes[0].dial(&nodes[1]), OK);
    assert_eq!(nodes[1].verdict_on(&one), Err(HandshakeError::Unauthenticated));
    assert!(nodes[1].identity.unstored_peers().is_some());
}
