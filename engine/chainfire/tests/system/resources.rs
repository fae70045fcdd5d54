//! Full disks, the quota, the limit of the cgroup and the largest data.

use std::fs;
use std::process::Command;

use serde_json::json;
use test_support::wait::wait_for;

use crate::support::client::Failure;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM, base64};

/// Starts a cluster whose member 0 has a private tmpfs of 280 MiB, or skips the test. Also returns
/// the path of a file there that takes up `filler_bytes`.
pub(super) fn start_on_tmpfs(size: usize, filler_bytes: u64) -> Option<(Cluster, String)> {
    let mut cluster = Cluster::prepare(ChainFire, size, "snapshot_log_bytes = 10000000000");
    let data = cluster.data(0);
    fs::create_dir(&data).unwrap();
    let fill = format!("fallocate -l {filler_bytes} \"$0/filler\"");
    let script = format!("mount -t tmpfs -o size=280m tmpfs \"$0\" && {fill} && exec \"$@\"");
    let launcher = |program| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", &script]).arg(&data).arg(program);
        command
    };
    if !launcher("true").status().is_ok_and(|status| status.success()) {
        test_support::skip("cannot mount a tmpfs in a user namespace");
        return None;
    }
    (1..size).for_each(|member| cluster.boot(member));
    cluster.boot_with(0, launcher(PROGRAM));
    cluster.wait_settled();
    let filler = format!("/proc/{}/root{}/filler", cluster.process(0).pid(), data.display());
    Some((cluster, filler))
}

#[test]
fn with_a_full_disk_the_put_in_flight_fails_and_a_backup_works() {
    let Some((cluster, filler)) = start_on_tmpfs(1, 4096) else { return };
    cluster.put(0, "kept", "value");
    let mut filler = fs::File::create(filler).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(cluster.client(0));
    let value = "x".repeat(1 << 20);
    // Compaction keeps the store small while the WAL fills up.
    let failure = loop {
        match runtime.block_on(client.put("key", &value)) {
            Ok(revision) => {
                drop(cluster.call(0, "kv/compaction", &json!({ "revision": revision })))
            }
            Err(failure) => break failure,
        }
    };
    println!("{failure:?}");
    assert_ne!(failure, Failure::Broken);
    cluster.wait_log(0, "WAL has no space");

    let restored = Cluster::restored(&cluster.save_backup(), 1, "");
    restored.assert_value(0, "kept", "value");
    restored.assert_value(0, "key", &value);
    // The export has ended, so the member can take another.
    cluster.snapshot(0);
}

#[test]
fn the_limit_of_the_cgroup_is_logged() {
    // In a mount namespace, files stand in for those of both cgroup versions.
    let script = "mount -t tmpfs tmpfs /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && \
                  echo 1048576 | tee memory.max > memory/memory.limit_in_bytes && \
                  exec \"$0\" \"$@\"";
    let limited = |program| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, program]);
        command
    };
    if !limited("true").output().is_ok_and(|output| output.status.success()) {
        return test_support::skip("cannot mount a file system");
    }
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    cluster.boot_with(0, limited(PROGRAM));
    cluster.wait_log(0, "above 90% of the cgroup's limit");
}

#[test]
fn the_quota_is_logged_before_and_when_it_is_exceeded() {
    let cluster = Cluster::start(ChainFire, 1, "quota_bytes = 100000");
    cluster.put(0, "a", &"x".repeat(94_000));
    cluster.wait_log(0, "above 90% of its quota");
    cluster.put(0, "b", &"x".repeat(10_000));
    cluster.wait_log(0, "exceeds its quota");
    let put = json!({ "request_put": { "key": base64("c") } });
    let nested = json!({ "failure": [{ "request_txn": { "success": [put] } }] });
    assert!(cluster.call(0, "kv/txn", &nested).unwrap_err().contains("space exceeded"));
    let deleted = cluster.call(0, "kv/deleterange", &json!({ "key": base64("a") })).unwrap();
    let compaction = json!({ "revision": deleted["header"]["revision"] });
    cluster.call(0, "kv/compaction", &compaction).unwrap();
    wait_for("puts are accepted again", || cluster.try_put(0, "c", "1").is_ok());
}

#[test]
fn the_largest_key_value_and_lease_survive_a_backup() {
    let cluster = Cluster::start(ChainFire, 1, "");
    let lease = json!({ "ID": i64::MAX.to_string(), "TTL": "9000000000" });
    cluster.call(0, "lease/grant", &lease).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let connect = |to: &Cluster| runtime.block_on(to.client(0));
    let client = connect(&cluster);
    let pairs = [(1, 0), (0, 1)].map(|(in_key, in_value)| {
        let pair = |bytes: usize| ("k".repeat(1 + in_key * bytes), "v".repeat(in_value * bytes));
        let put =
            |(key, value): &(String, String)| runtime.block_on(client.put(key, value)).is_ok();
        assert!(!put(&pair(2 << 20)));
        (1..64).step_by(4).map(|less| pair((2 << 20) - less)).find(put).unwrap()
    });
    let restored = Cluster::restored(&cluster.save_backup(), 1, "");
    for (key, value) in pairs {
        assert!(runtime.block_on(connect(&restored).get(&key)).unwrap().unwrap().value == value);
    }
    let found = restored.call(0, "lease/timetolive", &json!({ "ID": lease["ID"] })).unwrap();
    assert_eq!(found["grantedTTL"], lease["TTL"]);
}
