//! Entries and reads that do not fit into one time slice.

use super::*;
use crate::api::apply_batch::ApplyBatch;
use crate::api::digest::DigestReply;
use crate::api::read_progress::ReadProgress;
use crate::api::slice::SliceLength;

/// A cluster that node 1 leads, in which each slice has room for one entry or read.
fn sliced() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.members.iter_mut().for_each(|m| m.shard.ctx.limits.slice = SliceLength::Steps(1));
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
    cluster.members[0].shard.ctx.limits.slice = SliceLength::Unlimited;
    cluster.members[1].shard.ctx.limits.wal_pending_bytes_max = 2000;
    let mut most = 0;
    for ticket in 0..600 {
        cluster.ask(0, ticket, Op::Write(Bytes::from_static(&[1])));
        if ticket % 10 == 0 {
            cluster.turn_all();
            let follower = cluster.members[1].shard.ctx.raft.replica(GROUP).unwrap();
            most = most.max(follower.cached_log_bytes());
        }
    }
    assert!(cluster.members[1].shard.ctx.metrics.appends_dropped.read() > 0);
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
    cluster.members[1].shard.ctx.machines = Some(std::rc::Rc::new(machines));
    snapshots::install(&mut cluster, &snapshots::meta(1, 50));
    let Member { shard, .. } = &mut cluster.members[1];
    assert!(!shard.has_backlog());
    assert_eq!(shard.ctx.replicas.get_mut(GROUP).unwrap().machine.digest(), 9);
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

#[test]
fn a_replica_that_has_dropped_its_backlog_applies_nothing_more() {
    let mut cluster = sliced();
    (1..=90).for_each(|ticket| cluster.write(0, ticket));
    turn_until_backlog(&mut cluster, 0);
    let (before, Member { shard, world, .. }) = (applied(&cluster, 0), &mut cluster.members[0]);
    shard.end(world);
    cluster.settle_stuck();
    assert_eq!(applied(&cluster, 0), before);
}

#[test]
fn a_request_outwaits_the_backlog_that_precedes_its_evaluation() {
    let mut cluster = sliced();
    (1..=50).for_each(|ticket| cluster.write(0, ticket));
    cluster.write(0, cluster::EVALUATED.into());
    for _ in 0..60 {
        cluster.now += 20;
        cluster.members.iter_mut().for_each(|m| m.shard.advance_to(Tick(cluster.now)));
        cluster.turn_all();
    }
    assert_eq!(cluster.outcome(0, cluster::EVALUATED.into()), Some(&Ok(vec![51].into())));
}

/// Replies with the number of applied entries at each of three steps.
#[derive(Default)]
struct Stepped(u8);

impl StateMachine for Stepped {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while batch.next_entry().is_some() {
            self.0 += 1;
        }
    }
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {
        panic!("linearizable reads run in steps");
    }
    fn read_step(
        &mut self,
        _: &[u8],
        progress: &mut ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        let step = progress.resume::<u8>().map_or(1, |step| *step + 1);
        reply.push(self.0);
        if step < 3 {
            progress.suspend(Box::new(step));
        }
        None
    }
    fn digest(&self) -> u64 {
        self.0.into()
    }
}

#[test]
fn no_entry_is_applied_between_the_steps_of_a_read() {
    let mut cluster = sliced();
    cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine =
        Box::<Stepped>::default();
    for round in 0..5 {
        cluster.ask(0, 10 + round, Op::Read(Bytes::new()));
        cluster.read_alone(0, 20 + round);
        cluster.write(0, round);
        cluster.turn_all();
    }
    cluster.settle();
    for round in 0..5 {
        assert_eq!(cluster.outcome(0, 10 + round), Some(&Ok(vec![round as u8; 3].into())));
        let Some(Ok(alone)) = cluster.outcome(0, 20 + round) else { panic!("no reply") };
        assert_eq!(alone[..], [alone[0]; 3]);
    }
    assert_eq!(cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine.digest(), 5);
}

#[test]
fn a_suspended_read_is_finished_when_its_replica_stops() {
    let mut cluster = sliced();
    cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine =
        Box::<Stepped>::default();
    cluster.read_alone(0, 1);
    turn_until_backlog(&mut cluster, 0);
    assert_eq!(cluster.outcome(0, 1), None);
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.end(world);
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(vec![0; 3].into())));
}

/// Prepares each entry in three steps, and replies with the number of steps so far.
#[derive(Default)]
struct Preparing {
    steps: u8,
    applied: u8,
}

impl StateMachine for Preparing {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while self.steps < 3 * (self.applied + 1) {
            self.steps += 1;
            if !batch.end_step() {
                break;
            }
        }
        if let Some((.., reply)) = batch.next_entry() {
            self.applied += 1;
            reply.push(self.steps);
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.applied);
    }
    fn digest(&self) -> u64 {
        self.steps.into()
    }
}

#[test]
fn an_entry_is_prepared_over_several_slices_and_applied_once() {
    let mut cluster = sliced();
    cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine =
        Box::<Preparing>::default();
    cluster.write(0, 1);
    cluster.ask(0, 10, Op::Read(Bytes::new()));
    cluster.write(0, 2);
    turn_until_backlog(&mut cluster, 0);
    for steps in 1..=3 {
        assert_eq!(
            cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine.digest(),
            steps
        );
        assert_eq!(cluster.outcome(0, 1), None);
        cluster.turn_all();
    }
    cluster.settle();
    for (ticket, reply) in [(1, 3), (10, 1), (2, 6)] {
        assert_eq!(cluster.outcome(0, ticket), Some(&Ok(vec![reply].into())));
    }
}

/// Applies each entry in three steps, and replies with the number of steps so far.
#[derive(Default)]
struct Repeating {
    steps: u8,
    /// The steps at the start of each snapshot.
    snapshots: Vec<u8>,
}

impl StateMachine for Repeating {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((.., reply)) = batch.next_entry() {
            self.steps += 1;
            reply.push(self.steps);
            if !self.steps.is_multiple_of(3) {
                batch.repeat_entry();
            }
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.steps);
        reply.extend(&self.snapshots);
    }
    fn digest(&self) -> u64 {
        self.steps.into()
    }
    fn begin_snapshot(&mut self) -> bool {
        self.snapshots.push(self.steps);
        false
    }
}

#[test]
fn reads_digests_and_snapshots_wait_for_a_partly_applied_entry() {
    let mut cluster = sliced();
    cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().machine =
        Box::<Repeating>::default();
    cluster.write(0, 1);
    turn_until_backlog(&mut cluster, 0);
    let shard = &mut cluster.members[0].shard;
    let replica = shard.ctx.replicas.get_mut(GROUP).unwrap();
    let applied = replica.applied.index;
    assert_eq!(replica.machine.digest(), 1);
    assert_eq!(shard.poll_digest(GROUP, applied), Ok(DigestReply::Pending.encode()));
    shard.snapshots.want(GROUP);
    cluster.read_alone(0, 10);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 1), Some(&Ok(vec![3].into())));
    assert_eq!(cluster.outcome(0, 10).unwrap().as_ref().unwrap()[0], 3);
    cluster.read_alone(0, 11);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 11), Some(&Ok(vec![3, 3].into())));
}
