//! Health reports, and the causes of refusals.

use super::*;
use crate::api::busy::BusyCause;
use crate::api::health::wire::{Progress, ReplicaState};

fn state(cluster: &Cluster, place: usize) -> ReplicaState {
    cluster.members[place].shard.health().replicas.remove(0).1
}

/// The progress of node 3, as node 1 reports it.
fn progress(cluster: &Cluster) -> Progress {
    let ReplicaState::Leading { members, .. } = state(cluster, 0) else { panic!("not the leader") };
    members[2].progress
}

#[test]
fn a_leader_reports_a_follower_that_is_behind_or_silent() {
    let mut cluster = Cluster::led();
    assert_eq!(
        (progress(&cluster), state(&cluster, 2)),
        (Progress::Current, ReplicaState::Following)
    );
    cluster.disconnect = Some(2);
    cluster.write(0, 1);
    cluster.settle();
    assert_eq!(progress(&cluster), Progress::Current, "the entry is in flight");
    cluster.members[0].shard.report_unreachable(GROUP, NodeId(3));
    assert_eq!(progress(&cluster), Progress::Behind);
    cluster.pass(300);
    assert_eq!(progress(&cluster), Progress::Silent);
    assert!(matches!(state(&cluster, 2), ReplicaState::Leaderless { .. }));
    cluster.disconnect = None;
    cluster.pass(50);
    assert_eq!(progress(&cluster), Progress::Current);

    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.stop_replica(GROUP, world);
    assert_eq!(state(&cluster, 2), ReplicaState::Stopped);
}

#[test]
fn draining_followers_count_as_full_only_if_they_do_not_acknowledge() {
    let mut cluster = Cluster::led();
    let announce = |cluster: &mut Cluster| {
        for node in [2, 3].map(NodeId) {
            cluster.members[0].shard.leadership.balance_mut().heard(node, 0, true);
        }
    };
    for ticket in [1, 3] {
        announce(&mut cluster);
        cluster.write(0, ticket);
        cluster.write(0, ticket + 1);
        cluster.pass(150);
        assert!(matches!(cluster.outcome(0, ticket + 1), Some(Ok(_))));
    }
    cluster.fill_others(true);
    for ticket in 5..=7 {
        announce(&mut cluster);
        cluster.write(0, ticket);
        for _ in 0..110 {
            cluster.now += 1;
            let now = Tick(cluster.now);
            cluster.members.iter_mut().for_each(|member| member.shard.advance_to(now));
            cluster.settle_stuck();
        }
    }
    let logged = cluster.outcome(0, 5);
    assert!(matches!(logged, Some(Err(crate::api::request::RequestError::Uncertain { .. }))));
    let refusal = cluster.outcome(0, 7).unwrap().clone().unwrap_err();
    assert_eq!(refusal.busy_cause(), Some(BusyCause::DiskFull));
    assert_eq!(refusal.to_string(), "overloaded; retry in 100 ms (a disk is full)");
    cluster.fill_others(false);
    cluster.pass(50);
    cluster.write(0, 8);
    cluster.settle();
    assert!(matches!(cluster.outcome(0, 8), Some(Ok(_))));
}
