//! The autopilot and repair are on in new clusters, and stay off in those of earlier releases.

use std::fs;

use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::tools::try_run;

/// Returns the source and the value of `on_wal_corruption`.
fn repair_setting(cluster: &Cluster, node: usize) -> String {
    let report = try_run(cluster.command(node).arg("--check"), "").unwrap();
    let line = report.lines().find_map(|line| line.strip_prefix("on_wal_corruption ")).unwrap();
    Vec::from_iter(line.split_whitespace()).join(" ")
}

#[test]
fn a_new_cluster_heals_itself() {
    let mut cluster = Cluster::prepare_small("new-defaults").with_groups(2);
    cluster.is_self_healing = true;
    cluster.start_all();
    let status = wait_for("the autopilot is on", || {
        cluster.admin(1, "autopilot status").ok().filter(|text| text.contains("autopilot: on"))
    });
    assert!(status.contains("--min-groups 2"), "{status}");
    assert_eq!(repair_setting(&cluster, 1), "default repair");

    // Repair needs no autopilot, and a node on a new disk does not turn that on again.
    cluster.retry_admin(1, "autopilot off");
    cluster.wipe(3);
    cluster.start_node(3);
    cluster.process(3).wait_for_output("lost replica recreated");
    cluster.retry_admin(1, "check");
    assert!(cluster.retry_admin(3, "autopilot status").contains("autopilot: off"));
}

#[test]
fn an_existing_cluster_keeps_its_defaults_even_if_a_node_starts_alone_on_a_new_disk() {
    let mut cluster = Cluster::prepare_small("old-defaults").with_groups(2).started();
    cluster.kill_all();
    // This is all that tells these directories from those of 0.1.4.
    (1..=2).for_each(|node| fs::remove_file(cluster.data(node).join("SELF_HEALING")).unwrap());
    fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.is_self_healing = true;
    cluster.start_node(3);
    cluster.process(3).wait_for_output("is up");
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.retry_admin(1, "check");
    assert_eq!(repair_setting(&cluster, 1), "data directory fail");
    assert!(cluster.retry_admin(3, "autopilot status").contains("autopilot: off"));
}
