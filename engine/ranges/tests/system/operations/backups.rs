//! Backups under load and faults, and their restore into other clusters.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use engine::{AdminOp, AdminStep, GroupId};
use ranges::kv::{Command, Get, KeyValue};
use ranges::{AdminError, Client, Progress, TestCluster};
use test_support::temp_dir;

use super::{Diverging, KEYS, assert_filled, fill, start, wait_for_status};

fn set_all(client: &Client<KeyValue>, round: u64) {
    client
        .write_many(KEYS.map(|key| (key, Command::Put(round.to_string().into()))))
        .wait()
        .unwrap();
}

fn common_round(client: &Client<KeyValue>) -> u64 {
    let values = client.read_many(KEYS.map(|key| (key, Get))).wait().unwrap();
    assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
    String::from_utf8_lossy(values[0].as_ref().unwrap()).parse().unwrap()
}

#[test]
fn backups_under_load_restore_into_a_smaller_and_a_larger_cluster() {
    let dir = temp_dir();
    let source = start(&dir.path().join("source"), 3);
    KEYS.iter().for_each(|key| source.split_at(key).unwrap());
    let (client, large) = (source.client(1), vec![7; 1 << 20]);
    for key in ["b", "c"] {
        client.put(key, large.clone()).wait().unwrap();
    }
    set_all(&client, 0);
    let mut round = 0;
    // The second backup finds the pins of the first, and so must apply the log after them.
    let backups = [1, 4].map(|nodes| {
        let (first, admin) = (round, source.admin(2));
        let path = dir.path().join(format!("backup-{nodes}"));
        let mut reports = Vec::new();
        std::thread::scope(|scope| {
            let backup = scope.spawn(|| admin.backup(&path, |it| reports.push(it)).unwrap());
            while !backup.is_finished() {
                round += 1;
                set_all(&client, round);
            }
        });
        let done = Vec::from_iter(reports.iter().map(|progress| progress.ranges_done));
        assert!(done.ends_with(&[0, 1, 2, 3, 4]), "{reports:?}");
        assert_eq!(path.read_dir().unwrap().count(), 5);
        (nodes, path, first..=round)
    });
    drop(source);

    for (nodes, path, rounds) in backups {
        let target = start(&path.with_extension("cluster"), nodes);
        target.admin(nodes).restore(&path, |_| {}).unwrap();
        assert!(rounds.contains(&common_round(&target.client(1))));
        assert!(target.client(1).get("c").wait().unwrap().unwrap() == large);
        wait_for_status(&target, 1, |status| status.nodes.iter().all(|node| node.ranges > 0));
        target.split_at("0").unwrap();
        set_all(&target.client(nodes), 0);
    }
}

#[test]
fn a_backup_and_a_restore_survive_the_loss_of_a_node() {
    let dir = temp_dir();
    let [backup, other] = ["backup", "other"].map(|name| dir.path().join(name));
    let mut source = start(&dir.path().join("source"), 3);
    source.split_at("m").unwrap();
    source.admin(1).backup(&other, |_| {}).unwrap();
    fill(&source.client(1));
    let status = wait_for_status(&source, 1, |status| status.ranges[0].leader.is_some());
    let leader = status.ranges[0].leader.unwrap();
    source.admin(leader % 3 + 1).backup(&backup, |_| source.kill(leader)).unwrap();
    drop(source);

    let mut target = start(&dir.path().join("target"), 2);
    let admin = target.admin(1);
    let interrupted = admin.restore(&backup, |progress| {
        if progress.ranges_done == 1 {
            target.kill(1);
        }
    });
    assert!(matches!(interrupted, Err(AdminError::Stopped)), "{interrupted:?}");
    target.start(1).unwrap();
    wait_for_status(&target, 2, |status| status.to_string().contains("is unfinished"));
    let admin = target.admin(2);
    assert!(admin.restore(&other, |_| {}).unwrap_err().to_string().contains("another backup"));
    assert!(admin.drain_node(1).unwrap_err().to_string().contains("is unfinished"));

    let crash_at_end = |progress: Progress| {
        if progress.ranges_done == progress.ranges {
            resume_unwind(Box::new(()));
        }
    };
    catch_unwind(AssertUnwindSafe(|| admin.restore(&backup, crash_at_end))).unwrap_err();
    admin.restore(&backup, |_| {}).unwrap();
    assert_filled(&target.client(1));
    assert!(matches!(admin.restore(&backup, |_| {}), Err(AdminError::NotEmpty)));
}

#[test]
fn a_cluster_restored_after_a_merge_reuses_no_number_and_backs_up_with_a_node_down() {
    let dir = temp_dir();
    let (source, backup) = (start(&dir.path().join("source"), 1), dir.path().join("backup"));
    fill(&source.client(1));
    source.split_at("m").unwrap();
    let mut placement = source.admin(1).placement().unwrap();
    (placement.merge_bytes, placement.min_ranges, placement.cooldown_ms) = (1 << 20, 1, 100);
    source.admin(1).set_placement(placement).unwrap();
    wait_for_status(&source, 1, |status| !status.changes.is_empty() || status.ranges.len() == 1);
    assert_eq!(source.admin(1).backup(&backup, |_| {}).unwrap().ranges, 1);

    let mut target = start(&dir.path().join("target"), 3);
    let admin = target.admin(1);
    admin.restore(&backup, |_| {}).unwrap();
    target.split_at("m").unwrap();
    let status = wait_for_status(&target, 1, |status| status.warnings.is_empty());
    assert!(status.ranges.iter().all(|range| range.group != 3), "{status}");
    target.stop(3);
    assert_filled(&target.client(1));
    assert_eq!(admin.backup(dir.path().join("again"), |_| {}).unwrap().ranges, 2);
}

#[test]
fn a_restore_does_nothing_for_the_group_numbers_that_no_range_remembers() {
    let dir = temp_dir();
    let (source, backup) = (start(&dir.path().join("source"), 1), dir.path().join("backup"));
    fill(&source.client(1));
    source.admin(1).backup(&backup, drop).unwrap();
    // This is the backup of a cluster whose ranges 3 to 300 have been merged away.
    let manifest = backup.join("manifest.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(manifest, text.replace(r#""last_number":2"#, r#""last_number":300"#)).unwrap();

    let target = start(&dir.path().join("target"), 1);
    target.admin(1).restore(&backup, drop).unwrap();
    assert_filled(&target.client(1));
    for group in (3..=300).map(GroupId) {
        let reply = target.engine(1).client().admin(group, AdminOp::Life).wait();
        assert_eq!(AdminStep::generation().decode(reply).unwrap(), group, "it has a tombstone");
    }
    target.split_at("m").unwrap();
    wait_for_status(&target, 1, |status| status.ranges.iter().any(|range| range.group == 301));
}

#[test]
fn a_refused_restore_changes_nothing() {
    let dir = temp_dir();
    let [backup, newer] = ["backup", "newer"].map(|name| dir.path().join(name));
    let upgraded = TestCluster::new(dir.path().join("upgraded"), 1, Diverging::default()).unwrap();
    upgraded.client(1).write("a", ()).wait().unwrap();
    upgraded.admin(1).backup(&newer, |_| {}).unwrap();
    let cluster = start(&dir.path().join("cluster"), 1);
    let admin = cluster.admin(1);
    admin.backup(&backup, |_| {}).unwrap();
    assert!(admin.backup(&backup, |_| {}).unwrap_err().to_string().contains("not empty"));

    let refusal = |dir| admin.restore(dir, |_| {}).unwrap_err().to_string();
    assert!(refusal(dir.path()).contains("finished backup"));
    assert!(refusal(&newer).contains("version 2"));
    let file = backup.join("range-2.snapshot");
    let intact = fs::read(&file).unwrap();
    let foreign = fs::read(newer.join("range-2.snapshot")).unwrap();
    for contents in [&intact[..intact.len() - 1], &foreign] {
        fs::write(&file, contents).unwrap();
        assert!(refusal(&backup).contains("range-2.snapshot"));
    }
    fs::write(&file, intact).unwrap();
    admin.verify_backup(&backup).unwrap();

    fill(&cluster.client(1));
    assert!(refusal(&backup).contains("has data"));
    assert_filled(&cluster.client(1));
    wait_for_status(&cluster, 1, |status| status.warnings.is_empty());
}
