//! Behaviour that etcd documents. The system tier runs these scenarios against ChainFire. The
//! extended tier runs them against etcd, except for the checks that need a version after 3.4.

use chainfire::api::WatchResponse;
use serde_json::json;
use test_support::http;
use test_support::wait::{TIMEOUT, wait_for};

use crate::on_server;
use crate::support::addresses;
use crate::support::client::watch_of;
use crate::support::cluster::Kind::{ChainFire, Etcd};
use crate::support::cluster::{Cluster, base64, number};
use crate::support::queues::{Pending, enqueue, wait_for_length};

#[test]
fn membership_changes_that_endanger_the_quorum_are_refused() {
    on_server(|kind| {
        let mut cluster = Cluster::start(kind, 3, "");
        let [leader, live, dead] = cluster.roles();
        let ids = [0, 1, 2].map(|member| cluster.id(member));
        let call = |cluster: &Cluster, verb, request| {
            cluster.change_members(leader, verb, &request).map(drop)
        };
        let url = |address| json!([format!("http://{address}")]);
        let add = |peer_urls| json!({ "peerURLs": peer_urls });

        let target = json!({ "targetID": ids[leader] });
        cluster.call(leader, "maintenance/transfer-leadership", &target).unwrap();
        // etcd calls the cluster unhealthy for its first five seconds.
        let duplicate = Err("etcdserver: Peer URLs already exists".to_owned());
        wait_for("a duplicate is refused", || {
            call(&cluster, "add", add(url(cluster.peers[live]))) == duplicate
        });
        let update = json!({ "ID": ids[dead], "peerURLs": url(cluster.peers[live]) });
        assert_eq!(call(&cluster, "update", update), duplicate);
        if kind == ChainFire {
            let respelled = json!([format!("https://{}/", cluster.peers[live])]);
            assert_eq!(call(&cluster, "add", add(respelled)), duplicate);
        }

        cluster.kill(dead);
        let unhealthy = Err("etcdserver: unhealthy cluster".to_owned());
        if kind == Etcd {
            // etcd notices the failure only when it next sends to that member.
            wait_for("etcd notices", || cluster.log(leader).contains("became inactive"));
        }
        for member in [live, leader] {
            assert_eq!(call(&cluster, "remove", json!({ "ID": ids[member] })), unhealthy);
        }
        println!("{kind:?}: removing the live follower: {unhealthy:?}");
        let spare = addresses(1)[0];
        assert_eq!(call(&cluster, "add", add(url(spare))), unhealthy);
        cluster.put(live, "key", "value");
        call(&cluster, "remove", json!({ "ID": ids[dead] })).unwrap();
        wait_for("a replacement is added", || call(&cluster, "add", add(url(spare))).is_ok());
    });
}

#[test]
fn member_without_quorum_answers_local_requests() {
    on_server(|kind| {
        let mut cluster = Cluster::start(kind, 3, "");
        cluster.call(0, "lease/grant", &json!({ "ID": 7, "TTL": 600 })).unwrap();
        cluster.put(0, "key", "value");
        cluster.kill(1);
        cluster.kill(2);
        cluster.wait_metric(0, "etcd_server_has_leader", 0);

        let list = cluster.call(0, "cluster/member/list", &json!({})).unwrap();
        assert_eq!(list["members"].as_array().unwrap().len(), 3);
        assert_eq!(cluster.call(0, "lease/leases", &json!({})).unwrap()["leases"][0]["ID"], "7");
        let range = json!({ "key": base64("key"), "serializable": true });
        let txn = cluster.call(0, "kv/txn", &json!({ "success": [{ "request_range": range }] }));
        assert_eq!(
            txn.unwrap()["responses"][0]["response_range"]["kvs"][0]["value"],
            base64("value")
        );
        assert_eq!(cluster.page(0, "/health").0, 503);
        // Without the header these succeed, so the error is not that of a timeout.
        for path in ["kv/range", "cluster/member/list", "maintenance/status", "watch"] {
            let body = if path == "kv/range" { range.to_string() } else { "{}".to_owned() };
            let request = http::post(&format!("/v3/{path}"), &body);
            let (code, text) = cluster.send(0, &request.header("Grpc-Metadata-hasleader", "true"));
            assert!(code == 503 && text.contains("etcdserver: no leader"), "{path}: {code} {text}");
        }
        if kind == ChainFire {
            let codes = ["/livez", "/health?serializable=true", "/readyz"]
                .map(|path| cluster.page(0, path).0);
            assert_eq!(codes, [200, 200, 503]);
            assert_eq!(cluster.page(0, "/readyz?exclude=linearizable_read").0, 200);
            println!("{}", cluster.page(0, "/readyz").1);
        }
    });
}

#[test]
fn exceeded_quota_fails_health_and_grants_until_compaction() {
    on_server(|kind| {
        let quota =
            if kind == Etcd { "--quota-backend-bytes=500000" } else { "quota_bytes = 500000" };
        let cluster = Cluster::start(kind, 1, quota);
        let full = "etcdserver: mvcc: database space exceeded".to_owned();
        wait_for("the quota is reached", || {
            cluster.try_put(0, "key", &"x".repeat(100_000)) == Err(full.clone())
        });
        wait_for("the probe fails", || cluster.page(0, "/health").0 == 503);
        let grant = || cluster.call(0, "lease/grant", &json!({ "TTL": 60 })).map(drop);
        assert_eq!(grant(), Err(full));
        let revision = &cluster.status(0)["header"]["revision"];
        cluster
            .call(0, "kv/compaction", &json!({ "revision": revision, "physical": true }))
            .unwrap();

        let (_, metrics) = cluster.page(0, "/metrics");
        for name in ["leader_changes_seen", "proposals_failed"] {
            assert!(metrics.contains(&format!("# TYPE etcd_server_{name}_total counter")));
        }
        // etcd also needs `defrag` and `alarm disarm`.
        if kind == ChainFire {
            assert!(number(&cluster.status(0)["dbSize"]) < 200_000);
            assert_eq!((grant(), cluster.page(0, "/health").0), (Ok(()), 200));
            assert!(!metrics.contains("_total gauge"));
        }
    });
}

#[test]
fn history_is_compacted_automatically() {
    on_server(|kind| {
        let setting = match kind {
            Etcd => "--auto-compaction-mode=periodic --auto-compaction-retention=1s",
            ChainFire => "auto_compaction_seconds = 1",
        };
        let cluster = Cluster::start(kind, 1, setting);
        let first = cluster.put(0, "key", "old");
        cluster.put(0, "key", "new");
        let old = json!({ "key": base64("key"), "revision": first.to_string() });
        let compacted = Err("etcdserver: mvcc: required revision has been compacted".to_owned());
        wait_for("the history is compacted", || cluster.call(0, "kv/range", &old) == compacted);
        cluster.assert_value(0, "key", "new");

        let watch = async {
            let client = cluster.client(0).await;
            let mut stream = client.watch(watch_of("key", "", -1)).await.unwrap();
            loop {
                let next = stream.next::<WatchResponse>().await.unwrap().unwrap();
                if next.canceled {
                    return next;
                }
            }
        };
        let watch = async { tokio::time::timeout(TIMEOUT, watch).await };
        let canceled = tokio::runtime::Runtime::new().unwrap().block_on(watch).unwrap();
        // etcd 3.4 gives the revision, and later versions the reason.
        assert!(canceled.compact_revision > 0 || Err(canceled.cancel_reason) == compacted);
    });
}

#[test]
fn members_agree_on_a_ttl_after_a_restart() {
    on_server(|kind| {
        let mut cluster = Cluster::start(kind, 3, "");
        let [leader, _, restarted] = cluster.roles();
        cluster.call(leader, "lease/grant", &json!({ "ID": 7, "TTL": 600 })).unwrap();
        wait_for("the lease ages", || cluster.ttl(leader, 7).is_some_and(|ttl| ttl <= 597));
        cluster.kill(restarted);
        cluster.boot(restarted);
        cluster.wait_healthy(restarted);
        let mut ttls = [None; 3];
        wait_for("the TTL lies between two readings on the leader", || {
            ttls = [leader, restarted, leader].map(|member| cluster.ttl(member, 7));
            ttls[0] >= ttls[1] && ttls[1] >= ttls[2] && ttls[2] > Some(0)
        });
        println!("{kind:?}: TTLs {ttls:?}");
    });
}

#[test]
fn lock_passes_over_cancelled_and_expired_waiters() {
    on_server(|kind| {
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
fn observer_sees_each_leader_and_proclamation() {
    on_server(|kind| {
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
