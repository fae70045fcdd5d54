//! Splits in memory. Each hazard runs without and with its planted bug.

use raft_core::{ConfChange, Index, LogId, NodeId, Term};

use super::split_cluster::{CHILD, Nodes, PARENT, VOTERS};
use super::split_requests::SplitRequests;
use crate::api::admin::AdminOp;
use crate::api::cut::{Cut, CutError, ReplicaReport, address_on};
use crate::api::request::{Op, RequestError};
use crate::api::seeding::{SeedingOp, SeedingRequest};
use crate::api::sessions::Sessions;
use crate::api::sessions::client::SessionClient;
use crate::api::splits::request::SplitOp;
use crate::plant::Plant;
use crate::plant_switch;

/// Far less than an election timeout.
const BRIEFLY: u64 = 15;
/// Enough for elections, and for a child to give up on its part.
const LONG: u64 = 3000;

fn reserve(nodes: &mut Nodes, voters: &[NodeId], letter: &'static str) -> SplitRequests {
    let split = SplitRequests::new(PARENT, CHILD, voters, letter.into());
    for voter in voters {
        nodes.call(voter.0, |view| split.reserve(view)).unwrap();
    }
    split
}

fn propose(nodes: &mut Nodes, split: &SplitRequests) -> bool {
    SplitRequests::verdict(&nodes.call(1, |view| split.propose(view)).unwrap()).unwrap()
}

fn split_at_c(nodes: &mut Nodes) -> SplitRequests {
    let split = reserve(nodes, &VOTERS, "c");
    assert!(propose(nodes, &split));
    nodes.pass(BRIEFLY);
    split
}

/// Checks whether node 1 holds back membership changes, and the snapshot that is due.
#[track_caller]
fn assert_parent_waits(nodes: &mut Nodes, must_wait: bool) {
    let change = nodes.admin(1, AdminOp::Change { change: ConfChange::Leave, epoch: None });
    assert_eq!(matches!(change, Err(RequestError::Busy { .. })), must_wait);
    assert_eq!(
        nodes.shard(1, PARENT).ctx.replicas.get_mut(PARENT).unwrap().snapshot == Index(0),
        must_wait
    );
}

/// Takes two snapshots of the parent on each node, which removes the split from its log.
fn compact_parent(nodes: &mut Nodes) {
    for text in ["x", "y"] {
        nodes.write(PARENT, text);
        nodes.pass(LONG);
        (1..=3).for_each(|node| nodes.shard(node, PARENT).snapshots.want(PARENT));
        nodes.pass(BRIEFLY);
    }
}

#[track_caller]
fn holds_unless(plant: Plant, scenario: impl Fn(&mut Nodes) -> bool) {
    assert!(scenario(&mut Nodes::new()));
    plant_switch::set(Some(plant));
    let is_missed = scenario(&mut Nodes::new());
    plant_switch::clear();
    assert!(!is_missed, "{plant:?} was not detected");
}

#[test]
fn both_halves_take_writes_without_a_copy_or_a_timeout() {
    let mut nodes = Nodes::new();
    let split = split_at_c(&mut nodes);
    assert!(nodes.shard(1, CHILD).ctx.replicas.get_mut(CHILD).unwrap().leading);
    nodes.write(PARENT, "c");
    nodes.write(CHILD, "e");
    assert!(propose(&mut nodes, &split), "a repetition gets the verdict, and has no effect");
    nodes.restart();
    nodes.pass(LONG);
    assert_eq!(nodes.texts(PARENT), ["abc"; 3]);
    assert_eq!(nodes.texts(CHILD), ["cde"; 3]);
    assert!(nodes.copies().is_empty());
}

#[test]
fn a_write_waits_for_the_child_for_less_than_four_round_trips() {
    const LATENCY: u64 = 15;
    for down in [&[][..], &[(3, PARENT), (3, CHILD)]] {
        let mut nodes = Nodes::new();
        nodes.lose_messages_to(down);
        nodes.set_latency(LATENCY);
        let split = reserve(&mut nodes, &VOTERS, "c");
        assert!(propose(&mut nodes, &split));
        let split_at = nodes.now();
        nodes.write(CHILD, "e");
        let ticks = nodes.now() - split_at;
        assert!(ticks < 4 * 2 * LATENCY, "{ticks} ticks");
    }
}

#[test]
fn a_parent_waits_until_a_majority_of_the_child_has_its_state() {
    // In the second case, the parent's leader has no child.
    for reserved in [[1, 2], [2, 3]] {
        let mut nodes = Nodes::new();
        let split = SplitRequests::new(PARENT, CHILD, &VOTERS, "c".into());
        for node in reserved {
            nodes.call(node, |view| split.reserve(view)).unwrap();
        }
        nodes.lose_messages_to(&[(1, CHILD), (2, CHILD), (3, CHILD)]);
        assert!(propose(&mut nodes, &split));
        nodes.shard(1, PARENT).snapshots.want(PARENT);
        for must_wait in [true, false] {
            nodes.pass(LONG);
            assert_parent_waits(&mut nodes, must_wait);
            nodes.lose_messages_to(&[]);
        }
    }
}

/// Reserves the child on nodes 1 and 2, which invite node 3.
fn reserve_without_third(nodes: &mut Nodes) -> SplitRequests {
    nodes.connect_for_repair();
    let split = SplitRequests::new(PARENT, CHILD, &VOTERS, "c".into());
    for node in 1..=2 {
        nodes.call(node, |view| split.reserve(view)).unwrap();
        nodes.call(node, |view| split.invite(&VOTERS[2..], view)).unwrap();
    }
    split
}

#[test]
fn an_invited_voter_adopts_its_own_part_if_no_other_node_has_the_state() {
    let mut nodes = Nodes::new();
    nodes.lose_offers_on(&[1, 2]);
    let split = reserve_without_third(&mut nodes);
    assert!(propose(&mut nodes, &split));
    nodes.pass(BRIEFLY);
    assert_eq!(nodes.texts(CHILD), ["-"; 3]);
    nodes.pass(LONG);
    assert_eq!(nodes.texts(CHILD), ["cd"; 3]);
}

#[test]
fn an_invited_voter_cancels_an_abandoned_reservation_too() {
    let mut nodes = Nodes::new();
    reserve_without_third(&mut nodes);
    for is_reserved in [true, false] {
        nodes.pass(if is_reserved { LONG / 3 } else { 3 * LONG });
        assert_eq!(nodes.shard(3, CHILD).ctx.replicas.get_mut(CHILD).is_some(), is_reserved);
    }
}

#[test]
fn a_hold_outlasts_compaction_and_a_restart() {
    // The parent then compacts its log during a handover, as it does on disk.
    plant_switch::set(Some(Plant::SnapshotBeforeHandover));
    let holds = |nodes: &mut Nodes| {
        nodes.pass(LONG);
        [1, 2, 3].map(|node| {
            let shard = nodes.shard(node, PARENT);
            shard.handovers.has_dependent_child(&shard.membership, PARENT)
        })
    };
    let mut nodes = Nodes::new();
    nodes.lose_messages_to(&[(1, CHILD), (2, CHILD), (3, CHILD)]);
    split_at_c(&mut nodes);
    compact_parent(&mut nodes);
    nodes.restart();
    assert_eq!(holds(&mut nodes), [true; 3]);
    nodes.lose_messages_to(&[]);
    assert_eq!(holds(&mut nodes), [false; 3]);

    nodes.restart_without_child();
    assert_eq!(holds(&mut nodes), [false; 3], "a restored parent waits for no child");
    let op = SeedingOp::Split(SplitOp::Confirm { split: Index(9), fingerprint: 77 });
    let request = SeedingRequest { node: NodeId(2), group: CHILD, op }.encode();
    let reply = nodes.call(2, |view| (address_on(NodeId(2), CHILD, view), Op::Write(request)));
    assert_eq!(reply.unwrap()[..], [3, 2, 0, 0, 0, 0, 0, 0, 0]);
    plant_switch::clear();
}

#[test]
fn a_corrupt_child_does_not_hold_up_its_parent() {
    let mut nodes = Nodes::new();
    let split = reserve(&mut nodes, &VOTERS, "c");
    nodes.corrupt_child(1);
    assert!(propose(&mut nodes, &split));
    nodes.shard(1, PARENT).snapshots.want(PARENT);
    nodes.pass(LONG);
    assert_eq!(nodes.texts(CHILD), ["-", "cd", "cd"]);
    assert_parent_waits(&mut nodes, false);
}

#[test]
fn an_abandoned_reservation_is_cancelled() {
    for restarts in [false, true] {
        let mut nodes = Nodes::new();
        let split = reserve(&mut nodes, &VOTERS, "c");
        if restarts {
            nodes.restart();
        }
        nodes.pass(3 * LONG);
        for node in 1..=3 {
            let shard = nodes.shard(node, CHILD);
            assert!(shard.ctx.replicas.get(CHILD).is_none());
            assert!(
                shard.ctx.view.groups().iter().all(|spec| spec.id != CHILD),
                "a cut requires it"
            );
        }
        let leader = nodes.shard(1, PARENT).ctx.view.leader(PARENT).unwrap();
        let late = nodes.call(leader.0, |view| split.propose(view)).unwrap();
        assert_eq!(SplitRequests::verdict(&late), Some(false));
        assert_eq!(nodes.texts(PARENT), ["abcd"; 3]);
    }
}

#[test]
fn a_request_for_a_vote_waits_for_the_part() {
    let mut nodes = Nodes::new();
    nodes.lose_messages_to(&[(3, PARENT), (3, CHILD)]);
    nodes.lose_offers_on(&[2]);
    split_at_c(&mut nodes);
    assert_eq!(nodes.texts(CHILD), ["cd", "-", "-"]);
    nodes.lose_offers_on(&[]);
    nodes.pass(2 * BRIEFLY);
    assert!(nodes.shard(1, CHILD).ctx.replicas.get_mut(CHILD).unwrap().leading);
    assert!(nodes.copies().is_empty());
}

#[test]
fn a_child_that_starts_after_the_election_knows_its_leader_at_once() {
    let mut nodes = Nodes::new();
    nodes.lose_offers_on(&[3]);
    split_at_c(&mut nodes);
    nodes.pass(BRIEFLY);
    assert_eq!(nodes.texts(CHILD), ["cd", "cd", "-"]);
    nodes.lose_messages_to(&[(3, CHILD)]);
    nodes.lose_offers_on(&[]);
    while nodes.texts(CHILD)[2] == "-" {
        nodes.pass(1);
    }
    assert_eq!(nodes.shard(3, CHILD).ctx.raft.status(CHILD).unwrap().soft.leader, Some(NodeId(1)));
}

#[test]
fn a_child_that_has_started_from_a_snapshot_ignores_its_part() {
    holds_unless(Plant::LatePartReplacesChild, |nodes| {
        nodes.lose_offers_on(&[3]);
        split_at_c(nodes);
        nodes.write(CHILD, "e");
        nodes.pass(LONG);
        assert_eq!(nodes.texts(CHILD), ["cde"; 3]);
        nodes.lose_offers_on(&[]);
        nodes.pass(LONG);
        nodes.texts(CHILD) == ["cde"; 3]
    });
}

#[test]
fn a_child_gets_a_snapshot_if_its_parent_has_skipped_the_split() {
    holds_unless(Plant::SkippedSplitStartsEmpty, |nodes| {
        nodes.lose_messages_to(&[(3, PARENT), (3, CHILD)]);
        split_at_c(nodes);
        for text in ["x", "y"] {
            nodes.write(PARENT, text);
            nodes.shard(1, PARENT).snapshots.want(PARENT);
            nodes.pass(BRIEFLY);
        }
        nodes.lose_messages_to(&[(3, CHILD)]);
        nodes.pass(LONG);
        assert!(nodes.copies().contains(&PARENT));
        assert_eq!(nodes.texts(PARENT), ["abxy"; 3]);
        nodes.lose_messages_to(&[]);
        nodes.pass(LONG);
        nodes.texts(CHILD) == ["cd"; 3]
    });
}

#[test]
fn a_crash_before_the_adoption_replays_the_split() {
    holds_unless(Plant::SnapshotBeforeHandover, |nodes| {
        nodes.lose_offers_on(&[1, 2, 3]);
        split_at_c(nodes);
        (1..=3).for_each(|node| nodes.shard(node, PARENT).snapshots.want(PARENT));
        nodes.pass(BRIEFLY);
        nodes.restart();
        nodes.lose_offers_on(&[]);
        nodes.pass(LONG);
        nodes.texts(PARENT) == ["ab"; 3] && nodes.texts(CHILD) == ["cd"; 3]
    });
}

#[test]
fn a_parent_keeps_the_part_until_the_child_has_it() {
    holds_unless(Plant::PartDeletedByParent, |nodes| {
        split_at_c(nodes);
        nodes.texts(CHILD) == ["cd"; 3]
    });
}

#[test]
fn a_split_is_refused_if_the_child_has_other_voters() {
    holds_unless(Plant::SplitIgnoresVoters, |nodes| {
        let split = reserve(nodes, &VOTERS[..2], "c");
        !propose(nodes, &split)
    });
}

#[test]
fn a_refusal_by_the_state_machine_is_final() {
    let mut nodes = Nodes::new();
    let split = reserve(&mut nodes, &VOTERS, "x");
    let query = |nodes: &mut Nodes| {
        SplitRequests::verdict(&nodes.call(1, |view| split.query(view)).unwrap())
    };
    assert_eq!(query(&mut nodes), None);
    assert!(!propose(&mut nodes, &split));
    nodes.write(PARENT, "x");
    assert!(!propose(&mut nodes, &split));
    assert_eq!(query(&mut nodes), Some(false));
    nodes.pass(BRIEFLY);
    assert_eq!(nodes.texts(PARENT), ["abcdx"; 3]);
}

#[test]
fn membership_changes_and_snapshots_wait_for_the_handover() {
    let mut nodes = Nodes::new();
    nodes.lose_offers_on(&[1]);
    split_at_c(&mut nodes);
    nodes.shard(1, PARENT).snapshots.want(PARENT);
    for (ticks, must_wait) in [(BRIEFLY, true), (LONG, false)] {
        nodes.pass(ticks);
        assert_parent_waits(&mut nodes, must_wait);
        nodes.lose_offers_on(&[]);
    }
}

#[test]
fn a_cut_learns_of_a_child_that_has_not_started() {
    holds_unless(Plant::CutOmitsWaitingChild, |nodes| {
        nodes.lose_offers_on(&[1, 2, 3]);
        split_at_c(nodes);
        let reports = nodes.shard(1, CHILD).report_replicas(|replica| Some(replica.applied));
        ReplicaReport::decode_all(&reports).unwrap().iter().any(|report| report.group == CHILD)
    });
}

#[test]
fn a_cut_omits_a_child_only_if_it_is_destroyed_or_on_no_node() {
    let groups_in_cut = |nodes: &mut Nodes| {
        let (address, request) = Cut::request(0);
        let reply = nodes.call(1, |_| (address, Op::Read(request))).unwrap();
        Cut::parse(&reply).map(|cut| Vec::from_iter(cut.groups().iter().map(|at| at.group)))
    };
    let mut nodes = Nodes::new();
    split_at_c(&mut nodes);
    compact_parent(&mut nodes);
    nodes.restart_without_child();
    nodes.pass(LONG);
    assert_eq!(groups_in_cut(&mut nodes), Ok(vec![PARENT]));

    nodes.lose_packets_to(3, CHILD);
    assert_eq!(groups_in_cut(&mut nodes), Err(CutError::NoLeader(CHILD)));

    let destroy = AdminOp::Drop { epoch: Index(u64::MAX), gone: true };
    nodes.call(2, |_| (CHILD, Op::Admin(Box::new(destroy)))).unwrap();
    assert_eq!(groups_in_cut(&mut nodes), Ok(vec![PARENT]));
}

#[test]
fn a_child_recognizes_a_write_that_its_parent_has_applied() {
    holds_unless(Plant::ChildForgetsWrites, |_| {
        let id = |index| LogId::new(Term(1), Index(index));
        let (mut parent, mut client) = (Sessions::new(b"S"), SessionClient::new(b"S", 7));
        let mut opened = Vec::new();
        client.begin_write();
        parent.apply(id(1), &client.request(b"add"), &mut opened, |_, _| ());
        client.receive(Ok(opened.into()));
        let write = client.request(b"add");
        assert!(parent.apply(id(2), &write, &mut Vec::new(), |_, _| ()).is_some());
        parent.for_child().apply(id(5), &write, &mut Vec::new(), |_, _| ()).is_none()
    });
}
