//! After a start: how long a shard says that it replays, and how far it has come.

use super::*;
use crate::api::health::wire::ReplicaState;

/// A cluster in which everybody comes back with a long log and has applied nothing.
fn restarted() -> Cluster {
    let mut cluster = Cluster::led();
    for _ in 0..120 {
        (1..=99).for_each(|ticket| cluster.write(0, ticket));
        cluster.settle();
        cluster.members[0].world.outcomes.clear();
    }
    for place in 0..3 {
        cluster.restart(place);
        let Member { shard, world, .. } = &mut cluster.members[place];
        let last = world.log.last_index();
        let end = LogId::new(world.log.term_at(last).unwrap(), last);
        shard.begin_replay(GROUP, |applied| (end, last.0 - applied.0));
    }
    cluster
}

/// Groups that replay, the bytes that there were, and those that are done.
fn replays(cluster: &Cluster, place: usize) -> (u64, u64, u64) {
    let metrics = &cluster.members[place].shard.metrics;
    (metrics.groups_replaying.read(), metrics.replay_bytes.read(), metrics.replayed_bytes.read())
}

#[test]
fn a_shard_replays_until_it_has_applied_what_its_log_held() {
    let mut cluster = restarted();
    let (_, all, _) = replays(&cluster, 0);
    assert!(all > 120 * 99);
    assert_eq!([0, 1, 2].map(|place| replays(&cluster, place)), [(1, all, 0); 3]);
    cluster.members[0].shard.campaign_where_preferred(|_| true);
    while replays(&cluster, 0).2 == 0 {
        cluster.turn_all();
    }
    let (groups, _, done) = replays(&cluster, 0);
    assert!(groups == 1 && done < all, "{done} of {all} bytes");
    cluster.settle();
    cluster.pass(30);
    assert_eq!([0, 1, 2].map(|place| replays(&cluster, place)), [(0, all, all); 3]);
}

#[test]
fn a_replica_is_not_reported_as_working_before_it_has_replayed_its_log() {
    let mut cluster = restarted();
    let state =
        |cluster: &Cluster, at: usize| cluster.members[at].shard.health().replicas.remove(0).1;
    cluster.members[0].shard.campaign_where_preferred(|_| true);
    let mut was_catching_up = false;
    while replays(&cluster, 0).0 > 0 {
        assert!(matches!(state(&cluster, 0), ReplicaState::Leaderless { .. }));
        assert_ne!(state(&cluster, 2), ReplicaState::Following);
        was_catching_up |= (1..3).any(|at| state(&cluster, at) == ReplicaState::CatchingUp);
        cluster.turn_all();
    }
    assert!(was_catching_up);
    cluster.settle();
    cluster.pass(30);
    assert!(matches!(state(&cluster, 0), ReplicaState::Leading { .. }));
    assert_eq!(state(&cluster, 1), ReplicaState::Following);
}

#[test]
fn who_has_no_leader_for_long_does_not_replay() {
    let mut cluster = restarted();
    cluster.disconnect = Some(0);
    cluster.pass(400);
    assert_eq!((replays(&cluster, 0).0, replays(&cluster, 1).0), (1, 0));
    cluster.pass(200);
    assert_eq!(replays(&cluster, 0).0, 0);
    cluster.disconnect = None;
    cluster.pass(200);
    let (groups, all, done) = replays(&cluster, 0);
    assert_eq!((groups, done), (0, all));
}

#[test]
fn a_replica_that_stops_has_nothing_to_replay() {
    let mut cluster = restarted();
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.stop_replica(GROUP, world);
    assert_eq!(replays(&cluster, 0).0, 0);
}
