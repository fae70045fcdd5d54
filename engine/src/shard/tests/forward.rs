//! Forwarding from node 3, which does not lead at first.

use raft_core::{GroupId, NodeId};

use super::cluster::{Cluster, GROUP, Member, caller};
use super::pipeline::{READ, count, write};
use crate::api::reply::Request;
use crate::api::request::{Op, RequestError};
use crate::shard::forward::ForwardingError;

fn connected() -> Cluster {
    let mut cluster = Cluster::led();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        connect(&mut cluster, a, b);
    }
    cluster
}

fn connect(cluster: &mut Cluster, a: usize, b: usize) {
    for (own, peer) in [(a, b), (b, a)] {
        cluster.members[own].shard.open_forwarding(NodeId(peer as u64 + 1), true);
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
            let _ = cluster.members[leader].shard.raft.transfer_leader(GROUP, next);
        }
        cluster.members[1].shard.limits.requests_max = if n % 7 == 0 { 0 } else { 100 };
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
        assert!(shard.metrics.elections_won.read() > 0);
        assert_eq!((shard.requests, shard.next_forwarding()), (0, None));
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
fn an_old_leader_and_an_unknown_group_are_reported_without_a_timeout() {
    let mut cluster = connected();
    cluster.members[2].shard.open_forwarding(NodeId(1), false);
    forward(&mut cluster, GROUP, 1, write(1));
    forward(&mut cluster, GroupId(9), 2, write(2));
    cluster.pass(20);
    assert_eq!(cluster.outcome(2, 1), Some(&Err(RequestError::NotLeader { leader: NodeId(1) })));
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
    assert_eq!(cluster.members[0].shard.requests, 1);
    connect(&mut cluster, 0, 2);
    cluster.pass(65);
    assert_eq!(cluster.members[0].shard.requests, 0);
    cluster.assert_equal_journals(&[]);
}

#[test]
fn a_leader_that_is_shutting_down_refuses_with_certainty() {
    let mut cluster = connected();
    cluster.members[0].shard.refuse_forwarded();
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(820);
    assert!(cluster.outcome(2, 1).unwrap().clone().unwrap_err().is_retryable());
    cluster.assert_equal_journals(&[]);
}

#[test]
fn requests_and_retries_are_counted() {
    let mut cluster = connected();
    let counts = |cluster: &Cluster, member: usize| {
        let metrics = cluster.members[member].shard.metrics.messaging();
        [&metrics.forwarded_sent, &metrics.forwarded_served, &metrics.forwarding_retries]
            .map(|counter| counter.read())
    };
    forward(&mut cluster, GROUP, 1, write(1));
    cluster.pass(5);
    let [_, _, retries] = counts(&cluster, 2);
    assert_eq!((counts(&cluster, 2), counts(&cluster, 0)), ([1, 0, retries], [0, 1, 0]));
    cluster.members[0].shard.limits.requests_max = 0;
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
    shard.refuse_forwarded();
    shard.fill_forwarding_output(NodeId(3), 100);
    assert_eq!(shard.receive_forwarding(NodeId(3), &request.repeat(3), 0, world), Ok(()));
    let refused = shard.receive_forwarding(NodeId(3), &request, 0, world);
    assert_eq!(refused, Err(ForwardingError::UnreadReplies));
    assert!(!shard.has_forwarding_output(), "the replies are freed");
}
