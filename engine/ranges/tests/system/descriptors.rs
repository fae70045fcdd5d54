//! A program that uses up its file descriptors for a while.

use std::fs::File;
use std::time::Duration;
use std::{process, thread};

use ranges::TestCluster;
use ranges::kv::KeyValue;
use ranges::storage::{DiskStorage, Storage};
use test_support::descriptors::Exhausted;
use test_support::settings::Rng;
use test_support::wait::wait_for;
use test_support::{ran_in_own_process, temp_dir};

#[test]
fn a_cluster_resumes_with_every_acknowledged_write() {
    if ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let cluster = TestCluster::with_config(dir.path(), 3, KeyValue, |config| {
        config.cache_bytes = 1 << 20;
    })
    .unwrap();
    cluster.split_at("m").unwrap();
    let (client, mut written) = (cluster.client(1), 0_u32);
    let key = |number: u32| format!("{}{number}", ["a", "z"][number as usize % 2]);
    let value = |number: u32| number.to_be_bytes().repeat(8 << 10);
    let mut write = |timeout| {
        client.with_timeout(timeout).put(key(written), value(written)).wait().map(|_| written += 1)
    };
    // The memtables have 256 KiB, so these are flushed and compacted.
    (0..64).for_each(|_| write(Duration::from_secs(60)).unwrap());

    let exhausted = Exhausted::in_process(process::id());
    wait_for("the databases to stop", || write(Duration::from_secs(1)).is_err());
    // Meanwhile the nodes fail to reopen them.
    (0..3).for_each(|_| _ = write(Duration::from_secs(1)));
    drop(exhausted);

    (0..64).for_each(|_| wait_for("a write", || write(Duration::from_secs(5))));
    for number in 0..written {
        let found = wait_for("a read", || client.get(key(number)).wait());
        assert!(found == Some(value(number).into()), "write {number} is lost");
    }
    let is_ok = || cluster.admin(1).check().is_ok_and(|all| all.iter().all(|it| it.is_ok()));
    wait_for("equal replicas", is_ok);
}

#[test]
fn a_read_without_descriptors_fails_alone() {
    if ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![(vec![1], Some(vec![2]))]).and_then(|()| storage.sync()).unwrap();
    let exhausted = Exhausted::in_process(process::id());
    let error = storage.snapshot().unwrap().get(&[1]).unwrap_err();
    assert!(!storage.needs_reopen());
    assert!(error.to_string().contains("Too many open files"), "{error}");
    drop(exhausted);
    assert_eq!(storage.snapshot().unwrap().get(&[1]).unwrap(), Some(vec![2]));
    storage.write(vec![(vec![1], None)]).and_then(|()| storage.sync()).unwrap();
}

#[test]
fn compaction_waits_for_descriptors() {
    if ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    let limit = Exhausted::above(process::id(), 64);
    let mut files = Vec::from_iter(std::iter::from_fn(|| File::open("/dev/null").ok()));
    // These are enough for a flush, and not for a merge of six tables.
    files.truncate(files.len() - 4);
    let mut rng = Rng::new(1);
    for _ in 0..6 {
        let value = (0..10_000).map(|_| rng.next_u64() as u8).collect();
        storage.write(vec![(vec![1], Some(value))]).and_then(|()| storage.sync()).unwrap();
    }
    // Five failures for another reason would have stopped the database by then.
    thread::sleep(Duration::from_secs(9));
    storage.sync().unwrap();
    assert!(storage.disk_bytes().unwrap() > 60_000, "the compaction had enough descriptors");
    drop((files, limit));
    wait_for("the compaction", || storage.disk_bytes().unwrap() < 20_000);
}
