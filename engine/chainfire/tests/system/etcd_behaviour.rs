//! Behaviour that etcd documents. Each scenario also runs against etcd, except for the checks that
//! need a version after 3.4.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chainfire::api::WatchResponse;
use serde_json::json;
use test_support::wait::{TIMEOUT, wait_for};

use super::etcd::on_both;
use crate::support::addresses;
use crate::support::client::watch_of;
use crate::support::cluster::Kind::{ChainFire, Etcd};
use crate::support::cluster::{Cluster, PROGRAM, base64, number};

#[test]
fn membership_changes_that_endanger_the_quorum_are_refused() {
    on_both(|kind| {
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
    on_both(|kind| {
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
            let head = format!("POST /v3/{path} HTTP/1.0\r\nGrpc-Metadata-hasleader: true");
            let body = if path == "kv/range" { range.to_string() } else { "{}".to_owned() };
            let (code, text) = cluster.http(0, &head, &body);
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
    on_both(|kind| {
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
    on_both(|kind| {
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

fn ttl(cluster: &Cluster, member: usize, id: i64) -> Option<i128> {
    let found = cluster.call(member, "lease/timetolive", &json!({ "ID": id }));
    found.ok().map(|found| number(&found["TTL"]))
}

#[test]
fn members_agree_on_a_ttl_after_a_restart() {
    on_both(|kind| {
        let mut cluster = Cluster::start(kind, 3, "");
        let [leader, _, restarted] = cluster.roles();
        cluster.call(leader, "lease/grant", &json!({ "ID": 7, "TTL": 600 })).unwrap();
        wait_for("the lease ages", || ttl(&cluster, leader, 7).is_some_and(|ttl| ttl <= 597));
        cluster.kill(restarted);
        cluster.boot(restarted);
        cluster.wait_healthy(restarted);
        let mut ttls = [None; 3];
        wait_for("the TTL lies between two readings on the leader", || {
            ttls = [leader, restarted, leader].map(|member| ttl(&cluster, member, 7));
            ttls[0] >= ttls[1] && ttls[1] >= ttls[2] && ttls[2] > Some(0)
        });
        println!("{kind:?}: TTLs {ttls:?}");
    });
}

/// etcd 3.4 restarts every lease at an election.
#[test]
fn lease_expires_although_the_leader_keeps_changing() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let granted = Instant::now();
    for (id, seconds) in [(6, 6), (600, 600)] {
        cluster.call(0, "lease/grant", &json!({ "ID": id, "TTL": seconds })).unwrap();
    }
    let mut changes = 0;
    wait_for("the lease expires", || {
        sleep(Duration::from_secs(2));
        // Each new leader has just restarted, and must have taken over its peers' timers.
        let [leader, next, _] = cluster.roles();
        cluster.kill(next);
        cluster.boot(next);
        cluster.wait_healthy(next);
        let target = json!({ "targetID": cluster.id(next) });
        changes +=
            u32::from(cluster.call(leader, "maintenance/transfer-leadership", &target).is_ok());
        ttl(&cluster, next, 6) == Some(-1)
    });
    assert!(granted.elapsed() >= Duration::from_secs(6) && changes > 0);
    wait_for("the long lease has aged", || ttl(&cluster, 0, 600).is_some_and(|ttl| ttl <= 596));
    println!("expired after {:?} and {changes} leader changes", granted.elapsed());
}

#[test]
fn etcd_variables_get_a_warning() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let variables = ["ETCD_DATA_DIR=secret", "ETCD_INITIAL_CLUSTER_STATE=new", "ETCD_ENABLE_V2=1"];
    let mut command = Command::new("env");
    command.arg("ETCD_SERVICE_HOST=127.0.0.1").args(variables).arg(PROGRAM);
    cluster.boot_with(0, command);
    cluster.wait_settled();
    cluster.wait_log(0, "ETCD_DATA_DIR is ignored; use `data` or --data");
    cluster.wait_log(0, "ETCD_INITIAL_CLUSTER_STATE is ignored; use `join`");
    cluster.wait_log(0, "ETCD_ENABLE_V2 is ignored; ChainFire has no such setting");
    assert!(!cluster.log(0).contains("secret") && !cluster.log(0).contains("SERVICE_HOST"));
}
