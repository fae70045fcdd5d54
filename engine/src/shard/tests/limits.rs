//! A shard rejects requests when its log cannot keep up, and recovers by itself.

use super::*;
use crate::api::admin::AdminOp;
use crate::api::busy::BusyCause;
use crate::shard::snapshot::jobs::SnapshotJob;

/// More than the log of a test may hold back.
const LARGE: usize = 600_000;

fn write_large(cluster: &mut Cluster, place: usize, ticket: u64) {
    let data = Bytes::from(vec![ticket as u8; LARGE]);
    cluster.ask(place, ticket, Op::Write(data));
}

#[test]
fn a_log_that_cannot_keep_up_refuses_writes_and_answers_reads() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[0];
    // Its disk accepts all writes but completes none.
    for ticket in 1..=3 {
        let reply_to = caller(ticket, true);
        let op = Op::Write(Bytes::from(vec![ticket as u8; LARGE]));
        shard.request(Request::new(GROUP, op, reply_to), world);
        shard.turn(world);
    }
    assert!(shard.persistence.bytes() > shard.ctx.limits.wal_pending_bytes_max);
    assert_eq!(cluster.outcome(0, 2), None, "it waits for the disk");
    assert!(matches!(cluster.outcome(0, 3), Some(Err(RequestError::Busy { .. }))));
    assert_eq!(cluster.members[0].shard.ctx.metrics.requests_refused.read(), 1);
    // The disk completes the writes: all get replies, and new writes are accepted again.
    cluster.settle();
    assert_eq!(cluster.members[0].shard.persistence.bytes(), 0);
    assert!(matches!((cluster.outcome(0, 1), cluster.outcome(0, 2)), (Some(Ok(_)), Some(Ok(_)))));
    write_large(&mut cluster, 0, 4);
    cluster.settle();
    assert!(matches!(cluster.outcome(0, 4), Some(Ok(_))));
}

/// The followers' disks are full, so nothing commits. Waiting writes do not block other requests.
#[test]
fn writes_that_wait_leave_room_for_reads_and_operators() {
    let mut cluster = Cluster::led();
    cluster.write(0, 0);
    cluster.settle();
    cluster.fill_others(true);
    let writes = cluster.members[0].shard.ctx.limits.requests_max as u64 + 1;
    (1..=writes).for_each(|ticket| cluster.write(0, ticket));
    cluster.settle_stuck();
    assert_eq!(cluster.outcome(0, 1), None);
    assert!(matches!(cluster.outcome(0, writes), Some(Err(RequestError::Busy { .. }))));
    cluster.read_alone(0, writes + 1);
    cluster.ask(0, writes + 2, Op::Admin(Box::new(AdminOp::Transfer(NodeId(1)))));
    cluster.settle_stuck();
    assert!(matches!(cluster.outcome(0, writes + 1), Some(Ok(_))));
    assert!(matches!(cluster.outcome(0, writes + 2), Some(Ok(_))));
}

#[test]
fn a_slow_segment_is_no_full_disk_until_it_takes_three_seconds() {
    let mut cluster = Cluster::led();
    let world = &mut cluster.members[1].world;
    (world.log_is_full, world.prepares_segment) = (true, true);
    cluster.write(0, 1);
    cluster.settle_stuck();
    let Member { shard, world, .. } = &mut cluster.members[1];
    for is_full in [0, 1, 1] {
        shard.ctx.now.0 += 200;
        shard.persistence.report_disk_space(&shard.ctx, &shard.disk, world);
        assert_eq!(shard.ctx.metrics.disk_full.read(), is_full);
    }
}

#[test]
fn a_wal_on_its_reserve_queues_no_command_and_counts_as_full() {
    for (place, is_leader) in [(0, true), (1, false)] {
        let mut cluster = Cluster::led();
        let Member { shard, world, .. } = &mut cluster.members[place];
        (world.log_is_full, world.log_has_reserve) = (true, true);
        shard.set_wal_on_reserve(true);
        cluster.write(0, 1);
        cluster.settle_stuck();
        let cause = cluster.outcome(0, 1).unwrap().as_ref().err().map(RequestError::busy_cause);
        assert_eq!(cause, is_leader.then_some(Some(BusyCause::DiskFull)));
        let Member { shard, world, .. } = &mut cluster.members[place];
        assert!(shard.persistence.is_idle(), "a vote or a no-op would wait behind the command");
        assert_eq!(shard.ctx.metrics.disk_full.read(), 1);

        world.log_is_full = false;
        shard.set_wal_on_reserve(false);
        cluster.write(0, 2);
        cluster.settle();
        assert!(matches!(cluster.outcome(0, 2), Some(Ok(_))));
        let last = |place: usize| cluster.members[place].world.log.last_index();
        assert_eq!(last(place), last(2));
        assert_eq!(cluster.members[place].shard.ctx.metrics.disk_full.read(), 0);
    }
}

#[test]
fn a_replica_goes_from_a_full_disk_and_makes_room() {
    let mut cluster = Cluster::led();
    let world = &mut cluster.members[1].world;
    (world.log_is_full, world.log_has_reserve) = (true, true);
    cluster.write(0, 1);
    cluster.settle_stuck();
    assert!(cluster.members[1].shard.persistence.is_stuck(), "the write waits for room");
    cluster.ask(1, 1, Op::Admin(Box::new(AdminOp::Drop { epoch: Index(0), gone: true })));
    cluster.settle_stuck();
    assert_eq!(cluster.outcome(1, 1), Some(&Ok(Bytes::from_static(b"ok"))));
    let Member { shard, world, .. } = &cluster.members[1];
    assert_eq!(world.deleted, [GROUP]);
    assert!(world.jobs.iter().any(|job| matches!(job, SnapshotJob::Forget { .. })));
    assert!(!shard.persistence.is_stuck(), "nothing waits that nobody wants");
    assert_eq!(world.log.last_index(), Index(0), "nothing is written behind the deletion");
}

#[test]
fn a_follower_that_cannot_keep_up_defers_entries_and_gets_them_later() {
    let mut cluster = Cluster::led();
    let entries = |cluster: &mut Cluster| {
        let Member { shard, world, .. } = &mut cluster.members[1];
        let before = shard.ctx.metrics.appends_dropped.read();
        shard.turn(world);
        shard.ctx.metrics.appends_dropped.read() - before
    };
    for ticket in 1..=6 {
        write_large(&mut cluster, 0, ticket);
        // Nodes 1 and 3 work normally; the disk of node 2 completes no writes.
        for _ in 0..4 {
            for place in [0, 2] {
                let Member { shard, world, .. } = &mut cluster.members[place];
                shard.durable(world.mark);
                shard.turn(world);
                for (to, group, message) in std::mem::take(&mut world.sent) {
                    let there = &mut cluster.members[to.0 as usize - 1];
                    there.shard.step(group, NodeId(place as u64 + 1), message);
                }
            }
            entries(&mut cluster);
        }
        assert!(matches!(cluster.outcome(0, ticket), Some(Ok(_))), "a majority has it");
    }
    let follower = &cluster.members[1].shard;
    assert!(follower.ctx.metrics.appends_dropped.read() > 0, "everything was taken");
    assert!(
        follower.persistence.bytes() < 2 * follower.ctx.limits.wal_pending_bytes_max + 2 * LARGE
    );
    // It never lost contact with its leader, and catches up after the next heartbeats.
    cluster.pass(60);
    assert_eq!(cluster.leader(), Some(0));
    cluster.assert_equal_journals(&[1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_leader_that_replays_a_long_log_says_so_and_then_answers() {
    let mut cluster = Cluster::led();
    for _ in 0..120 {
        for ticket in 1..=99 {
            cluster.write(0, ticket);
        }
        cluster.settle();
        cluster.members[0].world.outcomes.clear();
    }
    (0..3).for_each(|place| cluster.restart(place));
    cluster.members[0].shard.campaign_where_preferred(|_| true);
    while !cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().leading {
        cluster.turn_all();
    }
    cluster.write(0, 1);
    cluster.ask(0, 2, Op::Read(Bytes::new()));
    cluster.turn_all();
    let shard = &mut cluster.members[0].shard;
    assert!(
        shard.ctx.replicas.get_mut(GROUP).unwrap().is_replaying(),
        "the log is too short for this test"
    );
    // So much time passes for a request, and little for the state machine.
    shard.advance_to(Tick(cluster.now + 71));
    cluster.turn_all();
    for ticket in [1, 2] {
        assert_eq!(cluster.outcome(0, ticket), Some(&Err(RequestError::Replaying)));
    }
    cluster.write(0, 3);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 3), Some(&Ok(Bytes::from(vec![(120 * 99 + 1) as u8]))));
}

#[test]
fn reads_whose_answers_are_long_together_are_refused_and_can_be_asked_again() {
    let mut cluster = Cluster::led();
    let asked = cluster.members[0].shard.ctx.limits.read_reply_bytes_max as u64 + 20;
    (1..=asked).for_each(|ticket| cluster.ask(0, ticket, Op::Read(Bytes::new())));
    cluster.settle();
    let refused =
        |ticket: &u64| matches!(cluster.outcome(0, *ticket), Some(Err(RequestError::Busy { .. })));
    // Each answer has one byte.
    assert_eq!((1..=asked).filter(refused).count(), 19);
    cluster.ask(0, asked + 1, Op::Read(Bytes::new()));
    cluster.settle();
    assert_eq!(cluster.outcome(0, asked + 1), Some(&Ok(Bytes::from_static(&[0]))));
}
