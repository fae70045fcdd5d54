//! The nodes share their script caches.

use test_support::resp::{Connection, Reply, connect};
use test_support::wait::wait_for;

use super::{assert_has, call, run, start};
use crate::support::cluster::Cluster;
use crate::support::node::{info_number, wait_until_up};

const UNKNOWN: &str = "0123456789012345678901234567890123456789";
const APPEND: &str = "return redis.call('append', KEYS[1], ARGV[1])";
/// The digest of `return 7`.
const SEVEN: &str = "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9";

fn standalone(cluster: &Cluster, node: usize) -> Connection {
    connect(cluster.standalone_addr(node))
}

/// The number of scripts on each node. Unlike SCRIPT EXISTS, this fetches none.
fn cached(cluster: &Cluster) -> [u64; 3] {
    [1, 2, 3].map(|node| info_number(cluster.client(node), "number_of_cached_scripts"))
}

/// Sends the commands in one write, and returns their replies.
fn pipeline(connection: &mut Connection, lines: &[&str]) -> String {
    Vec::from_iter(connection.pipeline(lines).iter().map(Reply::to_string)).join(", ")
}

#[test]
fn a_script_runs_on_every_node_until_it_is_flushed() {
    let mut cluster = Cluster::prepare("shared-scripts").with_standalone();
    (cluster.layout.groups, cluster.layout.cores) = (2, 2);
    cluster.start_all();
    let mut nodes = [1, 2, 3].map(|node| standalone(&cluster, node));
    let sha = run(&mut nodes[0], "SCRIPT LOAD _", APPEND);
    assert_eq!(cached(&cluster), [1; 3]);
    assert_eq!(call(&mut nodes[1], &format!("EVALSHA {sha} 1 log a")), "1");
    assert_eq!(run(&mut nodes[1], "EVAL _ 0", "return 7"), "7");
    wait_for("EVAL has shared its script", || cached(&cluster) == [2; 3]);
    assert_eq!(call(&mut connect(cluster.client(3)), &format!("EVALSHA_RO {SEVEN} 0")), "7");

    assert_has(&run(&mut nodes[0], "SCRIPT LOAD _", "return ("), "Error compiling script");
    assert_has(&call(&mut nodes[0], "SCRIPT FLUSH NOW"), "-ERR SCRIPT FLUSH only");
    pipeline(&mut nodes[0], &["MULTI", "SCRIPT FLUSH", "DISCARD"]);
    assert_has(&pipeline(&mut nodes[0], &["MULTI", "SCRIPT FLUSH", "GET", "EXEC"]), "EXECABORT");
    assert_eq!(cached(&cluster), [2; 3]);

    assert_eq!(call(&mut nodes[2], "SCRIPT FLUSH"), "OK");
    assert_eq!(cached(&cluster), [0; 3]);
    for node in &mut nodes {
        assert_has(&call(node, &format!("EVALSHA {sha} 1 log b")), "-NOSCRIPT ");
    }
    pipeline(&mut nodes[0], &["MULTI", "SCRIPT LOAD return", "SET a 1", "EXEC"]);
    assert_eq!(cached(&cluster), [1; 3]);
    pipeline(&mut nodes[1], &["MULTI", "SCRIPT FLUSH", "EXEC"]);
    assert_eq!(cached(&cluster), [0; 3]);
}

#[test]
fn restarted_and_new_nodes_fetch_scripts_whose_origin_is_down() {
    let mut cluster = start("fetched-scripts");
    let mut first = standalone(&cluster, 1);
    let [a, b, c, d, e] =
        [1, 2, 3, 4, 5].map(|n| run(&mut first, "SCRIPT LOAD _", &format!("{APPEND} -- {n}")));
    let seven = run(&mut first, "SCRIPT LOAD _", "return 7");
    let joiner = cluster.add_node();
    cluster.kill(1);
    cluster.kill(2);
    cluster.start_node(2);
    wait_until_up(cluster.standalone_addr(2));
    let mut second = standalone(&cluster, 2);
    assert_eq!(call(&mut second, &format!("EVALSHA_RO {seven} 0")), "7");
    assert_eq!(call(&mut connect(cluster.client(joiner)), &format!("EVALSHA {seven} 0")), "7");
    wait_for("the key has a leader", || call(&mut second, "DEL log") == "0");

    // Each script is missing when its command is parsed.
    let append = |sha: &str, text: &str| format!("EVALSHA {sha} 1 log {text}");
    let lines = ["APPEND log 1", &append(&a, "2"), "APPEND log 3", &append(&b, "4"), "GET log"];
    assert_eq!(pipeline(&mut second, &lines), "1, 2, 3, 4, 1234");
    let (exists, queued) = (format!("SCRIPT EXISTS {d} {UNKNOWN}"), append(&c, "6"));
    let replies = pipeline(&mut second, &["MULTI", "APPEND log 5", &queued, &exists, "EXEC"]);
    assert_eq!(replies, "OK, QUEUED, QUEUED, QUEUED, [5 6 [1 0]]");
    assert_eq!(call(&mut second, &format!("SCRIPT EXISTS {UNKNOWN} {e} x")), "[0 1 0]");
    let replies = pipeline(&mut second, &[&append(UNKNOWN, "7"), "GET log"]);
    assert_eq!(replies, "-NOSCRIPT No matching script. Please use EVAL., 123456");

    // A peer that hangs is still connected.
    cluster.process(3).pause();
    assert_has(&call(&mut second, &format!("EVALSHA {UNKNOWN} 0")), "-NOSCRIPT ");
}
