//! The autopilot after group 1 has been merged into another group.

use super::*;

fn three_groups(name: &str) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare(name);
    (cluster.layout.groups, cluster.layout.segment_bytes) = (3, Some(4 << 20));
    cluster.start_all();
    let keys = fill(&cluster, 3, 3);
    (cluster, keys)
}

/// Deletes a replica of group 2 on a follower, and waits until the autopilot has rebuilt it.
fn assert_autopilot_works(cluster: &Cluster, groups: usize) {
    cluster.retry_admin(1, "group transfer 2 2");
    let dropped = ask(cluster.client(3), &["FLARE.ADMIN", "DROP", "2", &i64::MAX.to_string()]);
    assert_eq!(dropped.unwrap().text(), "ok");
    wait_for("the replica is rebuilt", || {
        let record = record(cluster, 1);
        require(record.moves_done == 1 && healthy_groups(cluster, &[1, 2, 3])? == groups, record)
    });
}

#[test]
fn it_is_turned_on_without_group_1() {
    let (mut cluster, keys) = three_groups("autopilot-home");
    cluster.retry_admin(1, "group merge 1 2");
    assert!(cluster.admin(2, "autopilot status").unwrap().starts_with("autopilot: off\n"));
    assert_eq!(cluster.admin(2, "autopilot off").unwrap(), "autopilot: off\n");
    cluster.retry_admin(2, "autopilot on --tolerance 900");

    (1..=3).for_each(|node| cluster.kill(node));
    cluster.restart_all();
    assert_autopilot_works(&cluster, 3);
    // A split does not take the empty group for an abandoned one.
    assert!(cluster.retry_admin(3, "group split 2").ends_with(" moved to group 4\n"));
    let node = cluster.start_joiner();
    cluster.retry_admin(1, &add_command(&cluster, node));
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
    assert_autopilot_works(&cluster, 3);
    assert_values(&cluster, &keys);
}
