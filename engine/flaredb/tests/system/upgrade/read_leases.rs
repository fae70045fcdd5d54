//! Rolling restarts that change `read_leases` or the release, while reads must stay linearizable.

use std::path::Path;

use test_support::release;
use test_support::settings::seed;
use test_support::wait::wait_for;

use crate::support::chaos::worker::Load;
use crate::support::cluster::Cluster;
use crate::support::node::{PROGRAM, info_field, info_number};

const CLIENTS: usize = 4;
const GROUPS: usize = 3;

fn restart(cluster: &mut Cluster, node: usize, load: &Load) {
    cluster.process(node).terminate();
    cluster.start_node(node);
    cluster.wait_until_connected();
    load.wait_until_served();
}

fn leases(cluster: &Cluster, node: usize) -> u64 {
    info_number(cluster.client(node), "read_leases")
}

/// Returns `None` for a release before 0.1.3.
fn obstacle(cluster: &Cluster, node: usize) -> Option<String> {
    info_field(cluster.client(node), "read_lease_obstacle")
}

/// Waits until the replicas that clients read hold leases, and use them.
fn wait_for_leases(cluster: &Cluster) {
    // On the cluster ports, only leaders are read.
    let holders = if cluster.layout.standalone.is_empty() { 1 } else { 3 };
    wait_for("leases are granted", || cluster.total("read_leases") >= holders * GROUPS as u64);
    let before = cluster.total("local_reads");
    wait_for("reads are local", || cluster.total("local_reads") > before + 100);
}

/// Asserts that the nodes up to `upgraded` hold no lease while they serve reads.
fn assert_old_peer_prevents_leases(cluster: &Cluster, upgraded: usize) {
    let has_none = || (1..=upgraded).all(|node| leases(cluster, node) == 0);
    let sees_old_peer = |node| obstacle(cluster, node).as_deref() == Some("old_peer");
    // A node may get a lease from a new peer before the old one has connected.
    wait_for("the old peer is seen", || (1..=upgraded).all(sees_old_peer) && has_none());
    let reads = || info_number(cluster.client(upgraded), "remote_reads");
    let before = reads();
    wait_for("the new node serves reads", || {
        assert!(has_none(), "a node holds a lease beside an old peer");
        reads() > before + 300
    });
}

#[test]
fn a_rolling_restart_turns_leases_on_and_off() {
    let cluster = Cluster::prepare_small("lease-setting").with_groups(GROUPS);
    let mut cluster = cluster.with_standalone().started();
    let load = Load::start_standalone(&cluster, seed(1), CLIENTS);
    cluster.layout.read_leases = true;
    for node in 1..=3 {
        assert_eq!(leases(&cluster, node), 0);
        restart(&mut cluster, node, &load);
    }
    wait_for_leases(&cluster);
    cluster.layout.read_leases = false;
    for node in 1..=3 {
        restart(&mut cluster, node, &load);
        assert_eq!(obstacle(&cluster, node).as_deref(), Some("disabled"));
    }
    assert_eq!((cluster.total("read_leases"), cluster.total("local_reads")), (0, 0));
    load.verify();
}

/// Without `OLD_BIN_DIR` no node is old, so the leases must return after every restart.
#[test]
fn leases_are_granted_once_no_node_is_old() {
    let old = release::old_program(Path::new(PROGRAM));
    let has_standalone = !release::is_before_third(&old);
    let mut cluster = Cluster::prepare_small("lease-upgrade").with_groups(GROUPS);
    if has_standalone {
        cluster = cluster.with_standalone();
    }
    cluster.layout.read_leases = true;
    cluster.program = old;
    cluster.start_all();
    let start_load = if has_standalone { Load::start_standalone } else { Load::start };
    let load = start_load(&cluster, seed(1), CLIENTS);
    load.wait_until_served();
    cluster.program = PROGRAM.into();
    for node in 1..=3 {
        restart(&mut cluster, node, &load);
        let is_mixed = obstacle(&cluster, 3).is_none();
        println!("node {node} is upgraded; an old node remains: {is_mixed}");
        if is_mixed {
            assert_old_peer_prevents_leases(&cluster, node);
        } else {
            wait_for_leases(&cluster);
        }
    }
    load.verify();
}
