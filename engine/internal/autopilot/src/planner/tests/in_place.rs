//! The planning of splits in place.

use super::{MIB, enabled, node};
use crate::planner::{GroupState, Observation, Status, plan};
use crate::record::{Record, Split};
use crate::testing::Interval;

/// Groups from 2 to `last` that are too large, and have just changed.
fn cluster(nodes: u64, last: u64) -> Observation<Interval<true>> {
    let group = |id| GroupState {
        id,
        has_leader: true,
        voters: vec![1, 2, 3],
        bytes: 2000 * MIB + id,
        keys: Interval(id * 10..id * 10 + 10),
        ..GroupState::default()
    };
    let nodes = (1..=nodes).map(|id| node(id, None)).collect();
    Observation {
        nodes,
        groups: (2..=last).map(group).collect(),
        initial_groups: last,
        replicas: 1,
    }
}

fn splits(observation: &Observation<Interval<true>>, record: &Record) -> Vec<(u64, u64)> {
    plan(observation, record, 16).splits.iter().map(|split| (split.parent, split.child)).collect()
}

#[test]
fn large_groups_split_together_while_a_majority_works() {
    for status in [Status::Up, Status::Absent, Status::Dead] {
        let mut observation = cluster(3, 3);
        observation.nodes[2].status = status;
        assert_eq!(splits(&observation, &enabled()), [(3, 4), (2, 5)]);
        observation.groups[1].broken = vec![2, 3];
        assert_eq!(splits(&observation, &enabled()), [(2, 4)]);
    }
    assert_eq!(splits(&cluster(3, 20), &enabled()).len(), 8);
    assert_eq!(splits(&cluster(3, 20), &Record { holds: 1, ..enabled() }), []);
}

#[test]
fn running_and_deferred_splits_hold_up_no_others() {
    let mut observation = cluster(3, 4);
    observation.groups[2].is_split_deferred = true;
    let running = vec![Split::new(3, 9, Vec::new(), vec![1, 2, 3])];
    let record = Record { splits: running, last_number: 9, ..enabled() };
    assert_eq!(splits(&observation, &record), [(2, 10)]);
}

#[test]
fn a_split_comes_after_a_repair_and_before_balancing() {
    for (status, moves_and_splits) in [(Status::Up, (0, 4)), (Status::Dead, (4, 0))] {
        let mut observation = cluster(4, 5);
        observation.nodes[0].status = status;
        let plan = plan(&observation, &enabled(), 16);
        assert_eq!((plan.moves.len(), plan.splits.len()), moves_and_splits);
    }
}
