//! Lost and corrupt files are detected and replaced, and a follower survives any entry size.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::resp::{Reply, ask};
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::{files_of_type, flip_bit, offset_of};
use crate::support::node::{PROGRAM, core_number};
use crate::support::tools::flaredb;

/// Three nodes with one group.
fn prepare(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_groups(1);
    cluster.layout.segment_bytes = Some(2 << 20);
    cluster
}

fn value(key: u64, bytes: usize) -> String {
    format!("<{key:06}>").repeat(bytes / 8)
}

fn set(cluster: &Cluster, keys: Range<u64>, bytes: usize) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    keys.for_each(|key| client.set(&key.to_string(), &value(key, bytes)));
}

fn check(cluster: &Cluster, keys: Range<u64>, bytes: usize) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for key in keys {
        let found = client.retry(&["GET", &key.to_string()]);
        assert!(found == Reply::Text(value(key, bytes)), "key {key}");
    }
}

/// Waits until a node has applied the writes of `keys` keys.
fn wait_for_keys(cluster: &Cluster, node: usize, keys: u64) {
    wait_for("the node has every key", || cluster.key_count(node) == Some(keys));
}

/// Makes a node take a snapshot of `keys` keys, and returns its file.
fn snapshot(cluster: &Cluster, node: usize, keys: u64) -> PathBuf {
    wait_for_keys(cluster, node, keys);
    cluster.take_snapshot(node, 1);
    files_of_type(&cluster.data(node).join("core-000/snapshots"), "snap").pop().unwrap()
}

/// The segments of a node that have a header.
fn segments(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let mut paths = files_of_type(&cluster.data(node).join("core-000/wal"), "seg");
    paths.retain(|path| fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"FLAREWAL")));
    paths
}

/// Flips one bit in the stored value of `key`.
fn corrupt(path: &Path, key: u64) {
    flip_bit(path, offset_of(path, &value(key, 16)).unwrap());
}

fn verify_wal(cluster: &Cluster, node: usize) -> Result<String, String> {
    let wal = cluster.data(node).join("core-000/wal");
    flaredb(&["inspect", "wal", "verify", wal.to_str().unwrap()])
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    core_number(cluster.client(node), name)
}

/// Starts a node that must exit, and checks its error.
fn assert_does_not_start(cluster: &mut Cluster, node: usize, cause: &str) {
    cluster.start_node(node);
    assert!(!cluster.process(node).wait().success());
    let output = cluster.process(node).output();
    assert!(output.contains(cause), "{output}");
    println!("{}", output.lines().last().unwrap());
}

#[test]
fn a_node_without_its_newest_segment_does_not_vote() {
    let mut cluster = prepare("newest-segment").started();
    // After a restart, node 3 writes to a second segment.
    cluster.kill(3);
    cluster.start_node(3);
    cluster.wait_until_ready();
    cluster.kill(2);
    set(&cluster, 0..300, 16);
    cluster.kill(1);
    cluster.kill(3);
    let segments = segments(&cluster, 3);
    assert!(segments.len() > 1);
    fs::remove_file(segments.last().unwrap()).unwrap();
    let verdict = verify_wal(&cluster, 3).unwrap_err();
    assert!(verdict.contains("corruption: the newest segment"), "{verdict}");

    cluster.start_node(2);
    assert_does_not_start(&mut cluster, 3, "the newest segment");
    fs::remove_dir_all(cluster.data(3).join("core-000/wal")).unwrap();
    assert_does_not_start(&mut cluster, 3, "the WAL directory is missing");
    cluster.start_node(1);
    check(&cluster, 0..300, 16);
}

#[test]
fn a_corrupt_snapshot_is_replaced_when_a_follower_needs_it() {
    let mut cluster = prepare("resent-snapshot");
    cluster.layout.snapshot_log_bytes = 64 << 20;
    cluster.start_all();
    cluster.kill(3);
    // The second snapshot purges the log up to the first. Either node may be the leader.
    set(&cluster, 0..10, 20_000);
    (1..=2).for_each(|node| drop(snapshot(&cluster, node, 10)));
    set(&cluster, 10..20, 20_000);
    (1..=2).for_each(|node| corrupt(&snapshot(&cluster, node, 20), 7));
    cluster.start_node(3);
    wait_for_keys(&cluster, 3, 20);
    let replaced: u64 = (1..=2).map(|node| metric(&cluster, node, "snapshots_replaced")).sum();
    assert!(replaced > 0 && metric(&cluster, 3, "snapshots_installed") > 0);
    println!("node 3 caught up after {replaced} snapshot was replaced");
}

#[test]
fn a_backup_succeeds_although_every_snapshot_is_corrupt() {
    let mut cluster = prepare("corrupt-backup");
    cluster.layout.snapshot_log_bytes = 64 << 20;
    cluster.start_all();
    let (at, file) = (cluster.client(1).to_string(), cluster.data(1).with_extension("rdb"));
    for (keys, flags) in [(10, &[][..]), (20, &["--per-group"])] {
        set(&cluster, keys - 10..keys, 20_000);
        (1..=3).for_each(|node| corrupt(&snapshot(&cluster, node, keys), 7));
        let replaced = || (1..=3).map(|n| metric(&cluster, n, "snapshots_replaced")).sum::<u64>();
        let before = replaced();
        let words = ["backup", "--timeout", "60s", "--at", &at, file.to_str().unwrap()];
        let output = Command::new(PROGRAM).args(words).args(flags).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let output = String::from_utf8(output.stderr).unwrap();
        assert!(output.contains(&format!("{keys} keys")), "{output}");
        assert!(replaced() > before);
        println!("{}", output.trim());
        fs::remove_file(&file).unwrap();
    }
}

#[test]
fn the_scrub_replaces_corrupt_files_before_a_restart_needs_them() {
    // Enough live data that ordinary compaction leaves the segment alone.
    const BYTES: usize = 40_000;
    let mut cluster = prepare("scrub");
    cluster.layout.snapshot_log_bytes = 64 << 20;
    cluster.start_all();
    set(&cluster, 0..10, BYTES);
    snapshot(&cluster, 3, 10);
    set(&cluster, 10..20, BYTES);
    let older = snapshot(&cluster, 3, 20);
    set(&cluster, 20..30, BYTES);
    wait_for_keys(&cluster, 3, 30);
    // After a restart, the entries are no longer cached and cannot be copied from memory.
    cluster.kill(3);
    cluster.start_node(3);
    wait_for_keys(&cluster, 3, 30);
    let tune = ["CONFIG", "SET", "scrub-interval", "1", "scrub-bytes-per-second", "64mb"];
    assert_eq!(ask(cluster.client(3), &tune).unwrap().text(), "OK");
    let metric = |name| metric(&cluster, 3, name);
    wait_for("a pass ends", || metric("scrub_passes") > 0);
    assert!(metric("scrub_corruptions") == 0 && metric("scrub_bytes") > 60 * BYTES as u64);

    // This entry is still in the log, but the restart has not read it.
    let segment = segments(&cluster, 3).remove(0);
    corrupt(&segment, 15);
    wait_for("the corrupt segment is gone", || !segment.exists());

    let newest = snapshot(&cluster, 3, 30);
    [&older, &newest].into_iter().for_each(|file| corrupt(file, 5));
    wait_for("the corrupt snapshots are gone", || {
        !older.exists() && metric("snapshots_replaced") > 0
    });
    assert!(metric("scrub_corruptions") >= 3);
    println!("the scrub found {} corrupt files", metric("scrub_corruptions"));
    let output = cluster.process(3).output();
    assert!(output.contains("corrupt WAL segment; freeing") && output.contains("purging the log"));

    cluster.kill_all();
    verify_wal(&cluster, 3).unwrap();
    cluster.start_node(3);
    wait_for_keys(&cluster, 3, 30);
    cluster.start_node(2);
    check(&cluster, 0..30, BYTES);
}

#[test]
fn a_follower_with_small_segments_stores_a_large_entry() {
    const LARGE: usize = 900_000;
    let mut cluster = prepare("small-segments");
    cluster.layout.snapshot_log_bytes = 64 << 20;
    let start = |cluster: &mut Cluster, node| {
        cluster.layout.segment_bytes = Some(if node == 3 { 256 << 10 } else { 8 << 20 });
        cluster.start_node(node);
    };
    (1..=3).for_each(|node| start(&mut cluster, node));
    cluster.wait_until_ready();
    // As the leader, node 3 refuses the write.
    let set_large = |cluster: &Cluster, key: u64| {
        let mut client = ClusterClient::new(&cluster.layout.clients[..2]);
        wait_for("another node leads", || {
            let _ = ask(cluster.client(3), &["FLARE.ADMIN", "TRANSFER", "1", "1"]);
            cluster.groups(1).is_some_and(|groups| (1..=2).contains(&groups[&1].leader))
        });
        client.retry(&["SET", &key.to_string(), &value(key, LARGE)]);
    };
    set_large(&cluster, 0);
    wait_for_keys(&cluster, 3, 1);
    // Also when it was down at the time, and starts with small segments again.
    cluster.kill(3);
    set_large(&cluster, 1);
    start(&mut cluster, 3);
    wait_for_keys(&cluster, 3, 2);
    assert_eq!(metric(&cluster, 3, "snapshots_installed"), 0);
    cluster.kill(1);
    check(&cluster, 0..2, LARGE);
    assert!(cluster.process(3).is_running());
    println!("node 3 runs with 256 KiB segments and has both values of {LARGE} bytes");
}
