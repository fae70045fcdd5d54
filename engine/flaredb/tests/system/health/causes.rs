//! The log and the clients learn why a cluster does not serve.

use test_support::disks::Format;
use test_support::resp::{Connection, command};

use super::*;

#[test]
fn dead_nodes_and_lost_quorums_are_named() {
    let mut nodes = Monitored::start(Cluster::prepare("dead"), &[]);
    let key = nodes.cluster.key_of(4);
    nodes.wait_until_quiesced();
    // A frozen process keeps its connections open for a while.
    nodes.cluster.process(3).pause();
    wait_for("all groups are under-replicated", || {
        nodes.metric(1, "groups_under_replicated") == Some(6)
    });
    nodes.wait_until_ready(1);
    nodes.cluster.kill(3);
    nodes.cluster.kill(2);

    let error = "CLUSTERDOWN Hash slot not served: group 4 has no quorum; nodes 2, 3 unreachable";
    wait_for_text(&[error], || error_of(nodes.cluster.client(1), &["SET", &key, "v"]));
    wait_for_text(&["(503, ", "no quorum"], || format!("{:?}", nodes.get(1, "/readyz")));
    let warning = "nodes 2, 3 unreachable; groups 1, 2, 3, 4, 5, 6 without quorum";
    let log = wait_for_text(&[warning], || nodes.cluster.process(1).output());
    assert_eq!(log.matches(warning).count(), 1);
}

/// Fills the disk of the nodes from `first` on, and writes to a group that node 1 leads.
fn fill_disks(name: &str, first: usize, warning: &str) {
    let dir = test_support::temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 160 << 20) else { return };
    let mut cluster = Cluster::prepare(name);
    // One group stays with its leader.
    (cluster.layout.groups, cluster.layout.segment_bytes) = (1, Some(1 << 20));
    cluster.layout.snapshot_log_bytes = 1 << 30;
    let mut nodes = Monitored::start(cluster.with_shared_disk(&disk, first), &[]);
    nodes.cluster.admin(1, "group transfer 1 1").unwrap();
    disk.fill();
    let (write, mut waiting) = (command(&["SET", "key", &"v".repeat(100_000)]), Vec::new());
    let mut refusal = |nodes: &Monitored| {
        // A write that is in the log when the disks fill up waits for space.
        let leader = nodes.cluster.leader(1);
        let client = nodes.cluster.client(leader);
        let mut connection = Connection::open(client, Duration::from_millis(300)).unwrap();
        let reply = connection.send(&write).and_then(|()| connection.receive());
        waiting.push(connection);
        let Ok(Reply::Error(text)) = reply else { return String::new() };
        assert!(!text.contains("reason=requests"), "{text}");
        text
    };
    wait_for_text(&["OVERLOADED retry_after_ms=100 reason=disk_full"], || refusal(&nodes));
    wait_for_text(&[warning, "group 1 without quorum"], || {
        // The other nodes may have spare segments left.
        refusal(&nodes);
        nodes.cluster.process(1).output()
    });
    disk.empty();
    assert_eq!(nodes.write(&["SET", "key", "after"]).text(), "OK");
}

#[test]
fn full_disks_are_named() {
    fill_disks("all-full", 1, "disk full on nodes ");
}

#[test]
fn full_disks_of_followers_are_named_by_the_leader() {
    fill_disks("followers-full", 2, "disk full on nodes 2, 3");
}
