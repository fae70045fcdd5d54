//! Probes, metrics, logs and errors name what is wrong.

use std::fs;
use std::process::Command;

use serde_json::json;
use test_support::wait::wait_for;

use crate::support::client::Failure;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM};

#[test]
fn wiped_member_is_not_ready_and_lost_redundancy_is_reported() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let [leader, other, wiped] = cluster.roles();
    cluster.put(leader, "key", "value");
    cluster.kill(wiped);
    wait_for("the metric counts it", || {
        cluster.metric(leader, "chainfire_voters_healthy") == Some(2)
    });
    let unreachable =
        format!("2 of 3 voters are healthy, and a quorum is 2; node {} is unreachable", wiped + 1);
    wait_for("the probe names it", || {
        cluster.page(leader, "/readyz?verbose").1.contains(&unreachable)
    });
    cluster.wait_log(leader, &format!("redundancy is reduced: {unreachable}"));

    cluster.kill(other);
    wait_for("the leader steps down", || {
        cluster.metric(leader, "etcd_server_has_leader") == Some(0)
    });
    fs::remove_dir_all(cluster.data(wiped)).unwrap();
    cluster.boot(wiped);
    cluster.wait_log(leader, "quorum is lost");
    cluster.wait_log(leader, &format!("node {} is catching up and does not vote", wiped + 1));
    for member in [leader, wiped] {
        let (code, text) = cluster.page(member, "/readyz");
        assert!(code == 503 && text.contains("is catching up"), "{code} {text}");
        assert!(cluster.status(member)["errors"].to_string().contains("is unreachable"));
        assert_eq!(cluster.metric(member, "chainfire_member_healthy"), Some(0));
    }

    cluster.boot(other);
    wait_for("the wiped member is ready", || cluster.page(wiped, "/readyz").0 == 200);
    cluster.kill(leader);
    cluster.assert_value(wiped, "key", "value");
}

#[test]
fn full_disk_is_named_and_writes_resume_when_space_is_free() {
    fill_the_leaders_disk(1);
}

#[test]
fn leader_with_a_full_disk_hands_over() {
    fill_the_leaders_disk(3);
}

fn fill_the_leaders_disk(size: usize) {
    let mut cluster = Cluster::prepare(ChainFire, size, "snapshot_log_bytes = 10000000000");
    (1..size).for_each(|member| cluster.boot(member));
    let data = cluster.data(0);
    fs::create_dir(&data).unwrap();
    // A private file system with room for two segments.
    let script = "mount -t tmpfs -o size=280m tmpfs \"$0\" && fallocate -l 140m \"$0/filler\" \
                  && exec \"$@\"";
    let launcher = |program| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", script]).arg(&data).arg(program);
        command
    };
    if !launcher("true").status().is_ok_and(|status| status.success()) {
        return test_support::skip("cannot mount a tmpfs in a user namespace");
    }
    cluster.boot_with(0, launcher(PROGRAM));
    cluster.wait_settled();
    wait_for("the member leads", || {
        let target = json!({ "targetID": 1 });
        (0..size)
            .any(|member| cluster.call(member, "maintenance/transfer-leadership", &target).is_ok())
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (client, value) = (runtime.block_on(cluster.client(0)), "x".repeat(1 << 20));
    runtime.spawn(async move { while client.put("key", &value).await != Err(Failure::Broken) {} });

    cluster.wait_log(0, "WAL has no space");
    drop(runtime);
    wait_for("the metric is set", || cluster.metric(0, "chainfire_wal_full") == Some(1));
    let error = cluster.try_put(0, "small", "1").unwrap_err();
    assert!(
        error.contains("no space left on device") && error.contains("node 1 has a full disk"),
        "{error}"
    );
    println!("{error}");
    assert_eq!(cluster.page(0, "/readyz").0, 503);
    let alarms = cluster.call(0, "maintenance/alarm", &json!({})).unwrap();
    assert_eq!(alarms["alarms"][0]["alarm"], "NOSPACE");

    if size > 1 {
        wait_for("another member leads", || cluster.roles()[0] != 0);
        cluster.put(1, "small", "1");
    }
    let pid = cluster.process(0).pid();
    fs::remove_file(format!("/proc/{pid}/root{}/filler", data.display())).unwrap();
    cluster.put(0, "small", "2");
    cluster.wait_healthy(0);
}
