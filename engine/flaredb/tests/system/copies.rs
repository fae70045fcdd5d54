//! Second processes of running nodes, and founders that return on empty directories.

use std::process::Command;

use test_support::ports::addresses;
use test_support::process::run;
use test_support::wait::wait_for;

use crate::identity::{about, assert_keys, assert_no_replica_stopped, wait_for_log, write_keys};
use crate::support::cluster::Cluster;

/// Returns nodes with the configuration of `cluster`, as if on other hosts: they listen at other
/// addresses, and their `nodes` name the originals.
fn on_other_hosts(cluster: &Cluster) -> Cluster {
    let mut copy = Cluster::prepare("unused");
    copy.layout = cluster.layout.clone();
    let listen =
        |pair: &[_]| format!("listen_peer = \"{}\"\nlisten_client = \"{}\"\n", pair[0], pair[1]);
    copy.layout.settings = addresses(6).chunks(2).map(listen).collect();
    copy
}

fn assert_copies_change_nothing(are_empty: bool) {
    let mut cluster = Cluster::start_small("example");
    let mut copy = on_other_hosts(&cluster);
    write_keys(&cluster, "early");
    for node in (1..=3).filter(|_| !are_empty) {
        cluster.kill(node);
        run(Command::new("cp").arg("-a").args([cluster.data(node), copy.data(node)]));
        cluster.start_node(node);
        cluster.wait_until_connected();
    }
    write_keys(&cluster, "ours");

    // The first copy comes while its original is down.
    cluster.kill(1);
    copy.start_node(1);
    wait_for_log(&mut copy, 1, "does not find this process at this node's address");
    cluster.start_node(1);
    (2..=3).for_each(|node| copy.start_node(node));
    (1..=3).for_each(|node| wait_for_log(&mut copy, node, "this process is a copy"));
    assert_keys(&cluster, "ours");
    for node in 1..=3 {
        cluster.kill(node);
        cluster.start_node(node);
        cluster.wait_until_connected();
    }
    write_keys(&cluster, "later");
    assert_keys(&cluster, "later");
    assert_no_replica_stopped(&mut cluster, 1..=3);
}

#[test]
fn copies_whose_configuration_names_the_originals_are_refused() {
    assert_copies_change_nothing(false);
}

#[test]
fn empty_nodes_whose_configuration_names_the_originals_are_refused() {
    assert_copies_change_nothing(true);
}

#[test]
fn an_empty_node_at_another_address_does_not_displace_a_running_one() {
    let mut cluster = Cluster::start_small("example");
    write_keys(&cluster, "ours");
    let mut second = Cluster::prepare_small("example");
    second.layout.peers[1..].copy_from_slice(&cluster.layout.peers[1..]);
    second.start_node(1);
    wait_for_log(&mut second, 1, "this process is a copy");
    wait_for_log(&mut cluster, 2, "the peer is a copy");
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_until_connected();
    assert_keys(&cluster, "ours");
    assert_no_replica_stopped(&mut cluster, 1..=3);
}

#[test]
fn founders_that_lost_their_disks_wait_while_a_later_node_runs() {
    let mut cluster = Cluster::start_small("example");
    let later = cluster.add_node();
    wait_for("the later node has met the founders", || {
        let file = std::fs::read_to_string(cluster.data(later).join("INCARNATIONS")).ok()?;
        (1..=3).all(|node| file.contains(&format!("peer {node} "))).then_some(())
    });
    (1..=3).for_each(|node| cluster.wipe(node));
    (1..=3).for_each(|node| cluster.start_node(node));
    for node in 1..=3 {
        wait_for_log(&mut cluster, node, "not founding a cluster");
        assert_eq!(about(&cluster, node, "uuid"), None);
    }
}
