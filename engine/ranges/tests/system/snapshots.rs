//! The life of a snapshot. `processes/bank.rs` takes them under load.

use std::time::Duration;

use ranges::kv::{Command, Get, KeyValue, Mismatch};
use ranges::{Config, Error, Failure, Snapshot, TestCluster};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::transactions::{number, put, start};

const LONG: Duration = Duration::from_secs(600);
const HOUR: Duration = Duration::from_secs(3600);

fn numbers(snapshot: &Snapshot<KeyValue>) -> Result<Vec<u64>, Error<Mismatch>> {
    snapshot.scan_all(.., Get).into_iter().map(|item| Ok(number(item?.1))).collect()
}

#[test]
fn a_snapshot_outlasts_writes_splits_and_the_loss_of_a_node() {
    let (_dir, mut cluster) = start(3);
    let client = cluster.client(1);
    client.write_many([("a", put(1)), ("n", put(2)), ("z", put(3))]).wait().unwrap();
    let snapshot = client.snapshot(LONG).wait().unwrap();
    client.write_many([("a", put(4)), ("b", put(5)), ("z", Command::Delete)]).wait().unwrap();
    cluster.split_at("p").unwrap();
    cluster.kill(2);
    client.delete_keys(..).wait().unwrap();

    assert_eq!(numbers(&snapshot), Ok(vec![1, 2, 3]));
    let reversed = snapshot.scan_all("b".., Get).reverse().into_iter();
    assert_eq!(Vec::from_iter(reversed.map(|item| item.unwrap().0)), [b"z", b"n"]);
    let values = snapshot.read_many(["z", "b", "a"].map(|key| (key, Get))).wait().unwrap();
    assert_eq!(Vec::from_iter(values.into_iter().map(number)), [3, 0, 1]);
    assert_eq!(snapshot.read("n", Get).wait().map(number), Ok(2));
    assert_eq!(numbers(&client.snapshot(LONG).wait().unwrap()), Ok(Vec::new()));
}

#[test]
fn a_snapshot_fails_clearly_after_its_life() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let snapshot = client.snapshot(Duration::from_millis(50)).wait().unwrap();
    let error = wait_for("the snapshot expires", || numbers(&snapshot).err());
    assert!(matches!(error, Error::Failed(Failure::SnapshotExpired(_))), "{error}");
    assert!(error.to_string().contains("50 ms") && !error.may_have_been_applied(), "{error}");

    let error = client.snapshot(Duration::MAX).wait().unwrap_err();
    assert!(error.to_string().contains("use a backup"), "{error}");
}

#[test]
fn the_129th_snapshot_is_refused_at_once() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let mut kept = Vec::from_iter((0..128).map(|_| client.snapshot(HOUR).wait().unwrap()));
    let error = client.snapshot(HOUR).wait().unwrap_err();
    assert!(matches!(error, Error::Failed(Failure::TooLarge(_))), "{error}");
    assert!(error.to_string().contains("128 snapshots"), "{error}");
    assert_eq!(numbers(&kept[0]), Ok(Vec::new()));
    kept.pop();
    let next = wait_for("a snapshot fits", || client.snapshot(HOUR).wait());
    assert_eq!(numbers(&next), Ok(Vec::new()));
}

#[test]
fn the_oldest_snapshot_expires_once_all_keep_too_many_memtables() {
    let (dir, adjust) = (temp_dir(), |config: &mut Config| config.cache_bytes = 256 << 20);
    let cluster = TestCluster::with_config(dir.path(), 1, KeyValue, adjust).unwrap();
    let (client, value) = (cluster.client(1), vec![7; 1 << 20]);
    // Each keeps the memtable of the writes that follow it.
    let kept = Vec::from_iter((0..24).map(|round: u8| {
        let snapshot = client.snapshot(HOUR).wait().unwrap();
        (0..4).for_each(|key| drop(client.put([round, key], value.clone()).wait().unwrap()));
        snapshot
    }));
    let error = wait_for("the oldest expires", || kept[0].read("a", Get).wait().err());
    assert!(matches!(error, Error::Failed(Failure::SnapshotExpired(_))), "{error}");
    assert!(error.to_string().contains("64 MiB of memory"), "{error}");
    assert_eq!(kept[20].read([19, 0], Get).wait(), Ok(Some(value.into())));
    assert_eq!(kept[20].read([20, 0], Get).wait(), Ok(None));
}
