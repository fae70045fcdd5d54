//! Requests of the `Lock` and `Election` services that wait, and periodic watch progress.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;

use serde_json::{Value, json};
use test_support::wait::wait_for;

use super::etcd::on_both;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64, number};
use crate::support::posting;

/// A request whose response is still to come. Dropping it cancels the request.
struct Pending(BufReader<TcpStream>);

impl Pending {
    fn start(cluster: &Cluster, path: &str, request: &Value) -> Self {
        let stream = posting(cluster.clients[0], &format!("/v3/{path}"), &request.to_string());
        Self(BufReader::new(stream))
    }

    fn next(&mut self) -> Value {
        let mut lines = self.0.by_ref().lines().map(Result::unwrap);
        serde_json::from_str(&lines.find(|line| line.starts_with('{')).unwrap()).unwrap()
    }
}

fn wait_for_length(cluster: &Cluster, length: i128) {
    let queue = json!({ "key": base64("q/"), "range_end": base64("q0") });
    let count = || cluster.call(0, "kv/range", &queue).map(|found| number(&found["count"]));
    wait_for("the queue has its length", || count() == Ok(length));
}

/// Queues the leases 1 to `count`, in this order. Each one's value is its ID.
fn enqueue(cluster: &Cluster, path: &str, count: i128) -> Vec<Pending> {
    let join = |id: i128| {
        cluster.call(0, "lease/grant", &json!({ "ID": id, "TTL": 600 })).unwrap();
        let request = json!({ "name": base64("q"), "lease": id, "value": base64(&id.to_string()) });
        let pending = Pending::start(cluster, path, &request);
        wait_for_length(cluster, id);
        pending
    };
    (1..=count).map(join).collect()
}

#[test]
fn lock_passes_over_cancelled_and_expired_waiters() {
    on_both(|kind| {
        let cluster = Cluster::start(kind, 1, "");
        let mut waiters = enqueue(&cluster, "lock/lock", 4);
        assert_eq!(waiters[0].next()["key"], base64("q/1"));
        drop(waiters.remove(1));
        wait_for_length(&cluster, 3);
        cluster.call(0, "lease/revoke", &json!({ "ID": 3 })).unwrap();
        let released = cluster.call(0, "lock/unlock", &json!({ "key": base64("q/1") })).unwrap();
        let locked = waiters[2].next();
        assert_eq!(locked["key"], base64("q/4"));
        assert_eq!(locked["header"]["revision"], released["header"]["revision"]);
        // etcd 3.4 does not notice that the key is gone.
        if kind == ChainFire {
            assert_eq!(waiters[1].next()["message"], "mutex: session is expired");
        }

        let locked = cluster.call(0, "lock/lock", &json!({ "name": base64("other") })).unwrap();
        let found = cluster.call(0, "kv/range", &json!({ "key": locked["key"] })).unwrap();
        let lease = cluster.call(0, "lease/timetolive", &json!({ "ID": found["kvs"][0]["lease"] }));
        assert_eq!(lease.unwrap()["grantedTTL"], "60");
    });
}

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
fn observer_sees_each_leader_and_proclamation() {
    on_both(|kind| {
        let cluster = Cluster::start(kind, 1, "");
        let mut observer =
            Pending::start(&cluster, "election/observe", &json!({ "name": base64("q") }));
        let mut sees = |value| assert_eq!(observer.next()["result"]["kv"]["value"], base64(value));
        let mut candidates = enqueue(&cluster, "election/campaign", 3);
        sees("1");
        let request = json!({ "leader": candidates[0].next()["leader"], "value": base64("new") });
        cluster.call(0, "election/proclaim", &request).unwrap();
        sees("new");
        drop(candidates.remove(1));
        wait_for_length(&cluster, 2);
        cluster.call(0, "election/resign", &request).unwrap();
        assert_eq!(candidates[1].next()["leader"]["lease"], "3");
        sees("3");
    });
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
