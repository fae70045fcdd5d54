//! The retry of a request for a lock, and periodic watch progress.

use serde_json::json;
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64, number};
use crate::support::queues::{Pending, enqueue, wait_for_length};

#[test]
fn a_cancelled_request_leaves_the_key_that_its_retry_uses() {
    let cluster = Cluster::start(ChainFire, 1, "");
    let mut waiters = enqueue(&cluster, "lock/lock", 4);
    let lock = |lease| json!({ "name": base64("q"), "lease": lease });
    let version = |key| {
        let found = cluster.call(0, "kv/range", &json!({ "key": base64(key) })).unwrap();
        number(&found["kvs"][0]["version"])
    };
    let mut retry = Pending::start(&cluster, "lock/lock", &lock(2));
    let abandoned = Pending::start(&cluster, "lock/lock", &lock(4));
    wait_for("the retries have arrived", || version("q/2") == 2 && version("q/4") == 2);
    drop(waiters.remove(1));
    // A retry that is cancelled while it waits gives up the place.
    drop(abandoned);
    wait_for_length(&cluster, 3);
    cluster.call(0, "lock/unlock", &json!({ "key": base64("q/1") })).unwrap();
    assert_eq!(retry.next()["key"], base64("q/2"));
    assert_eq!(cluster.call(0, "lock/lock", &lock(2)).unwrap()["key"], base64("q/2"));
}

#[test]
fn idle_watch_is_told_the_revision_periodically() {
    let cluster = Cluster::start(ChainFire, 1, "watch_progress_seconds = 1");
    let create = json!({ "create_request": { "key": base64("idle"), "progress_notify": true } });
    let mut watch = Pending::start(&cluster, "watch", &create);
    assert_eq!(watch.next()["result"]["created"], true);
    let revision = cluster.put(0, "other", "value");
    wait_for("progress", || number(&watch.next()["result"]["header"]["revision"]) == revision);
}
