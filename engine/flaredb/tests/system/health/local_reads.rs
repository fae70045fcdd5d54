//! With read leases, each node answers every kind of read by itself, and reports that.

use test_support::resp::{Connection, Reply, connect, text};
use test_support::wait::wait_for;

use super::Monitored;
use crate::support::cluster::Cluster;
use crate::support::node::{info_field, info_number};

/// Returns the value of its last key.
const SCRIPT: &str = "return(redis.call('get',KEYS[#KEYS]))";

/// Pipelines, each with its last reply while `key` has `value`. `other` is in another group.
fn reads(key: &str, other: &str, value: &str) -> Vec<(String, Reply)> {
    let list = |values: &[&str]| Reply::List(values.iter().copied().map(text).collect());
    vec![
        (format!("GET {key}"), text(value)),
        (format!("MGET {other} {key}"), list(&["x", value])),
        (format!("GET {other};GET {key};GET {other};GET {key}"), text(value)),
        (format!("MULTI;GET {key};EXEC"), list(&[value])),
        (format!("MULTI;GET {other};GET {key};EXEC"), list(&["x", value])),
        (format!("EVAL_RO {SCRIPT} 1 {key}"), text(value)),
        (format!("EVAL_RO {SCRIPT} 2 {other} {key}"), text(value)),
        (format!("EVAL {SCRIPT} 1 {key}"), text(value)),
        (format!("SINTER {{{key}}}set {{{other}}}set"), list(&["b"])),
        (format!("ZUNION 2 {{{key}}}set {{{other}}}set"), list(&["a", "b"])),
        (format!("PFCOUNT {{{key}}}hll {{{other}}}hll"), Reply::Integer(2)),
        (
            format!("MULTI;SDIFF {{{key}}}set {{{other}}}set;GET {key};EXEC"),
            Reply::List(vec![list(&["a"]), text(value)]),
        ),
        (format!("KEYS {key}"), list(&[key])),
        ("DBSIZE".to_owned(), Reply::Integer(6)),
    ]
}

/// Writes `key` through another node and reads it on `node`, until such a read is local.
fn wait_for_local_read(
    (cluster, node): (&Cluster, usize),
    reader: &mut Connection,
    key: &str,
    read: impl Fn(&str) -> (String, Reply),
) {
    let mut writer = connect(cluster.standalone_addr(node % 3 + 1));
    let counts = || {
        let [local, remote] =
            ["local_reads", "remote_reads"].map(|field| info_number(cluster.client(node), field));
        (local, remote + cluster.total("proposals"))
    };
    wait_for(&format!("node {node} answers {} locally", read("").0), || {
        let Reply::Integer(value) = writer.run(&format!("INCR {key}")) else {
            panic!("INCR failed");
        };
        let (lines, expected) = read(&value.to_string());
        let lines = Vec::from_iter(lines.split(';'));
        let mut check = || assert_eq!(reader.pipeline(&lines).last(), Some(&expected), "{lines:?}");
        // The first read races with the commit notice, which INFO would leave time for.
        check();
        let before = counts();
        check();
        let after = counts();
        after.0 > before.0 && after.1 == before.1
    });
}

#[test]
fn every_kind_of_read_is_local_and_sees_acknowledged_writes() {
    let mut cluster = Cluster::prepare("local-reads").with_standalone();
    cluster.layout.read_leases = true;
    let nodes = Monitored::start(cluster, &[]);
    let cluster = &nodes.cluster;
    let (key, other) = (cluster.key_of(1), cluster.key_of(2));
    let mut writer = connect(cluster.standalone_addr(1));
    writer.run_ok(&format!("SET {other} x"));
    for (tag, members) in [(&key, "a b"), (&other, "b")] {
        writer.run_ok(&format!("SADD {{{tag}}}set {members}"));
        writer.run_ok(&format!("PFADD {{{tag}}}hll {members}"));
    }
    for node in 1..=3 {
        let mut reader = connect(cluster.standalone_addr(node));
        for kind in 0..reads(&key, &other, "").len() {
            let read = |value: &str| reads(&key, &other, value).swap_remove(kind);
            wait_for_local_read((cluster, node), &mut reader, &key, read);
        }

        let get = format!("GET {key}");
        reader.run_ok(&format!("SET {key} 1"));
        let replies = reader.pipeline(&[&get, &format!("INCR {key}"), &get]);
        assert_eq!(replies, [text("1"), Reply::Integer(2), text("2")]);

        // A script that has only read so far writes once.
        let eval = |name| format!("EVAL return(redis.call(ARGV[1],KEYS[1])) 1 {key} {name}");
        let replies = ["get", "incr", "get"].map(|name| reader.run(&eval(name)));
        assert_eq!(replies, [text("2"), Reply::Integer(3), text("3")]);

        let mut reader = connect(cluster.client(node));
        reader.run_ok("READONLY");
        wait_for_local_read((cluster, node), &mut reader, &key, |value| (get.clone(), text(value)));
        let block = |value: &str| (format!("MULTI;{get};EXEC"), Reply::List(vec![text(value)]));
        wait_for_local_read((cluster, node), &mut reader, &key, block);
    }
    let status = nodes.console(&["status"]).unwrap_or_else(|output| output);
    let (_, shares) = status.split_once("local reads").expect(&status);
    assert!(shares.contains("node 3: ") && !shares.contains(" 0.0% of reads"), "{status}");
}

#[test]
fn a_node_says_why_it_has_no_leases() {
    let nodes = Monitored::start(Cluster::prepare("no-leases").with_standalone(), &[]);
    let (addr, obstacle) = (nodes.cluster.standalone_addr(1), engine::LeaseObstacle::Disabled);
    assert_eq!(connect(addr).run("DBSIZE"), Reply::Integer(0));
    assert_eq!(info_field(addr, "read_lease_obstacle").unwrap(), obstacle.name());
    let status = nodes.console(&["status"]).unwrap_or_else(|output| output);
    let line = format!("node 1: 0.0% of reads; leases held: 0 ({obstacle})");
    assert!(status.contains(&line), "{status}");
}
