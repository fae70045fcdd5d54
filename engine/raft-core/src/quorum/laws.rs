//! Property tests that compare the quorum code with the definitions, on random configurations.

use alloc::vec::Vec;

use super::{Members, Tally, Votes};
use crate::conf_change::{ConfChange, ConfState, ConfStep, Transition};
use crate::ids::NodeId;
use crate::rng::Rng;

/// The highest node ID, small enough for a set of nodes to fit in a byte.
const NODES: u64 = 7;
const RUNS: usize = 3000;

/// A set of nodes: bit `n - 1` is node `n`.
type Set = u8;
const ALL: Set = (1 << NODES) - 1;

fn bit(id: NodeId) -> Set {
    1 << (id.0 - 1)
}

/// Whether `set` has a majority of the voters; if joint, of both voter lists (thesis 4.3).
fn is_quorum(conf: &ConfState, set: Set) -> bool {
    let half = |voters: &Vec<NodeId>| {
        let inside = voters.iter().filter(|id| set & bit(**id) != 0).count();
        voters.is_empty() || 2 * inside > voters.len()
    };
    half(&conf.voters) && half(&conf.voters_outgoing)
}

fn nodes(rng: &mut Rng, among: Set) -> Vec<NodeId> {
    let drawn = rng.below(u64::from(ALL) + 1) as Set & among;
    (1..=NODES).map(NodeId).filter(|id| drawn & bit(*id) != 0).collect()
}

/// A random configuration with at least one voter. It may be joint and may have learners.
fn conf(rng: &mut Rng) -> ConfState {
    loop {
        let voters = nodes(rng, ALL);
        let voters_outgoing = if rng.below(2) == 0 { nodes(rng, ALL) } else { Vec::new() };
        let set = |list: &[NodeId]| list.iter().fold(0, |set, id| set | bit(*id));
        let (new, old) = (set(&voters), set(&voters_outgoing));
        let learners = nodes(rng, ALL & !new & !old);
        let learners_next = nodes(rng, old & !new);
        let conf =
            ConfState { voters, voters_outgoing, learners, learners_next, auto_leave: false };
        if conf.is_valid() && !conf.voters.is_empty() {
            return conf;
        }
    }
}

/// Applies a random membership change. Returns `None` if the change is invalid.
fn change(rng: &mut Rng, conf: &ConfState, transition: Transition) -> Option<ConfState> {
    let step = |id| match rng.below(8) {
        0 | 1 => Some(ConfStep::AddVoter(id)),
        2 => Some(ConfStep::AddLearner(id)),
        3 | 4 => Some(ConfStep::Remove(id)),
        _ => None,
    };
    let steps = (1..=NODES).map(NodeId).filter_map(step).collect();
    conf.apply_change(&ConfChange::Steps { steps, transition }).ok()
}

/// Asserts that every quorum of `one` intersects every quorum of `other`.
fn assert_quorums_intersect(one: &ConfState, other: &ConfState) {
    for set in 0..=ALL {
        let disjoint = is_quorum(one, set) && is_quorum(other, ALL & !set);
        assert!(!disjoint, "{set:#b} decides in {one:?}, and without it {other:?} decides");
    }
}

#[test]
fn quorum_value_matches_its_definition() {
    let mut rng = Rng::new(1, 1);
    for _ in 0..RUNS {
        let conf = conf(&mut rng);
        let members = Members::new(&conf);
        let values: Vec<u64> = members.ids().map(|_| rng.below(6)).collect();
        let at_least = |v| {
            let has = |(id, value): (NodeId, &u64)| if *value >= v { bit(id) } else { 0 };
            members.ids().zip(&values).map(has).fold(0, |set, bit| set | bit)
        };
        let expected = (0..6).rev().find(|v| is_quorum(&conf, at_least(*v)));
        let quorum_value = members.quorum_value(|p| values[p]);
        assert_eq!(Some(quorum_value), expected, "{values:?} in {conf:?}");
    }
}

#[test]
fn an_election_is_won_with_a_quorum_and_lost_when_none_is_possible() {
    let mut rng = Rng::new(2, 1);
    let mut seen = [0; 3];
    for _ in 0..RUNS {
        let conf = conf(&mut rng);
        let members = Members::new(&conf);
        let mut votes = Votes::default();
        votes.start(members.len());
        let (mut granted, mut open) = (0, ALL);
        for (position, id) in members.ids().enumerate() {
            match rng.below(3) {
                0 => votes.record(position, false),
                1 => {
                    votes.record(position, true);
                    granted |= bit(id);
                }
                _ => continue,
            }
            open &= !bit(id);
        }
        let expected = if is_quorum(&conf, granted) {
            Tally::Won
        } else if is_quorum(&conf, granted | open) {
            Tally::Open
        } else {
            Tally::Lost
        };
        assert_eq!(votes.tally(&members), expected, "{granted:#b} {open:#b} in {conf:?}");
        seen[expected as usize] += 1;
    }
    assert!(seen.iter().all(|n| *n > RUNS / 20), "{seen:?}");
}

#[test]
fn learners_do_not_count_towards_a_quorum() {
    let mut rng = Rng::new(3, 1);
    for _ in 0..RUNS {
        let conf = conf(&mut rng);
        let without = ConfState { learners: Vec::new(), ..conf.clone() };
        let (members, voters) = (Members::new(&conf), Members::new(&without));
        let values: Vec<u64> = (0..NODES).map(|_| rng.below(9)).collect();
        let quorum_value = |m: &Members| m.quorum_value(|p| values[m.id(p).0 as usize - 1]);
        assert_eq!(quorum_value(&members), quorum_value(&voters), "{values:?} in {conf:?}");
    }
}

/// Quorum intersection within one configuration (thesis 3.4).
#[test]
fn quorums_of_one_configuration_intersect() {
    let mut rng = Rng::new(4, 1);
    for _ in 0..RUNS / 4 {
        let conf = conf(&mut rng);
        assert_quorums_intersect(&conf, &conf);
    }
}

/// This keeps a change safe while some servers use the old configuration and some the new one, both
/// with joint consensus (thesis 4.3) and for single-server changes (thesis 4.1).
#[test]
fn quorums_of_consecutive_configurations_intersect() {
    let mut rng = Rng::new(5, 1);
    let (mut joint, mut plain, mut disjoint) = (0, 0, 0);
    for _ in 0..RUNS {
        let before = ConfState::of_voters(conf(&mut rng).voters);
        let transition = if rng.below(2) == 0 { Transition::Auto } else { Transition::JointAuto };
        let Some(next) = change(&mut rng, &before, transition) else {
            continue;
        };
        assert_quorums_intersect(&before, &next);
        if next.is_joint() {
            let after = next.leave_joint();
            assert_quorums_intersect(&next, &after);
            joint += 1;
            // Quorums of the old and new configurations may be disjoint, hence the joint one.
            let intersects = |set| !(is_quorum(&before, set) && is_quorum(&after, ALL & !set));
            disjoint += usize::from(!(0..=ALL).all(intersects));
        } else {
            plain += 1;
        }
    }
    assert!(joint > 500 && plain > 50 && disjoint > 100, "{joint} {plain} {disjoint}");
}
