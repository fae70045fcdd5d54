//! Requests that the leader evaluates see the state in which their replacements are applied.

use bytes::Bytes;
use raft_core::{Message, NodeId, RequestVote, Term};

use super::cluster::{Cluster, EVALUATED, GROUP, Member};
use super::pipeline::{READ, count, write};
use crate::api::request::{Op, RequestError};

fn proposals(cluster: &Cluster) -> u64 {
    cluster.members[0].shard.ctx.metrics.proposals.read()
}

#[test]
fn a_replacement_sees_all_earlier_writes_and_keeps_its_place() {
    let mut cluster = Cluster::led();
    let ops = [write(50), write(EVALUATED), READ, write(51), write(EVALUATED), READ];
    for (ticket, op) in (1..).zip(ops) {
        cluster.ask(0, ticket, op);
    }
    assert_eq!(proposals(&cluster), 1, "all requests after the first wait");
    cluster.pass(30);
    cluster.assert_equal_journals(&[50, 1, 51, 3]);
    for (ticket, commands) in (1..).zip([1, 2, 2, 3, 4, 4]) {
        assert_eq!(cluster.outcome(0, ticket), Some(&count(commands)), "request {ticket}");
    }
    assert_eq!(cluster.members[0].shard.parking.bytes(), 0);
}

#[test]
fn waiting_requests_are_proposed_in_one_turn() {
    let mut cluster = Cluster::led();
    (1..=20).for_each(|ticket| cluster.ask(0, ticket, write(EVALUATED)));
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.turn(world);
    assert_eq!(proposals(&cluster), 20);
}

#[test]
fn a_refused_proposal_voids_the_replacements_after_it() {
    let mut cluster = Cluster::led();
    for (ticket, command) in (1..).zip([EVALUATED, 200, EVALUATED]) {
        cluster.ask(0, ticket, write(command));
    }
    cluster.pass(30);
    assert!(matches!(cluster.outcome(0, 2), Some(Err(RequestError::TooNew { .. }))));
    cluster.assert_equal_journals(&[0, 1]);
}

#[test]
fn a_read_of_another_caller_does_not_wait() {
    let mut cluster = Cluster::led();
    cluster.write(0, 50);
    cluster.settle();
    cluster.ask(0, 1, write(EVALUATED));
    cluster.read_alone(0, 2);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 2), Some(&count(1)));
}

#[test]
fn a_logged_read_neither_delays_nor_repeats_an_evaluation() {
    let mut cluster = Cluster::led();
    cluster.write(0, 50);
    cluster.ask(0, 1, write(EVALUATED));
    cluster.ask_as(0, 2, Op::Read("logged".into()), false);
    cluster.ask(0, 3, write(EVALUATED));
    cluster.pass(30);
    cluster.assert_equal_journals(&[50, 1, 60, 2]);
}

#[test]
fn a_deposed_leader_refuses_waiting_requests_as_not_applied() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(0);
    cluster.write(0, 50);
    cluster.ask(0, 1, write(EVALUATED));
    cluster.write(0, 51);
    let shard = &mut cluster.members[0].shard;
    let vote = RequestVote { term: Term(2), last: Default::default(), transfer: true };
    shard.step(GROUP, NodeId(2), Message::RequestVote(vote));
    cluster.pass(450);
    for ticket in [1, 51] {
        assert!(cluster.outcome(0, ticket).unwrap().clone().unwrap_err().is_retryable());
    }
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_request_waits_for_a_leadership_transfer_without_spinning() {
    let mut cluster = Cluster::handing_over_in_vain();
    cluster.ask(0, 1, write(EVALUATED));
    cluster.ask(0, 2, write(EVALUATED));
    cluster.pass(66);
    assert_eq!(cluster.outcome(0, 2), Some(&count(2)));
    assert_eq!(*cluster.members[0].journal.borrow(), [[0], [1]].map(|c| Bytes::from(c.to_vec())));
}

#[test]
fn slow_evaluations_are_spread_over_turns() {
    let mut cluster = Cluster::led();
    cluster.members[0].world.clock_step = std::time::Duration::from_millis(50);
    (1..=5).for_each(|ticket| cluster.ask(0, ticket, write(EVALUATED)));
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.turn(world);
    assert_eq!(proposals(&cluster), 1);
    cluster.pass(30);
    cluster.assert_equal_journals(&[0, 1, 2, 3, 4]);
}
