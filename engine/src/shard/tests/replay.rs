//! Log replay after startup: how long a shard reports it, and the progress that it reports.

use super::*;
use crate::api::admin::{AdminError, AdminOp};
use crate::api::health::wire::ReplicaState;

/// A cluster in which every node has restarted with a long log and has applied nothing.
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

/// Returns the number of replaying groups, the total bytes to replay, and the bytes replayed.
fn replays(cluster: &Cluster, place: usize) -> (u64, u64, u64) {
    let metrics = &cluster.members[place].shard.ctx.metrics;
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

/// After the restart, only the `replaying` members have not applied their log. Node 1 campaigns.
fn elected_during_replay(replaying: &[usize]) -> Cluster {
    let mut cluster = restarted();
    for (place, member) in cluster.members.iter_mut().enumerate() {
        member.shard.ctx.raft.pause_apply(GROUP, replaying.contains(&place)).unwrap();
        let peers = (1..=3).filter(|node| *node != place as u64 + 1);
        peers.for_each(|node| member.shard.leadership.balance_mut().heard(NodeId(node), 0, false));
    }
    cluster.members[0].shard.campaign_where_preferred(|_| true);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(0));
    cluster
}

fn finish_replay(cluster: &mut Cluster, place: usize) {
    cluster.members[place].shard.ctx.raft.pause_apply(GROUP, false).unwrap();
    cluster.settle();
}

#[test]
fn a_replaying_follower_declines_a_transfer_without_delaying_writes() {
    let mut cluster = elected_during_replay(&[1]);
    let transfer = || Op::Admin(Box::new(AdminOp::Transfer(NodeId(2))));
    cluster.ask(0, 1, transfer());
    cluster.write(0, 2);
    cluster.settle();
    let declined = RequestError::Refused(AdminError::NotTaken(NodeId(2)));
    assert_eq!(cluster.outcome(0, 1), Some(&Err(declined)));
    assert!(matches!(cluster.outcome(0, 2), Some(Ok(_))));
    finish_replay(&mut cluster, 1);
    cluster.ask(0, 3, transfer());
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_replaying_leader_transfers_to_the_first_follower_that_has_caught_up() {
    for first in [1, 2] {
        let mut cluster = elected_during_replay(&[0, 1, 2]);
        cluster.pass(200);
        assert_eq!(cluster.members[0].shard.ctx.metrics.elections_won.read(), 1);
        assert_eq!(cluster.leader(), Some(0));
        finish_replay(&mut cluster, first);
        cluster.pass(60);
        assert_eq!(cluster.leader(), Some(first));
    }
}

#[test]
fn a_leader_that_finishes_its_replay_first_stays_leader() {
    let mut cluster = elected_during_replay(&[0, 1, 2]);
    cluster.pass(200);
    (0..3).for_each(|place| finish_replay(&mut cluster, place));
    cluster.pass(200);
    assert_eq!(cluster.leader(), Some(0));
    let shard = &cluster.members[0].shard;
    assert_eq!(shard.leadership.next_deadline(&shard.ctx), None);
}

#[test]
fn a_draining_leader_passes_over_a_replaying_follower() {
    let mut cluster = elected_during_replay(&[1]);
    cluster.members[0].shard.leadership.balance_mut().heard(NodeId(3), 1000, false);
    cluster.members[0].shard.drain_leaders();
    cluster.pass(120);
    assert_eq!(cluster.leader(), Some(2));
}
