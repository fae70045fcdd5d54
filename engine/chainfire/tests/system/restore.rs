//! `chainfire restore` can keep the revision from falling, and checks the quota first.

use std::path::{Path, PathBuf};

use chainfire::api::WatchResponse;
use serde_json::json;
use test_support::wait::wait_for;
use tokio::runtime::Runtime;

use super::etcd::has_etcd;
use crate::support::client::watch_of;
use crate::support::cluster::Kind::{self, ChainFire, Etcd};
use crate::support::cluster::{Cluster, base64, number};

const BUMP: &str = "--bump-revision 1000 --mark-compacted";

/// A stopped cluster with its backup and the backup's revision.
struct Saved {
    _origin: Cluster,
    file: PathBuf,
    revision: i128,
}

/// Saves a store in which `key` has had ten values of 10,000 bytes, and then the value `last`.
fn save(kind: Kind) -> Saved {
    let mut origin = Cluster::start(kind, 1, "");
    for n in 0..10 {
        origin.put(0, "key", &n.to_string().repeat(10_000));
    }
    let revision = origin.put(0, "key", "last");
    let file = origin.save_backup();
    origin.kill(0);
    Saved { _origin: origin, file, revision }
}

fn prepare(size: usize, settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(ChainFire, size, settings);
    cluster.name = "restored";
    cluster
}

#[track_caller]
fn assert_refused(cluster: &Cluster, file: &Path, flags: &str, (code, cause): (i32, &str)) {
    let output = cluster.restore_with(0, file, flags);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && error.contains(cause), "{output:?}");
    assert!(!cluster.data(0).exists());
}

#[track_caller]
fn assert_restored(cluster: &Cluster, member: usize, file: &Path, flags: &str) {
    let output = cluster.restore_with(member, file, flags);
    assert!(output.status.success(), "{output:?}");
}

/// Returns the reply that follows the creation of a watch of `key`.
fn watch_from(cluster: &Cluster, member: usize, start_revision: i128) -> WatchResponse {
    Runtime::new().unwrap().block_on(async {
        let client = cluster.client(member).await;
        let mut replies = client.watch(watch_of("key", "", start_revision as i64)).await.unwrap();
        assert!(replies.next::<WatchResponse>().await.unwrap().unwrap().created);
        replies.next().await.unwrap().unwrap()
    })
}

/// Restores one member for each of `flags`.
fn assert_revision_is_bumped(saved: &Saved, flags: &[&str]) {
    let (mut cluster, bumped) = (prepare(flags.len(), ""), saved.revision + 1000);
    for (member, flags) in flags.iter().enumerate() {
        assert_restored(&cluster, member, &saved.file, flags);
    }
    cluster.boot_all();
    for member in 0..flags.len() {
        let range = |at: i128| {
            let request = json!({ "key": base64("key"), "revision": at.to_string() });
            cluster.call(member, "kv/range", &request)
        };
        let found = wait_for("the key is read", || range(0));
        assert_eq!(number(&found["header"]["revision"]), bumped);
        assert_eq!(number(&found["kvs"][0]["mod_revision"]), saved.revision);
        assert_eq!(found["kvs"][0]["value"], base64("last"));
        wait_for("the history is compacted", || {
            range(bumped - 1).is_err_and(|error| error.contains("has been compacted"))
        });
        // This watcher saw revisions that the backup lacks.
        let ended = watch_from(&cluster, member, saved.revision + 5);
        assert!(ended.canceled && i128::from(ended.compact_revision) == bumped, "{ended:?}");
    }
    assert!(cluster.put(0, "key", "new") > bumped);
    let event = watch_from(&cluster, 0, bumped + 1).events.remove(0);
    assert_eq!(event.kv.unwrap().value, "new");
}

#[test]
fn a_bumped_revision_cancels_the_watches_of_the_old_cluster() {
    let saved = save(ChainFire);
    // The operator forgets the flags on one member.
    assert_revision_is_bumped(&saved, &[BUMP, BUMP, ""]);

    let cluster = prepare(1, "");
    assert_refused(&cluster, &saved.file, "--bump-revision 1", (2, "--mark-compacted"));
    assert_refused(&cluster, &saved.file, "--mark-compacted", (2, "--bump-revision"));
    let highest = format!("--bump-revision {} --mark-compacted", (1u64 << 62) - 1);
    assert_refused(&cluster, &saved.file, &highest, (1, "must be below"));
}

const NOT_THE_SAME_BACKUP: &str = "were not restored from the same backup";

/// Starts members 1 and 2, and then asserts that the restored member 0 stays out of their cluster.
fn assert_first_member_stays_out(cluster: &mut Cluster) {
    (1..3).for_each(|member| cluster.boot_with_majority(member));
    cluster.put(1, "other", "new");
    cluster.boot(0);
    cluster.wait_log(0, NOT_THE_SAME_BACKUP);
    let file = std::fs::read_to_string(cluster.data(0).join("CLUSTER")).unwrap();
    assert!(file.contains("new true") && !file.contains("uuid"), "{file}");
}

#[test]
fn a_restored_member_joins_no_cluster_that_lacks_its_backup() {
    let (saved, mut cluster) = (save(ChainFire), prepare(3, ""));
    assert_restored(&cluster, 0, &saved.file, "");
    assert_first_member_stays_out(&mut cluster);

    // The operator follows the advice for one member. The third may then be empty.
    for member in 1..3 {
        cluster.kill(member);
        std::fs::remove_dir_all(cluster.data(member)).unwrap();
    }
    cluster.boot(2);
    cluster.wait_log(2, NOT_THE_SAME_BACKUP);
    assert_restored(&cluster, 1, &saved.file, "");
    cluster.boot(1);
    (0..3).for_each(|member| cluster.assert_value(member, "key", "last"));
}

#[test]
fn a_member_that_alone_has_a_bumped_revision_joins_no_cluster() {
    let (saved, mut cluster) = (save(ChainFire), prepare(3, ""));
    for (member, flags) in [BUMP, "", ""].into_iter().enumerate() {
        assert_restored(&cluster, member, &saved.file, flags);
    }
    assert_first_member_stays_out(&mut cluster);
}

fn assert_quota_is_checked(saved: &Saved) {
    let small = || prepare(1, "quota_bytes = 50000");
    assert_refused(&small(), &saved.file, "", (1, "quota_bytes is 50000"));
    assert_restored(&small(), 0, &saved.file, "--skip-quota-check");
    assert_restored(&prepare(1, "quota_bytes = 102000"), 0, &saved.file, "");

    // The compacted history does not count.
    let mut cluster = small();
    assert_restored(&cluster, 0, &saved.file, BUMP);
    cluster.boot_all();
    cluster.put(0, "key", "new");
}

#[test]
fn a_backup_above_the_quota_is_refused() {
    assert_quota_is_checked(&save(ChainFire));
}

#[test]
fn a_snapshot_of_etcd_is_checked_and_bumped_too() {
    if has_etcd() {
        let saved = save(Etcd);
        assert_quota_is_checked(&saved);
        assert_revision_is_bumped(&saved, &[BUMP; 2]);
    }
}
