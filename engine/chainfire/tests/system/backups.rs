//! Scheduled backups, and the commands that could destroy a backup or the keys.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use test_support::process::try_run;
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64, etcdctl};

const NEWEST: &str = "chainfire_backup_last_success_timestamp_seconds";

fn schedule(dir: &Path) -> String {
    format!("backup_dir = {dir:?}\nbackup_interval = '1s'\nbackup_keep = 2")
}

/// Returns the files of a member, oldest first.
fn files(dir: &Path, member: usize) -> Vec<PathBuf> {
    let prefix = format!("a-node{}-", member + 1);
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut paths = Vec::from_iter(own.map(|entry| entry.path()));
    paths.sort();
    paths
}

/// Waits until a member has taken a backup that began after this call.
fn wait_for_backup(cluster: &Cluster, member: usize) {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    wait_for("a backup is taken", || cluster.metric(member, NEWEST) > Some(now));
}

#[test]
fn every_member_rotates_its_backups_and_an_empty_cluster_displaces_none() {
    let dir = test_support::temp_dir();
    let left_by_a_crash = dir.path().join("a-node3-2020-01-01T00-00-00Z.db.partial");
    let oldest = left_by_a_crash.with_extension("");
    [&left_by_a_crash, &oldest].into_iter().for_each(|path| fs::write(path, "old").unwrap());
    let mut cluster = Cluster::start(ChainFire, 3, &schedule(dir.path()));
    assert_eq!(cluster.metric(0, NEWEST), Some(0));
    cluster.put(0, "key", "early");
    (0..3).for_each(|member| wait_for_backup(&cluster, member));
    cluster.kill(0);
    cluster.put(1, "key", "late");
    wait_for_backup(&cluster, 2);
    wait_for("two backups remain", || !oldest.exists() && files(dir.path(), 2).len() == 2);
    assert!(!left_by_a_crash.exists());
    (1..3).for_each(|member| cluster.kill(member));

    let is_whole = |path: &PathBuf| path.extension().is_some_and(|it| it == "db");
    let newest = files(dir.path(), 2).into_iter().rfind(is_whole).unwrap();
    Cluster::restored(&newest, 1, "").assert_value(0, "key", "late");

    // A cluster of the same name starts empty, and finds its backup overdue after two seconds.
    let before = files(dir.path(), 0);
    let empty = Cluster::start(ChainFire, 1, &schedule(dir.path()));
    wait_for("the earlier backup is reported", || empty.metric(0, NEWEST) > Some(0));
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(files(dir.path(), 0), before);
}

#[test]
fn a_backup_interval_needs_a_unit() {
    let check = |interval: &str| {
        let settings = format!("backup_dir = '/mnt/backups'\nbackup_interval = {interval}");
        Cluster::prepare(ChainFire, 1, &settings).check(0)
    };
    check("'1h'").unwrap();
    assert!(check("3600").unwrap_err().contains("with a unit"));
    assert!(check("'500ms'").unwrap_err().contains("at least 1s"));
}

#[test]
fn saving_an_empty_cluster_keeps_the_backup() {
    let Some(_) = test_support::find("etcdctl") else { return };
    let cluster = Cluster::start(ChainFire, 1, "");
    let file = cluster.dir.path().join("nightly.db");
    fs::write(&file, "the only backup").unwrap();
    let refusal = try_run(etcdctl(cluster.clients[0], "snapshot save").arg(&file)).unwrap_err();
    assert!(refusal.contains("`chainfire restore`"), "{refusal}");
    assert_eq!(fs::read(&file).unwrap(), b"the only backup");
}

#[test]
fn deleting_a_prefix_with_many_keys_is_logged() {
    let cluster = Cluster::start(ChainFire, 1, "");
    let put = |n: usize| json!({ "request_put": { "key": base64(&format!("/{n}")) } });
    let puts = json!({ "success": Vec::from_iter((0..100).map(put)) });
    wait_for("the keys are put", || cluster.call(0, "kv/txn", &puts));
    let prefix = json!({ "key": base64("/"), "range_end": base64("0") });
    cluster.call(0, "kv/deleterange", &prefix).unwrap();
    cluster.wait_log(0, "DeleteRange of 100 keys from / to 0");
}
