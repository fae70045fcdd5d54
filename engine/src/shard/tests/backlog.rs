//! Entries and reads that do not fit into one time slice.

use super::*;
use crate::api::slice::SliceLength;

/// A cluster that node 1 leads, in which each slice has room for one entry or read.
fn sliced() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.members.iter_mut().for_each(|m| m.shard.limits.slice = SliceLength::Steps(1));
    cluster
}

fn applied(cluster: &Cluster, place: usize) -> usize {
    cluster.members[place].journal.borrow().len()
}

/// Runs turns until a node has entries or reads left for a later slice.
fn turn_until_backlog(cluster: &mut Cluster, place: usize) {
    for _ in 0..100 {
        if cluster.members[place].shard.has_backlog() {
            return;
        }
        cluster.now += 1;
        cluster.members.iter_mut().for_each(|m| m.shard.advance_to(Tick(cluster.now)));
        cluster.turn_all();
    }
    panic!("no backlog");
}

#[test]
fn a_turn_applies_one_slice_and_leaves_the_rest() {
    let mut cluster = sliced();
    (1..=10).for_each(|ticket| cluster.write(0, ticket));
    turn_until_backlog(&mut cluster, 0);
    for count in 1..10 {
        assert_eq!(applied(&cluster, 0), count);
        assert_eq!(cluster.members[0].world.outcomes.len(), count);
        cluster.turn_all();
    }
    cluster.pass(30);
    cluster.assert_equal_journals(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert!(cluster.members.iter().all(|member| !member.shard.has_backlog()));
}

#[test]
fn pipelined_reads_keep_their_positions_across_slices() {
    let mut cluster = sliced();
    for write in 1..=5 {
        cluster.write(0, write);
        (0..3).for_each(|read| cluster.ask(0, 10 * write + read, Op::Read(Bytes::new())));
    }
    cluster.settle();
    for (write, read) in (1..=5).flat_map(|write| (0..3).map(move |read| (write, read))) {
        let expected = Ok(Bytes::from(vec![write as u8]));
        assert_eq!(cluster.outcome(0, 10 * write + read), Some(&expected));
    }
}

#[test]
fn later_reads_do_not_overtake_those_in_the_backlog() {
    let mut cluster = sliced();
    cluster.write(0, 1);
    cluster.settle();
    (10..20).for_each(|ticket| cluster.read_alone(0, ticket));
    turn_until_backlog(&mut cluster, 0);
    cluster.read_alone(0, 20);
    for served in 1..=11 {
        let tickets = cluster.members[0].world.outcomes.keys().skip(1);
        assert!(tickets.copied().eq(10..10 + served), "after {served} slices");
        cluster.turn_all();
    }
}

#[test]
fn a_follower_refuses_entries_while_too_many_wait_to_be_applied() {
    let mut cluster = sliced();
    cluster.members[0].shard.limits.slice = SliceLength::Unlimited;
    cluster.members[1].shard.limits.log_fill_bytes_max = 2000;
    let mut most = 0;
    for ticket in 0..600 {
        cluster.ask(0, ticket, Op::Write(Bytes::from_static(&[1])));
        if ticket % 10 == 0 {
            cluster.turn_all();
            let follower = cluster.members[1].shard.raft.replica(GROUP).unwrap();
            most = most.max(follower.cached_log_bytes());
        }
    }
    assert!(cluster.members[1].shard.metrics.entries_deferred.read() > 0);
    assert!(most < 12_000, "{most} bytes in memory");
    for _ in 0..2000 {
        cluster.now += 1;
        cluster.members.iter_mut().for_each(|m| m.shard.advance_to(Tick(cluster.now)));
        cluster.turn_all();
    }
    cluster.assert_equal_journals(&[1; 600]);
}

#[test]
fn a_snapshot_replaces_the_backlog() {
    let mut cluster = sliced();
    (1..=10).for_each(|ticket| cluster.write(0, ticket));
    turn_until_backlog(&mut cluster, 1);
    let machines = |_| Box::<cluster::Journal>::default() as Box<dyn StateMachine>;
    cluster.members[1].shard.snapshots.machines = Some(std::rc::Rc::new(machines));
    snapshots::install(&mut cluster, &snapshots::meta(1, 50));
    let Member { shard, .. } = &mut cluster.members[1];
    assert!(!shard.has_backlog());
    assert_eq!(shard.replica(GROUP).unwrap().machine.digest(), 9);
}

#[test]
fn the_writes_in_the_backlog_of_a_stopped_replica_are_uncertain() {
    let mut cluster = sliced();
    (1..=3).for_each(|ticket| cluster.write(0, ticket));
    turn_until_backlog(&mut cluster, 0);
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.fail(world);
    assert!(!shard.has_backlog());
    assert!(matches!(cluster.outcome(0, 3), Some(Err(RequestError::Uncertain { .. }))));
}
