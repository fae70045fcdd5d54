//! The data directories and the backup that `fixtures/record.rs` has recorded from release 0.1.3.
//!
//! Every later version must open them, so never record them again.

use std::process;

use ranges::{Failure, RequestId, TestCluster};
use tempfile::TempDir;
use test_support::process::run;

use crate::nesting::assert_too_deep;
use crate::trees::{Command, Query, Reply, Trees};

/// Extracts these members of the archive, or all if there are none.
fn unpack(members: &[&str]) -> TempDir {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/cluster-0.1.3.tar.gz");
    let dir = test_support::temp_dir();
    run(process::Command::new("tar").args(["-xzf", archive]).args(members).current_dir(&dir));
    dir
}

#[track_caller]
fn assert_numbers(cluster: &TestCluster<Trees>, query: fn() -> Query, expected: &[(&str, u64)]) {
    for (key, number) in expected {
        let reply = cluster.client(1).read(key, query()).wait();
        assert_eq!(reply, Ok(Reply::Number(*number)), "{key}");
    }
}

/// Checks what both the directories and the backup have, including the effect of a wrong clock.
fn check_and_repair(cluster: &TestCluster<Trees>) {
    let (client, admin) = (cluster.client(1), cluster.admin(1));
    assert_numbers(cluster, || Query::Count, &[("a", 21), ("z", 22)]);
    assert_numbers(cluster, || Query::Height, &[("synced", 300)]);
    let scanned = client.scan("s".."t", Query::Height, 9).wait().unwrap().items;
    assert_eq!(scanned, [("synced".into(), Reply::Number(300))]);

    let add = |id, key| client.write_with_id(id, key, Command::Add(1)).wait();
    let early = RequestId::random();
    assert_eq!(add(early, "a"), Err(Failure::Expired.into()));
    assert_eq!(admin.repair_request_ids().unwrap(), 2);
    assert_eq!(admin.repair_request_ids().unwrap(), 0);
    let id = RequestId::random();
    for (key, count) in [("a", 22), ("z", 23), ("a", 22)] {
        assert_eq!(add(id, key), Ok(Reply::Number(count)));
    }
    assert_eq!(add(early, "a"), Err(Failure::Expired.into()));

    assert_too_deep(client.write("synced", Command::Grow(1)).wait(), "row");
    let checks = admin.check().unwrap();
    assert!(checks.iter().all(|range| range.is_ok()), "{checks:?}");
}

#[test]
fn a_cluster_of_0_1_3_starts_after_a_stack_overflow_and_is_repaired() {
    let dir = unpack(&[]);
    let cluster = TestCluster::new(dir.path(), 3, Trees).unwrap();
    assert_numbers(
        &cluster,
        || Query::Height,
        &[("command", 300), ("row", 300), ("fatal", 10_000)],
    );
    assert_numbers(&cluster, || Query::Count, &[("reply", 1)]);
    check_and_repair(&cluster);
}

#[test]
fn a_backup_of_0_1_3_is_restored_and_repaired() {
    let dir = unpack(&["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Trees).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    check_and_repair(&cluster);
}
