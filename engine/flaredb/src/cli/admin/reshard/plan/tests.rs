use engine::{ConfState, GroupReport, Index, Term};

use super::*;
use crate::kv::handoff::PartitionInfo;

fn range(first: u16, last: u16) -> SlotRange {
    SlotRange { first, last }
}

fn set(ranges: &[(u16, u16)]) -> SlotSet {
    ranges.iter().map(|(first, last)| range(*first, *last)).collect()
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Groups 1, 2, ... on nodes 1 to 3, with these leaders.
fn led_by(leaders: &[u64]) -> BTreeMap<GroupId, Seen> {
    let group = |(id, leader): (u64, &u64)| {
        let report = GroupReport {
            group: GroupId(id),
            leads: true,
            leader: Some(NodeId(*leader)),
            established: true,
            stopped: false,
            term: Term(1),
            commit: Index(1),
            applied: Index(1),
            last: Index(1),
            epoch: Index(0),
            conf: ConfState::of_voters(nodes(&[1, 2, 3])),
            peers: Vec::new(),
        };
        (GroupId(id), Seen { reports: [(NodeId(*leader), report)].into(), ..Seen::default() })
    };
    (1..).zip(leaders).map(group).collect()
}

/// The ownership of group 1, optionally with a job to a group for a range.
fn source(owned: &[(u16, u16)], job: Option<(u64, SlotRange)>, retiring: bool) -> Ownership {
    let outgoing = job.map(|(to, range)| OutgoingInfo {
        to,
        range,
        slots: range.into(),
        epoch: 1,
        released: false,
        throttled: false,
        copied_bytes: 0,
        percent: 0,
    });
    let partitions = vec![PartitionInfo { slots: set(owned), epoch: 0, keys: 0, bytes: 0 }];
    Ownership { group: 1, partitions, outgoing, retiring, ..Ownership::default() }
}

#[test]
fn ranges_are_parsed_and_bounded() {
    assert_eq!(parse_range("0-16383"), Ok(SlotRange::ALL));
    assert_eq!(parse_range("7"), Ok(range(7, 7)));
    for bad in ["", "-", "5-", "-5", "9-8", "0-16384", "1-2-3", "a-b", "70000"] {
        assert!(parse_range(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_split_halves_the_bytes() {
    let point = |owned: &[(u16, u16)], bytes: &[(u16, u64)]| {
        split_point(&set(owned), &bytes.iter().copied().collect())
    };
    assert_eq!(point(&[(0, 99)], &[(1, 10), (2, 10), (3, 10), (4, 10)]), Some(3));
    assert_eq!(point(&[(0, 99)], &[(97, 10), (98, 10), (99, 25)]), Some(99));
    assert_eq!(point(&[(0, 99)], &[(10, 5), (90, 5)]), Some(50), "ties halve the slots");
    assert_eq!(point(&[(0, 9)], &[(0, 1), (1, 1), (500, 99)]), Some(1), "only owned slots count");
}

#[test]
fn a_split_without_bytes_to_divide_halves_the_slots() {
    let empty = SlotBytes::new();
    assert_eq!(split_point(&set(&[(100, 199)]), &empty), Some(150));
    assert_eq!(split_point(&set(&[(0, 9), (500, 509)]), &empty), Some(500));
    assert_eq!(split_point(&set(&[(4, 5)]), &[(4, 1000)].into()), Some(5));
    assert_eq!(split_point(&set(&[(4, 4)]), &empty), None);
}

#[test]
fn a_split_leaves_slots_on_both_sides() {
    let owned = set(&[(10, 19), (30, 39)]);
    for slot in [None, Some(11), Some(30), Some(39)] {
        assert!(check_split(1, &owned, slot).is_ok(), "{slot:?}");
    }
    for slot in [0, 10, 25, 40, u16::MAX] {
        let checked = check_split(1, &owned, Some(slot));
        assert!(matches!(checked, Err(ReshardError::SplitPoint { .. })), "{slot}");
    }
    for owned in [set(&[]), set(&[(3, 3)])] {
        assert!(matches!(check_split(1, &owned, None), Err(ReshardError::TooFewSlots { .. })));
    }
}

#[test]
fn a_range_is_divided_among_its_owners() {
    let table = [(0, 9, 1), (10, 19, 2), (20, 29, 1), (30, SLOTS - 1, 3)]
        .map(|(first, last, group)| Assignment::new(range(first, last), group, 0));
    let expected = [(1, set(&[(5, 9), (20, 24)])), (2, set(&[(10, 19)]))];
    assert_eq!(owners_in(&table, range(5, 24)), expected.into());
}

#[test]
fn a_new_group_goes_to_the_core_with_the_fewest_groups() {
    let number =
        |initial, cores, used: &[u64]| new_number(initial, cores, &used.iter().copied().collect());
    assert_eq!(number(3, 1, &[1, 2, 3]), Some(4));
    assert_eq!(number(3, 1, &[3, 5]), Some(4), "initial numbers are not reused, others are");
    assert_eq!(number(4, 2, &[1, 2, 3]), Some(6));
    assert_eq!(number(4, 4, &[1, 2, 4]), Some(7));
    let mut all: BTreeSet<u64> = (1..=GROUP_NUMBER_MAX).collect();
    assert_eq!(new_number(3, 2, &all), None);
    all.pop_last();
    assert_eq!(new_number(3, 2, &all), Some(GROUP_NUMBER_MAX));
}

#[test]
fn the_first_leader_is_the_least_busy_voter() {
    let voters = nodes(&[1, 2, 3]);
    let mut seen = led_by(&[1, 3, 2, 3]);
    assert_eq!(first_leader(&seen, GroupId(5), &voters, 1), Some(NodeId(1)));
    assert_eq!(first_leader(&seen, GroupId(5), &voters, 2), Some(NodeId(3)), "counted per core");
    seen.values_mut().for_each(|seen| seen.draining = nodes(&[1]));
    assert_eq!(first_leader(&seen, GroupId(5), &voters, 1), Some(NodeId(2)));
}

#[test]
fn a_new_group_needs_its_voters_and_a_view_of_all_groups() {
    let missing = |down: &[u64]| {
        let down: Vec<NodeId> = nodes(down).into_iter().collect();
        missing_node(&led_by(&[1]), &nodes(&[1, 2, 3]), &down)
    };
    assert_eq!((missing(&[]), missing(&[4, 5])), (None, None));
    assert_eq!((missing(&[3, 4]), missing(&[4, 5, 6])), (Some(NodeId(3)), Some(NodeId(4))));
}

#[test]
fn the_moved_bytes_must_fit_beside_the_existing_ones() {
    let fits = |limit: u64, needed| {
        let info = format!("maxmemory_policy:x\r\nused_memory_dataset:60\r\nmaxmemory:{limit}\r\n");
        Memory::parse(&info).unwrap().check(NodeId(1), needed).is_ok()
    };
    assert!(fits(100, 40) && !fits(100, 41));
    assert!(fits(0, u64::MAX), "no limit");
    assert!(fits(50, 0), "empty slots need no memory");
    assert_eq!(Memory::parse("used_memory:1\r\n"), None);
}

#[test]
fn the_state_of_a_job_follows_from_its_source() {
    let job = Job { from: GroupId(1), to: GroupId(2), range: range(5, 20), retire: false };
    let this = Some((2, job.range));
    assert!(matches!(job.state(&source(&[(0, 9)], None, false)), JobState::NotRunning));
    assert!(matches!(job.state(&source(&[(0, 9)], this, false)), JobState::Running(_)));
    assert!(matches!(job.state(&source(&[(0, 4)], this, false)), JobState::Running(_)));
    assert!(matches!(job.state(&source(&[(0, 4)], None, false)), JobState::Done));
    let other = Some((3, range(0, 1)));
    assert!(matches!(job.state(&source(&[(0, 4)], other, false)), JobState::Done));
    let blocked = job.check(&source(&[(0, 9)], other, false));
    assert!(matches!(blocked, Err(ReshardError::Sending { group: 1, to: 3 })));

    let merge = Job { range: SlotRange::ALL, retire: true, ..job };
    assert!(matches!(merge.state(&source(&[], None, false)), JobState::NotRunning));
    assert!(matches!(merge.state(&source(&[], None, true)), JobState::Done));
}

#[test]
fn a_split_is_told_apart_from_moves_and_merges() {
    let split = |to, range, retiring| {
        running_split(&source(&[(0, 99)], Some((to, range)), retiring), 3).is_some()
    };
    assert!(split(4, split_range(50), false));
    assert!(!split(3, split_range(50), false));
    assert!(!split(4, range(50, 99), false));
    assert!(!split(4, SlotRange::ALL, true));
}
