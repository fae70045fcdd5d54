//! Data directories and a backup written by a release still open, with their whole content.

use std::fs;

use test_support::modes::assert_private;
use test_support::release::{self, FIFTH, FIRST, FOURTH, Release, SECOND, SIXTH, THIRD};
use test_support::resp::{Reply, ask};
use test_support::temp_dir;
use test_support::upgrade::secret_setting;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::released::{
    SESSIONS, assert_membership, assert_restores, assert_usable, assert_users, released_nodes,
};

fn assert_opens(release: Release) -> Cluster {
    let mut cluster = released_nodes(release);
    cluster.layout.settings = vec![secret_setting(cluster.data(1).parent().unwrap()); 3];
    cluster.restart_all();
    assert_membership(&cluster);

    // A retry returns the stored reply instead of incrementing again.
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (session, key) in [(SESSIONS + 1, "once-snapshot"), (SESSIONS + 2, "once-tail")] {
        let reply = client.once(&session.to_string(), 1, &["INCRBY", key, "5"]);
        assert_eq!(reply, Some(Reply::Integer(5)), "{key}");
    }
    assert_usable(release, &mut cluster);
    assert_membership(&cluster);
    // Only leaders have served the reads.
    cluster.retry_admin(1, "check");
    for node in 1..=3 {
        assert!(!cluster.data(node).join("quarantine").exists(), "node {node} was rebuilt");
        assert_private(&cluster.data(node));
    }
    cluster
}

#[test]
fn data_directories_of_the_first_release_open() {
    assert_opens(FIRST);
}

#[test]
fn data_directories_of_the_second_release_open() {
    assert_placement(&assert_opens(SECOND), "12288-14000");
}

#[test]
fn data_directories_of_the_third_release_open() {
    assert_placement(&assert_opens(THIRD), "12000-14000");
}

#[test]
fn data_directories_of_the_fourth_release_open() {
    assert_placement(&assert_opens(FOURTH), "12000-14000");
}

#[test]
fn data_directories_of_the_fifth_release_open() {
    assert_placement(&assert_opens(FIFTH), "12000-14000");
}

#[test]
fn data_directories_of_the_sixth_release_open() {
    assert_placement(&assert_opens(SIXTH), "12000-14000");
}

#[test]
fn released_users_load_from_their_file_alone_and_from_their_group_alone() {
    [THIRD, FOURTH, FIFTH, SIXTH].into_iter().for_each(assert_users_load);
}

fn assert_users_load(release: Release) {
    let mut cluster = released_nodes(release);
    // Node 3 has no replica of the home group.
    cluster.start_node(3);
    assert_users(&cluster, 3);
    cluster.kill(3);
    for node in 1..=2 {
        fs::remove_file(cluster.data(node).join("USERS")).unwrap();
        cluster.start_node(node);
    }
    // A node may load the snapshot's users first. This command waits for the current ones.
    wait_for("the users are confirmed", || {
        matches!(ask(cluster.client(1), &["ACL", "USERS"]), Ok(Reply::List(_)))
    });
    assert_users(&cluster, 1);
}

/// Checks the autopilot's record, the finished move, and the open handoff of the slots `moving`.
fn assert_placement(cluster: &Cluster, moving: &str) {
    let autopilot = cluster.admin(1, "autopilot status").unwrap();
    assert!(autopilot.contains("grace 7m"), "{autopilot}");
    wait_for("the open handoff has finished", || {
        let slots = cluster.admin(1, "slots list").unwrap();
        let owners = slots.lines().map(|line| Vec::from_iter(line.split_whitespace().take(2)));
        let owners = Vec::from_iter(owners);
        [["2000-4095", "5"], [moving, "2"]].iter().all(|it| owners.contains(&it.to_vec()))
    });
}

fn assert_backup_restores(release: Release) {
    let directory = temp_dir();
    release.unpack(directory.path());
    assert_restores(release, &directory.path().join("backup.rdb"));
}

#[test]
fn released_backups_restore() {
    release::ALL.into_iter().for_each(assert_backup_restores);
}
