//! Nodes whose data directory is corrupt, emptied or replaced by an old copy.

mod clocks;
mod split_groups;
pub(crate) mod versions;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use engine::{GroupId, GroupReport};
use test_support::resp::ask;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::{files_of_type, flip_bit, offset_of, paths_below};
use crate::support::repair::{wait_until_redundant, wait_until_witnessed};
use crate::support::tools::flaredb;

const GROUPS: usize = 3;
/// Longer than an election takes, including a redial.
const OBSERVATION: Duration = Duration::from_secs(3);

fn prepare(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_groups(GROUPS);
    cluster.layout.segment_bytes = Some(1 << 20);
    cluster
}

fn start_with(cluster: &mut Cluster, node: usize, flags: &[&str]) {
    cluster.start_with(node, flags);
    wait_for("the node replies", || {
        let process = cluster.process(node);
        assert!(process.is_running(), "node {node}: {}", process.output());
        ask(cluster.client(node), &["PING"]).is_ok()
    });
}

fn start(cluster: &mut Cluster, node: usize, action: &str) {
    start_with(cluster, node, &["--on-wal-corruption", action]);
}

fn start_all(cluster: &mut Cluster, action: &str) {
    (1..=3).for_each(|node| start(cluster, node, action));
    wait_until_redundant(cluster);
    (1..=3).for_each(|node| wait_until_witnessed(cluster, node));
}

fn reports(cluster: &Cluster, node: usize) -> Vec<GroupReport> {
    cluster.replicas(node).unwrap()
}

fn value(prefix: &str, n: usize, bytes: usize) -> String {
    format!("{:.<bytes$}", format!("value-{prefix}-{n}"))
}

fn write_keys(cluster: &Cluster, prefix: &str, count: usize, bytes: usize) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..count {
        client.set(&format!("{prefix}-{n}"), &value(prefix, n, bytes));
    }
}

fn assert_keys(cluster: &Cluster, prefix: &str, count: usize, bytes: usize) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..count {
        let reply = client.retry(&["GET", &format!("{prefix}-{n}")]);
        assert_eq!(reply.text(), value(prefix, n, bytes));
    }
    println!("all {count} keys `{prefix}` are present");
}

fn assert_no_leader(cluster: &Cluster, nodes: &[usize]) {
    let until = Instant::now() + OBSERVATION;
    while Instant::now() < until {
        for node in nodes {
            let leads = reports(cluster, *node).into_iter().find(|report| report.leads);
            assert_eq!(leads, None, "node {node}");
        }
        thread::sleep(Duration::from_millis(50));
    }
}

fn wait_until_stopped(cluster: &Cluster, node: usize) {
    wait_for("all replicas stop", || reports(cluster, node).iter().all(|r| r.stopped));
}

/// Flips one bit in the WAL segment of a stopped node that holds `value`. `place` maps the offset
/// of the value to that of the bit. Returns the corrupt segment's contents.
fn corrupt(cluster: &Cluster, node: usize, value: &str, place: fn(u64) -> u64) -> Vec<u8> {
    let segments = files_of_type(&cluster.data(node).join("core-000/wal"), "seg");
    let found = segments.iter().find_map(|path| Some((path, offset_of(path, value)?)));
    let (path, offset) = found.expect("the WAL contains the value");
    flip_bit(path, place(offset));
    fs::read(path).unwrap()
}

fn corrupt_payload(cluster: &Cluster, node: usize, value: &str) -> Vec<u8> {
    corrupt(cluster, node, value, |offset| offset)
}

fn corrupt_header(cluster: &Cluster, node: usize, value: &str) -> Vec<u8> {
    corrupt(cluster, node, value, |_| 40)
}

fn is_in_tree(dir: &Path, contents: &[u8]) -> bool {
    paths_below(dir).iter().flat_map(fs::read).any(|bytes| bytes == contents)
}

#[test]
fn add_replica_replaces_a_stopped_replica() {
    let mut cluster = prepare("stopped-replica");
    start_all(&mut cluster, "isolate");
    write_keys(&cluster, "key", 30, 40);
    wait_until_redundant(&cluster);
    cluster.kill(3);
    corrupt_payload(&cluster, 3, "value-key-1.");
    start(&mut cluster, 3, "isolate");
    assert_eq!(reports(&cluster, 3).iter().filter(|report| report.stopped).count(), 1);
    println!("{}", cluster.retry_admin(1, "group add-replica all 3"));
    assert!(reports(&cluster, 3).iter().all(|report| !report.stopped));
    wait_until_redundant(&cluster);
    cluster.kill(1);
    assert_keys(&cluster, "key", 30, 40);
}

#[test]
fn a_flipped_bit_is_quarantined_and_repaired() {
    let mut cluster = prepare("flipped-bit");
    start_all(&mut cluster, "repair");
    write_keys(&cluster, "small", 30, 40);
    wait_until_redundant(&cluster);
    cluster.kill(3);
    let segment = corrupt_payload(&cluster, 3, "value-small-1.");
    start(&mut cluster, 3, "repair");
    wait_until_redundant(&cluster);
    assert!(is_in_tree(&cluster.data(3).join("quarantine"), &segment));
    let output = cluster.process(3).output();
    assert_eq!(output.matches("lost replica recreated").count(), 1, "{output}");
    let info = ask(cluster.client(3), &["INFO"]).unwrap();
    assert!(info.text().contains("groups_faulted=0"), "{}", info.text());

    // This time the whole WAL is unusable, and the rebuild needs snapshots.
    write_keys(&cluster, "large", 60, 10_000);
    wait_until_redundant(&cluster);
    cluster.kill(2);
    let segment = corrupt_header(&cluster, 2, "value-large-59.");
    start(&mut cluster, 2, "repair");
    println!("{}", cluster.process(2).output());
    // A crash during the repair delays it, and nothing else.
    cluster.kill(2);
    start(&mut cluster, 2, "repair");
    wait_until_redundant(&cluster);
    assert!(is_in_tree(&cluster.data(2).join("quarantine"), &segment));

    // The rebuilt replicas survive a restart, and are a quorum by themselves.
    cluster.kill_all();
    [2, 3].into_iter().for_each(|node| start(&mut cluster, node, "repair"));
    assert_keys(&cluster, "small", 30, 40);
    assert_keys(&cluster, "large", 60, 10_000);
}

#[test]
fn an_emptied_directory_is_repaired() {
    let mut cluster = prepare("emptied");
    start_all(&mut cluster, "repair");
    write_keys(&cluster, "key", 30, 40);
    cluster.admin(1, "group create 9 --on 1,2,3").unwrap();
    cluster.admin(1, "group destroy 9 --yes").unwrap();
    let next_id = |c: &Cluster| ask(c.client(3), &["FLARE.ADMIN", "LIFE", "9"]).unwrap();
    let expected = next_id(&cluster);
    assert_eq!(expected.text(), GroupId(9).next_generation().unwrap().to_string());
    cluster.wipe(3);
    // The replacement has more cores than its peers.
    cluster.layout.cores = 2;
    start(&mut cluster, 3, "repair");
    wait_until_redundant(&cluster);
    wait_for("the tombstone is restored", || next_id(&cluster) == expected);
    cluster.kill(1);
    assert_keys(&cluster, "key", 30, 40);
    write_keys(&cluster, "later", 10, 40);
}

#[test]
fn a_node_without_its_newest_segment_is_repaired() {
    let mut cluster = prepare("newest-segment");
    start_all(&mut cluster, "repair");
    write_keys(&cluster, "key", 30, 40);
    wait_until_redundant(&cluster);
    cluster.kill(3);
    // Preallocated segments follow the newest one, so delete them all but keep the other files.
    let segments = files_of_type(&cluster.data(3).join("core-000/wal"), "seg");
    segments.iter().for_each(|path| fs::remove_file(path).unwrap());
    start(&mut cluster, 3, "repair");
    wait_until_redundant(&cluster);
    assert!(cluster.data(3).join("quarantine").exists());
    cluster.kill(1);
    assert_keys(&cluster, "key", 30, 40);
}

#[test]
fn two_corrupt_nodes_of_three_elect_no_leader() {
    let mut cluster = prepare("corrupt-majority");
    start_all(&mut cluster, "repair");
    write_keys(&cluster, "key", 30, 40);
    wait_until_redundant(&cluster);
    cluster.kill_all();
    for node in [2, 3] {
        corrupt_header(&cluster, node, "value-key-1.");
        start(&mut cluster, node, "repair");
    }
    start(&mut cluster, 1, "repair");
    assert_no_leader(&cluster, &[1, 2, 3]);

    // The survivor still has everything.
    cluster.kill(1);
    let data = cluster.data(1);
    let file = data.with_file_name("rest.rdb");
    let words = ["salvage", file.to_str().unwrap(), data.to_str().unwrap()];
    flaredb(&words).unwrap();
    let saved = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
    assert!((0..30).all(|n| saved.contains(&format!("key-{n}"))));
}

#[test]
fn two_emptied_nodes_of_three_elect_no_leader() {
    let mut cluster = prepare("emptied-majority");
    start_all(&mut cluster, "repair");
    cluster.kill_all();
    for node in [2, 3] {
        fs::remove_dir_all(cluster.data(node)).unwrap();
        start(&mut cluster, node, "repair");
    }
    assert_no_leader(&cluster, &[2, 3]);
    start(&mut cluster, 1, "repair");
    [2, 3].into_iter().for_each(|node| wait_until_stopped(&cluster, node));
}

#[test]
fn a_group_with_one_replica_does_not_restart_empty() {
    let mut cluster = prepare("one-replica");
    let flags = ["--on-wal-corruption", "repair", "--replicas", "1"];
    (1..=3).for_each(|node| start_with(&mut cluster, node, &flags));
    write_keys(&cluster, "key", 30, 40);
    wait_until_witnessed(&cluster, 3);
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    corrupt_header(&cluster, 2, "value-key-");
    fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.start_with(2, &flags);
    assert!(!cluster.process(2).wait().success());
    assert!(!cluster.data(2).join("quarantine").exists());
    start_with(&mut cluster, 3, &flags);
    wait_until_stopped(&cluster, 3);
    assert!(!cluster.process(3).output().contains("became leader"));
}

/// Stops a node, copies its directory, and starts it again.
fn back_up(cluster: &mut Cluster, node: usize, action: &str) {
    cluster.kill(node);
    let data = cluster.data(node);
    let copied = Command::new("cp").arg("-a").arg(&data).arg(data.with_extension("old")).status();
    assert!(copied.unwrap().success());
    start(cluster, node, action);
    wait_until_witnessed(cluster, node);
}

fn put_back(cluster: &Cluster, node: usize) {
    fs::remove_dir_all(cluster.data(node)).unwrap();
    fs::rename(cluster.data(node).with_extension("old"), cluster.data(node)).unwrap();
}

fn accept_rollback(cluster: &mut Cluster, node: usize) {
    cluster.process(node).terminate();
    fs::write(cluster.data(node).join("ACCEPT_ROLLBACK"), "").unwrap();
    start(cluster, node, "fail");
    assert!(!cluster.data(node).join("ACCEPT_ROLLBACK").exists());
}

#[test]
fn an_operator_can_accept_the_rollback_of_a_whole_cluster() {
    let mut cluster = prepare("accepted");
    start_all(&mut cluster, "fail");
    write_keys(&cluster, "key", 30, 40);
    for node in 1..=3 {
        back_up(&mut cluster, node, "fail");
        write_keys(&cluster, &format!("after-{node}"), 30, 40);
        wait_until_redundant(&cluster);
    }
    cluster.kill_all();
    (1..=3).for_each(|node| put_back(&cluster, node));
    (1..=3).for_each(|node| start(&mut cluster, node, "fail"));
    [1, 2].into_iter().for_each(|node| wait_until_stopped(&cluster, node));
    // As in the manual: nodes 1 and 2 together could elect a leader that lacks the newest copy.
    accept_rollback(&mut cluster, 1);
    assert_keys(&cluster, "after-2", 30, 40);
    accept_rollback(&mut cluster, 2);
    wait_until_redundant(&cluster);
    assert_keys(&cluster, "key", 30, 40);
    assert_keys(&cluster, "after-2", 30, 40);
}

/// Node 2 misses 300 writes, and node 3 gets a directory from before them. Returns with nodes 2 and
/// 3 running.
fn roll_back(name: &str, action: &str) -> Cluster {
    let mut cluster = prepare(name);
    start_all(&mut cluster, action);
    back_up(&mut cluster, 3, action);
    cluster.kill(2);
    write_keys(&cluster, "key", 300, 40);
    [1, 3].into_iter().for_each(|node| cluster.kill(node));
    put_back(&cluster, 3);
    // Restarts without peers take its incarnation past the one that they have seen.
    for _ in 0..2 {
        start(&mut cluster, 3, action);
        cluster.kill(3);
    }
    [2, 3].into_iter().for_each(|node| start(&mut cluster, node, action));
    wait_until_stopped(&cluster, 3);
    let output = cluster.process(3).output();
    println!("{}", output.lines().find(|line| line.contains("an old copy")).unwrap());
    cluster
}

#[test]
fn an_old_copy_of_a_directory_does_not_vote() {
    let mut cluster = roll_back("old-copy", "fail");
    assert_no_leader(&cluster, &[2, 3]);
    cluster.kill(3);
    start(&mut cluster, 3, "fail");
    assert!(reports(&cluster, 3).iter().all(|report| report.stopped));
    start(&mut cluster, 1, "fail");
    assert_keys(&cluster, "key", 300, 40);
    cluster.retry_admin(1, "group add-replica all 3");
    wait_until_redundant(&cluster);
}

#[test]
fn an_old_copy_of_a_directory_is_rebuilt() {
    let mut cluster = roll_back("old-copy-repair", "repair");
    start(&mut cluster, 1, "repair");
    wait_until_redundant(&cluster);
    cluster.kill(1);
    assert_keys(&cluster, "key", 300, 40);
}
