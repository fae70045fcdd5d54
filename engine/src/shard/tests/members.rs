//! Membership changes, requested by an operator or by a core.

use std::rc::Rc;

use super::cluster::{Cluster, GROUP, Member, caller};
use super::*;
use crate::api::admin::{AdminError, AdminOp};
use crate::api::request::RequestError;
use crate::api::view::NodeSpec;
use crate::shard::membership::catalogue::{Catalogue, Record};
use crate::shard::membership::control::ControlMessage;
use crate::shard::membership::inactive::InactiveReplica;
use crate::shard::snapshot::jobs::SnapshotJob;
use bytes::Bytes;
use raft_core::{
    ConfChange, ConfChangeError, ConfState, ConfStep, HardState, Index, Message, Term,
};

#[test]
fn changed_members_are_no_command() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.settle();
    let change = ConfChange::new([ConfStep::Remove(NodeId(3))]);
    cluster.members[0].shard.ctx.raft.propose_conf_change(GROUP, &change).unwrap();
    cluster.write(0, 2);
    cluster.settle();
    cluster.pass(30);
    cluster.write(0, 3);
    cluster.settle();
    cluster.pass(30);
    for place in [0, 1] {
        let journal = cluster.members[place].journal.borrow();
        assert_eq!(journal.iter().map(|b| b[0]).collect::<Vec<_>>(), [1, 2, 3]);
    }
    assert_eq!(cluster.outcome(0, 3), Some(&Ok(Bytes::from_static(&[3]))));
}

#[test]
fn a_write_during_a_transfer_waits_for_its_end() {
    let mut cluster = Cluster::handing_over_in_vain();
    cluster.write(0, 1);
    assert_eq!(cluster.outcome(0, 1), None);
    // The transfer times out, so this node remains leader and executes the request.
    cluster.pass(65);
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(Bytes::from_static(&[1]))));
}

#[test]
fn leadership_that_is_handed_over_is_taken() {
    let mut cluster = Cluster::led();
    cluster.members[0].shard.ctx.raft.transfer_leader(GROUP, NodeId(2)).unwrap();
    cluster.settle();
    assert!(cluster.members[1].shard.ctx.replicas.get_mut(GROUP).unwrap().leading);
    cluster.write(1, 1);
    cluster.settle();
    assert_eq!(cluster.outcome(1, 1), Some(&Ok(Bytes::from_static(&[1]))));
}

/// A write whose place a snapshot covers is neither applied nor lost.
#[test]
fn a_write_that_nobody_can_tell_of_is_uncertain() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(0);
    cluster.write(0, 1);
    cluster.write(0, 2);
    let Member { shard, world, .. } = &mut cluster.members[0];
    let id = LogId::new(Term(1), Index(3));
    shard.reply_uncertain(GROUP, id, world);
    shard.reply_uncertain(GROUP, id, world);
    assert_eq!(cluster.outcome(0, 2), Some(&Err(RequestError::Uncertain { id })));
    assert_eq!(cluster.outcome(0, 1), None, "the others wait on");
}

#[test]
fn entries_that_must_be_fetched_are_asked_for_again() {
    let mut cluster = Cluster::led();
    for ticket in 1..=3 {
        cluster.write(0, ticket);
    }
    cluster.settle();
    cluster.pass(30);
    let pending = Rc::clone(&cluster.members[1].world.log.pending);
    cluster.restart(1);
    pending.set(2);
    cluster.pass(30);
    assert_eq!(pending.get(), 0);
    cluster.assert_equal_journals(&[1, 2, 3]);
}

pub(super) fn admin(cluster: &mut Cluster, place: usize, ticket: u64, op: AdminOp) {
    cluster.ask(place, ticket, Op::Admin(Box::new(op)));
    cluster.settle();
}

pub(super) fn said(cluster: &Cluster, place: usize, ticket: u64) -> String {
    match cluster.outcome(place, ticket) {
        Some(Ok(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}

pub(super) fn remove(node: u64) -> AdminOp {
    AdminOp::Change { change: ConfChange::new([ConfStep::Remove(NodeId(node))]), epoch: None }
}

/// A change that keeps a quorum of the members that its caller saw may not keep one of the current
/// members.
#[test]
fn a_change_for_other_members_is_refused() {
    let mut cluster = Cluster::led();
    let change = |node, epoch| {
        let change = ConfChange::new([ConfStep::Remove(NodeId(node))]);
        AdminOp::Change { change, epoch: Some(Index(epoch)) }
    };
    admin(&mut cluster, 0, 1, change(3, 0));
    let epoch = said(&cluster, 0, 1).parse().unwrap();
    let refused = Some(Err(RequestError::Refused(AdminError::Changed)));
    cluster.ask(0, 2, Op::Admin(Box::new(change(2, 0))));
    assert_eq!(cluster.outcome(0, 2), refused.as_ref());
    admin(&mut cluster, 0, 3, change(2, epoch));
    assert!(said(&cluster, 0, 3).parse::<u64>().is_ok(), "{}", said(&cluster, 0, 3));
}

#[test]
fn a_change_of_the_members_is_answered_when_it_is_committed() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(0);
    cluster.ask(0, 1, Op::Admin(Box::new(remove(3))));
    cluster.settle();
    assert_eq!(cluster.outcome(0, 1), None, "nobody else has it");
    cluster.ask(0, 2, Op::Admin(Box::new(remove(2))));
    let index = Index(2);
    let pending = AdminError::Change(ConfChangeError::InProgress { index });
    assert_eq!(cluster.outcome(0, 2), Some(&Err(RequestError::Refused(pending))));
    // A deposed leader reports the outcome of the pending change, and accepts no new ones.
    cluster.pass(240);
    let leader = cluster.leader().unwrap();
    cluster.disconnect = None;
    cluster.write(leader, 7);
    cluster.pass(40);
    let leader_id = NodeId(leader as u64 + 1);
    let moved = Some(Err(RequestError::NotLeader { leader: leader_id }));
    assert_eq!(cluster.outcome(0, 1), moved.as_ref());
    cluster.ask(0, 3, Op::Admin(Box::new(remove(3))));
    assert_eq!(cluster.outcome(0, 3), moved.as_ref());
    let other = if leader == 1 { 3 } else { 2 };
    admin(&mut cluster, leader, 8, remove(other));
    assert!(said(&cluster, leader, 8).parse::<u64>().is_ok(), "{}", said(&cluster, leader, 8));
    let there = cluster.members[leader].shard.ctx.view.with_group(GROUP, |g| g.replicas.len());
    assert_eq!(there, Some(2), "who routes by the view knows");
    cluster.assert_equal_journals(&[7]);
}

#[test]
fn a_replica_is_dropped_only_when_it_is_no_member() {
    let mut cluster = Cluster::led();
    let member = Some(Err(RequestError::Refused(AdminError::Member)));
    for (place, ticket) in [(0, 1), (1, 1)] {
        admin(&mut cluster, place, ticket, AdminOp::Drop { epoch: Index(0), gone: false });
        assert_eq!(cluster.outcome(place, ticket), member.as_ref());
    }
    admin(&mut cluster, 0, 2, remove(3));
    cluster.pass(30);
    let epoch = Index(said(&cluster, 0, 2).parse().unwrap());
    let drop = AdminOp::Drop { epoch, gone: false };
    cluster.write(2, 9);
    admin(&mut cluster, 2, 3, drop.clone());
    admin(&mut cluster, 2, 4, drop);
    assert_eq!((said(&cluster, 2, 3), said(&cluster, 2, 4)), ("ok".into(), "ok".into()));
    cluster.write(2, 5);
    let unknown = Some(Err(RequestError::UnknownGroup(GROUP)));
    assert_eq!(cluster.outcome(2, 5), unknown.as_ref());
    assert_eq!(cluster.members[2].shard.ctx.requests, 0);
    cluster.write(0, 6);
    cluster.settle();
    assert!(matches!(cluster.outcome(0, 6), Some(Ok(_))));
}

/// Group number zero holds the shard's own records, which are never dropped.
#[test]
fn what_can_be_no_group_cannot_be_dropped() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[0];
    for (ticket, group) in [(1, GroupId(0)), (2, GroupId(crate::api::view::GROUP_NUMBER_MAX + 1))] {
        let drop = AdminOp::Drop { epoch: Index(0), gone: true };
        shard.admin(group, drop, caller(ticket, true), world);
        let refused = Err(RequestError::Refused(AdminError::Number));
        assert_eq!(world.outcomes.get(&ticket), Some(&refused));
    }
    assert!(world.records.is_empty());
}

#[test]
fn a_step_is_answered_only_when_it_is_durable() {
    let mut cluster = Cluster::led();
    cluster.members[1].world.log_is_full = true;
    cluster.ask(1, 1, Op::Admin(Box::new(AdminOp::Drop { epoch: Index(0), gone: true })));
    cluster.settle_stuck();
    // A caller retries without waiting for the reply, while a crash could still undo the drop.
    cluster.ask(1, 3, Op::Admin(Box::new(AdminOp::Drop { epoch: Index(0), gone: true })));
    cluster.settle_stuck();
    assert_eq!((cluster.outcome(1, 1), cluster.outcome(1, 3)), (None, None));
    assert!(cluster.members[1].world.deleted.is_empty());
    let forget = |job: &SnapshotJob| matches!(job, SnapshotJob::Forget { .. });
    assert!(!cluster.members[1].world.jobs.iter().any(forget), "its snapshots are still needed");
    cluster.members[1].world.log_is_full = false;
    cluster.pass(20);
    assert_eq!((said(&cluster, 1, 1), said(&cluster, 1, 3)), ("ok".into(), "ok".into()));
    assert_eq!(cluster.members[1].world.deleted, [GROUP]);
    assert!(cluster.members[1].world.jobs.iter().any(forget));
    let Member { shard, world, .. } = &mut cluster.members[1];
    world.log_fails = true;
    let reply_to = caller(2, true);
    let op = Op::Admin(Box::new(AdminOp::Drop { epoch: Index(0), gone: true }));
    shard.request(Request::new(GroupId(9), op, reply_to), world);
    let id = LogId::default();
    assert_eq!(world.outcomes.get(&2), Some(&Err(RequestError::Uncertain { id })));
}

#[test]
fn leadership_goes_where_an_operator_wants_it() {
    let mut cluster = Cluster::led();
    admin(&mut cluster, 0, 1, AdminOp::Transfer(NodeId(3)));
    cluster.pass(5);
    assert_eq!((said(&cluster, 0, 1), cluster.leader()), ("ok".into(), Some(2)));
    admin(&mut cluster, 2, 1, AdminOp::Transfer(NodeId(3)));
    admin(&mut cluster, 0, 2, AdminOp::Transfer(NodeId(3)));
    assert_eq!((said(&cluster, 2, 1), said(&cluster, 0, 2)), ("ok".into(), "ok".into()));
    cluster.disconnect = Some(1);
    cluster.ask(2, 3, Op::Admin(Box::new(AdminOp::Transfer(NodeId(2)))));
    cluster.pass(110);
    let late = AdminError::NotTaken(NodeId(2));
    assert_eq!(cluster.outcome(2, 3), Some(&Err(RequestError::Refused(late))));
}

/// Enables a node to create replicas.
pub(super) fn found(cluster: &mut Cluster, place: usize) {
    let Member { shard, world, journal } = &mut cluster.members[place];
    let (log, node, journal) = (world.log.clone(), shard.ctx.node, Rc::clone(journal));
    let replica_factory = move |_, hard, _: ConfState| (Config::new(node), log.created(hard));
    shard.ctx.replica_factory = Some(Rc::new(replica_factory));
    let machine = move |_| -> Box<dyn StateMachine> {
        journal.borrow_mut().clear();
        Box::new(super::cluster::Journal(Rc::clone(&journal)))
    };
    shard.ctx.machines = Some(Rc::new(machine));
}

#[test]
fn a_replica_that_comes_back_is_not_taken_for_the_one_that_left() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    cluster.write(0, 1);
    cluster.settle();
    admin(&mut cluster, 0, 2, remove(3));
    let epoch = Index(said(&cluster, 0, 2).parse().unwrap());
    admin(&mut cluster, 2, 1, AdminOp::Drop { epoch, gone: false });
    assert_eq!(said(&cluster, 2, 1), "ok");
    cluster.pass(20);
    assert!(
        cluster.members[2].shard.ctx.replicas.get(GROUP).is_none(),
        "nothing brings it back by itself"
    );
    admin(&mut cluster, 2, 2, AdminOp::Join);
    admin(&mut cluster, 2, 3, AdminOp::Join);
    assert_eq!((said(&cluster, 2, 2), said(&cluster, 2, 3)), ("2".into(), "2".into()));
    // A late acknowledgement from the old replica. The leader must not credit it to the new one.
    let add =
        AdminOp::Change { change: ConfChange::new([ConfStep::AddLearner(NodeId(3))]), epoch: None };
    cluster.ask(0, 3, Op::Admin(Box::new(add)));
    let outcome = raft_core::AppendOutcome::Accepted { matched: Index(2) };
    let late = raft_core::AppendEntriesReply { term: Term(1), outcome };
    cluster.members[0].shard.step(GROUP, NodeId(3), Message::AppendEntriesReply(late));
    cluster.pass(300);
    let leader = cluster.members.iter().position(|m| m.shard.ctx.led == 1).unwrap();
    let term = cluster.members[leader].shard.ctx.raft.status(GROUP).unwrap().hard.term;
    assert!(term > Term(2), "the leader of before stepped down: {term}");
    cluster.write(leader, 9);
    cluster.pass(30);
    cluster.assert_equal_journals(&[1, 9]);
}

/// The messages that an inactive replica sent before its node restarted are still binding.
#[test]
fn a_replica_that_was_left_out_comes_back_in_a_later_term() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.stop_replica(GROUP, world);
    shard.remove_replica(GROUP);
    shard.ctx.raft = multi_raft::MultiRaft::new(NodeId(3));
    shard.ctx.raft.advance_to(Tick(cluster.now));
    let machine = Box::new(super::cluster::Journal::default());
    let hard = HardState { term: Term(7), ..HardState::default() };
    let origin = ConfState::of_voters((1..=3).map(NodeId));
    // Its log begins behind the fifth entry, and holds no configuration.
    let (epoch, lacks, ask_at) = (Index(5), Some(Index(5)), Tick(0));
    let inactive = InactiveReplica { hard, origin, epoch, is_member: true, lacks, ask_at };
    shard.add_inactive(GROUP, inactive, machine);
    // Its record is from a join in the term before.
    world.records = vec![Record::Joined { group: GROUP, term: Term(6) }.entry(Index(1)).1];
    shard.remember(&Catalogue::read(&world.records).unwrap());
    admin(&mut cluster, 2, 1, AdminOp::Status);
    let report =
        crate::api::report::GroupReport::parse(&said(&cluster, 2, 1)).expect("it is there");
    assert!(report.stopped && report.term == Term(7) && report.conf == ConfState::default());
    // It may have been added again since it was removed by that entry.
    admin(&mut cluster, 2, 4, AdminOp::Drop { epoch: Index(5), gone: false });
    let member = Err(RequestError::Refused(AdminError::Member));
    assert_eq!(cluster.outcome(2, 4), Some(&member));
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.noted(
        NodeId(1),
        ControlMessage::Gone { group: GROUP, epoch: Index(5), gone: false },
        world,
    );
    assert!(shard.ctx.replicas.get(GROUP).is_some());
    admin(&mut cluster, 2, 2, AdminOp::Drop { epoch: Index(6), gone: false });
    assert_eq!(said(&cluster, 2, 2), "ok");
    let catalogue = Catalogue::read(&cluster.members[2].world.records).unwrap();
    let tombstone = multi_raft::Tombstone::of_term(GROUP, Term(7), false);
    assert_eq!(catalogue.tombstones().collect::<Vec<_>>(), [tombstone]);
    assert_eq!(catalogue.origins().count(), 0);
    admin(&mut cluster, 2, 3, AdminOp::Join);
    assert_eq!(said(&cluster, 2, 3), "8");
}

/// A voter whose disk was lost must not vote again, nor for a candidate that lacks entries it
/// acknowledged.
#[test]
fn a_lost_replica_does_not_come_back_by_itself() {
    let mut cluster = Cluster::led();
    // As on a node that never had it.
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.stop_replica(GROUP, world);
    shard.remove_replica(GROUP);
    shard.ctx.raft = multi_raft::MultiRaft::new(NodeId(3));
    shard.ctx.raft.advance_to(Tick(cluster.now));
    *world = super::cluster::World::default();
    let log = world.log.clone();
    let replica_factory = move |_, hard, _: ConfState| (Config::new(NodeId(3)), log.created(hard));
    shard.ctx.replica_factory = Some(Rc::new(replica_factory));
    let machine = |_| -> Box<dyn StateMachine> { Box::<super::cluster::Journal>::default() };
    shard.ctx.machines = Some(Rc::new(machine));
    let last = LogId::new(Term(9), Index(99));
    let vote = raft_core::RequestVote { term: Term(9), last, transfer: true };
    shard.step(GROUP, NodeId(2), Message::RequestVote(vote));
    cluster.write(0, 1);
    cluster.pass(40);
    let Member { shard, world, .. } = &mut cluster.members[2];
    assert!(shard.ctx.replicas.get(GROUP).is_none() && world.records.is_empty());
    assert_eq!(shard.ctx.view.leader(GROUP), Some(NodeId(1)), "callers know where to go");
    // It is removed, and joins as a new replica.
    admin(&mut cluster, 0, 2, remove(3));
    admin(&mut cluster, 2, 1, AdminOp::Join);
    assert_eq!(said(&cluster, 2, 1), "0");
    let add =
        AdminOp::Change { change: ConfChange::new([ConfStep::AddLearner(NodeId(3))]), epoch: None };
    cluster.ask(0, 3, Op::Admin(Box::new(add)));
    cluster.pass(40);
    let Member { shard, world, .. } = &mut cluster.members[2];
    assert_eq!(Catalogue::read(&world.records).unwrap().origins().count(), 1);
    assert_eq!(shard.ctx.raft.status(GROUP).unwrap().applied, Index(4));
    // It has no vote, so it never campaigns.
    cluster.disconnect = Some(2);
    cluster.pass(400);
    assert_eq!(cluster.members[2].shard.ctx.raft.status(GROUP).unwrap().hard.term, Term(1));
}

/// Otherwise, pending work for the old replica would be applied to the new one.
#[test]
fn a_replica_begins_when_the_end_of_the_old_one_is_durable() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    admin(&mut cluster, 0, 2, remove(3));
    let epoch = Index(said(&cluster, 0, 2).parse().unwrap());
    cluster.ask(2, 1, Op::Admin(Box::new(AdminOp::Drop { epoch, gone: false })));
    cluster.ask(2, 2, Op::Admin(Box::new(AdminOp::Join)));
    let deleting = Some(Err(RequestError::Refused(AdminError::Deleting)));
    assert_eq!(cluster.outcome(2, 2), deleting.as_ref());
    cluster.settle();
    admin(&mut cluster, 2, 3, AdminOp::Join);
    assert_eq!((said(&cluster, 2, 1), said(&cluster, 2, 3)), ("ok".into(), "2".into()));
    let Member { shard, world, .. } = &mut cluster.members[2];
    let forgets = |world: &super::cluster::World| {
        let forget = |job: &&SnapshotJob| matches!(job, SnapshotJob::Forget { .. });
        world.jobs.iter().filter(forget).count()
    };
    let before = forgets(world);
    shard.turn(world);
    assert_eq!((before, forgets(world)), (1, 1));
}

#[test]
fn records_are_given_up_when_later_ones_say_the_same() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    admin(&mut cluster, 0, 1, remove(3));
    let epoch = Index(said(&cluster, 0, 1).parse().unwrap());
    let catalogue = |cluster: &Cluster| Catalogue::read(&cluster.members[2].world.records).unwrap();
    for round in 0..50 {
        admin(&mut cluster, 2, 2 * round, AdminOp::Drop { epoch, gone: false });
        assert_eq!(
            (catalogue(&cluster).origins().count(), said(&cluster, 2, 2 * round)),
            (0, "ok".into())
        );
        admin(&mut cluster, 2, 2 * round + 1, AdminOp::Join);
        let origins: Vec<_> = catalogue(&cluster).origins().cloned().collect();
        assert_eq!(
            (origins.len(), origins[0].term.0.to_string()),
            (1, said(&cluster, 2, 2 * round + 1))
        );
        assert_eq!(catalogue(&cluster).tombstones().count(), 1);
        assert!(catalogue(&cluster).begun);
    }
    cluster.settle();
    let there = cluster.members[2].world.records.len();
    assert!(there < 10, "{there} records for one group");
}

#[test]
fn who_cannot_write_hands_over_if_the_others_can_elect() {
    for others_full in [false, true] {
        let mut cluster = Cluster::led();
        let Member { shard, world, .. } = &mut cluster.members[0];
        world.log_is_full = true;
        // Something of another group waits for room.
        let drop = AdminOp::Drop { epoch: Index(0), gone: true };
        shard.admin(GroupId(9), drop, caller(1, true), world);
        for _ in 0..300 {
            let shard = &mut cluster.members[0].shard;
            shard.leadership.balance_mut().heard(NodeId(2), 0, false);
            shard.leadership.balance_mut().heard(NodeId(3), 0, others_full);
            cluster.now += 1;
            let now = Tick(cluster.now);
            cluster.members.iter_mut().for_each(|m| m.shard.advance_to(now));
            cluster.settle_stuck();
        }
        let leads = cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().leading;
        assert_eq!(leads, others_full);
        let told = std::mem::take(&mut cluster.members[0].world.notes);
        let unfit = |(_, note): &(_, ControlMessage)| {
            matches!(note, ControlMessage::Load { draining: true, .. })
        };
        assert!(told.iter().any(unfit), "nobody is to hand it anything");
    }
}

/// The second transfer replaces the first, and must not be given the first one's outcome.
#[test]
fn who_hands_over_to_another_node_is_told_of_that_one() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(0);
    cluster.ask(0, 1, Op::Admin(Box::new(AdminOp::Transfer(NodeId(2)))));
    cluster.ask(0, 2, Op::Admin(Box::new(AdminOp::Transfer(NodeId(3)))));
    cluster.settle();
    let refused = RequestError::Refused(AdminError::NotTaken(NodeId(2)));
    assert_eq!(cluster.outcome(0, 1), Some(&Err(refused)));
    assert_eq!(cluster.outcome(0, 2), None);
}

#[test]
fn only_the_changed_record_of_a_node_table_is_passed_on() {
    let (mut cluster, mut table) = (Cluster::led(), Vec::new());
    let Member { shard, world, .. } = &mut cluster.members[0];
    for id in (4..=100).map(NodeId) {
        let spec = NodeSpec { id, peer_addr: ([127, 0, 0, 1], 1).into(), client_addr: None };
        let record = crate::api::nodes::NodeRecord { spec, version: 1, removed: false };
        table.push(record.clone());
        shard.noted(NodeId(2), ControlMessage::Nodes(table.clone()), world);
        assert_eq!(shard.membership.take_node_changes(), [ControlMessage::Nodes(vec![record])]);
    }
}
