//! The loss of a replica whose group a split created, so that no configuration file lists it.

use std::net::SocketAddr;

use test_support::resp::{Reply, ask, slot};
use test_support::wait::wait_for;

use super::{corrupt_payload, prepare, reports, start_with, wait_until_witnessed};
use crate::support::cluster::{Cluster, is_ready};

const KEYS: usize = 100;

/// Starts a cluster of one group, splits it, and then writes keys to both halves.
fn split(name: &str, flags: &[&str]) -> Cluster {
    let mut cluster = prepare(name).with_standalone();
    cluster.layout.groups = 1;
    (1..=3).for_each(|node| start_with(&mut cluster, node, flags));
    cluster.wait_until_ready();
    cluster.admin(1, "group split 1").unwrap();
    super::write_keys(&cluster, "key", KEYS, 40);
    cluster
}

/// Repeats a command on new connections until it succeeds.
fn call(addr: SocketAddr, words: &[&str]) -> Reply {
    wait_for(&words.join(" "), || match ask(addr, words).unwrap() {
        Reply::Error(error) => Err(error),
        reply => Ok(reply),
    })
}

fn lead(cluster: &Cluster, group: u64, node: usize) {
    wait_for("the node leads the group", || {
        for other in 1..=3 {
            let words = ["FLARE.ADMIN", "TRANSFER", &group.to_string(), &node.to_string()];
            ask(cluster.client(other), &words).unwrap();
        }
        reports(cluster, node).iter().any(|report| report.group.0 == group && report.established)
    });
}

fn wipe(cluster: &mut Cluster, node: usize) {
    wait_until_witnessed(cluster, node);
    cluster.wipe(node);
}

#[test]
fn a_rebuilt_replica_is_counted_and_flushed() {
    let flags = ["--on-wal-corruption", "repair"];
    let mut cluster = split("split-rebuilt", &flags);
    wipe(&mut cluster, 3);
    start_with(&mut cluster, 3, &flags);
    wait_for("both replicas are rebuilt", || {
        reports(&cluster, 3).iter().filter(|r| !r.stopped && r.applied.0 > 0).count() == 2
    });
    lead(&cluster, 1, 1);
    lead(&cluster, 2, 3);
    let on_all = |words: &[&str]| [1, 2, 3].map(|node| call(cluster.client(node), words));
    assert_eq!(on_all(&["DBSIZE"]).iter().map(Reply::integer).sum::<i64>(), KEYS as i64);
    assert_eq!(on_all(&["KEYS", "*"]).iter().map(|keys| keys.list().len()).sum::<usize>(), KEYS);
    let node = cluster.client(3);
    let size = call(node, &["DBSIZE"]).integer();
    assert_eq!(call(node, &["SCAN", "0", "COUNT", "1000"]).list()[1].list().len() as i64, size);
    assert!(call(node, &["INFO", "keyspace"]).text().contains(&format!("keys={size},")));
    assert_ne!(call(node, &["RANDOMKEY"]), Reply::Nil);
    wait_for("the node is ready", || is_ready(node));
    on_all(&["FLUSHALL"]);
    assert_eq!(call(cluster.standalone_addr(1), &["DBSIZE"]).integer(), 0);
}

#[test]
fn a_node_without_its_replica_knows_the_leader() {
    let flags = ["--on-wal-corruption", "fail"];
    let mut cluster = split("split-missing", &flags);
    wipe(&mut cluster, 3);
    start_with(&mut cluster, 3, &flags);
    wait_for("the node lists the group with a leader", || {
        cluster.groups(3).unwrap().get(&2).is_some_and(|group| group.leader != 0)
    });
}

#[test]
fn keyspace_commands_fail_on_a_stopped_replica() {
    let flags = ["--on-wal-corruption", "isolate", "--replicas", "1"];
    let mut cluster = split("split-stopped", &flags);
    let node = (1..=3).find(|node| reports(&cluster, *node).iter().any(|r| r.group.0 == 2));
    let node = node.unwrap();
    // Later writes prove this one durable, so that its corruption is not taken for a torn write.
    let slots = cluster.groups(node).unwrap()[&2].slots.clone();
    let key = (0..KEYS).find(|n| slots.contains(&slot(&format!("key-{n}")))).unwrap();
    cluster.kill(node);
    corrupt_payload(&cluster, node, &format!("value-key-{key}."));
    start_with(&mut cluster, node, &flags);
    wait_for("the intact group has a leader", || {
        reports(&cluster, node).iter().all(|report| report.stopped || report.established)
    });
    assert_eq!(reports(&cluster, node).iter().filter(|report| report.stopped).count(), 1);
    for words in [&["DBSIZE"][..], &["KEYS", "*"], &["RANDOMKEY"], &["FLUSHDB"], &["FLUSHALL"]] {
        wait_for("the node has started", || match ask(cluster.client(node), words).unwrap() {
            Reply::Error(text) => !text.starts_with("LOADING"),
            reply => panic!("{words:?} skipped the stopped group: {reply:?}"),
        });
    }
}
