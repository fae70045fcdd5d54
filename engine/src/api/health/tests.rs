//! Assessments of made-up reports, as node 1 of nodes 1 to 4 sees them.

use raft_core::{LogId, Term};

use super::wire::{Details, ElectionState};
use super::*;
use crate::api::view::{GroupSpec, NodeSpec};

const GROUP: GroupId = GroupId(1);

fn view() -> NodeView {
    let peer_addr = ([127, 0, 0, 1], 1).into();
    let nodes = (1..=4).map(|id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None });
    let groups = vec![GroupSpec { id: GROUP, replicas: (1..=3).map(NodeId).collect() }];
    NodeView::new(NodeId(1), 0, nodes.collect(), groups, 1, None)
}

fn voter(node: u64, progress: Progress) -> Member {
    Member { node: NodeId(node), votes: [true, false], progress }
}

fn leading(term: u64, third: Member) -> Option<ReplicaState> {
    let members = vec![voter(1, Progress::Current), voter(2, Progress::Current), third];
    Some(ReplicaState::Leading { term, members })
}

/// The first nodes reply, each with its replica if it has one.
fn reports<const N: usize>(states: [Option<ReplicaState>; N]) -> HealthReports {
    let mut reports = HealthReports::default();
    for (node, state) in (1..).zip(states) {
        let replicas = state.map(|state| (GROUP, state)).into_iter().collect();
        let shard = ShardHealth { shards: 1, replicas, ..ShardHealth::default() };
        reports.shards.insert(NodeId(node), [(0, shard)].into());
    }
    reports
}

fn fault_of_3(reports: &HealthReports) -> Option<ReplicaFault> {
    reports.assess(&view()).groups.first()?.voter_faults.get(&NodeId(3)).copied()
}

const FOLLOWS: Option<ReplicaState> = Some(ReplicaState::Following);

#[test]
fn the_report_of_a_member_explains_its_fault() {
    let leaderless = Some(ReplicaState::Leaderless { epoch: 0, members: Vec::new() });
    for (progress, state, fault) in [
        (Progress::Current, FOLLOWS, None),
        // The leader may not have noticed yet that the node has restarted.
        (Progress::Current, None, Some(ReplicaFault::Missing)),
        (Progress::Current, leaderless, Some(ReplicaFault::Isolated)),
        (Progress::Silent, Some(ReplicaState::Stopped), Some(ReplicaFault::Stopped)),
        (Progress::Silent, FOLLOWS, Some(ReplicaFault::Isolated)),
        (Progress::Behind, FOLLOWS, Some(ReplicaFault::Behind)),
    ] {
        let reports = reports([leading(1, voter(3, progress)), FOLLOWS, state]);
        assert_eq!(fault_of_3(&reports), fault, "{progress:?}");
    }
}

#[test]
fn the_leader_decides_about_a_node_that_does_not_reply() {
    let fault = |progress| fault_of_3(&reports([leading(1, voter(3, progress)), FOLLOWS]));
    assert_eq!(fault(Progress::Current), None);
    assert_eq!(fault(Progress::Silent), Some(ReplicaFault::Unreachable));
}

#[test]
fn a_deposed_leader_and_a_new_learner_do_not_make_a_group_under_replicated() {
    let learner = Member { votes: [false; 2], ..voter(3, Progress::Behind) };
    let states = [leading(1, voter(3, Progress::Silent)), leading(2, learner), FOLLOWS];
    let group = reports(states).assess(&view()).groups.remove(0);
    assert_eq!((group.leader, group.voter_faults.len()), (Some(NodeId(2)), 0));
    assert_eq!(group.learner_faults[&NodeId(3)], ReplicaFault::Behind);
}

#[test]
fn a_joint_configuration_needs_both_majorities() {
    let mut members: Vec<_> = (1..=3).map(|node| voter(node, Progress::Current)).collect();
    members[0].votes[1] = true;
    members.push(Member { votes: [false, true], ..voter(4, Progress::Silent) });
    let states = [Some(ReplicaState::Leading { term: 1, members }), FOLLOWS, FOLLOWS];
    assert!(!reports(states).assess(&view()).groups[0].has_quorum);
}

#[test]
fn a_group_without_a_reporting_leader_is_listed() {
    let (view, mut reports) = (view(), reports([FOLLOWS]));
    let group = reports.assess(&view).groups.remove(0);
    assert_eq!((group.leader, group.has_quorum, group.voter_faults.len()), (None, false, 2));
    view.note_leader(GROUP, Some(NodeId(2)));
    assert_eq!(reports.assess(&view).groups, [group], "the local view does not count");
    let own = reports.shards.get_mut(&NodeId(1)).unwrap().get_mut(&0).unwrap();
    own.replicas[0].1 = ReplicaState::Stopped;
    assert_eq!(reports.assess(&view).groups[0].voter_faults[&NodeId(1)], ReplicaFault::Stopped);
}

fn details(reports: &mut HealthReports, node: u64) -> &mut Details {
    &mut reports.shards.get_mut(&NodeId(node)).unwrap().get_mut(&0).unwrap().details
}

#[test]
fn failed_snapshots_are_faults_that_keep_the_quorum() {
    let mut reports = reports([leading(1, voter(3, Progress::Behind)), FOLLOWS, FOLLOWS]);
    for node in 1..=3 {
        details(&mut reports, node).failing_snapshots.insert(GROUP);
    }
    let group = reports.assess(&view()).groups.remove(0);
    let failed = ReplicaFault::SnapshotFailed;
    assert!(group.has_quorum);
    assert!(group.voter_faults.into_values().eq([failed, failed, ReplicaFault::Behind]));
}

#[test]
fn a_voter_that_may_not_vote_for_the_best_log_is_not_part_of_a_quorum() {
    let (empty, entry) = (LogId::default(), LogId::new(Term(2), Index(5)));
    let after_term = |term| VoteRule::AtLeast(LogId::end_of(Term(term)));
    // The log of node 1 if it reports that, and the rule of node 2. Node 3 is down.
    for (log, rule, has_quorum) in [
        (Some(empty), VoteRule::EmptyLog, true),
        (Some(entry), VoteRule::EmptyLog, false),
        (None, VoteRule::EmptyLog, false),
        (Some(entry), after_term(1), true),
        (Some(entry), after_term(2), false),
        (None, after_term(2), true),
        (Some(empty), VoteRule::Nobody, false),
    ] {
        let mut reports = reports([FOLLOWS, FOLLOWS]);
        let first = log.map(|last| (GROUP, ElectionState { last, rule: VoteRule::AtLeast(last) }));
        details(&mut reports, 1).elections.extend(first);
        details(&mut reports, 2).elections.insert(GROUP, ElectionState { last: empty, rule });
        let group = reports.assess(&view()).groups.remove(0);
        let fault = group.voter_faults.get(&NodeId(2)).copied();
        let expected = (has_quorum, (!has_quorum).then_some(ReplicaFault::CannotVote));
        assert_eq!((group.has_quorum, fault), expected, "{log:?}, {rule:?}");
    }
}
