//! Full disks: bounded memory, clear errors and automatic recovery.

use std::time::Duration;

use test_support::disks::{Disk, Format};
use test_support::resp::{Connection, Reply, command, connect, slot};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::resident;

/// Starts a cluster whose nodes from `first` on have their data on `disk`.
fn started_on(disk: &Disk, first: usize, name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_shared_disk(disk, first);
    cluster.layout.segment_bytes = Some(1 << 20);
    cluster.started()
}

#[test]
fn full_disks_refuse_writes_answer_reads_and_recover() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 160 << 20) else { return };
    let mut cluster = started_on(&disk, 2, "full");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let (address, key) = (cluster.client(1), cluster.key_led_by(1, 0));
    client.set(&key, "before");
    let before = [1, 2, 3].map(|node| resident(cluster.client(node)));

    // Nodes 2 and 3 cannot append, so node 1 cannot commit.
    disk.fill();
    // The stalled writes are in the same group as the later read.
    let write = command(&["SET", &format!("write-{{{key}}}"), &"v".repeat(100_000)]);
    let mut waiting = Vec::new();
    let refusal = wait_for("a write is refused", || {
        let mut connection = Connection::open(address, Duration::from_millis(100)).unwrap();
        connection.send(&write).unwrap();
        match connection.receive() {
            Ok(Reply::Error(text)) => return Some(text),
            Ok(_) => {}
            Err(_) => waiting.push(connection),
        }
        None
    });
    println!("{} writes wait, then a full disk causes: {refusal}", waiting.len());
    assert!(refusal.starts_with("OVERLOADED") || refusal.starts_with("CLUSTERDOWN"), "{refusal}");
    for node in 1..=3 {
        assert!(cluster.process(node).is_running());
        let grown = resident(cluster.client(node)).saturating_sub(before[node - 1]);
        println!("resident memory of node {node} grew by {} KiB", grown >> 10);
        assert!(grown < 100 << 20, "{grown} bytes");
    }
    let mut reader = connect(address);
    assert_eq!(reader.call(&["GET", &key]).unwrap().text(), "before", "reads are served");

    // The cluster recovers by itself once there is space.
    disk.empty();
    client.set(&key, "after");
    assert_eq!(client.retry(&["GET", &key]).text(), "after");
    drop(waiting);
    drop(cluster);
    drop(disk);
}

#[test]
fn a_node_with_a_full_disk_leads_nothing_until_replicas_leave_it() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 80 << 20) else { return };
    let cluster = started_on(&disk, 3, "one-full");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let led: Vec<_> = (0..4).map(|number| cluster.key_led_by(3, number)).collect();
    // Group 6 stays on node 3, so it must stay small. These keys are in groups 1 to 4.
    let keys = (0..).map(|number| format!("large-{number}"));
    let others: Vec<_> = keys.filter(|key| slot(key) < 10_000).take(100).collect();
    disk.fill();
    // These writes use up the preallocated WAL of node 3.
    let value = "v".repeat(100_000);
    others.iter().for_each(|key| client.set(key, &value));
    wait_for("node 3 leads nothing", || {
        cluster.groups(1).is_some_and(|groups| groups.values().all(|g| g.leader != 3))
    });
    led.iter().for_each(|key| client.set(key, "written"));
    // An operator makes room by taking replicas away.
    for group in 1..=5 {
        cluster.admin(1, &format!("group remove-replica {group} 3")).unwrap();
    }
    wait_for("node 3 leads the group that it still has", || {
        cluster.groups(1).is_some_and(|groups| groups[&6].leader == 3)
    });
    drop(cluster);
    drop(disk);
}
