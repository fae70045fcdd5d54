//! The autopilot after group 1 has been merged into another group.

use super::*;

fn three_groups(name: &str) -> (Cluster, Vec<String>) {
    let cluster = Cluster::prepare_small(name).with_groups(3).started();
    let keys = fill(&cluster, 3, 3);
    (cluster, keys)
}

#[test]
fn it_is_turned_on_without_group_1() {
    let (mut cluster, keys) = three_groups("autopilot-home");
    cluster.retry_admin(1, "group merge 1 2");
    assert!(cluster.admin(2, "autopilot status").unwrap().starts_with("autopilot: off\n"));
    assert_eq!(cluster.admin(2, "autopilot off").unwrap(), "autopilot: off\n");
    cluster.retry_admin(2, "autopilot on --tolerance 900");

    cluster.kill_all();
    cluster.restart_all();
    cluster.retry_admin(1, "group transfer 2 2");
    assert_rebuilds_a_replica(&cluster, 3);
    // A split does not take the empty group for an abandoned one.
    assert!(cluster.retry_admin(3, "group split 2").ends_with(" moved to group 4\n"));
    let node = cluster.start_joiner();
    cluster.retry_admin(1, &cluster.add_command(node));
    wait_for("the new node has the record", || {
        require(record(&cluster, node).policy.tolerance_percent == 900, "no record")
    });
    assert_values(&cluster, &keys);
}

#[test]
fn it_keeps_its_settings_when_group_1_is_merged() {
    let (cluster, keys) = three_groups("autopilot-merge");
    cluster.retry_admin(1, "autopilot on --tolerance 900");
    let merged = cluster.retry_admin(2, "group merge 1 2");
    assert!(merged.contains("group 1: stays without slots"), "{merged}");
    let slots = cluster.admin(2, "slots list").unwrap();
    let mut owners = slots.lines().filter_map(|line| line.split_whitespace().nth(1));
    assert!(owners.all(|group| group != "1"), "{slots}");
    assert!(cluster.admin(3, "autopilot status").unwrap().contains("--tolerance 900"));
    cluster.retry_admin(1, "group transfer 2 2");
    assert_rebuilds_a_replica(&cluster, 3);
    assert_values(&cluster, &keys);
}
