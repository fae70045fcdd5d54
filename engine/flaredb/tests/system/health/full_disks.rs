//! With full disks, every request gets a reply and backups work.

use test_support::disks::Format;
use test_support::resp::{Connection, command};

use super::*;

/// Longer than any deadline of a request.
const REPLY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Fills the disk of the nodes from `first` on.
fn fill_and_back_up(name: &str, first: usize, is_standalone: bool) {
    let dir = test_support::temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 160 << 20) else { return };
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.segment_bytes) = (1, Some(1 << 20));
    let nodes = Monitored::start(cluster.with_shared_disk(&disk, first), &[]);
    nodes.cluster.admin(1, "group transfer 1 1").unwrap();
    // The first value causes a snapshot, so that a backup needs both that and the log.
    let value = "v".repeat(100_000);
    nodes.write(&["SET", "large", &value]);
    wait_for("a snapshot is taken", || {
        nodes.metric(1, "snapshots_taken_total{core=\"0\"}") > Some(0)
    });
    nodes.write(&["SET", "expiring", "v", "PX", "2000"]);
    nodes.cluster.fill_disk(&disk);

    let pipeline =
        [&["APPEND", "{a}log", "x"][..], &["SET", "{a}large", &value], &["GET", "{a}log"]];
    let pipeline = pipeline.map(command).concat();
    let mut acknowledged = 0;
    let uncertain = wait_for("a write is stalled", || {
        let port = if is_standalone { Cluster::standalone_addr } else { Cluster::client };
        let addr = port(&nodes.cluster, nodes.cluster.leader(1));
        let mut connection = Connection::open(addr, REPLY_TIMEOUT).unwrap();
        connection.send(&pipeline).unwrap();
        let replies = [(); 3].map(|()| connection.receive().expect("a reply to each request"));
        if let Reply::Integer(length) = replies[0] {
            acknowledged = length;
        }
        let text = format!("{replies:.200?}");
        if text.contains("UNCERTAIN") { Ok(text) } else { Err(text) }
    });
    println!("{uncertain}");

    let target = Cluster::prepare(&format!("{name}-restored")).with_groups(1).started();
    let mut restored = ClusterClient::new(&target.layout.clients);
    let (file, at) = (dir.path().join("backup.rdb"), nodes.cluster.client(1).to_string());
    let file = file.to_str().unwrap();
    for mode in [&[][..], &["--per-group"]] {
        flaredb(&[&["backup", file, "--at", &at, "--timeout", "20s"], mode].concat()).unwrap();
        flaredb(&["restore", file, "--at", &target.client(1).to_string()]).unwrap();
        assert_eq!(restored.retry(&["GETDEL", "large"]).text(), value);
        assert!(restored.retry(&["STRLEN", "{a}log"]).integer() >= acknowledged);
        restored.retry(&["DEL", "{a}log", "{a}large"]);
    }
    disk.empty();
    assert_eq!(nodes.write(&["SET", "key", "after"]).text(), "OK");
}

#[test]
fn all_disks_full() {
    fill_and_back_up("stalled-all", 1, false);
}

#[test]
fn disks_of_followers_full() {
    fill_and_back_up("stalled-followers", 2, true);
}

#[test]
fn a_write_after_a_restart_on_full_disks_blocks_no_election() {
    let dir = test_support::temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 160 << 20) else { return };
    let mut cluster = Cluster::prepare("reserve");
    cluster.layout.segment_bytes = Some(1 << 20);
    let mut nodes = Monitored::start(cluster.with_shared_disk(&disk, 1), &[]);
    let mut keys = nodes.cluster.key_of_each_group();
    for key in &keys {
        nodes.write(&["SET", key, "kept"]);
    }
    let clients = nodes.cluster.layout.clients.clone();
    // Only the leader accepts it, and may never reply.
    let try_write = |key: &str, value: &str| {
        for client in &clients {
            let connection = Connection::open(*client, Duration::from_millis(200));
            drop(connection.and_then(|mut it| it.call(&["APPEND", &format!("{{{key}}}"), value])));
        }
    };
    let read_all = |keys: &[String]| {
        let mut client = ClusterClient::new(&clients);
        keys.iter().for_each(|key| assert_eq!(client.retry(&["GET", key]).text(), "kept"));
    };
    // The logs of this group may end up different, and then it cannot serve reads.
    let filler = keys.pop().unwrap();
    nodes.cluster.fill_disk(&disk);
    wait_for("most WALs are full", || {
        try_write(&filler, &"v".repeat(100_000));
        (1..=3).filter(|node| nodes.metric(*node, "disk_full{core=\"0\"}") == Some(1)).count() >= 2
    });

    nodes.cluster.kill_all();
    (1..=3).for_each(|node| nodes.start_node(node));
    read_all(&keys);
    keys.iter().for_each(|key| try_write(key, "v"));
    nodes.cluster.kill(nodes.cluster.leader(1));
    read_all(&keys);

    disk.empty();
    assert_eq!(nodes.write(&["SET", &keys[0], "after"]).text(), "OK");
}
