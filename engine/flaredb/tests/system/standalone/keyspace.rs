//! SCAN, KEYS, DBSIZE, RANDOMKEY, FLUSHALL and FLARE.SESSION CLOSE cover the whole cluster.

use std::collections::BTreeSet;

use test_support::wait::wait_for;

use super::{TIMEOUT, call, connect, info_field, key_of_each_group, start, text};
use crate::support::client::{ClusterClient, Fate};
use crate::support::cluster::Cluster;
use crate::support::node::ask;
use crate::support::resp::Reply;

const KEYS: usize = 120;

/// Writes keys to every group through the cluster ports.
fn fill(cluster: &Cluster) -> BTreeSet<String> {
    let mut client = ClusterClient::new(&cluster.layout.clients[..3]);
    let keys: BTreeSet<_> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    for key in &keys {
        assert_eq!(client.call(&["SET", key, "1"], TIMEOUT), Fate::Done(text("OK")));
    }
    keys
}

fn names(reply: &Reply) -> impl Iterator<Item = String> + '_ {
    reply.list().iter().map(|key| key.text().to_owned())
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
        self.keys.extend(names(&page.list()[1]));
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
    let mut listed: Vec<_> = names(&client.retry(&["KEYS", "*"])).collect();
    listed.sort();
    assert!(listed.iter().eq(keys), "node {node}: {listed:?}");
    assert!(Scan::default().finish(cluster, &[node]).iter().eq(keys), "node {node}");
}

#[test]
fn every_node_covers_the_cluster_even_without_replicas() {
    let mut cluster = start("keyspace");
    let joiner = cluster.start_joiner();
    let (peer, port) = (cluster.peer(joiner), cluster.client(joiner));
    cluster.admin(1, &format!("node add {joiner} --peer {peer} --client {port}")).unwrap();
    let keys = fill(&cluster);
    (1..=joiner).for_each(|node| assert_sees_all(&cluster, node, &keys));
    assert_eq!(cluster.groups(joiner).unwrap().values().map(|group| group.keys).sum::<u64>(), 0);
    wait_for("INFO counts the keys of followers", || {
        info_field(cluster.standalone_addr(1), "db0").unwrap().starts_with(&format!("keys={KEYS},"))
    });

    let one_per_group = key_of_each_group(&cluster);
    let mut writer = ClusterClient::new(&cluster.layout.clients[..3]);
    for (node, flush) in [(joiner, "FLUSHALL"), (1, "FLUSHDB")] {
        let mut client = connect(cluster.standalone_addr(node));
        assert_eq!(call(&mut client, flush), text("OK"));
        assert_eq!(call(&mut client, "RANDOMKEY"), Reply::Nil);
        // The only key is found, whichever node leads its group.
        for key in &one_per_group {
            writer.call(&["SET", key, "1"], TIMEOUT);
            assert_eq!(call(&mut client, "RANDOMKEY"), text(key));
            assert_eq!(call(&mut client, flush), text("OK"));
        }
        assert_eq!(call(&mut client, "DBSIZE"), Reply::Integer(0));
    }

    // A group that has forgotten a session has lost its replies too.
    let mut client = connect(cluster.standalone_addr(joiner));
    let session = call(&mut client, "FLARE.SESSION OPEN").integer().to_string();
    let mut increment_all = || -> Vec<Reply> {
        let once = |key: &String| writer.once(&session, 0, &["INCR", key], TIMEOUT).unwrap();
        one_per_group.iter().map(once).collect()
    };
    let first = increment_all();
    assert_eq!(increment_all(), first);
    assert_eq!(call(&mut client, &format!("FLARE.SESSION CLOSE {session}")), text("OK"));
    assert!(increment_all().iter().zip(&first).all(|(after, before)| after != before));
}

#[test]
fn a_scan_continues_on_any_node_across_a_split_and_a_restart() {
    let mut cluster = start("scan");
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
    wait_for("node 1 is up", || ask(cluster.standalone_addr(1), &["PING"]).is_ok());
    let mut scanned = scan.finish(&cluster, &[1, 2, 3]);
    scanned.dedup();
    assert!(scanned.iter().eq(&keys), "{scanned:?}");
    assert_sees_all(&cluster, 1, &keys);

    let mut client = connect(cluster.standalone_addr(1));
    let reply = call(&mut client, "SCAN 12345");
    assert!(matches!(&reply, Reply::Error(e) if e.starts_with("ERR invalid cursor")), "{reply:?}");
    assert_eq!(call(&mut client, "FLUSHALL"), text("OK"));
    assert_sees_all(&cluster, 3, &BTreeSet::new());
}
