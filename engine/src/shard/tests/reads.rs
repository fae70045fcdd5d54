//! The writes that a read sees, and those that it waits for.

use super::cluster::{Cluster, GROUP, Member};
use super::*;
use crate::api::request::RequestError;
use bytes::Bytes;
use raft_core::Message;

#[test]
fn a_read_sees_the_writes_answered_before_it() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.settle();
    cluster.ask(0, 2, Op::Read(Bytes::new()));
    cluster.ask(0, 3, Op::Read(Bytes::new()));
    cluster.settle();
    assert_eq!(cluster.outcome(0, 2), Some(&Ok(Bytes::from_static(&[1]))));
    assert_eq!(cluster.outcome(0, 3), Some(&Ok(Bytes::from_static(&[1]))));
}

#[test]
fn a_caller_sees_its_own_writes_and_not_its_later_ones() {
    let mut cluster = Cluster::led();
    // One burst: read, write, read, write, read. Every read keeps its position in that order.
    cluster.ask(0, 1, Op::Read(Bytes::new()));
    cluster.write(0, 2);
    cluster.ask(0, 3, Op::Read(Bytes::new()));
    cluster.write(0, 4);
    cluster.ask(0, 5, Op::Read(Bytes::new()));
    cluster.settle();
    for (ticket, seen) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        assert_eq!(cluster.outcome(0, ticket), Some(&Ok(Bytes::from(vec![seen]))), "{ticket}");
    }
}

#[test]
fn a_write_that_is_committed_confirms_the_reads_before_it() {
    let mut cluster = Cluster::led();
    cluster.ask(0, 1, Op::Read(Bytes::new()));
    cluster.write(0, 2);
    // Every heartbeat is lost; the appends alone must do.
    for _ in 0..20 {
        for place in 0..3 {
            let Member { shard, world, .. } = &mut cluster.members[place];
            shard.durable(world.mark);
            shard.turn(world);
            for (to, group, message) in std::mem::take(&mut world.sent) {
                if !matches!(message, Message::Heartbeat(_)) {
                    let there = &mut cluster.members[to.0 as usize - 1];
                    there.shard.step(group, NodeId(place as u64 + 1), message);
                }
            }
        }
    }
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(Bytes::from_static(&[0]))));
    assert_eq!(cluster.outcome(0, 2), Some(&Ok(Bytes::from_static(&[1]))));
}

#[test]
fn nobody_waits_for_the_writes_of_others() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.settle();
    // Both others have a full disk, so the next write is not committed.
    cluster.fill_others(true);
    cluster.write(0, 2);
    cluster.settle_stuck();
    for ticket in 3..6 {
        cluster.read_alone(0, ticket);
        cluster.settle_stuck();
        assert_eq!(cluster.outcome(0, ticket), Some(&Ok(Bytes::from_static(&[1]))));
    }
    // A caller that may have sent the pending write waits for it.
    cluster.ask(0, 6, Op::Read(Bytes::new()));
    cluster.read_alone(0, 7);
    cluster.settle_stuck();
    assert_eq!((cluster.outcome(0, 2), cluster.outcome(0, 6)), (None, None));
    assert_eq!(cluster.outcome(0, 7), Some(&Ok(Bytes::from_static(&[1]))));
    cluster.fill_others(false);
    cluster.pass(20);
    assert_eq!(cluster.outcome(0, 6), Some(&Ok(Bytes::from_static(&[2]))));
    assert!(cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().reads_asked.is_empty());
}

#[test]
fn a_read_does_not_overtake_a_write_that_waits_for_a_leader() {
    let mut cluster = Cluster::handing_over_in_vain();
    cluster.write(0, 1);
    cluster.ask(0, 2, Op::Read(Bytes::new()));
    cluster.read_alone(0, 3);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 3), Some(&Ok(Bytes::from_static(&[0]))));
    assert_eq!(cluster.outcome(0, 2), None);
    // The transfer times out, so this node remains leader.
    cluster.pass(65);
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(Bytes::from_static(&[1]))));
    assert_eq!(cluster.outcome(0, 2), Some(&Ok(Bytes::from_static(&[1]))));
}

#[test]
fn an_answer_that_others_may_change_waits_for_them() {
    let mut cluster = Cluster::led();
    cluster.fill_others(true);
    cluster.write(0, 1);
    cluster.read_alone(0, 2);
    cluster.settle_stuck();
    assert_eq!(cluster.outcome(0, 2), None);
    cluster.fill_others(false);
    cluster.pass(20);
    assert_eq!(cluster.outcome(0, 2), Some(&Ok(Bytes::from_static(&[1]))));
}

#[test]
fn no_read_waits_for_an_entry_of_a_lost_leadership() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.settle();
    cluster.fill_others(true);
    cluster.write(0, 2);
    cluster.ask(0, 3, Op::Read(Bytes::new()));
    cluster.settle_stuck();
    assert!(cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().reads_asked[0].confirmed);
    // The leader learns of a higher term before the entry is anywhere else.
    let ask = raft_core::RequestVote { term: Term(9), last: LogId::default(), transfer: true };
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.step(GROUP, NodeId(2), Message::RequestVote(ask));
    shard.turn(world);
    assert!(shard.ctx.replicas.get_mut(GROUP).unwrap().reads_asked.is_empty());
    cluster.disconnect = Some(0);
    cluster.fill_others(false);
    cluster.pass(400);
    assert!(cluster.outcome(0, 3).is_some());
}

#[test]
fn a_read_does_not_start_over_behind_a_later_write_of_its_caller() {
    let mut cluster = Cluster::led();
    cluster.ask(0, 1, Op::Read(Bytes::new()));
    cluster.write(0, 2);
    let ask = raft_core::RequestVote { term: Term(9), last: LogId::default(), transfer: true };
    let Member { shard, world, .. } = &mut cluster.members[0];
    // The entry is in its log when it learns of a higher term, so the next leader may commit it.
    shard.turn(world);
    shard.step(GROUP, NodeId(2), Message::RequestVote(ask));
    shard.turn(world);
    assert_eq!(cluster.outcome(0, 1), Some(&Err(RequestError::NoLeader)));
    assert_eq!(cluster.outcome(0, 2), None);
}

#[test]
fn a_read_waits_for_the_next_leader_ahead_of_a_parked_write() {
    let ask = raft_core::RequestVote { term: Term(9), last: LogId::default(), transfer: true };
    let mut cluster = Cluster::led();
    let Member { shard, .. } = &mut cluster.members[0];
    shard.step(GROUP, NodeId(2), Message::RequestVote(ask));
    cluster.ask(0, 1, Op::Read(Bytes::new()));
    cluster.write(0, 2);
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.turn(world);
    assert_eq!((cluster.outcome(0, 1), cluster.outcome(0, 2)), (None, None));
    let parked = &cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().parked;
    assert!(matches!(
        Vec::from_iter(parked.iter().map(|p| &p.op))[..],
        [Op::Read(_), Op::Write(_)]
    ));
    assert_eq!(parked[0].until, parked[1].until);
}

#[test]
fn writes_that_waited_for_a_transfer_come_first() {
    let mut cluster = Cluster::handing_over_in_vain();
    cluster.write(0, 1);
    // The transfer times out, and the next write arrives before the timeout is reported.
    cluster.members[0].shard.advance_to(Tick(cluster.now + 65));
    cluster.write(0, 2);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(Bytes::from_static(&[1]))));
    assert_eq!(cluster.outcome(0, 2), Some(&Ok(Bytes::from_static(&[2]))));
}
