//! Reloads of replicas, and retries of failed snapshots.

use std::rc::Rc;

use raft_core::RequestVote;

use super::cluster::Journal;
use super::snapshots::meta;
use super::*;
use crate::api::health::wire::ReplicaState;

/// All nodes have applied a no-op and a write.
fn with_one_write() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.pass(30);
    cluster
}

#[test]
fn a_reload_waits_until_the_latest_vote_is_durable() {
    let mut cluster = with_one_write();
    let Member { shard, world, .. } = &mut cluster.members[1];
    let log = world.log.clone();
    shard.set_machines(Rc::new(|_| Box::new(Journal::default())));
    shard.set_replica_factory(Rc::new(move |_, _, _| (Config::new(NodeId(2)), log.clone())));
    let request = RequestVote { term: Term(2), last: meta(1, 2).last, transfer: true };
    shard.step(GROUP, NodeId(3), Message::RequestVote(request));
    shard.reload(GROUP, "a test", world);
    for (is_full, stored_vote) in [(true, 1), (false, 3), (false, 3)] {
        world.log_is_full = is_full;
        shard.turn(world);
        assert_eq!(world.log.hard_state().vote, Some(NodeId(stored_vote)));
        assert!(shard.ctx.replicas.get_mut(GROUP).unwrap().stopped && world.sent.is_empty());
        assert_eq!(shard.health().replicas, [(GROUP, ReplicaState::CatchingUp)]);
    }
    cluster.settle();
    let replica = cluster.members[1].shard.ctx.replicas.get_mut(GROUP).unwrap();
    assert_eq!((replica.stopped, replica.machine.digest()), (false, 1));
}

#[test]
fn destroying_a_replica_ends_its_reload() {
    let mut cluster = with_one_write();
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.set_machines(Rc::new(|_| Box::new(Journal::default())));
    shard.reload(GROUP, "a test", world);
    shard.turn(world);
    shard.destroy_replica(GROUP, false, Vec::new(), world);
    cluster.settle();
    let shard = &mut cluster.members[1].shard;
    assert!(
        shard.ctx.replicas.get(GROUP).is_none()
            && shard.snapshots.next_deadline(&shard.ctx).is_none()
    );
}

#[test]
fn an_idle_replica_retries_a_failed_snapshot_with_a_growing_delay() {
    let mut cluster = with_one_write();
    cluster.members[1].shard.snapshots.want(GROUP);
    cluster.settle();
    for delay in [1000, 2000] {
        let Member { shard, world, .. } = &mut cluster.members[1];
        shard.snapshot_news(SnapshotEvent::NotTaken { group: GROUP, index: Index(2) }, world);
        assert!(shard.snapshots.failing_groups().eq([GROUP]));
        cluster.pass(delay - 1);
        assert!(!cluster.members[1].shard.snapshots.is_writing());
        cluster.pass(1);
        assert!(cluster.members[1].shard.snapshots.is_writing());
    }
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.snapshot_news(SnapshotEvent::Taken { group: GROUP, meta: meta(1, 2) }, world);
    assert_eq!(shard.snapshots.failing_groups().count(), 0);
}
