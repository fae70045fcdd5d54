//! Probes, metrics, logs and errors name what is wrong.

use std::fs;

use serde_json::json;
use test_support::wait::wait_for;

use super::resources::start_on_tmpfs;
use crate::support::client::Failure;
use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

#[test]
fn wiped_member_is_not_ready_and_lost_redundancy_is_reported() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let [leader, other, wiped] = cluster.roles();
    cluster.put(leader, "key", "value");
    cluster.kill(wiped);
    cluster.wait_metric(leader, "chainfire_voters_healthy", 2);
    let unreachable =
        format!("2 of 3 voters are healthy, and a quorum is 2; node {} is unreachable", wiped + 1);
    wait_for("the probe names it", || {
        cluster.page(leader, "/readyz?verbose").1.contains(&unreachable)
    });
    cluster.wait_log(leader, &format!("redundancy is reduced: {unreachable}"));

    cluster.kill(other);
    cluster.wait_metric(leader, "etcd_server_has_leader", 0);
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
    // The filler leaves room for two segments.
    let Some((cluster, filler)) = start_on_tmpfs(size, 140 << 20) else { return };
    cluster.make_leader(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (client, value) = (runtime.block_on(cluster.client(0)), "x".repeat(1 << 20));
    runtime.spawn(async move { while client.put("key", &value).await != Err(Failure::Broken) {} });

    cluster.wait_log(0, "WAL has no space");
    drop(runtime);
    cluster.wait_metric(0, "chainfire_wal_full", 1);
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
    fs::remove_file(filler).unwrap();
    cluster.put(0, "small", "2");
    cluster.wait_healthy(0);
}
