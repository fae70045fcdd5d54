//! A snapshot is throttled until it falls behind the log, and then keeps pace with it.

use super::*;
use crate::api::apply_batch::ApplyBatch;
use crate::api::slice::SliceLength;
use crate::shard::snapshot::jobs::{SnapshotEvent, SnapshotJob};

/// The cluster's `snapshot_log_bytes`, and so the tolerated lag.
const MIB: usize = 1 << 20;
const CHUNK: usize = 64 << 10;

/// A state whose snapshot never ends.
struct Endless {
    chunk_bytes: usize,
}

impl StateMachine for Endless {
    fn apply(&mut self, _: &mut ApplyBatch<'_>) {}
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        0
    }
    fn begin_snapshot(&mut self) -> bool {
        true
    }
    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.resize(self.chunk_bytes, 0);
        true
    }
}

/// Returns a member that has begun a snapshot and has written its first chunk.
fn snapshotting(chunk_bytes: usize) -> Member {
    let mut member = Cluster::led().members.remove(0);
    member.shard.ctx.replicas.get_mut(GROUP).unwrap().machine = Box::new(Endless { chunk_bytes });
    assert_eq!(turn(&mut member, MIB), 1);
    write(&mut member, 1);
    member
}

/// Applies `log_bytes`. Returns the number of chunks that the shard then produces.
fn turn(Member { shard, world, .. }: &mut Member, log_bytes: usize) -> usize {
    let applied = shard.ctx.replicas.get_mut(GROUP).unwrap().applied;
    shard.snapshots.note_applied(
        &mut shard.ctx,
        &mut shard.cuts,
        &mut shard.replays,
        GROUP,
        applied,
        log_bytes as u64,
    );
    world.jobs.clear();
    shard.take_snapshots(world);
    world.jobs.iter().filter(|job| matches!(job, SnapshotJob::Piece(_))).count()
}

fn write(Member { shard, world, .. }: &mut Member, chunks: usize) {
    (0..chunks).for_each(|_| shard.snapshot_news(SnapshotEvent::Wrote, world));
}

#[test]
fn a_snapshot_keeps_pace_with_a_fast_log() {
    let mut member = snapshotting(CHUNK);
    let chunks = [MIB; 5].map(|log_bytes| {
        let chunks = turn(&mut member, log_bytes);
        write(&mut member, chunks);
        chunks
    });
    assert_eq!(chunks, [1, 15, 16, 16, 16]);
    assert!(member.world.has_urgent_snapshots);
    assert_eq!(turn(&mut member, 0), 1);
    assert!(!member.world.has_urgent_snapshots, "the log has stopped growing");
}

#[test]
fn an_urgent_snapshot_yields_at_the_end_of_a_slice() {
    let mut member = snapshotting(CHUNK);
    member.shard.ctx.limits.slice = SliceLength::Steps(10);
    assert_eq!([100 * MIB, 0].map(|log_bytes| turn(&mut member, log_bytes)), [10, 10]);
    assert!(member.shard.take_snapshots(&mut member.world), "another turn must follow");
}

#[test]
fn a_tolerated_lag_leaves_the_snapshot_throttled() {
    let mut member = snapshotting(CHUNK);
    assert_eq!([MIB / 4; 4].map(|log_bytes| turn(&mut member, log_bytes)), [1, 1, 0, 0]);
    assert!(!member.world.has_urgent_snapshots);
}

#[test]
fn a_stalled_worker_limits_the_chunks_in_memory() {
    for (chunk_bytes, in_flight) in [(1, 64), (CHUNK, 64), (MIB, 4), (8 * MIB, 2)] {
        let mut member = snapshotting(chunk_bytes);
        assert_eq!([100 * MIB; 2].map(|log_bytes| turn(&mut member, log_bytes)), [in_flight, 0]);
        assert!(member.world.has_urgent_snapshots);
        write(&mut member, 1);
        assert_eq!(turn(&mut member, 0), 1);
    }
}

#[test]
fn the_lag_ends_when_no_snapshot_is_due() {
    let mut member = snapshotting(CHUNK);
    turn(&mut member, 100 * MIB);
    member.shard.snapshots.abort(GROUP, &mut member.world);
    assert_eq!(turn(&mut member, 0), 0);
    assert!(!member.world.has_urgent_snapshots);
    member.shard.snapshots.want(GROUP);
    assert_eq!(turn(&mut member, 0), 1);
}

#[test]
fn the_lag_continues_between_two_snapshots() {
    let mut member = snapshotting(CHUNK);
    assert_eq!(turn(&mut member, MIB + CHUNK), 1);
    member.shard.snapshots.want(GROUP);
    member.shard.snapshots.abort(GROUP, &mut member.world);
    assert_eq!(turn(&mut member, 10 * CHUNK), 10);
}

#[test]
fn a_replay_adds_no_lag() {
    let mut member = snapshotting(CHUNK);
    member.shard.begin_replay(GROUP, |_| (LogId::new(Term(1), Index(1000)), 1 << 30));
    assert_eq!(turn(&mut member, 100 * MIB), 1);
    assert!(!member.world.has_urgent_snapshots);
}
