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

fn obstacle(cluster: &Cluster, node: usize) -> Option<String> {
    info_field(cluster.client(node), "read_lease_obstacle")
}

/// Waits until the replicas that clients read hold leases, and use them.
fn wait_for_leases(cluster: &Cluster) {
    wait_for("leases are granted", || cluster.total("read_leases") >= 3 * GROUPS as u64);
    let before = cluster.total("local_reads");
    wait_for("reads are local", || cluster.total("local_reads") > before + 100);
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

#[test]
fn a_mixed_cluster_grants_leases() {
    let cluster = Cluster::prepare_small("lease-upgrade").with_groups(GROUPS);
    let mut cluster = cluster.with_standalone();
    cluster.layout.read_leases = true;
    cluster.program = release::old_program(Path::new(PROGRAM));
    cluster.start_all();
    let load = Load::start_standalone(&cluster, seed(1), CLIENTS);
    load.wait_until_served();
    cluster.program = PROGRAM.into();
    for node in 1..=3 {
        restart(&mut cluster, node, &load);
        wait_for_leases(&cluster);
    }
    load.verify();
}
