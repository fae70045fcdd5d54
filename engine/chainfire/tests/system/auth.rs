//! Authentication across members, restarts and backups. `etcd_parity` covers each permission.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chainfire::api::{LeaseKeepAliveRequest, SnapshotResponse, WatchResponse};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::json;
use test_support::certs::Authority;
use test_support::http;
use test_support::process::run;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::auth::{ANONYMOUS, DENIED, PASSWORD};
use crate::support::client::{Client, Failure, watch_of};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64, etcdctl, has_etcd, salvage};

const INVALID: &str = "etcdserver: invalid auth token";
const BEHIND: &str = "has not applied the latest change";
const UNANSWERED: &str = "the leader or a majority does not answer";

impl Cluster {
    /// Deletes the user `app`, whose token the member has accepted, after `fault`.
    fn delete_app(
        &mut self,
        [leader, member]: [usize; 2],
        fault: impl FnOnce(&mut Self),
    ) -> String {
        let (root, token) = (self.login(leader, "root"), self.login(leader, "app"));
        self.call_as(member, &token, "kv/put", json!({ "key": base64("key") })).unwrap();
        fault(self);
        if let Err(error) =
            self.call_as(leader, &root, "auth/user/delete", json!({ "name": "app" }))
        {
            assert!(error.contains("not found"), "{error}");
        }
        token
    }

    /// Returns the error of the first serializable read that a member answers, unless it is served.
    fn local_read_error(&self, member: usize, token: &str) -> Option<String> {
        let range = json!({ "key": base64("key"), "serializable": true });
        wait_for("the member answers", || {
            let error = self.call_with(member, "kv/range", &[("token", token)], &range).err();
            (error.as_deref() != Some("")).then_some(error)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_accepts_a_token_and_none_serves_without_one() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    cluster.put(2, "key", "value");
    cluster.kill(2);
    cluster.enable("app");
    let token = cluster.login(0, "app");
    // First the member has missed the change, and then it has lost its data.
    for is_wiped in [false, true] {
        if is_wiped {
            cluster.kill(2);
            fs::remove_dir_all(cluster.data(2)).unwrap();
        }
        let booted = Instant::now();
        cluster.boot(2);
        // The requests must arrive before the member catches up, so `wait_for` polls too slowly.
        let client = loop {
            match Client::connect(cluster.clients[2]).await {
                Ok(client) => break client,
                Err(_) => assert!(cluster.process(2).is_running()),
            }
            sleep(Duration::from_millis(1));
        };
        let watch =
            async { client.watch(watch_of("key", "", 1)).await?.next::<WatchResponse>().await };
        let range = json!({ "key": base64("key"), "serializable": true });
        let (watched, read) =
            tokio::join!(watch, async { cluster.call_as(2, "", "kv/range", range) });
        // On a slow machine, a member with data may conclude that it is cut off.
        if is_wiped || booted.elapsed() < Duration::from_secs(3) {
            assert_eq!(read, Err(ANONYMOUS.to_owned()));
            assert!(!watched.is_ok_and(|first| !first.unwrap().cancel_reason.ends_with(ANONYMOUS)));
        }
        cluster.wait_healthy(2);
        assert_eq!(cluster.get_as(2, &token, "key"), Ok(json!(base64("value"))));
    }

    let leader = (0..3).find(|member| cluster.is_leader(*member));
    let killed = leader.unwrap_or(0);
    cluster.kill(killed);
    for member in (0..3).filter(|member| *member != killed) {
        cluster.call_as(member, &token, "kv/put", json!({ "key": base64("key") })).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_ends_when_its_permission_is_revoked() {
    let cluster = Cluster::start(ChainFire, 1, "");
    cluster.enable("app");
    let mut client = cluster.client(0).await;
    client.token = Some(cluster.login(0, "app"));
    let mut watch = client.watch(watch_of("key", "", 1)).await.unwrap();
    while watch.next::<WatchResponse>().await.unwrap().unwrap().events.is_empty() {}

    let root = cluster.login(0, "root");
    cluster.call_as(0, &root, "auth/role/delete", json!({ "role": "role" })).unwrap();
    let next = tokio::time::timeout(TIMEOUT, watch.next::<WatchResponse>()).await.unwrap();
    assert_eq!(next, Err(Failure::Refused(DENIED.to_owned())));
    let mut watch = client.watch(watch_of("key", "", 1)).await.unwrap();
    let reason = watch.next::<WatchResponse>().await.unwrap().unwrap().cancel_reason;
    assert_eq!(reason, format!("rpc error: code = PermissionDenied desc = {DENIED}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_and_keep_alive_streams_end_when_their_user_is_deleted() {
    let cluster = Cluster::start(ChainFire, 1, "");
    let mut client = cluster.client(0).await;
    // More than the buffers of a stream hold.
    for key in ["a", "b", "c", "d"] {
        client.put(key, &"x".repeat(1 << 20)).await.unwrap();
    }
    cluster.enable("app");
    let root = cluster.login(0, "root");
    cluster.call_as(0, &root, "auth/user/grant", json!({ "user": "app", "role": "root" })).unwrap();
    client.token = Some(cluster.login(0, "app"));
    let renewal = LeaseKeepAliveRequest { id: 1 };
    let mut renewals = client.stream("Lease/LeaseKeepAlive", &renewal).await.unwrap();
    renewals.next::<()>().await.unwrap().unwrap();
    let mut snapshot = client.stream("Maintenance/Snapshot", &()).await.unwrap();
    let mut chunk = snapshot.next::<SnapshotResponse>().await;

    cluster.call_as(0, &root, "auth/user/delete", json!({ "name": "app" })).unwrap();
    while let Ok(Some(_)) = chunk {
        chunk = snapshot.next().await;
    }
    assert_eq!(chunk, Err(Failure::Refused(INVALID.to_owned())));
    renewals.send(&renewal);
    assert_eq!(renewals.next::<()>().await, Err(Failure::Refused(INVALID.to_owned())));
}

/// Repeats a scenario until its first read after a revocation is refused. A slow machine can make
/// the member give up on its peers and serve it. The scenario then returns the member's log.
fn until_refused(scenario: fn() -> Result<(), String>) {
    for _ in 0..5 {
        let Err(log) = scenario() else { return };
        assert!(log.contains(UNANSWERED), "served although the peers have answered: {log}");
    }
    panic!("the deleted user is always served");
}

#[test]
fn follower_whose_disk_hangs_refuses_a_deleted_user_and_can_be_diagnosed() {
    until_refused(|| {
        let Some((mut cluster, mut disk)) = Cluster::start_with_disk(0) else { return Ok(()) };
        cluster.enable("app");
        let root = cluster.login(0, "root");
        let token = cluster.delete_app([0, 2], |_| disk.hang());
        let error = cluster.local_read_error(2, &token).ok_or_else(|| cluster.log(2))?;
        assert!(error.contains(BEHIND), "{error}");

        let call = |path: &str| cluster.call_with(2, path, &[("token", &root)], &json!({}));
        for path in ["maintenance/status", "maintenance/alarm", "cluster/member/list"] {
            call(path).unwrap();
            assert_eq!(cluster.call(2, path, &json!({})), Err(ANONYMOUS.to_owned()));
        }
        std::thread::scope(|scope| {
            for path in ["lease/leases", "auth/user/list", "maintenance/hash"] {
                scope.spawn(move || assert!(call(path).unwrap_err().contains(BEHIND), "{path}"));
            }
        });
        drop(disk);
        wait_for("the member catches up", || {
            cluster.local_read_error(2, &token).unwrap() == INVALID
        });
        Ok(())
    });
}

#[test]
fn follower_serves_while_its_peers_are_silent_and_then_learns_of_a_deleted_user() {
    let Some((mut cluster, mut disk)) = Cluster::start_with_disk(0) else { return };
    cluster.enable("app");
    let token = cluster.delete_app([0, 2], |_| disk.hang());
    let peers = [0, 1]
        .map(|member| Pid::from_raw(cluster.process(member).pid().try_into().unwrap()).unwrap());
    for peer in peers {
        kill_process(peer, Signal::STOP).unwrap();
        waitpid(Some(peer), WaitOptions::UNTRACED).unwrap();
    }
    (0..3).for_each(|_| assert_eq!(cluster.local_read_error(2, &token), None));
    wait_for("the member logs it", || cluster.log(2).contains(UNANSWERED));
    for peer in peers {
        kill_process(peer, Signal::CONT).unwrap();
    }
    wait_for("the member refuses", || {
        cluster.local_read_error(2, &token).is_some_and(|error| error.contains(BEHIND))
    });
}

#[test]
fn restarted_members_refuse_a_deleted_user() {
    until_refused(|| {
        let mut cluster = Cluster::start(ChainFire, 3, "");
        let [leader, other, stale] = cluster.roles();
        cluster.enable("app");
        let token = cluster.delete_app([leader, stale], |cluster| cluster.kill(stale));
        [leader, other].into_iter().for_each(|member| cluster.kill(member));
        // The first has no quorum, and the second has missed the deletion.
        cluster.boot(leader);
        cluster.local_read_error(leader, &token).unwrap();
        cluster.boot(stale);
        cluster.local_read_error(stale, &token).map(drop).ok_or_else(|| cluster.log(stale))
    });
}

#[test]
fn destructive_request_leaves_one_line_with_its_user_and_client() {
    let cluster = Cluster::start(ChainFire, 1, "");
    cluster.enable("app");
    let (root, all) =
        (cluster.login(0, "root"), json!({ "key": base64("a"), "range_end": "AA==" }));
    let requests = [
        ("kv/deleterange", all.clone(), "DeleteRange from a"),
        (
            "kv/txn",
            json!({ "success": [{ "request_delete_range": all }] }),
            "Txn with DeleteRange from a",
        ),
        ("kv/compaction", json!({ "revision": 2 }), "Compact 2"),
        ("cluster/member/remove", json!({ "ID": 255 }), "MemberRemove ff"),
        (
            "auth/user/changepw",
            json!({ "name": "app", "password": PASSWORD }),
            "UserChangePassword app",
        ),
        ("auth/user/delete", json!({ "name": "app" }), "UserDelete app"),
        ("auth/disable", json!({}), "AuthDisable"),
    ];
    cluster.call_as(0, &root, "kv/deleterange", json!({ "key": base64("key") })).unwrap();
    for (count, (path, request, command)) in (1..).zip(requests) {
        let result = cluster.call_with(0, path, &[("token", &root)], &request);
        let (log, outcome) = (cluster.log(0), result.err().unwrap_or("ok".to_owned()));
        let lines = Vec::from_iter(log.lines().filter(|it| it.contains("\"root\" client=127.")));
        assert_eq!(lines.len(), count, "{path}");
        assert!(lines[count - 1].contains(&format!("command={command:?}")), "{path}");
        assert!(lines[count - 1].ends_with(&format!("outcome={outcome:?}")), "{path}");
        assert!([PASSWORD, &root, "$2b$"].iter().all(|secret| !log.contains(secret)));
    }
}

#[test]
fn users_survive_a_restart_a_backup_and_a_salvage_and_tokens_expire() {
    let mut cluster = Cluster::start(ChainFire, 1, "");
    cluster.enable("app");
    let backup =
        http::post("/v3/maintenance/snapshot", "{}").header("token", &cluster.login(0, "root"));
    assert_eq!(cluster.send(0, &backup).0, 200);
    let token = cluster.login(0, "app");
    cluster.kill(0);
    for secret in [PASSWORD, &token] {
        let found = Command::new("grep").args(["-rqFe", secret]).arg(cluster.dir.path()).status();
        assert_eq!(found.unwrap().code(), Some(1), "a file contains {secret}");
    }
    let backup = cluster.dir.path().join("backup.db");
    run(&mut salvage(&backup, &[cluster.data(0)]));
    cluster.boot_all();
    assert_eq!(cluster.get_as(0, &token, "key"), Ok(json!(base64("value"))));

    let restored = Cluster::restored(&backup, 1, "auth_token_seconds = 1");
    assert_eq!(restored.get_as(0, "", "key"), Err(ANONYMOUS.to_owned()));
    let token = restored.login(0, "app");
    sleep(Duration::from_millis(1100));
    assert_eq!(restored.get_as(0, &token, "key"), Err(INVALID.to_owned()));
}

#[test]
fn a_member_without_a_quorum_does_not_back_up_its_users() {
    let mut cluster = Cluster::start(ChainFire, 2, "");
    cluster.enable("app");
    let backup =
        http::post("/v3/maintenance/snapshot", "{}").header("token", &cluster.login(0, "root"));
    wait_for("a backup", || cluster.send(0, &backup).1.contains("blob"));
    cluster.kill(1);
    let (_, body) = cluster.send(0, &backup);
    assert!(body.contains("without a quorum") && !body.contains("blob"), "{body}");
}

#[test]
fn a_cluster_that_was_formed_without_a_member_enables_authentication() {
    let mut cluster = Cluster::prepare(ChainFire, 3, "");
    (0..2).for_each(|member| cluster.boot_with_majority(member));
    cluster.enable("app");
    cluster.boot(2);
    cluster.wait_healthy(2);
    assert_eq!(cluster.get_as(2, "", "key"), Err(ANONYMOUS.to_owned()));
}

#[test]
fn common_name_of_a_client_certificate_is_the_user() {
    if !has_etcd() {
        return;
    }
    let mut cluster = Cluster::start(ChainFire, 1, "");
    // The name in every certificate of the test authority.
    cluster.enable("a node");
    cluster.kill(0);
    let [cert, key, ca] = Authority::new().write_files("127.0.0.1", cluster.dir.path());
    cluster.settings = format!("client_tls = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}");
    cluster.boot(0);
    let expect = |arguments: &[&str], text: &str| {
        let mut etcdctl = etcdctl(format!("https://{}", cluster.clients[0]), "");
        etcdctl.arg("--cert").arg(&cert).arg("--key").arg(&key).arg("--cacert").arg(&ca);
        etcdctl.args(arguments);
        wait_for(text, || format!("{:?}", etcdctl.output().unwrap()).contains(text));
    };
    expect(&["put", "key", "new"], "OK");
    expect(&["get", "other"], DENIED);
    expect(&["--user=root", "--password", PASSWORD, "auth", "disable"], "Authentication Disabled");
    expect(&["auth", "enable"], "Authentication Enabled");
}
