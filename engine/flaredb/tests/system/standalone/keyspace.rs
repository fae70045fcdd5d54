//! SCAN, KEYS, DBSIZE, RANDOMKEY, FLUSHALL and FLARE.SESSION CLOSE cover the whole cluster.

use std::collections::BTreeSet;

use test_support::resp::{Reply, connect, text};
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{info_field, wait_until_up};

const KEYS: usize = 120;

/// Writes keys to every group through the cluster ports.
fn fill(cluster: &Cluster) -> BTreeSet<String> {
    let mut client = ClusterClient::new(&cluster.layout.clients[..3]);
    let keys: BTreeSet<_> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    for key in &keys {
        assert_eq!(client.run(&["SET", key, "1"]), text("OK"));
    }
    keys
}

#[derive(Default)]
struct Scan {
    cursor: u64,
    keys: Vec<String>,
}

impl Scan {
    /// Reads a page from a node. Returns whether there are more.
    fn step(&mut self, cluster: &Cluster, node: usize) -> bool {
        let mut client = connect(cluster.standalone_addr(node));
        let page = client.retry(&["SCAN", &self.cursor.to_string(), "COUNT", "5"]);
        self.cursor = page.list()[0].text().parse().unwrap();
        self.keys.extend(page.list()[1].texts());
        self.cursor != 0
    }

    /// Reads the remaining pages, each from the next node.
    fn finish(mut self, cluster: &Cluster, nodes: &[usize]) -> Vec<String> {
        assert!(nodes.iter().cycle().any(|node| !self.step(cluster, *node)));
        self.keys.sort();
        self.keys
    }
}

fn assert_sees_all(cluster: &Cluster, node: usize, keys: &BTreeSet<String>) {
    let mut client = connect(cluster.standalone_addr(node));
    assert_eq!(client.retry(&["DBSIZE"]), Reply::Integer(keys.len() as i64), "node {node}");
    let mut listed = client.retry(&["KEYS", "*"]).texts();
    listed.sort();
    assert!(listed.iter().eq(keys), "node {node}: {listed:?}");
    assert!(Scan::default().finish(cluster, &[node]).iter().eq(keys), "node {node}");
}

#[test]
fn every_node_covers_the_cluster_even_without_replicas() {
    let mut cluster = Cluster::start_standalone("keyspace");
    let joiner = cluster.add_node();
    let keys = fill(&cluster);
    (1..=joiner).for_each(|node| assert_sees_all(&cluster, node, &keys));
    assert_eq!(cluster.key_count(joiner), Some(0));
    wait_for("INFO counts the keys of followers", || {
        info_field(cluster.standalone_addr(1), "db0").unwrap().starts_with(&format!("keys={KEYS},"))
    });

    let one_per_group = cluster.key_of_each_group();
    let mut writer = ClusterClient::new(&cluster.layout.clients[..3]);
    for (node, flush) in [(joiner, "FLUSHALL"), (1, "FLUSHDB")] {
        let mut client = connect(cluster.standalone_addr(node));
        assert_eq!(client.run(flush), text("OK"));
        assert_eq!(client.run("RANDOMKEY"), Reply::Nil);
        // The only key is found, whichever node leads its group.
        for key in &one_per_group {
            writer.call(&["SET", key, "1"]);
            assert_eq!(client.run("RANDOMKEY"), text(key));
            assert_eq!(client.run(flush), text("OK"));
        }
        assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
    }

    // A group that has forgotten a session has lost its replies too.
    let mut client = connect(cluster.standalone_addr(joiner));
    let session = client.run("FLARE.SESSION OPEN").integer().to_string();
    let mut increment_all = || -> Vec<Reply> {
        let once = |key: &String| writer.once(&session, 0, &["INCR", key]).unwrap();
        one_per_group.iter().map(once).collect()
    };
    let first = increment_all();
    assert_eq!(increment_all(), first);
    assert_eq!(client.run(&format!("FLARE.SESSION CLOSE {session}")), text("OK"));
    assert!(increment_all().iter().zip(&first).all(|(after, before)| after != before));
}

#[test]
fn a_scan_continues_on_any_node_across_a_split_and_a_restart() {
    let mut cluster = Cluster::start_standalone("scan");
    let keys = fill(&cluster);
    assert!(Scan::default().finish(&cluster, &[1, 2, 3]).iter().eq(&keys));

    let mut scan = Scan::default();
    assert!(scan.step(&cluster, 1));
    cluster.admin(1, "group split 1").unwrap();
    assert!(scan.step(&cluster, 2));
    cluster.kill(1);
    assert!(scan.step(&cluster, 3));
    assert_sees_all(&cluster, 2, &keys);
    cluster.start_node(1);
    wait_until_up(cluster.standalone_addr(1));
    let mut scanned = scan.finish(&cluster, &[1, 2, 3]);
    scanned.dedup();
    assert!(scanned.iter().eq(&keys), "{scanned:?}");
    assert_sees_all(&cluster, 1, &keys);

    let mut client = connect(cluster.standalone_addr(1));
    let reply = client.run("SCAN 12345");
    assert!(matches!(&reply, Reply::Error(e) if e.starts_with("ERR invalid cursor")), "{reply:?}");
    assert_eq!(client.run("FLUSHALL"), text("OK"));
    assert_sees_all(&cluster, 3, &BTreeSet::new());
}
