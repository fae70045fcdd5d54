mod in_place;
mod scale;

use super::*;
use crate::backoff::Backoffs;
use crate::host::Cluster;
use crate::observer::Observer;
use crate::record::{Policy, Reason, Reshard};
use crate::testing::Interval;

type GroupState = super::GroupState<Interval>;
type Observation = super::Observation<Interval>;

const MIB: u64 = 1 << 20;

fn node(id: u64, zone: Option<&str>) -> NodeState {
    NodeState { id, status: Status::Up, zone: zone.map(Into::into), cores: 1, memory_limit: 0 }
}

/// A healthy group with ten keys.
fn group(id: u64, voters: &[u64], bytes: u64) -> GroupState {
    GroupState {
        id,
        has_leader: true,
        voters: voters.to_vec(),
        bytes,
        ops_per_second: Some(0),
        keys: Interval(id * 10..id * 10 + 10),
        quiet_ms: u64::MAX,
        ..GroupState::default()
    }
}

/// Nodes without zones, and groups of 100 MiB on the first three.
fn cluster(nodes: u64, groups: u64) -> Observation {
    Observation {
        nodes: (1..=nodes).map(|id| node(id, None)).collect(),
        groups: (1..=groups).map(|id| group(id, &[1, 2, 3], 100 * MIB)).collect(),
        initial_groups: groups,
        replicas: 3.min(nodes as usize),
    }
}

fn enabled() -> Record {
    Record { enabled: true, ..Record::default() }
}

fn moves(observation: &Observation, record: &Record) -> Vec<String> {
    let moves = plan(observation, record, usize::MAX).moves;
    moves.iter().map(|(id, change)| format!("{id}: {change}")).collect()
}

/// Carries out plans until one is empty, and returns their moves with the sizes of the groups.
fn settle(observation: &mut Observation, record: &mut Record, limit: usize) -> Vec<(Move, u64)> {
    let mut done = Vec::new();
    for _ in 0..1000 {
        let plan = plan(observation, record, limit);
        let was_balancing = std::mem::replace(&mut record.is_balancing, plan.is_balancing);
        if plan.moves.is_empty() && !was_balancing {
            return done;
        }
        for (id, change) in plan.moves {
            let group = &mut observation.groups[id as usize - 1];
            let voters = change
                .goal()
                .voters(&Vec::from_iter(group.voters.iter().copied().map(engine::NodeId)));
            assert_eq!(voters.len(), group.voters.len(), "group {id}: {change}");
            group.voters = voters.into_iter().map(|node| node.0).collect();
            done.push((change, group.bytes));
        }
    }
    panic!("the planner does not settle");
}

#[test]
fn nothing_starts_while_it_is_off_or_held() {
    let observation = cluster(4, 8);
    assert_eq!(moves(&observation, &enabled()).len(), 6);
    assert!(moves(&observation, &Record::default()).is_empty());
    assert!(moves(&observation, &Record { holds: 1, ..enabled() }).is_empty());
    let paused = Record { paused_by: Some("a restore".into()), ..enabled() };
    assert!(moves(&observation, &paused).is_empty());
}

#[test]
fn an_absent_node_is_replaced_only_after_its_grace_period() {
    let mut observation = cluster(4, 1);
    observation.nodes[0].status = Status::Absent;
    assert!(moves(&observation, &enabled()).is_empty());
    observation.nodes[0].status = Status::Dead;
    let wanted = "1: move the replica from node 1 to node 4 (dead node)";
    assert_eq!(moves(&observation, &enabled()), [wanted]);
}

#[test]
fn a_group_with_too_few_voters_is_refilled_or_reported() {
    let mut observation = cluster(3, 2);
    observation.groups[1].voters = vec![1, 2];
    assert_eq!(moves(&observation, &enabled()), ["2: add a replica on node 3 (too few voters)"]);
    observation.groups[1].quiet_ms = 0;
    assert!(moves(&observation, &enabled()).is_empty());
    observation.nodes[2].status = Status::Draining;
    let plan = plan(&observation, &enabled(), usize::MAX);
    assert!(plan.moves.is_empty() && plan.warnings[0].contains("too few voters"), "{plan:?}");
}

#[test]
fn draining_and_full_nodes_get_no_replicas() {
    for (status, memory_limit) in [(Status::Draining, 0), (Status::Up, 100 * MIB)] {
        let mut observation = cluster(4, 8);
        (observation.nodes[3].status, observation.nodes[3].memory_limit) = (status, memory_limit);
        assert!(moves(&observation, &enabled()).is_empty());
        observation.nodes[0].status = Status::Dead;
        let plan = plan(&observation, &enabled(), usize::MAX);
        assert!(plan.moves.is_empty() && plan.warnings[0].contains("add a node"), "{plan:?}");
    }
}

#[test]
fn it_pauses_when_over_a_third_of_the_nodes_are_missing_unless_they_share_a_zone() {
    let mut observation = cluster(5, 2);
    observation.groups[1].voters = vec![2, 3, 4];
    [0, 3].into_iter().for_each(|index| observation.nodes[index].status = Status::Dead);
    let paused = plan(&observation, &enabled(), usize::MAX);
    assert!(paused.moves.is_empty() && paused.warnings[0].starts_with("paused: 2 of 5 nodes"));
    for (node, zone) in observation.nodes.iter_mut().zip(["a", "b", "c", "a", "b"]) {
        node.zone = Some(zone.into());
    }
    assert_eq!(moves(&observation, &enabled()).len(), 2);
}

#[test]
fn a_group_without_a_working_majority_is_left_alone() {
    let mut observation = cluster(4, 2);
    observation.nodes[0].status = Status::Dead;
    (observation.groups[0].has_leader, observation.groups[1].broken) = (false, vec![2]);
    let plan = plan(&observation, &enabled(), usize::MAX);
    assert_eq!((plan.moves.len(), plan.warnings.len()), (0, 2), "{plan:?}");
}

#[test]
fn broken_and_stray_replicas_are_handled_once_they_have_lasted() {
    let mut observation = cluster(3, 2);
    (observation.groups[0].broken, observation.groups[1].strays) = (vec![3], vec![4]);
    let wanted = [
        "1: rebuild the replica on node 3 (stopped or missing replica)",
        "2: remove the replica on node 4 (left by an interrupted change)",
    ];
    assert_eq!(moves(&observation, &enabled()), wanted);
    observation.groups.iter_mut().for_each(|group| group.quiet_ms = SETTLE_MS - 1);
    assert!(moves(&observation, &enabled()).is_empty());
}

#[test]
fn a_move_whose_target_fails_is_reversed_even_while_it_is_off() {
    let mut observation = cluster(4, 1);
    observation.nodes[3].status = Status::Absent;
    let change = Move::new(Some(4), [1].into(), 3, Reason::Balance);
    let record = Record { moves: [(1, change)].into(), ..Record::default() };
    assert_eq!(
        moves(&observation, &record),
        ["1: move the replica from node 4 to node 1 (balance)"]
    );
}

#[test]
fn a_target_that_has_left_the_cluster_is_observed_as_absent() {
    let change = Move::new(Some(4), [1].into(), 3, Reason::DeadNode);
    let record = Record { moves: [(1, change)].into(), ..enabled() };
    let facts = Cluster { home: None, initial_groups: 1, replicas: 3 };
    let nodes =
        Observer::<Interval>::default().observe(std::iter::empty(), &record, &facts, 0).nodes;
    assert!(matches!(nodes[..], [NodeState { id: 4, status: Status::Absent, .. }]), "{nodes:?}");
}

#[test]
fn a_target_that_keeps_failing_waits_longer_each_time() {
    let change = Move::new(Some(4), [1].into(), 3, Reason::Balance);
    let moving = Record { moves: [(1, change)].into(), ..enabled() };
    let (mut backoffs, mut now_ms) = (Backoffs::default(), 0);
    for wait_ms in [5000, 10_000, 20_000] {
        let mut is_filled = |status, record: &Record, now_ms| {
            let mut observation = cluster(4, 8);
            observation.nodes[3].status = status;
            backoffs.apply(&mut observation, record, now_ms);
            !moves(&observation, &enabled()).is_empty()
        };
        assert!(!is_filled(Status::Draining, &moving, now_ms));
        now_ms += wait_ms;
        assert!(!is_filled(Status::Up, &enabled(), now_ms - 1));
        assert!(is_filled(Status::Up, &enabled(), now_ms));
    }
}

#[test]
fn balancing_starts_at_the_tolerance_and_stops_at_half_of_it() {
    let with_counts = |first: u64, second: u64| {
        let groups = (1..=first + second).map(|id| group(id, &[1 + u64::from(id > first)], MIB));
        Observation { groups: groups.collect(), replicas: 1, ..cluster(2, 0) }
    };
    assert_eq!(settle(&mut with_counts(119, 100), &mut enabled(), 2).len(), 0);
    // 115 is within 10% of 106.
    assert_eq!(settle(&mut with_counts(121, 100), &mut enabled(), 2).len(), 6);
    // Moving the odd group would only turn the difference around.
    assert_eq!(settle(&mut with_counts(2, 1), &mut enabled(), 2).len(), 0);
}

#[test]
fn large_and_hot_groups_are_split_after_the_cooldown() {
    let proposal = |change: fn(&mut GroupState), record: &Record| {
        let mut observation = cluster(3, 8);
        change(&mut observation.groups[4]);
        plan(&observation, record, usize::MAX).reshard
    };
    let split = |number| Some(Proposal::Split { from: 5, number });
    let large = |group: &mut GroupState| group.bytes = 1025 * MIB;
    assert_eq!(proposal(|_| {}, &enabled()), None);
    assert_eq!(proposal(large, &enabled()), split(9));
    assert_eq!(proposal(large, &Record { last_number: 20, ..enabled() }), split(21));
    assert_eq!(proposal(|group| group.ops_per_second = Some(200_001), &enabled()), split(9));
    assert_eq!(proposal(|g| (g.bytes, g.quiet_ms) = (1025 * MIB, 599_999), &enabled()), None);
    let one_key = |group: &mut GroupState| {
        (group.bytes, group.keys) = (1025 * MIB, Interval(50..51));
    };
    assert_eq!(proposal(one_key, &enabled()), None);
    let reshard = Some(Reshard { from: 2, to: 3, split: None });
    assert_eq!(proposal(large, &Record { reshard, ..enabled() }), None);
}

#[test]
fn small_groups_are_merged_unless_the_cores_need_them() {
    let proposal = |groups: u64, change: fn(&mut Observation), min_groups: u64| {
        let mut observation = cluster(3, groups);
        (observation.groups[0].bytes, observation.groups[1].bytes) = (0, MIB);
        change(&mut observation);
        let record = Record { policy: Policy { min_groups, ..Policy::default() }, ..enabled() };
        plan(&observation, &record, usize::MAX).reshard
    };
    let merge = Some(Proposal::Merge { from: 2, to: 1 });
    assert_eq!(proposal(7, |_| {}, 0), merge);
    assert_eq!(proposal(6, |_| {}, 0), None, "two groups per core remain");
    assert_eq!(proposal(3, |_| {}, 1), merge);
    assert_eq!(proposal(3, |cluster| cluster.nodes[2].cores = 2, 1), None, "the last of its core");
    assert_eq!(proposal(7, |cluster| cluster.groups[1].ops_per_second = Some(100_001), 0), None);
    assert_eq!(proposal(7, |cluster| cluster.groups[1].ops_per_second = None, 0), None);
}
