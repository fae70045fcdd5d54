//! How a shard handles snapshot events, including late ones.

use std::rc::Rc;

use super::*;
use crate::api::admin::AdminOp;
use crate::shard::bare::{IncarnationHistory, Incarnations, REPAIR_TAG};
use crate::shard::snapshot::jobs::{Arrived, SnapshotEvent, SnapshotJob};
use cluster::{Journal, MemLog};
use raft_core::{ConfState, InstallSnapshot, Message, SnapshotMeta};

pub(super) fn meta(term: u64, index: u64) -> SnapshotMeta {
    let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
    SnapshotMeta { last: LogId::new(Term(term), Index(index)), conf }
}

/// Node 2 has taken a snapshot of three writes, which is not durable yet.
fn drawn() -> (Cluster, SnapshotMeta) {
    let mut cluster = Cluster::led();
    (1..=3).for_each(|ticket| cluster.write(0, ticket));
    cluster.settle();
    cluster.pass(30);
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.ctx.machines = Some(Rc::new(|_| Box::new(Journal::default())));
    let applied = shard.ctx.replicas.get_mut(GROUP).unwrap().applied;
    shard.snapshots.note_applied(
        &mut shard.ctx,
        &mut shard.cuts,
        &mut shard.replays,
        GROUP,
        applied,
        1 << 20,
    );
    shard.take_snapshots(world);
    let [SnapshotJob::Begin { meta, .. }, SnapshotJob::Piece(_), SnapshotJob::End] =
        &world.jobs[..]
    else {
        panic!("{:?}", world.jobs);
    };
    let meta = meta.clone();
    (cluster, meta)
}

fn arrived(index: u64) -> Arrived {
    let (from, term, meta) = (NodeId(1), Term(1), meta(1, index));
    Arrived { from, term, group: GROUP, meta, file_bytes: 9 }
}

/// Node 2 gets a snapshot of the leader and installs it.
pub(super) fn install(cluster: &mut Cluster, meta: &SnapshotMeta) {
    let Member { shard, world, .. } = &mut cluster.members[1];
    let index = meta.last.index;
    let (from, term) = (NodeId(1), Term(1));
    let arrived = Arrived { from, term, group: GROUP, meta: meta.clone(), file_bytes: 9 };
    shard.snapshot_news(SnapshotEvent::Arrived(arrived), world);
    for piece in [Some(vec![7; 9]), None] {
        shard.snapshot_news(SnapshotEvent::Loaded { group: GROUP, index, piece }, world);
    }
    shard.turn(world);
    assert_eq!(world.kept.last(), Some(meta));
    assert_eq!(world.restarts, [meta.last]);
}

#[test]
fn a_snapshot_that_is_durable_too_late_changes_nothing() {
    let (mut cluster, taken) = drawn();
    install(&mut cluster, &meta(1, 50));
    let Member { shard, world, .. } = &mut cluster.members[1];
    let last = &world.jobs[world.jobs.len() - 2..];
    assert!(matches!(last, [SnapshotJob::Abort, SnapshotJob::Installed { index: Index(50), .. }]));
    shard.snapshot_news(SnapshotEvent::Taken { group: GROUP, meta: taken }, world);
    assert_eq!(world.kept, [meta(1, 50)], "the newest snapshot is still the one installed");
    assert_eq!(world.compacted, []);
    assert_eq!(shard.ctx.replicas.get_mut(GROUP).unwrap().snapshot, Index(50));
}

#[test]
fn a_snapshot_waits_while_a_new_directory_awaits_its_peers() {
    let (mut cluster, _) = drawn();
    let Member { shard, world, .. } = &mut cluster.members[1];
    let incarnations = Incarnations::new(1, (IncarnationHistory::founding(), true), 1, drop);
    shard.enable_repair(incarnations.into(), true);
    shard.snapshot_news(SnapshotEvent::Arrived(arrived(50)), world);
    let end_of_file = || SnapshotEvent::Loaded { group: GROUP, index: Index(50), piece: None };
    for awaited in [NodeId(1), NodeId(3)] {
        shard.snapshot_news(end_of_file(), world);
        shard.open_repair(awaited);
        let never_seen = [&[REPAIR_TAG, 1][..], &[0; 8]].concat();
        assert!(shard.receive_repair(awaited, &never_seen, world));
        shard.turn(world);
    }
    shard.snapshot_news(end_of_file(), world);
    shard.turn(world);
    assert!(!shard.ctx.replicas.get_mut(GROUP).unwrap().stopped);
    assert_eq!(world.kept, [meta(1, 50)]);
}

#[test]
fn late_news_of_one_snapshot_do_not_end_another() {
    let (mut cluster, taken) = drawn();
    let Member { shard, world, .. } = &mut cluster.members[1];
    let index = Index(taken.last.index.0 - 1);
    shard.snapshot_news(SnapshotEvent::NotTaken { group: GROUP, index }, world);
    shard.snapshot_news(SnapshotEvent::Taken { group: GroupId(9), meta: taken.clone() }, world);
    assert_eq!(world.kept, []);
    shard.snapshot_news(SnapshotEvent::Taken { group: GROUP, meta: taken.clone() }, world);
    assert_eq!(world.kept, [taken]);
    assert_eq!(world.compacted, [], "there is none before it");
}

#[test]
fn the_pieces_of_a_leader_that_was_deposed_are_not_wanted() {
    let mut cluster = Cluster::led();
    assert!(!cluster.members[1].shard.is_stale_term(GROUP, Term(1)));
    cluster.disconnect = Some(0);
    cluster.pass(250);
    assert!(cluster.leader().is_some_and(|leader| leader != 0));
    let term = cluster.members[1].shard.ctx.raft.status(GROUP).unwrap().hard.term;
    assert!(cluster.members[1].shard.is_stale_term(GROUP, Term(1)));
    assert!(!cluster.members[1].shard.is_stale_term(GROUP, term));
    assert!(
        !cluster.members[1].shard.is_stale_term(GroupId(99), Term(1)),
        "nothing is known of it"
    );
}

#[test]
fn a_snapshot_that_cannot_be_read_ends_only_its_own_building() {
    let (mut cluster, _) = drawn();
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.snapshot_news(SnapshotEvent::Arrived(arrived(50)), world);
    let loads = |jobs: &[SnapshotJob]| {
        let load = |job: &&SnapshotJob| matches!(job, SnapshotJob::Load { .. });
        jobs.iter().filter(load).count()
    };
    assert_eq!(loads(&world.jobs), 1);
    // An event for another, abandoned snapshot, and then the first chunk.
    let (group, index) = (GROUP, Index(50));
    shard.snapshot_news(SnapshotEvent::NotLoaded { group, index: Index(40) }, world);
    let piece = Some(Vec::new());
    shard.snapshot_news(SnapshotEvent::Loaded { group, index, piece }, world);
    assert_eq!(loads(&world.jobs), 2, "the building goes on");
    shard.snapshot_news(SnapshotEvent::NotLoaded { group, index }, world);
    let piece = Some(Vec::new());
    shard.snapshot_news(SnapshotEvent::Loaded { group, index, piece }, world);
    assert_eq!(loads(&world.jobs), 2, "its own end is the end");
}

/// Rejects every chunk, and takes three calls to free.
struct Stubborn(u32);

impl crate::api::state_machine::StateMachine for Stubborn {
    fn apply(&mut self, _: &mut crate::api::apply_batch::ApplyBatch<'_>) {}
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        0
    }
    fn drop_step(&mut self) -> bool {
        self.0 -= 1;
        self.0 > 0
    }
}

#[test]
fn a_snapshot_that_cannot_be_restored_is_refused_and_removed() {
    let (mut cluster, _) = drawn();
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.ctx.machines = Some(Rc::new(|_| Box::new(Stubborn(3))));
    for index in [50, 60] {
        shard.snapshot_news(SnapshotEvent::Arrived(arrived(index)), world);
    }
    let waiting = |shard: &Shard<MemLog>| {
        shard.pending_snapshots().map(|a| a.meta.last.index.0).collect::<Vec<_>>()
    };
    assert_eq!(waiting(shard), [50, 60], "their sender may be told that they are worked on");
    let (group, index) = (GROUP, Index(50));
    let piece = Some(vec![1]);
    shard.snapshot_news(SnapshotEvent::Loaded { group, index, piece }, world);
    assert_eq!(waiting(shard), [60]);
    let refused = shard.take_rejected_snapshots();
    assert!(matches!(&refused[..], [a] if a.meta == meta(1, 50) && a.from == NodeId(1)));
    assert!(
        world
            .jobs
            .iter()
            .any(|job| matches!(job, SnapshotJob::Reject { group: GROUP, index: Index(50) }))
    );
    assert_eq!(world.restarts, [], "the state is the one before");
    // The partly restored state is freed in as many turns as it takes.
    let turns = (1..10).take_while(|_| shard.garbage.free_retired()).count();
    assert_eq!(turns, 2);
}

#[test]
fn the_state_of_a_replica_that_ends_is_freed_in_as_many_turns_as_it_takes() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.ctx.replicas.get_mut(GROUP).unwrap().machine = Box::new(Stubborn(3));
    shard.stop_replica(GROUP, world);
    shard.remove_replica(GROUP);
    let turns = (1..10).take_while(|_| shard.garbage.free_retired()).count();
    assert_eq!(turns, 2);
}

/// A snapshot message whose contents have not been received.
fn bare() -> Message {
    Message::InstallSnapshot(InstallSnapshot { term: Term(1), snapshot: Box::new(meta(1, 50)) })
}

#[test]
fn a_snapshot_without_its_content_is_refused_and_the_replica_goes_on() {
    let mut cluster = Cluster::led();
    cluster.members[1].shard.step(GROUP, NodeId(1), bare());
    assert_eq!(cluster.members[1].shard.ctx.metrics.peers_refused.read(), 1);
    cluster.write(0, 1);
    cluster.settle();
    cluster.pass(30);
    cluster.assert_equal_journals(&[1]);
}

/// If a Raft core accepts a snapshot without contents anyway, only that replica stops, and it never
/// acknowledges data that it lacks.
#[test]
fn a_replica_whose_snapshot_is_not_here_stops_alone() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.pass(30);
    let before = cluster.members[1].world.log.hard_state();
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.ctx.raft.step(GROUP, NodeId(1), bare()).unwrap();
    for _ in 0..3 {
        shard.turn(world);
        shard.durable(world.mark);
    }
    assert!(world.sent.is_empty(), "{:?}", world.sent);
    assert_eq!(world.log.hard_state(), before);
    assert!(!shard.ctx.failed && shard.persistence.is_idle());
    cluster.write(1, 2);
    assert_eq!(cluster.outcome(1, 2), Some(&Err(RequestError::Stopped)));
    cluster.write(0, 3);
    cluster.settle();
    assert_eq!(cluster.outcome(0, 3), Some(&Ok(Bytes::from_static(&[2]))));
    // Neither its own ticks nor the leader's messages have any effect.
    cluster.pass(400);
    assert_eq!(cluster.members[1].journal.borrow().len(), 1);
    assert_eq!(cluster.leader(), Some(0));
}

/// On a full disk it fails. It is tried again long before the log has grown by as much as usual.
#[test]
fn a_snapshot_that_could_not_be_written_is_tried_again_soon() {
    let (mut cluster, taken) = drawn();
    let Member { shard, world, .. } = &mut cluster.members[1];
    let (usual, before) = (shard.snapshots.log_bytes_max, world.jobs.len());
    let failed = SnapshotEvent::NotTaken { group: GROUP, index: taken.last.index };
    shard.snapshot_news(failed, world);
    shard.take_snapshots(world);
    assert_eq!(world.jobs.len(), before, "not at once");
    shard.snapshots.note_applied(
        &mut shard.ctx,
        &mut shard.cuts,
        &mut shard.replays,
        GROUP,
        taken.last,
        usual / 8,
    );
    shard.take_snapshots(world);
    assert!(matches!(world.jobs[before], SnapshotJob::Begin { .. }));
}

#[test]
fn operators_who_ask_for_too_many_parts_at_once_are_told_to_wait() {
    let mut cluster = Cluster::led();
    let part = AdminOp::SnapshotPart { index: Index(1), offset: 0 };
    (0..1000).for_each(|ticket| cluster.ask(0, ticket, Op::Admin(Box::new(part.clone()))));
    assert!(cluster.members[0].world.jobs.len() < 50, "each answer takes memory");
    assert!(matches!(cluster.outcome(0, 999), Some(Err(RequestError::Busy { .. }))));
    let Member { shard, world, .. } = &mut cluster.members[0];
    let (to, group, index, data) = (NodeId(0), GROUP, Index(1), Some(Bytes::from("part")));
    let event = SnapshotEvent::ToSend { to, group, index, file_bytes: 4, offset: 0, data };
    shard.snapshot_news(event, world);
    assert_eq!(cluster.outcome(0, 0), Some(&Ok(Bytes::from("part"))));
    cluster.ask(0, 1000, Op::Admin(Box::new(part)));
    assert_eq!(cluster.outcome(0, 1000), None);
}

const MIB: u64 = 1 << 20;

/// Pretends that `group` has applied a further entry of `bytes`. Returns the snapshots begun.
fn apply_bytes(member: &mut Member, group: GroupId, bytes: u64) -> Vec<SnapshotMeta> {
    let Member { shard, world, .. } = member;
    let applied = shard.ctx.replicas.get_mut(group).unwrap().applied;
    shard.snapshots.note_applied(
        &mut shard.ctx,
        &mut shard.cuts,
        &mut shard.replays,
        group,
        applied,
        bytes,
    );
    world.jobs.clear();
    shard.take_snapshots(world);
    let begun = world.jobs.iter().filter_map(|job| match job {
        SnapshotJob::Begin { meta, .. } => Some(meta.clone()),
        _ => None,
    });
    begun.collect()
}

/// Returns the event that ends the first member's snapshot in progress.
fn snapshot_end(cluster: &Cluster) -> SnapshotEvent {
    let begun = cluster.members[0].world.jobs.iter().rev().find_map(|job| match job {
        SnapshotJob::Begin { meta, .. } => Some(meta.clone()),
        _ => None,
    });
    SnapshotEvent::Taken { group: GROUP, meta: begun.unwrap() }
}

/// Returns a cluster whose leader is writing a snapshot of 3 MiB, and the event that ends it.
fn snapshotting_large_state() -> (Cluster, SnapshotEvent) {
    let mut cluster = Cluster::led();
    (1..=12).for_each(|ticket| cluster.ask(0, ticket, Op::Write(vec![1; 256 << 10].into())));
    cluster.settle();
    // The log of these writes has started a snapshot. A second one includes them all.
    let first = snapshot_end(&cluster);
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.snapshot_news(first, world);
    for ticket in 13..15 {
        cluster.write(0, ticket);
        cluster.settle();
    }
    let second = snapshot_end(&cluster);
    (cluster, second)
}

#[test]
fn a_large_state_waits_for_as_much_log_before_its_next_snapshot() {
    let (mut cluster, end) = snapshotting_large_state();
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.snapshot_news(end, world);
    // Nor does a partly live WAL segment justify one.
    cluster.members[0].shard.suggest_snapshot(GROUP);
    assert_eq!(apply_bytes(&mut cluster.members[0], GROUP, 2 * MIB), []);
    assert_eq!(apply_bytes(&mut cluster.members[0], GROUP, MIB).len(), 1);
}

#[test]
fn log_applied_during_a_snapshot_is_compared_with_that_snapshot() {
    for (log_bytes, snapshots) in [(2 * MIB, 0), (4 * MIB, 1)] {
        let (mut cluster, end) = snapshotting_large_state();
        let member = &mut cluster.members[0];
        assert_eq!(apply_bytes(member, GROUP, log_bytes), []);
        member.shard.snapshot_news(end, &mut member.world);
        assert_eq!(apply_bytes(member, GROUP, 1).len(), snapshots);
    }
}

#[test]
fn small_groups_share_a_budget_of_log() {
    let mut cluster = Cluster::led();
    let member = &mut cluster.members[0];
    // Each of these stays below its own threshold. They have no Raft core, and so take no snapshot.
    let others = (10..42).map(GroupId);
    for group in others.clone() {
        member.shard.add(group, false, LogId::default(), Box::new(Journal::default()));
    }
    assert_eq!(apply_bytes(member, GROUP, MIB - 1000), []);
    let begun = others.map(|group| apply_bytes(member, group, MIB / 2).len());
    assert_eq!(Vec::from_iter(begun).iter().position(|begun| *begun == 1), Some(30));
}

#[test]
fn the_wal_gets_the_snapshot_of_a_small_state_that_it_asks_for() {
    let mut cluster = Cluster::led();
    cluster.members[0].shard.suggest_snapshot(GROUP);
    assert_eq!(apply_bytes(&mut cluster.members[0], GROUP, 1).len(), 1);
}

/// Takes the pending snapshot to its end. Returns its index and the jobs that follow it.
fn finish_snapshot(member: &mut Member) -> (Index, &[SnapshotJob]) {
    let [meta] = &apply_bytes(member, GROUP, 0)[..] else { panic!("no snapshot is due") };
    member.world.jobs.clear();
    let taken = SnapshotEvent::Taken { group: GROUP, meta: meta.clone() };
    member.shard.snapshot_news(taken, &mut member.world);
    (meta.last.index, &member.world.jobs)
}

#[test]
fn only_an_unreadable_newest_snapshot_is_replaced() {
    let mut cluster = Cluster::led();
    let member = &mut cluster.members[0];
    member.shard.suggest_snapshot(GROUP);
    let (first, _) = finish_snapshot(member);
    for other in [first.prev(), first.next()] {
        member.shard.snapshots.snapshot_unreadable(
            &member.shard.ctx,
            &mut member.shard.disk,
            GROUP,
            other,
            &mut member.world,
        );
        assert_eq!(apply_bytes(member, GROUP, 0), []);
    }
    member.shard.snapshots.snapshot_unreadable(
        &member.shard.ctx,
        &mut member.shard.disk,
        GROUP,
        first,
        &mut member.world,
    );
    assert_eq!(member.shard.snapshot_through(GROUP, first, &mut member.world), Some(Index(0)));
    assert!(matches!(finish_snapshot(member), (index, []) if index == first), "in place");
    assert_eq!(member.shard.snapshot_through(GROUP, first, &mut member.world), Some(first));
    assert_eq!(apply_bytes(member, GROUP, 0), []);

    cluster.write(0, 1);
    cluster.settle();
    let member = &mut cluster.members[0];
    member.shard.snapshots.snapshot_unreadable(
        &member.shard.ctx,
        &mut member.shard.disk,
        GROUP,
        first,
        &mut member.world,
    );
    let (second, jobs) = finish_snapshot(member);
    assert!(second > first);
    assert!(matches!(jobs, [SnapshotJob::Reject { index, .. }] if *index == first), "{jobs:?}");
}
