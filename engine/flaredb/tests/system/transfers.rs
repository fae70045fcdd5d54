//! Transfers of a snapshot that is larger than their window.

mod upgrade;

use test_support::resp::{connect, text};
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{info_number, wait_until_up};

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
    let (mut client, pairs) = (ClusterClient::new(&cluster.layout.clients), dataset(absent));
    // The second snapshot compacts the log up to the first.
    for part in [&pairs[..1], &pairs[1..]] {
        part.iter().for_each(|(key, value)| client.set(key, value));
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

#[test]
fn a_transfer_completes_after_kills_of_its_receiver_and_its_sender() {
    let mut cluster = prepare();
    let links = SlowLinks::start(&cluster.layout.peers);
    cluster.layout.settings = links.settings();
    cluster.start_all();
    leave_behind(&mut cluster, 3);
    let receive_a_part = |cluster: &mut Cluster| {
        links.pause_after(STATE_BYTES / 4);
        cluster.start_node(3);
        links.wait_until_paused();
        assert_eq!(installed_snapshots(cluster, 3), 0);
    };
    receive_a_part(&mut cluster);
    cluster.kill(3);
    receive_a_part(&mut cluster);
    let sender = cluster.leader(GROUP);
    cluster.kill(sender);
    links.resume();
    assert_catches_up_by_snapshot(&cluster, 3);
}
