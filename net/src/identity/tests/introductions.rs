//! Founder 1 has lost its disk. Node 4 has joined later, and is not in its configuration.

use super::*;

fn start(run: (u64, u64, u64), state: IdentityState, runs: Runs, has_secret: bool) -> Node {
    let node = Node::start_as(run, state, runs, |settings| {
        let settings = settings.checks_addresses(true).peer_addr(([10, 0, 0, 4], 7100).into());
        match has_secret {
            true => settings.authenticates(PlaintextPolicy::UntilAuthenticated, <_>::default()),
            false => settings,
        }
    });
    Node { has_secret, ..node }
}

fn emptied(node: u64, state: IdentityState, has_secret: bool) -> Node {
    start((node, 3, 20 + node), state, Runs::default(), has_secret)
}

/// Node 4 has met the run `met` of the founder, or none if that is zero.
fn later_node(met: u64, has_secret: bool) -> Node {
    let state = IdentityState { joins: true, groups: None, ..cluster(10)[0].identity.state() };
    let runs = Runs { own: Vec::new(), seen: [(1, met)].into() };
    start((4, 4, 14), state, runs, has_secret)
}

/// The first founder reaches the later node only once it has an address for it.
fn run_with(founders: &[&Node], later: &Node) {
    let all = [founders, &[later][..]].concat();
    for second in 0..4 {
        let has_address = founders[0].identity.introduced_addr(NodeId(4)).is_some();
        let reached = if has_address { &all[..] } else { founders };
        let lists =
            [(&founders[..1], reached), (&founders[1..], founders), (&[later][..], &all[..])];
        run(&lists, second..second + 1);
    }
}

#[test]
fn a_founder_joins_only_a_caller_that_has_the_secret_and_remembers_it() {
    for (met, has_secret, joins) in [(10, true, true), (10, false, false), (0, true, false)] {
        let founder = emptied(1, IdentityState::empty(GROUPS).without_groups(), has_secret);
        let later = later_node(met, has_secret);
        run_with(&[&founder], &later);
        assert_eq!(founder.uuid(), later.uuid().filter(|_| joins));
        assert_eq!(founder.identity.introduced_members().len(), usize::from(joins));
    }
}

#[test]
fn a_founder_does_not_join_an_unlisted_member_with_its_replicas() {
    for count in [1, 2] {
        let founders = [1, 2].map(|node| emptied(node, IdentityState::empty(GROUPS), true));
        run_with(&Vec::from_iter(&founders[..count]), &later_node(10, true));
        assert!(founders[0].identity.state().needs_restart());
        assert_eq!(founders.map(|founder| founder.uuid()), [None; 2]);
    }
}

#[test]
fn nor_does_it_join_a_founder_that_has_rejoined_without_them() {
    let rejoined = emptied(1, IdentityState::empty(GROUPS).without_groups(), true);
    run_with(&[&rejoined], &later_node(10, true));
    assert!(rejoined.uuid().is_some());
    let second = emptied(2, IdentityState::empty(GROUPS), true);
    let both = [&rejoined, &second];
    run(&[(&both, &both)], 4..8);
    assert!(second.identity.state().needs_restart());
}
