//! Forwarding from node 3, which does not lead at first.

use raft_core::{GroupId, NodeId};

use super::cluster::{Cluster, GROUP, Member, caller};
use super::pipeline::{READ, count, write};
use crate::api::protocol::PipelineId;
use crate::api::reply::{Access, Forwarded, Request};
use crate::api::request::{Op, RequestError};
use crate::plant::Plant;
use crate::shard::Part;
use crate::shard::forward::ForwardingError;

pub(super) fn connected() -> Cluster {
    let mut cluster = Cluster::led();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        connect(&mut cluster, a, b);
    }
    cluster
}

/// Like [`connected`], with read leases.
pub(super) fn with_leases() -> Cluster {
    let mut cluster = connected();
    for (own, Member { shard, .. }) in (1..).zip(&mut cluster.members) {
        shard.ctx.limits.lease_ticks = 30;
        for peer in (1..=3).filter(|peer| *peer != own) {
            shard.add_lease_peer(NodeId(peer).into());
        }
    }
    cluster.pass(3);
    cluster
}

pub(super) fn connect(cluster: &mut Cluster, a: usize, b: usize) {
    for (own, peer) in [(a, b), (b, a)] {
        cluster.members[own].shard.open_forwarding(NodeId(peer as u64 + 1));
    }
}

fn forward(cluster: &mut Cluster, group: GroupId, ticket: u64, op: Op) {
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.request(Request { group, op, reply_to: caller(ticket, true), forward: true }, world);
}

#[test]
fn requests_keep_their_order_across_transfers_and_overload() {
    let mut cluster = connected();
    for n in 1..=40 {
        forward(&mut cluster, GROUP, n.into(), write(n));
        forward(&mut cluster, GROUP, 100 + u64::from(n), READ);
        if let Some(leader) = cluster.leader().filter(|_| n % 3 == 0) {
            let next = NodeId((leader as u64 + 1) % 3 + 1);
            let _ = cluster.members[leader].shard.ctx.raft.transfer_leader(GROUP, next);
        }
        cluster.members[1].shard.ctx.limits.requests_max = if n % 7 == 0 { 0 } else { 100 };
        if n % 10 == 0 {
            cluster.pass(2);
        }
        cluster.turn_all();
    }
    cluster.pass(50);
    cluster.assert_equal_journals(&Vec::from_iter(1..=40));
    for n in 1..=40 {
        assert_eq!(cluster.outcome(2, n.into()), Some(&count(n)));
        assert_eq!(cluster.outcome(2, 100 + u64::from(n)), Some(&count(n)));
    }
    for Member { shard, .. } in &cluster.members {
        assert!(shard.ctx.metrics.elections_won.read() > 0);
        assert_eq!((shard.ctx.requests, shard.forwarding.next_deadline(&shard.ctx)), (0, None));
    }
}

#[test]
fn a_broken_connection_repeats_no_write_and_only_safe_reads() {
    let mut cluster = connected();
    for (ticket, op) in [(1, READ), (2, write(2)), (3, READ)] {
        forward(&mut cluster, GROUP, ticket, op);
    }
    cluster.turn_all();
    connect(&mut cluster, 0, 2);
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
    assert_eq!(cluster.outcome(2, 2), Some(&Err(RequestError::LOST)));
    assert_eq!(cluster.outcome(2, 3), Some(&count(1)));
    cluster.assert_equal_journals(&[2]);
}

#[test]
fn a_restarted_origin_gets_no_reply_of_its_earlier_run() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.turn_all();
    cluster.restart(2);
    connect(&mut cluster, 0, 2);
    forward(&mut cluster, GROUP, 2, write(2));
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 2), Some(&count(2)));
}

#[test]
fn an_unknown_group_is_reported_without_a_timeout() {
    let mut cluster = connected();
    forward(&mut cluster, GroupId(9), 2, write(2));
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 2), Some(&Err(RequestError::UnknownGroup(GroupId(9)))));
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_full_queue_refuses_and_a_stopping_shard_replies_to_all() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.turn_all();
    forward(&mut cluster, GROUP, 2, Op::Write(vec![2; 1 << 20].into()));
    forward(&mut cluster, GROUP, 3, write(3));
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.end(world);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
    assert_eq!(cluster.outcome(2, 2), Some(&Err(RequestError::Stopped)));
    assert!(matches!(cluster.outcome(2, 3), Some(Err(RequestError::Busy { .. }))));
}

#[test]
fn a_silent_leader_gets_no_requests_once_it_is_replaced() {
    let mut cluster = connected();
    cluster.disconnect = Some(0);
    forward(&mut cluster, GROUP, 1, write(1));
    forward(&mut cluster, GROUP, 2, READ);
    while cluster.leader().is_none() {
        cluster.pass(1);
    }
    forward(&mut cluster, GROUP, 3, write(3));
    cluster.pass(110);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
    assert_eq!(cluster.outcome(2, 2), Some(&count(0)));
    assert_eq!(cluster.outcome(2, 3), Some(&count(1)));
}

#[test]
fn a_parked_write_does_not_outlive_its_connection() {
    let mut cluster = Cluster::handing_over_in_vain();
    connect(&mut cluster, 0, 2);
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.settle();
    assert_eq!(cluster.members[0].shard.ctx.requests, 1);
    connect(&mut cluster, 0, 2);
    cluster.pass(65);
    assert_eq!(cluster.members[0].shard.ctx.requests, 0);
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_leader_that_is_shutting_down_refuses_with_certainty() {
    let mut cluster = connected();
    cluster.members[0].shard.forwarding.refuse_forwarded();
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(820);
    assert!(cluster.outcome(2, 1).unwrap().clone().unwrap_err().is_retryable());
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_new_leader_ends_the_pause_between_retries() {
    let mut cluster = connected();
    cluster.members[0].shard.ctx.limits.requests_max = 0;
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(60);
    cluster.members[0].shard.ctx.limits.requests_max = 100;
    cluster.members[0].shard.ctx.raft.transfer_leader(GROUP, NodeId(2)).unwrap();
    cluster.settle();
    assert_eq!(cluster.outcome(2, 1), Some(&count(1)));
}

#[test]
fn requests_and_retries_are_counted() {
    let mut cluster = connected();
    let counts = |cluster: &Cluster, member: usize| {
        let metrics = &cluster.members[member].shard.ctx.metrics;
        [&metrics.forwarded_sent, &metrics.forwarded_served, &metrics.forwarding_retries]
            .map(|counter| counter.read())
    };
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(5);
    let [_, _, retries] = counts(&cluster, 2);
    assert_eq!((counts(&cluster, 2), counts(&cluster, 0)), ([1, 0, retries], [0, 1, 0]));
    cluster.members[0].shard.ctx.limits.requests_max = 0;
    forward(&mut cluster, GROUP, 2, write(2));
    cluster.pass(5);
    let [sent, _, later] = counts(&cluster, 2);
    assert!(later > retries && sent > 2);
}

#[test]
fn a_peer_that_reads_no_replies_is_disconnected() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(5);
    forward(&mut cluster, GROUP, 2, write(2));
    let (Member { shard, world, .. }, mut request) = (&mut cluster.members[2], Vec::new());
    shard.turn(world);
    shard.flush_forwarding(|_, bytes| {
        request.extend_from_slice(bytes);
        true
    });

    // Each request gets an error reply of 40 bytes.
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.forwarding.refuse_forwarded();
    shard.forwarding.fill_output(NodeId(3), 100);
    assert_eq!(shard.receive_forwarding(NodeId(3), &request.repeat(3), 0, world), Ok(()));
    let refused = shard.receive_forwarding(NodeId(3), &request, 0, world);
    assert_eq!(refused, Err(ForwardingError::UnreadReplies));
    assert!(!shard.forwarding.has_output(), "the replies are freed");
}

/// Forwards writes to a leader that does not see them. Their request IDs count from 1.
fn forward_unseen(cluster: &mut Cluster, count: u8) {
    cluster.members[2].shard.open_forwarding(NodeId(1));
    (1..=count).for_each(|n| forward(cluster, GROUP, n.into(), write(n)));
    cluster.pass(1);
}

/// Delivers a record without payload from the leader.
fn receive(cluster: &mut Cluster, kind: u8, id: u64) {
    let record = [[0, 0, 0, 0, kind, 0, 0, 0], GROUP.0.to_le_bytes(), id.to_le_bytes()];
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.receive_forwarding(NodeId(1), record.as_flattened(), 0, world).unwrap();
}

const REPLY: u8 = 3;
const ERROR: u8 = 4;
const DEFERRED: u8 = 5;

#[test]
fn a_lost_read_is_not_repeated_after_a_later_write_was_lost() {
    let mut cluster = Cluster::led();
    cluster.members[2].shard.open_forwarding(NodeId(1));
    forward(&mut cluster, GROUP, 1, READ);
    forward(&mut cluster, GROUP, 2, write(2));
    cluster.pass(1);
    for id in [2u64, 1] {
        let header = [[16, 0, 0, 0, ERROR, 9, 0, 0], GROUP.0.to_le_bytes(), id.to_le_bytes()];
        let Member { shard, world, .. } = &mut cluster.members[2];
        let uncertain = [header.as_flattened(), &[0; 16]].concat();
        shard.receive_forwarding(NodeId(1), &uncertain, 0, world).unwrap();
        cluster.pass(1);
        assert_eq!(cluster.outcome(2, id), Some(&Err(RequestError::LOST)));
    }
}

#[test]
fn a_slow_read_is_not_repeated_while_its_receiver_leads() {
    let mut cluster = Cluster::led();
    cluster.members[2].shard.open_forwarding(NodeId(1));
    forward(&mut cluster, GROUP, 1, READ);
    // The longest stall that costs a node no leader, twice.
    cluster.pass(2 * 100 * u64::from(net::BUSY_GRACE_TIMEOUTS));
    receive(&mut cluster, REPLY, 1);
    cluster.pass(1);
    assert_eq!(cluster.outcome(2, 1), Some(&Ok("".into())));
    assert_eq!(cluster.members[2].shard.ctx.metrics.forwarded_sent.read(), 1);
}

#[test]
fn a_write_in_a_moving_queue_does_not_time_out() {
    let mut cluster = Cluster::led();
    forward_unseen(&mut cluster, 4);
    for id in 1..=3 {
        cluster.pass(1600);
        receive(&mut cluster, REPLY, id);
    }
    cluster.pass(1600);
    (1..=3).for_each(|ticket| assert_eq!(cluster.outcome(2, ticket), Some(&Ok("".into()))));
    assert_eq!(cluster.outcome(2, 4), None);
    cluster.pass(900);
    assert_eq!(cluster.outcome(2, 4), Some(&Err(RequestError::LOST)));
}

#[test]
fn a_write_behind_a_moving_backlog_does_not_time_out() {
    let mut cluster = Cluster::led();
    forward_unseen(&mut cluster, 1);
    // The first MiB of a reply of 16 MiB.
    let mut chunk = vec![0; 128 << 10];
    (chunk[3], chunk[4]) = (1, REPLY);
    for _ in 0..8 {
        cluster.pass(400);
        let Member { shard, world, .. } = &mut cluster.members[2];
        shard.receive_forwarding(NodeId(1), &chunk, 0, world).unwrap();
    }
    assert_eq!(cluster.outcome(2, 1), None);
    cluster.pass(2500);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
}

#[test]
fn a_deferred_reply_is_awaited_while_the_deferral_is_repeated() {
    let mut cluster = Cluster::led();
    forward_unseen(&mut cluster, 2);
    (1..=2).for_each(|id| receive(&mut cluster, DEFERRED, id));
    cluster.pass(2000);
    receive(&mut cluster, DEFERRED, 1);
    cluster.pass(2000);
    assert_eq!(cluster.outcome(2, 2), Some(&Err(RequestError::LOST)));
    receive(&mut cluster, REPLY, 1);
    cluster.pass(1);
    assert_eq!(cluster.outcome(2, 1), Some(&Ok("".into())));
}

#[test]
fn a_deferred_reply_is_awaited_through_a_stall_of_its_receiver() {
    let mut cluster = Cluster::led();
    forward_unseen(&mut cluster, 1);
    receive(&mut cluster, DEFERRED, 1);
    cluster.pass(2000 + 100 * u64::from(net::BUSY_GRACE_TIMEOUTS));
    receive(&mut cluster, REPLY, 1);
    cluster.pass(1);
    assert_eq!(cluster.outcome(2, 1), Some(&Ok("".into())));
}

#[test]
fn a_receiver_that_regains_leadership_gets_no_more_time() {
    let mut cluster = Cluster::led();
    forward_unseen(&mut cluster, 1);
    for (from, to) in [(0, NodeId(2)), (1, NodeId(1))] {
        cluster.members[from].shard.ctx.raft.transfer_leader(GROUP, to).unwrap();
        cluster.pass(20);
        assert_eq!(cluster.leader(), Some(1 - from));
    }
    cluster.pass(100);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::LOST)));
}

#[test]
fn a_link_keeps_only_a_small_buffer_and_only_until_the_shard_is_idle() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, Op::Write(vec![1; 10_000].into()));
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.turn(world);
    shard.flush_forwarding(|_, _| true);
    assert!(shard.forwarding.output_capacity(NodeId(1)) > 10_000);
    shard.shrink_to_fit();
    assert_eq!(shard.forwarding.output_capacity(NodeId(1)), 0);

    // After the full chunks, one byte of a large buffer remains.
    shard.forwarding.fill_output(NodeId(1), 0);
    shard.flush_forwarding(|_, bytes| bytes.len() > 1);
    shard.shrink_to_fit();
    assert_eq!(shard.forwarding.output_capacity(NodeId(1)), 1);
    shard.flush_forwarding(|_, _| true);
    assert_eq!(shard.forwarding.output_capacity(NodeId(1)), 0);
}

#[test]
fn a_congested_link_refuses_a_write_before_it_is_proposed() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, write(1));
    let (Member { shard, world, .. }, mut request) = (&mut cluster.members[2], Vec::new());
    shard.turn(world);
    shard.flush_forwarding(|_, bytes| {
        request.extend_from_slice(bytes);
        true
    });
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.forwarding.fill_output(NodeId(3), 100);
    shard.receive_forwarding(NodeId(3), &request, 0, world).unwrap();
    let counts = (shard.ctx.metrics.requests_refused.read(), shard.ctx.metrics.proposals.read());
    assert_eq!((counts, shard.ctx.requests), ((1, 0), 0));
}

#[test]
fn a_congested_link_drops_a_long_reply_to_a_write_only_above_the_output_limit() {
    let mut cluster = Cluster::led();
    let shard = &mut cluster.members[0].shard;
    shard.open_forwarding(NodeId(3));
    for (access, limit_mib, kind, payload_bytes) in [
        (Access::Write, 65, REPLY, 2000),
        (Access::Read, 65, ERROR, 16),
        (Access::Write, 64, ERROR, 16),
    ] {
        shard.ctx.limits.output_bytes_max = limit_mib << 20;
        shard.forwarding.fill_output(NodeId(3), 100);
        let pipeline = PipelineId::FIRST;
        let to = Forwarded { session: 1, group: GROUP, id: 1, pipeline, access, follows: false };
        shard.forwarding.reply_forwarded(&shard.ctx, to, Ok(vec![7; 2000].into()));
        let mut last_chunk = Vec::new();
        shard.flush_forwarding(|_, chunk| {
            last_chunk = chunk.to_vec();
            true
        });
        // The chunk begins with the last byte of the backlog.
        assert_eq!((last_chunk[1 + 4], last_chunk.len()), (kind, 1 + 24 + payload_bytes));
    }
}

/// Turns one node, and delivers its forwarding stream but none of its Raft messages.
fn forward_only(cluster: &mut Cluster, from: usize, to: usize) {
    let (Member { shard, world, .. }, mut bytes) = (&mut cluster.members[from], Vec::new());
    shard.turn(world);
    shard.flush_forwarding(|_, chunk| {
        bytes.extend_from_slice(chunk);
        true
    });
    let Member { shard, world, .. } = &mut cluster.members[to];
    shard.receive_forwarding(NodeId(from as u64 + 1), &bytes, 0, world).unwrap();
    shard.turn(world);
}

#[test]
fn a_follower_confirms_its_reads_but_no_other_without_a_heartbeat() {
    let mut cluster = connected();
    cluster.read_alone(0, 9);
    for ticket in [1, 2] {
        forward(&mut cluster, GROUP, ticket, READ);
        forward_only(&mut cluster, 2, 0);
        forward_only(&mut cluster, 0, 2);
        assert_eq!(cluster.outcome(2, ticket), Some(&count(0)));
    }
    assert_eq!(cluster.outcome(0, 9), None);
}

#[test]
fn an_isolated_leader_serves_no_read_with_the_term_of_an_earlier_read() {
    for plant in [Some(Plant::TermReadTooEarly), None] {
        crate::plant_switch::set(plant);
        let mut cluster = connected();
        forward(&mut cluster, GROUP, 1, READ);
        cluster.settle();
        assert_eq!(cluster.outcome(2, 1), Some(&count(0)));
        cluster.disconnect = Some(0);
        cluster.read_alone(0, 2);
        cluster.settle();
        assert_eq!(cluster.outcome(0, 2).is_some(), plant.is_some());
    }
}

#[test]
fn a_read_that_may_be_stale_confirms_no_other_read() {
    let mut cluster = connected();
    cluster.disconnect = Some(0);
    for (ticket, query) in (1..).zip(["stale", "", "stale", ""]) {
        cluster.ask_as(0, ticket, Op::Read(query.into()), false);
    }
    cluster.settle();
    assert_eq!([1, 2, 3, 4].map(|it| cluster.outcome(0, it).is_some()), [true, false, true, false]);
    // Only the other two are linearizable.
    let metrics = cluster.members[0].shard.ctx.metrics.leases();
    assert_eq!(metrics.local_reads.read() + metrics.remote_reads.read(), 2);
}

#[test]
fn only_a_voter_in_the_term_of_the_leader_confirms_it() {
    let cluster = connected();
    let [leader, follower] =
        [0, 2].map(|it| cluster.members[it].shard.ctx.raft.replica(GROUP).unwrap());
    let term = leader.term();
    assert_eq!([1, 2].map(|node| follower.term_following(NodeId(node))), [Some(term), None]);
    assert_eq!(
        [1, 3, 4].map(|node| leader.is_confirmed_by(NodeId(node), term)),
        [false, true, false]
    );
    assert!(
        !leader.is_confirmed_by(NodeId(3), term.next())
            && !follower.is_confirmed_by(NodeId(2), term)
    );
}

#[test]
fn a_confirmed_read_that_follows_a_write_is_served_behind_an_unconfirmed_one() {
    let mut cluster = connected();
    forward(&mut cluster, GROUP, 1, write(1));
    forward_only(&mut cluster, 2, 0);
    let appends = std::mem::take(&mut cluster.members[0].world.sent);
    cluster.read_alone(0, 9);
    forward(&mut cluster, GROUP, 2, READ);
    forward_only(&mut cluster, 2, 0);
    // The write commits before the heartbeats of the local read arrive.
    let heartbeats = std::mem::replace(&mut cluster.members[0].world.sent, appends);
    cluster.settle();
    cluster.members[0].world.sent = heartbeats;
    cluster.settle();
    assert_eq!(cluster.outcome(2, 2), Some(&count(1)));
}
