//! The data directories and the backups that the programs in `fixtures/` have recorded from the
//! releases.
//!
//! Every later version must open them, so never record them again.

use std::process;
use std::time::Duration;

use ranges::{Config, Failure, RequestId, TestCluster};
use tempfile::TempDir;
use test_support::process::run;
use test_support::wait::wait_for;

use crate::nesting::assert_too_deep;
use crate::relays::{self, END, Relays};
use crate::trees::{Command, Query, Reply, Trees};

/// Extracts these members of the archive, or all if there are none.
fn unpack(release: &str, members: &[&str]) -> TempDir {
    let archive = format!("{}/tests/fixtures/cluster-{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let dir = test_support::temp_dir();
    run(process::Command::new("tar").args(["-xzf", &archive]).args(members).current_dir(&dir));
    dir
}

/// A repair would hide a replica that does not open.
fn without_repair(config: &mut Config) {
    config.auto_repair = false;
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
    let dir = unpack("0.1.3", &[]);
    let cluster = TestCluster::with_config(dir.path(), 3, Trees, without_repair).unwrap();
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
    let dir = unpack("0.1.3", &["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Trees).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    check_and_repair(&cluster);
}

/// Asserts that the timers and messages of these phases of the recording take effect exactly once.
fn assert_delivered_once(cluster: &TestCluster<Relays>, phases: &[&str]) {
    let client = cluster.client(1);
    let list = |name: &str, phase: &str| client.read(format!("{name}/{phase}"), ()).wait().unwrap();
    for phase in phases {
        for (first, second) in [("a", "z"), ("b", "c")] {
            client.write(format!("{first}/{phase}"), relays::Command::Stop).wait().unwrap();
            // Only a recorded message can have kept the relay going.
            let hops = wait_for("the relay ends", || {
                list(first, phase).strip_suffix(&[END]).map(|hops| hops.len() as u64)
            });
            let odd = (0..hops).map(|hop| 2 * hop + 1);
            assert_eq!(list(first, phase), Vec::from_iter(odd.chain([END])));
            assert_eq!(list(second, phase), Vec::from_iter((0..hops).map(|hop| 2 * hop)));
        }
    }
    let lists = |phase| ["a", "b", "c", "z", "timers", "inbox"].map(|name| list(name, phase));
    cluster.advance_time(Duration::ZERO).unwrap();
    let before = Vec::from_iter(phases.iter().copied().map(lists));
    cluster.advance_time(Duration::from_secs(200 * 365 * 86_400)).unwrap();
    for (phase, before) in phases.iter().zip(before) {
        let after = lists(phase);
        assert_eq!(before[..4], after[..4], "a message has arrived again");
        assert_eq!(before[4..], [vec![1, 2], vec![]]);
        assert_eq!(after[4..], [vec![1, 2, 3], vec![4]]);
    }
    wait_for("nothing waits, and nothing has failed", || {
        let ranges = cluster.admin(1).status().unwrap().ranges;
        ranges.iter().all(|range| range.timers + range.messages + range.failed_commands == 0)
    });
    let checks = cluster.admin(1).check().unwrap();
    assert!(checks.iter().all(|range| range.is_ok()), "{checks:?}");
}

#[test]
fn a_cluster_of_0_1_4_fires_its_timers_and_delivers_its_messages_once() {
    let dir = unpack("0.1.4", &[]);
    let cluster = TestCluster::with_config(dir.path(), 3, Relays, without_repair).unwrap();
    assert_delivered_once(&cluster, &["stored", "tail"]);
}

#[test]
fn a_backup_of_0_1_4_fires_its_timers_and_delivers_its_messages_once() {
    let dir = unpack("0.1.4", &["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Relays).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    assert_delivered_once(&cluster, &["stored"]);
}
