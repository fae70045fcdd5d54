//! Snapshots, logs, handoffs and backups that are larger than their windows.

mod memory;
mod upgrade;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::thread;

use flaredb::kv::handoff::Ownership;
use test_support::process::run;
use test_support::resp::{connect, text};
use test_support::slow_links::SlowLinks;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::read_strings;
use crate::support::node::{PROGRAM, info_number, retry_at, wait_until_up};
use crate::support::tools::without_settings;

const GROUP: u64 = 1;
const KEYS: usize = 32;
const STATE_BYTES: usize = 8 << 20;

/// Returns a cluster with one group, which takes snapshots only on request.
fn prepare() -> Cluster {
    let mut cluster = Cluster::prepare("transfers").with_groups(1);
    cluster.layout.snapshot_log_bytes = 64 << 20;
    cluster
}

/// The keys and values that are written while `absent` is down.
fn dataset(absent: usize) -> Vec<(String, String)> {
    let value = |number: usize| format!("{absent}/{number:02}").repeat(STATE_BYTES / KEYS / 4);
    (0..KEYS).map(|number| (format!("key-{number}"), value(number))).collect()
}

/// Waits until the node's own replica has these keys and values.
fn wait_for_values(cluster: &Cluster, node: usize, pairs: &[(String, String)]) {
    let mut connection = connect(cluster.client(node));
    connection.run_ok("CONFIG SET readonly-staleness-max 600000");
    connection.run_ok("READONLY");
    for (key, value) in pairs {
        wait_for(&format!("node {node} has {key}"), || {
            connection.call(&["GET", key]).unwrap() == text(value)
        });
    }
}

/// Kills a node and writes the [`dataset`]. The others then compact the entries that it needs.
fn leave_behind(cluster: &mut Cluster, absent: usize) {
    cluster.kill(absent);
    let pairs = dataset(absent);
    // The second snapshot compacts the log up to the first.
    for part in [&pairs[..1], &pairs[1..]] {
        write(cluster, part);
        for node in (1..=3).filter(|node| *node != absent) {
            wait_for_values(cluster, node, part);
            cluster.take_snapshot(node, GROUP);
        }
    }
}

fn installed_snapshots(cluster: &Cluster, node: usize) -> u64 {
    wait_until_up(cluster.client(node));
    info_number(cluster.client(node), "snapshots_installed")
}

fn assert_catches_up_by_snapshot(cluster: &Cluster, node: usize) {
    wait_for("a snapshot is installed", || installed_snapshots(cluster, node) > 0);
    wait_for_values(cluster, node, &dataset(node));
}

fn start_on_slow_links(mut cluster: Cluster) -> (SlowLinks, Cluster) {
    let links = SlowLinks::start(&cluster.layout.peers);
    cluster.layout.settings = links.settings();
    (links, cluster.started())
}

fn write(cluster: &Cluster, pairs: &[(String, String)]) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    pairs.iter().for_each(|(key, value)| client.set(key, value));
}

/// Writes a [`dataset`], and waits until every node has it.
fn write_everywhere(cluster: &Cluster) -> Vec<(String, String)> {
    let pairs = dataset(0);
    write(cluster, &pairs);
    (1..=3).for_each(|node| wait_for_values(cluster, node, &pairs));
    pairs
}

/// Starts a handoff of about half of the keys, which group 1 of two owns at first.
fn start_handoff(cluster: &Cluster, source: u64, target: u64) {
    retry_at(cluster.client(1), &format!("FLARE.ADMIN HANDOFF {source} 0 8000 {target}"));
}

fn wait_for_handoff(cluster: &Cluster, source: u64, target: u64) {
    let ownership = |group: u64| -> Ownership {
        let reply = retry_at(cluster.client(1), &format!("FLARE.ADMIN OWNERSHIP {group}"));
        serde_json::from_str(reply.text()).unwrap()
    };
    wait_for("the handoff ends", || ownership(source).is_idle());
    assert!(ownership(target).slots().contains(0));
}

/// Runs `backup` of this program. It reads each group from its leader, through node 1.
fn assert_backup_holds(program: &Path, at: SocketAddr, pairs: &[(String, String)]) {
    let directory = temp_dir();
    let file = directory.path().join("backup.rdb");
    let mut backup = without_settings(Command::new(program));
    run(backup.args(["backup", "--at", &at.to_string()]).arg(&file));
    let expected: BTreeMap<String, String> = pairs.iter().cloned().collect();
    assert!(read_strings(&file) == expected, "the backup has other keys or values");
}

/// Starts node 3, which lags. Kills it and then the leader, each after a part of the transfer.
fn kill_receiver_and_sender(links: &SlowLinks, cluster: &mut Cluster) {
    let receive_a_part = |cluster: &mut Cluster| {
        links.pause_after(STATE_BYTES / 4);
        cluster.start_node(3);
        links.wait_until_paused();
        assert_eq!(installed_snapshots(cluster, 3), 0);
        assert!(cluster.key_count(3).unwrap() < KEYS as u64);
    };
    receive_a_part(cluster);
    cluster.kill(3);
    receive_a_part(cluster);
    let sender = cluster.leader(GROUP);
    cluster.kill(sender);
    links.resume();
}

#[test]
fn a_transfer_completes_after_kills_of_its_receiver_and_its_sender() {
    let (links, mut cluster) = start_on_slow_links(prepare());
    leave_behind(&mut cluster, 3);
    kill_receiver_and_sender(&links, &mut cluster);
    assert_catches_up_by_snapshot(&cluster, 3);
}

#[test]
fn log_catch_up_completes_after_kills_of_its_receiver_and_its_sender() {
    let (links, mut cluster) = start_on_slow_links(prepare());
    cluster.kill(3);
    write(&cluster, &dataset(3));
    kill_receiver_and_sender(&links, &mut cluster);
    wait_for_values(&cluster, 3, &dataset(3));
    assert_eq!(installed_snapshots(&cluster, 3), 0);
}

#[test]
fn a_handoff_completes_after_a_kill_of_the_leader_of_either_group() {
    let (links, mut cluster) = start_on_slow_links(prepare().with_groups(2));
    let pairs = write_everywhere(&cluster);
    // The victim leads first the target, and then the source.
    for (source, target) in [(1, 2), (2, 1)] {
        cluster.retry_admin(1, "group transfer 1 1");
        cluster.retry_admin(1, "group transfer 2 2");
        links.pause_after(STATE_BYTES / 4);
        start_handoff(&cluster, source, target);
        links.wait_until_paused();
        cluster.kill(2);
        links.resume();
        wait_for_handoff(&cluster, source, target);
        cluster.start_node(2);
        cluster.wait_until_connected();
        wait_for("node 2 catches up", || {
            [1, 2].into_iter().all(|group| {
                let statuses = cluster.replica(1, group).zip(cluster.replica(2, group));
                statuses.is_some_and(|(survivor, victim)| victim.applied >= survivor.commit)
            })
        });
    }
    (1..=3).for_each(|node| wait_for_values(&cluster, node, &pairs));
}

#[test]
fn a_backup_completes_after_a_kill_of_its_gateway_or_its_source() {
    let (links, mut cluster) = start_on_slow_links(prepare());
    let (pairs, at) = (write_everywhere(&cluster), cluster.client(3));
    for victim in [1, 2] {
        cluster.retry_admin(3, &format!("group transfer {GROUP} 2"));
        links.pause_after(STATE_BYTES / 4);
        thread::scope(|scope| {
            scope.spawn(|| assert_backup_holds(Path::new(PROGRAM), at, &pairs));
            links.wait_until_paused();
            cluster.kill(victim);
            links.resume();
        });
        cluster.start_node(victim);
        cluster.wait_until_connected();
    }
}
