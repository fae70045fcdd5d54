//! No request takes effect after an earlier one of its pipeline got a retryable refusal.

use bytes::Bytes;
use raft_core::{LogId, Message, NodeId, RequestVote, Term, Tick};

use super::cluster::{Cluster, GROUP, Member, caller};
use crate::api::busy::BusyCause;
use crate::api::protocol::{PipelineId, TIMER, Ticket};
use crate::api::reply::{Caller, Forwarded, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};

pub(super) const READ: Op = Op::Read(Bytes::new());
const FIRST: PipelineId = PipelineId::FIRST;

pub(super) fn write(value: u8) -> Op {
    Op::Write(vec![value].into())
}

/// The reply of a journal with this many commands.
pub(super) fn count(commands: u8) -> Outcome {
    Ok(vec![commands].into())
}

fn submit(cluster: &mut Cluster, id: PipelineId, ticket: u64, op: Op) {
    let (ticket, pipeline) = (Ticket(ticket), Some(id));
    let caller = Caller::Connection { key: 7, ticket, bytes: 0, pipeline, follows: true };
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.request(Request::new(GROUP, op, ReplyTo::Shard { shard: 0, caller }), world);
}

/// Node 1 has logged write 2 behind read 1, and was deposed before the read was confirmed.
fn deposed_with_read_and_write() -> Cluster {
    let mut cluster = Cluster::led();
    submit(&mut cluster, FIRST, 1, READ);
    submit(&mut cluster, FIRST, 2, write(2));
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.turn(world);
    let vote = RequestVote { term: Term(2), last: LogId::default(), transfer: true };
    shard.step(GROUP, NodeId(2), Message::RequestVote(vote));
    shard.turn(world);
    assert_eq!(cluster.outcome(0, 1), None, "the write may still commit");
    cluster
}

#[test]
fn a_held_read_is_served_before_the_write_that_commits() {
    let mut cluster = deposed_with_read_and_write();
    cluster.pass(199);
    assert_eq!(cluster.outcome(0, 1), Some(&count(0)));
    assert_eq!(cluster.outcome(0, 2), Some(&count(1)));
}

#[test]
fn a_held_read_is_refused_with_the_write_that_is_lost() {
    let mut cluster = deposed_with_read_and_write();
    cluster.disconnect = Some(0);
    while cluster.leader().is_none() {
        cluster.pass(1);
    }
    cluster.disconnect = None;
    cluster.pass(30);
    for ticket in [1, 2] {
        assert!(cluster.outcome(0, ticket).unwrap().clone().unwrap_err().is_retryable());
    }
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_held_read_is_not_retryable_while_the_write_is_uncertain() {
    for stops in [false, true] {
        let mut cluster = deposed_with_read_and_write();
        cluster.disconnect = Some(0);
        let Member { shard, world, .. } = &mut cluster.members[0];
        if stops {
            shard.end(world)
        } else {
            cluster.pass(201)
        }
        for ticket in [1, 2] {
            assert!(matches!(
                cluster.outcome(0, ticket),
                Some(Err(RequestError::Uncertain { .. }))
            ));
        }
    }
}

#[test]
fn a_refusal_fences_only_its_own_pipeline() {
    let mut cluster = Cluster::led();
    cluster.members[0].shard.ctx.limits.requests_max = 0;
    submit(&mut cluster, FIRST, 1, write(1));
    cluster.members[0].shard.ctx.limits.requests_max = 100;
    submit(&mut cluster, FIRST, 2, write(2));
    cluster.write(0, 3);
    submit(&mut cluster, FIRST.next(), 4, write(4));
    cluster.pass(20);
    assert!(matches!(cluster.outcome(0, 2), Some(Err(RequestError::Busy { .. }))));
    cluster.assert_equal_journals(&[3, 4]);
}

#[test]
fn a_parked_write_does_not_outlive_an_earlier_one_that_timed_out() {
    let mut cluster = Cluster::new();
    submit(&mut cluster, FIRST, 1, write(1));
    cluster.pass(50);
    submit(&mut cluster, FIRST, 2, write(2));
    cluster.pass(21);
    cluster.members[0].shard.campaign_where_preferred(|_| true);
    cluster.pass(20);
    assert_eq!(cluster.leader(), Some(0));
    for ticket in [1, 2] {
        assert_eq!(cluster.outcome(0, ticket), Some(&Err(RequestError::NoLeader)));
    }
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_forwarding_queue_does_not_lift_the_fence_of_another_generation() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.open_forwarding(NodeId(2));
    let other = GROUP.next_generation().unwrap();
    for (group, pipeline, limit) in [(GROUP, FIRST, 0), (other, FIRST.next(), 9), (GROUP, FIRST, 9)]
    {
        shard.ctx.limits.requests_max = limit;
        let from = Forwarded {
            session: 1,
            group,
            id: 1,
            pipeline,
            access: crate::api::reply::Access::Write,
            follows: true,
        };
        shard.request(Request::new(group, write(1), ReplyTo::Forwarded(from)), world);
    }
    cluster.pass(20);
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_read_is_not_retryable_when_the_core_reports_its_write_as_uncertain_first() {
    let mut cluster = Cluster::led();
    submit(&mut cluster, FIRST, 1, READ);
    submit(&mut cluster, FIRST, 2, write(2));
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.turn(world);
    let id = shard.ctx.replicas.get_mut(GROUP).unwrap().newest;
    let mut ready = multi_raft::MultiReady::default();
    ready.events.push((GROUP, raft_core::Event::Uncertain { id }));
    shard.observe(&mut ready, world);
    shard.stop_replica(GROUP, world);
    assert_eq!(cluster.outcome(0, 1), Some(&Err(RequestError::Uncertain { id })));
}

#[test]
fn a_timer_request_completes_at_the_next_tick() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.request(Request::new(TIMER, Op::ReadHere(Bytes::new()), caller(1, false)), world);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 1), None);
    cluster.pass(1);
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(Bytes::new())));
}

#[test]
fn full_disks_end_every_request_and_no_read_is_retried_past_a_write() {
    for is_leader_full in [true, false] {
        let mut cluster = Cluster::led();
        cluster.fill_others(true);
        cluster.members[0].world.log_is_full = is_leader_full;
        for (ticket, op) in (1..).zip([write(1), READ, write(3), READ]) {
            submit(&mut cluster, FIRST, ticket, op);
        }
        for node in [2, 3].into_iter().filter(|_| !is_leader_full) {
            cluster.members[0].shard.leadership.balance_mut().heard(NodeId(node), 0, true);
        }
        pass_stuck(&mut cluster, 150);
        assert_eq!(cluster.outcome(0, 1), None, "space may be freed soon");
        pass_stuck(&mut cluster, 300);
        let error = |ticket| cluster.outcome(0, ticket).unwrap().clone().unwrap_err();
        (1..=3).for_each(|ticket| assert!(matches!(error(ticket), RequestError::Uncertain { .. })));
        assert_eq!(error(4).busy_cause(), Some(BusyCause::DiskFull));
        assert_eq!(cluster.members[0].shard.pending_requests(), 0);

        cluster.members.iter_mut().for_each(|member| member.world.log_is_full = false);
        cluster.pass(30);
        cluster.assert_equal_journals(&[1, 3]);
    }
}

#[test]
fn a_leader_whose_followers_reply_but_store_nothing_ends_every_request() {
    let mut cluster = Cluster::led();
    // Like a replica that is being rebuilt, node 2 keeps the leader in office without being of
    // use to it. Node 3 has stopped.
    cluster.disconnect = Some(2);
    cluster.members[1].world.log_is_full = true;
    for (ticket, op) in (1..).zip([write(1), READ, write(3), READ]) {
        submit(&mut cluster, FIRST, ticket, op);
    }
    pass_stuck(&mut cluster, 1000);
    assert_eq!(cluster.outcome(0, 1), None, "the follower may merely be slow");
    pass_stuck(&mut cluster, 1100);
    assert_eq!(cluster.leader(), Some(0));
    let error = |cluster: &Cluster, it| cluster.outcome(0, it).unwrap().clone().unwrap_err();
    (1..=3).for_each(|it| assert!(matches!(error(&cluster, it), RequestError::Uncertain { .. })));
    assert_eq!(error(&cluster, 4).busy_cause(), Some(BusyCause::Replication));
    assert_eq!(cluster.members[0].shard.pending_requests(), 0);

    // Later writes are refused at once, also after a pause.
    pass_stuck(&mut cluster, 500);
    cluster.write(0, 5);
    assert_eq!(error(&cluster, 5).busy_cause(), Some(BusyCause::Replication));

    (cluster.disconnect, cluster.members[1].world.log_is_full) = (None, false);
    cluster.pass(30);
    cluster.write(0, 7);
    cluster.pass(30);
    cluster.assert_equal_journals(&[1, 3, 7]);
}

/// Lets time pass while a log accepts no writes.
fn pass_stuck(cluster: &mut Cluster, ticks: u64) {
    for _ in 0..ticks {
        cluster.now += 1;
        let now = Tick(cluster.now);
        cluster.members.iter_mut().for_each(|member| member.shard.advance_to(now));
        cluster.settle_stuck();
    }
}
