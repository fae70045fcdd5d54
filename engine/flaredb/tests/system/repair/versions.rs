//! A node knows the command versions of peers that are down, also right after it has started.

use test_support::resp::{Connection, Reply};

use super::*;

const MSET: [&str; 5] = ["MSET", "a", "1", "b", "1"];
const RPUSH: [&str; 3] = ["RPUSH", "list", "item"];
const UPGRADED: [&str; 2] = ["FLARE.ADMIN", "UPGRADED"];

/// Returns the first reply of a node that may be starting.
fn first_reply(cluster: &Cluster, node: usize, words: &[&str]) -> String {
    let connect = || Connection::open(cluster.client(node), TIMEOUT);
    format!("{:?}", wait_for("the node listens", connect).call(words).unwrap())
}

#[track_caller]
fn assert_not_refused_by_version(cluster: &Cluster, node: usize, commands: &[&[&str]]) {
    for words in commands {
        let reply = first_reply(cluster, node, words);
        assert!(!reply.contains("version"), "node {node}, {words:?}: {reply}");
    }
}

#[test]
fn no_node_refuses_by_version_while_others_are_down() {
    let mut cluster = prepare("versions");
    start_all(&mut cluster, "repair");
    [1, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    assert_not_refused_by_version(&cluster, 1, &[&MSET, &RPUSH, &UPGRADED]);

    // Only its own directory can tell node 2.
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    start(&mut cluster, 2, "repair");
    assert_not_refused_by_version(&cluster, 2, &[&RPUSH, &UPGRADED]);

    // Only node 2, which starts later, can tell an emptied node 1 about node 3.
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    start(&mut cluster, 1, "repair");
    assert!(first_reply(&cluster, 1, &UPGRADED).contains("version is unknown"));
    start(&mut cluster, 2, "repair");
    wait_for("node 1 learns the versions", || {
        !first_reply(&cluster, 1, &UPGRADED).contains("version")
    });
}

#[test]
fn a_new_node_learns_the_version_of_one_that_is_down() {
    let mut cluster = prepare("versions-join");
    start_all(&mut cluster, "fail");
    cluster.kill(3);
    let node = cluster.add_node();
    assert_not_refused_by_version(&cluster, node, &[&MSET, &RPUSH]);
    wait_for("the new node runs a transaction", || {
        ask(cluster.client(node), &MSET).is_ok_and(|reply| reply == Reply::Text("OK".into()))
    });
}

#[test]
fn a_node_that_is_downgraded_too_far_is_refused_and_disables_no_command() {
    let mut cluster = prepare("versions-downgrade");
    start_all(&mut cluster, "fail");
    cluster.kill(3);
    let _older = cluster.start_old_version(3);
    for node in [1, 2] {
        cluster.process(node).wait_for_output("Stop the whole cluster");
        assert_not_refused_by_version(&cluster, node, &[&MSET, &RPUSH]);
    }
}
