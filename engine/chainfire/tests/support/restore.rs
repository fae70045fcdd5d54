//! Checks of `chainfire restore`, for a backup of ChainFire or a snapshot of etcd.

use std::path::{Path, PathBuf};

use chainfire::api::WatchResponse;
use serde_json::json;
use test_support::wait::wait_for;
use tokio::runtime::Runtime;

use super::client::watch_of;
use super::cluster::Kind::{self, ChainFire};
use super::cluster::{Cluster, base64, number};

pub(crate) const BUMP: &str = "--bump-revision 1000 --mark-compacted";

/// A stopped cluster with its backup and the backup's revision.
pub(crate) struct Saved {
    _origin: Cluster,
    pub(crate) file: PathBuf,
    pub(crate) revision: i128,
}

/// Saves a store in which `key` has had ten values of 10,000 bytes, and then the value `last`.
pub(crate) fn save(kind: Kind) -> Saved {
    let mut origin = Cluster::start(kind, 1, "");
    for n in 0..10 {
        origin.put(0, "key", &n.to_string().repeat(10_000));
    }
    let revision = origin.put(0, "key", "last");
    let file = origin.save_backup();
    origin.kill(0);
    Saved { _origin: origin, file, revision }
}

pub(crate) fn prepare(size: usize, settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(ChainFire, size, settings);
    cluster.name = "restored";
    cluster
}

#[track_caller]
pub(crate) fn assert_refused(
    cluster: &Cluster,
    file: &Path,
    flags: &str,
    (code, cause): (i32, &str),
) {
    let output = cluster.restore_with(0, file, flags);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && error.contains(cause), "{output:?}");
    assert!(!cluster.data(0).exists());
}

#[track_caller]
pub(crate) fn assert_restored(cluster: &Cluster, member: usize, file: &Path, flags: &str) {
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
pub(crate) fn assert_revision_is_bumped(saved: &Saved, flags: &[&str]) {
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

pub(crate) fn assert_quota_is_checked(saved: &Saved) {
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
