//! Faults of replicas that keep running: failed snapshots and restricted votes.

use std::fs;

use engine::Index;

use super::clients::wait_for_event;
use super::faults::in_memory;
use super::*;
use crate::support::{Count, metric};

fn counting(config: EngineConfig) -> EngineBuilder {
    Engine::builder(config).state_machine(|_| Box::<Count>::default())
}

/// Returns the last index of the newest snapshot on node 1, and asks for one if there is none.
fn request_snapshot(cluster: &Cluster) -> Index {
    cluster.client(1).admin_step(GROUP, AdminStep::snapshot(Index(1))).wait().unwrap()
}

/// Makes node 1 attempt a snapshot, and checks the health on `observer`, the event and the metrics.
fn assert_failure_is_reported(cluster: &Cluster, observer: u64) {
    let mut events = cluster.engine(1).event_stream();
    wait_for("the fault", || {
        assert_eq!(request_snapshot(cluster), Index(0));
        let group = cluster.client(observer).health(TIMEOUT).groups.pop()?;
        let fault = group.voter_faults.get(&NodeId(1))?.to_string();
        (fault == "unable to take snapshots" && group.has_quorum).then_some(())
    });
    wait_for_event(&mut events, |event| format!("{event:?}").starts_with("SnapshotFailed"));
    assert!(metric(cluster.engine(1), "snapshot_failures") > 0);
    assert_eq!(metric(cluster.engine(1), "snapshots_failing"), 1);
}

#[test]
fn a_snapshot_that_panics_is_reported() {
    let cluster = Cluster::with_size(2, 1, |config| in_memory(0, Engine::builder(config)));
    assert_failure_is_reported(&cluster, 2);
}

#[test]
fn a_failed_snapshot_of_an_on_disk_state_is_reported() {
    let (cluster, databases) = database::start(1);
    databases[1].on("snapshot", |_| Err("disk error".into()));
    assert_failure_is_reported(&cluster, 1);
}

#[test]
fn a_snapshot_that_cannot_be_written_is_reported_until_one_succeeds() {
    let cluster = Cluster::with_size(1, 1, counting);
    let directory = cluster.data(1).join("core-000/snapshots");
    let moved = directory.with_extension("moved");
    fs::rename(&directory, &moved).unwrap();
    assert_failure_is_reported(&cluster, 1);
    fs::rename(moved, directory).unwrap();
    wait_for("a snapshot", || request_snapshot(&cluster) > Index(0));
    assert_eq!(metric(cluster.engine(1), "snapshots_failing"), 0);
    assert!(cluster.client(1).health(TIMEOUT).groups.is_empty());
}

#[test]
fn a_founder_that_has_never_had_an_entry_is_not_part_of_a_quorum() {
    let (mut cluster, group) = (Cluster::with_size(3, 1, counting), GroupId(2));
    let create = |cluster: &Cluster, node| {
        cluster.client(node).admin_step(group, AdminStep::create(FOUNDERS)).wait().unwrap();
    };
    cluster.nodes.kill(NodeId(3));
    (1..=2).for_each(|node| create(&cluster, node));
    cluster.nodes.leader(group, TIMEOUT).unwrap();
    (1..=2).for_each(|node| cluster.nodes.kill(NodeId(node)));
    cluster.start(3);
    create(&cluster, 3);
    cluster.start(2);
    let health = wait_for("the report of node 3", || {
        let mut groups = cluster.client(2).health(TIMEOUT).groups.into_iter();
        let unreachable = Some(&engine::ReplicaFault::Unreachable);
        groups.find(|it| it.group == group && it.voter_faults.get(&NodeId(3)) != unreachable)
    });
    assert_eq!((health.leader, health.has_quorum), (None, false));
    let faults = health.voter_faults.iter().map(|(node, fault)| format!("{node} {fault}"));
    assert_eq!(Vec::from_iter(faults), ["1 unreachable", "3 unable to vote"]);
    cluster.start(1);
    cluster.wait_until_healthy();
}

#[test]
fn every_replica_of_a_new_test_cluster_has_an_entry() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 3, 8, |config| counting(small(config))).unwrap();
    for node in FOUNDERS.into_iter().rev() {
        let shard = cluster.client(node).admin_step(GROUP, AdminStep::groups()).wait().unwrap();
        assert_eq!(shard.groups.iter().filter(|it| it.last > Index(0)).count(), 8, "node {node}");
    }
}
