//! Members of another cluster with the same name, and new members whose configuration would
//! bootstrap such a cluster.

use std::fs;
use std::process::Command;

use serde_json::json;
use test_support::process::run;
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64};

#[test]
fn a_member_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let mut other = Cluster::start(ChainFire, 3, "");
    cluster.put(0, "key", "ours");
    other.put(0, "key", "theirs");
    other.assert_value(2, "key", "theirs");
    (0..3).for_each(|member| other.kill(member));
    cluster.kill(2);
    other.peers[2] = cluster.peers[2];
    other.boot(2);
    let is_refused = |cluster: &Cluster, member| {
        let log = cluster.log(member);
        assert!(!log.contains("old copy"), "{log}");
        log.contains("cluster UUID mismatch")
    };
    wait_for("both sides refuse", || is_refused(&cluster, 0) & is_refused(&other, 2));
    let read = other.call(2, "kv/range", &json!({ "key": base64("key") }));
    assert!(read.is_err(), "{read:?}");
    cluster.put(0, "key", "later");
    other.kill(2);
    cluster.boot(2);
    cluster.assert_value(2, "key", "later");
}

#[test]
fn a_copy_does_not_start_while_its_original_runs() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let mut copy = Cluster::prepare(ChainFire, 3, "");
    cluster.put(0, "key", "ours");
    cluster.kill(0);
    run(Command::new("cp").arg("-a").args([cluster.data(0), copy.data(0)]));
    cluster.boot(0);
    cluster.wait_settled();
    copy.fails_to_start(0);
    copy.wait_log(0, &format!("still running at {}", cluster.peers[0]));
    cluster.assert_value(0, "key", "ours");
}

#[test]
fn copies_whose_configuration_names_the_originals_are_refused() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let mut copy = Cluster::prepare(ChainFire, 3, "");
    cluster.put(0, "key", "early");
    cluster.kill(0);
    run(Command::new("cp").arg("-a").args([cluster.data(0), copy.data(0)]));
    cluster.put(1, "key", "ours");
    let listen = std::mem::replace(&mut copy.peers, cluster.peers.clone());
    // The first has copied data, and its original is down. The second is empty.
    for (member, address) in listen.iter().enumerate().take(2) {
        copy.settings = format!("listen_peer = '{address}'");
        copy.boot(member);
    }
    copy.wait_log(0, "does not find this process at this node's address");
    cluster.boot(0);
    (0..2).for_each(|member| copy.wait_log(member, "this process is a copy"));
    cluster.put(0, "key", "later");
    (0..3).for_each(|member| cluster.assert_value(member, "key", "later"));
}

#[test]
fn new_members_that_outnumber_a_running_cluster_elect_no_leader() {
    let mut cluster = Cluster::prepare(ChainFire, 3, "");
    let (peers, clients) = (cluster.peers.split_off(1), cluster.clients.split_off(1));
    cluster.boot_all();
    cluster.put(0, "key", "old");
    cluster.peers.extend(peers);
    cluster.clients.extend(clients);
    (1..3).for_each(|member| cluster.boot_with_majority(member));
    for member in 1..3 {
        wait_for("the member is up", || cluster.status(member).is_object());
    }
    let put = cluster.try_put(1, "key", "rival");
    assert!(put.is_err(), "{put:?}");
    cluster.assert_value(0, "key", "old");
}

#[test]
fn two_empty_members_wait_for_the_third_which_has_the_data() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    cluster.put(2, "key", "old");
    (0..3).for_each(|member| cluster.kill(member));
    let away = |cluster: &Cluster, member| cluster.data(member).with_extension("unmounted");
    for member in 0..2 {
        fs::rename(cluster.data(member), away(&cluster, member)).unwrap();
        cluster.boot(member);
    }
    (0..2).for_each(|member| cluster.wait_log(member, "--bootstrap-with-majority"));
    let read = cluster.call(0, "kv/range", &json!({ "key": base64("key") }));
    assert!(read.is_err(), "{read:?}");

    // One volume returns, and with the third member that is a majority.
    cluster.kill(1);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    fs::rename(away(&cluster, 1), cluster.data(1)).unwrap();
    (1..3).for_each(|member| cluster.boot(member));
    (0..3).for_each(|member| cluster.assert_value(member, "key", "old"));
}
