//! The memory of both sides while the disk of a node that catches up hangs. The hang lasts about
//! three seconds, or two minutes with `TEST_SCALE=40`, in which transfers time out and restart.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::{GroupReport, NodeId};
use test_support::hanging_disk::HangingDisk;
use test_support::process::resident_bytes;
use test_support::resp::{Reply, slot};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use super::GROUP;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::cluster::groups::key_in;
use crate::support::files::files_of_type;
use crate::support::node::info_number;

const GROUPS: usize = 1000;
const SENDER: usize = 1;
const RECEIVER: usize = 3;
/// The receiver lacks this much log in all groups together, and a snapshot of this size.
const BACKLOG_BYTES: usize = 128 << 20;
const SNAPSHOT_KEYS: usize = 32;
/// A shard has 32 MiB of chunks in flight and 16 MiB of entries waiting for its WAL. As much again
/// allows for copies, caches and the allocator.
const GROWTH_MIB_MAX: u64 = 96;
/// A freeze first syncs the file system. On a busy machine, the transfers can finish meanwhile.
const TRIES: usize = 4;

/// Unlike [`Cluster::key_of_each_group`], this hashes each candidate only once.
fn key_of_each_group(cluster: &Cluster) -> Vec<String> {
    let groups = cluster.groups(SENDER).unwrap();
    let starts = Vec::from_iter(groups.values().map(|group| *group.slots.start()));
    let (mut keys, mut number) = (BTreeMap::new(), 0);
    while keys.len() < starts.len() {
        let key = format!("log-{number}");
        let slot = slot(&key);
        keys.insert(starts.partition_point(|start| *start <= slot), key);
        number += 1;
    }
    keys.into_values().collect()
}

fn write_backlog(cluster: &Cluster) {
    let mut client = ClusterClient::new(&[cluster.client(SENDER)]);
    let value = "x".repeat(BACKLOG_BYTES / GROUPS);
    key_of_each_group(cluster).iter().for_each(|key| client.set(key, &value));

    // The second snapshot compacts the log up to this one.
    cluster.take_snapshot(SENDER, GROUP);
    let slots = cluster.groups(SENDER).unwrap()[&GROUP].slots.clone();
    let bytes = BACKLOG_BYTES / SNAPSHOT_KEYS;
    for number in 0..SNAPSHOT_KEYS {
        let key = key_in(&format!("snapshot-{number}-"), slots.clone());
        let length = client.retry(&["SETRANGE", &key, &(bytes - 1).to_string(), "x"]);
        assert_eq!(length, Reply::Integer(bytes as i64));
    }
    cluster.take_snapshot(SENDER, GROUP);
}

/// Returns the groups in which the receiver lacks entries.
fn lagging_groups(cluster: &Cluster) -> Vec<u64> {
    let lags = |status: &GroupReport| {
        status.peers.iter().any(|it| it.node == NodeId(RECEIVER as u64) && it.matched < status.last)
    };
    cluster.replicas(SENDER).unwrap().into_iter().filter(lags).map(|it| it.group.0).collect()
}

/// Waits until the snapshot's window has opened, unless the logs get far ahead of it.
fn wait_for_transfers(cluster: &Cluster) {
    wait_for("the transfers have started", || {
        let files = files_of_type(&cluster.data(RECEIVER), "coming");
        files.iter().any(|file| file.metadata().is_ok_and(|it| it.len() >= 4 << 20))
            || lagging_groups(cluster).len() < GROUPS * 9 / 10
    });
}

#[test]
fn a_thousand_groups_wait_for_a_hanging_disk_in_bounded_memory() {
    assert!((0..TRIES).any(|_| hang_during_transfers()), "each hang came after the transfers");
}

/// Returns false if the hang came too late to show anything.
fn hang_during_transfers() -> bool {
    let mut cluster = Cluster::prepare("transfer-memory").with_groups(GROUPS);
    cluster.layout.snapshot_log_bytes = 64 << 20;
    let Some(mut disk) = HangingDisk::mount(&cluster.data(RECEIVER)) else { return true };
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_connected();
    // One shard then sends everything.
    for node in [2, RECEIVER] {
        cluster.retry_admin(SENDER, &format!("node drain {node} --leaders-only"));
    }
    cluster.kill(RECEIVER);
    write_backlog(&cluster);

    let resident_mib = |cluster: &Cluster, node| resident_bytes(cluster.pid(node)) >> 20;
    let sender_before = resident_mib(&cluster, SENDER);
    cluster.start_node(RECEIVER);
    wait_for_transfers(&cluster);
    let receiver_before = resident_mib(&cluster, RECEIVER);
    disk.hang();
    let started = Instant::now();
    let (mut sender_peak, mut receiver_peak) = (sender_before, receiver_before);
    wait_for("the receiver reports its disk", || {
        sender_peak = sender_peak.max(resident_mib(&cluster, SENDER));
        receiver_peak = receiver_peak.max(resident_mib(&cluster, RECEIVER));
        started.elapsed() >= Duration::from_secs(scaled(3))
            && cluster.process(RECEIVER).output().contains("this node is impaired: stalled disk")
    });

    let lagging = lagging_groups(&cluster);
    let sent = info_number(cluster.client(SENDER), "snapshot_bytes_sent");
    println!(
        "{} groups waited for {:.1?}, with {sent} snapshot bytes sent; resident MiB: sender \
         {sender_before} to {sender_peak}, receiver {receiver_before} to {receiver_peak}",
        lagging.len(),
        started.elapsed()
    );
    assert!(sender_peak - sender_before <= GROWTH_MIB_MAX, "the sender grew too much");
    assert!(receiver_peak - receiver_before <= GROWTH_MIB_MAX, "the receiver grew too much");

    disk.recover();
    wait_for("the receiver has all keys", || {
        cluster.key_count(RECEIVER) == Some((GROUPS + SNAPSHOT_KEYS) as u64)
    });
    sent > 0 && lagging.contains(&GROUP) && lagging.len() > GROUPS / 2
}
