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
    disk.fill();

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
