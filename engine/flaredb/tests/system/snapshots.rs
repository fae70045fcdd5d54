//! A node that missed compacted log entries catches up by snapshot and has every acknowledged write
//! when it becomes leader.

use std::collections::BTreeMap;
use std::time::Duration;

use test_support::resp::Reply;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;

const KEYS: u64 = 100;

fn key(number: u64) -> String {
    format!("key-{number}")
}

/// Sets every key once, to a value of seven kilobytes that names the round.
fn set_all(client: &mut ClusterClient, round: u64) -> BTreeMap<u64, String> {
    let value = |number| format!("{round}/{number:02} ").repeat(1400);
    let set = |number| {
        let value = value(number);
        client.set(&key(number), &value);
        (number, value)
    };
    (0..KEYS).map(set).collect()
}

#[test]
fn a_node_that_was_away_too_long_gets_snapshots_and_leads_with_them() {
    let mut cluster = Cluster::start_small("snapshots");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    set_all(&mut client, 0);
    let groups = cluster.layout.groups as u64;
    cluster.kill(3);
    // Each group's log grows to several times its retained size.
    let taken = |node| info_number(cluster.client(node), "snapshots_taken");
    let (before, mut round) = ([1, 2].map(taken), 0);
    let expected = wait_for("both nodes have taken two more snapshots per group", || {
        round += 1;
        let values = set_all(&mut client, round);
        let is_compacted = |node: usize| taken(node) >= before[node - 1] + 2 * groups;
        (round >= 3 && (1..=2).all(is_compacted)).then_some(values)
    });
    // Node 3 is killed during the transfers, which then start over.
    cluster.start_node(3);
    std::thread::sleep(Duration::from_millis(300));
    cluster.kill(3);
    cluster.start_node(3);
    cluster.wait_until_ready();
    let client_of_3 = cluster.client(3);
    wait_for("node 3 has all keys of all groups", || {
        cluster.key_count(3) == Some(KEYS) && cluster.key_count(1) == Some(KEYS)
    });
    let installed = info_number(client_of_3, "snapshots_installed");
    println!("node 3 installed {installed} snapshots since its last start");

    // With node 1 down, every quorum needs node 3, and it leads some groups.
    cluster.kill(1);
    for (number, value) in &expected {
        let found = client.retry(&["GET", &key(*number)]);
        assert_eq!(found, Reply::Text(value.clone()), "key {number}");
    }
    // All nodes recover from their snapshots and logs.
    cluster.start_node(1);
    cluster.wait_until_ready();
    cluster.kill_all();
    // WAL segments and snapshots, written or received, are readable only by their owner.
    for node in 1..=3 {
        let files = test_support::modes::count_private_files(&cluster.data(node), 32 << 10);
        assert!(files.unwrap() as u64 > groups);
    }
    cluster.restart_all();
    for (number, value) in &expected {
        let found = client.retry(&["GET", &key(*number)]);
        assert_eq!(found, Reply::Text(value.clone()), "key {number} after all died");
    }
}
