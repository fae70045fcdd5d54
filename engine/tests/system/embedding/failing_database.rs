//! Errors, panics and lost data in on-disk state machines.

use std::fs;

use engine::{ClusterAdminError, DiskStore, Event};

use super::database::{count, count_to, start, start_with, wait_for_counts, with_repair};
use super::faults::{FAILED, fault, wait_until_stopped};
use super::*;

#[test]
fn a_failed_read_or_digest_stops_no_replica() {
    let (cluster, databases) = start(3);
    for node in 1..=3 {
        let client = cluster.client(node);
        let pipeline = [client.read(GROUP, "panic"), client.write(GROUP, "")];
        assert_eq!(pipeline.map(|it| it.wait().map(drop)), [Err(FAILED), Ok(())]);
        assert_eq!(client.read_stale(GROUP, "panic").wait(), Err(FAILED));
        assert_eq!(client.read_on_follower(GROUP, "panic").wait(), Err(FAILED));
        assert_eq!(count(&client), node);
    }
    databases.iter().for_each(|it| it.on("digest", |_| Err("disk error".into())));
    let digests = cluster.client(1).cluster_admin(TIMEOUT).compare_replicas(GROUP).unwrap();
    assert!(!digests.has_diverged());
    count_to(&cluster.client(1), 4);
    wait_for_counts(&databases[1..=3], 4);
}

#[test]
fn a_leader_whose_reads_or_snapshots_fail_is_replaced_and_keeps_running() {
    for method in ["read", "snapshot"] {
        let (mut cluster, databases) = start(3);
        cluster.stop(3);
        count_to(&cluster.client(1), 100);
        cluster.make_leader(1, GROUP);
        databases[1].on(method, |_| Err("disk error".into()));
        cluster.start(3);
        count_to(&cluster.client(2), 101);
        wait_for_counts(&databases[1..=3], 101);
        count_to(&cluster.client(2), 102);
        wait_for_counts(&databases[1..=3], 102);
        // It still accepts a transfer that is repeated.
        databases[1].heal();
        cluster.make_leader(1, GROUP);
    }
}

#[test]
fn a_replacement_whose_restore_fails_ends_with_the_cause() {
    let (mut cluster, databases) = start(3);
    count_to(&cluster.client(1), 100);
    databases[4].on("restore", |_| Err("no space\nleft".into()));
    cluster.start(4);
    let (new, events) = (cluster.spec(4), cluster.engine(4).events());
    let admin = cluster.client(1).cluster_admin(Duration::from_secs(10));
    let error = admin.replace_node(NodeId(3), &new).unwrap_err();
    assert!(matches!(&error, ClusterAdminError::Unfinished(it) if it.is_blocked), "{error}");
    assert!(error.to_string().contains("node 4: its state machine failed: no space left"));
    let is_installed = |event| matches!(event, Event::SnapshotInstalled { .. });
    assert!(!std::iter::from_fn(|| events.take()).any(is_installed));

    databases[4].heal();
    cluster.client(1).cluster_admin(TIMEOUT).replace_node(NodeId(3), &new).unwrap();
    assert!(std::iter::from_fn(|| events.take()).any(is_installed));
    assert_eq!((databases[4].get(GROUP).1, fault(&cluster, 4)), (100, None));
}

#[test]
fn two_rolled_back_databases_recover_from_the_survivor() {
    let (mut cluster, databases) = start(3);
    let checkpoint = cluster.data(1).join("state/0000000000000001/CHECKPOINT");
    count_to(&cluster.client(1), 3);
    wait_for_counts(&databases[1..=3], 3);
    let backup = (databases[1].get(GROUP), fs::read(&checkpoint).unwrap());
    count_to(&cluster.client(1), 100);
    wait_for_counts(&databases[1..=3], 100);
    (1..=3).for_each(|node| cluster.stop(node));
    // Node 1 gets its old checkpoint too.
    databases[1..=2].iter().for_each(|database| database.set(GROUP, backup.0));
    fs::write(checkpoint, backup.1).unwrap();
    for node in [1, 2] {
        cluster.start(node);
        wait_until_stopped(&cluster.client(node), node, GROUP);
        assert!(fault(&cluster, node).unwrap().contains("rolled back"));
    }
    cluster.start(3);
    assert_eq!(count(&cluster.client(1)), 100);
    wait_for_counts(&databases[1..=3], 100);
    assert_eq!(cluster.engine(1).view().shards()[0].groups_faulted.read(), 0);
}

#[test]
fn automatic_repair_rebuilds_lost_databases() {
    let (mut cluster, databases) = start_with(3, 1, with_repair);
    // The second loss leaves the group without a leader.
    for (total, nodes) in [(100, &[3][..]), (200, &[1, 2])] {
        count_to(&cluster.client(1), total);
        wait_for_counts(&databases[1..=3], total);
        for &node in nodes {
            cluster.stop(node);
            databases[node as usize].destroy(GROUP).unwrap();
        }
        if nodes.contains(&1) {
            fs::remove_dir_all(cluster.data(1).join("state/0000000000000001/data")).unwrap();
        }
        nodes.iter().for_each(|node| cluster.start(*node));
        assert_eq!(count(&cluster.client(3)), total);
        wait_for_counts(&databases[1..=3], total);
    }
}
