//! `DiskStorage` under compaction, kill -9 and a full disk.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::process::Command;
use std::{env, fs};

use ranges::storage::{DiskStorage, Snapshot, Storage, check};
use test_support::disks::{Disk, Format};
use test_support::process::{Process, run};
use test_support::settings::Rng;
use test_support::wait::wait_for;
use test_support::{own_arguments, ran_in_own_process, temp_dir};

const CACHE_BYTES: u64 = 1 << 20;

/// The key of the number of batches that were written.
const COUNT: &[u8] = &[0];

/// Returns 16 scattered changes of rows with 1 KiB, and the new count.
fn batch(number: u64) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let row = |serial: u64| {
        let key = [&[1][..], &(serial * 7919 % 12_007).to_be_bytes()].concat();
        // The values must not compress.
        let mut rng = Rng::new(serial);
        (
            key,
            (!serial.is_multiple_of(5))
                .then(|| (0..128).flat_map(|_| rng.next_u64().to_le_bytes()).collect()),
        )
    };
    let count = (COUNT.to_vec(), Some((number + 1).to_be_bytes().to_vec()));
    (number * 16..(number + 1) * 16).map(row).chain([count]).collect()
}

fn count(snapshot: &dyn Snapshot) -> u64 {
    snapshot.get(COUNT).unwrap().map_or(0, |it| u64::from_be_bytes(it.try_into().unwrap()))
}

/// Asserts that a snapshot has exactly a prefix of the batches, and returns its length.
fn verify(snapshot: &dyn Snapshot) -> u64 {
    let count = count(snapshot);
    let mut model = BTreeMap::new();
    model.extend((0..count).flat_map(batch));
    for (key, value) in &model {
        assert!(snapshot.get(key).unwrap() == *value, "{key:?} differs after {count} batches");
    }
    let pairs = model.into_iter().filter_map(|(key, value)| Some((key, value?)));
    assert!(snapshot.range(&[0], &[2]).map(Result::unwrap).eq(pairs), "after {count} batches");
    count
}

#[test]
fn the_disk_passes_the_suite_and_leaks_no_thread_or_descriptor() {
    if ran_in_own_process() {
        return;
    }
    let used = || ["/proc/self/task", "/proc/self/fd"].map(|it| fs::read_dir(it).unwrap().count());
    let (dir, before) = (temp_dir(), used());
    check(|| DiskStorage::open(&dir, CACHE_BYTES)).unwrap();
    wait_for("the release of threads and descriptors", || used() == before);
}

#[test]
fn space_returns_after_deletions_and_the_last_snapshot() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, CACHE_BYTES).unwrap();
    (0..700).for_each(|number| storage.write(batch(number)).unwrap());
    let old = storage.snapshot().unwrap();
    (700..1400).for_each(|number| storage.write(batch(number)).unwrap());
    assert_eq!(verify(&*storage.snapshot().unwrap()), 1400);
    storage.delete_range(&[0], &[2]).unwrap();
    storage.sync().unwrap();
    assert_eq!(verify(&*old), 700);
    assert!(storage.disk_bytes().unwrap() > 8 << 20);
    drop(old);
    wait_for("the files to shrink", || storage.disk_bytes().unwrap() < 2 << 20);
    assert_eq!(verify(&*storage.snapshot().unwrap()), 0);
}

#[test]
fn kill_9_leaves_a_prefix_with_all_synced_batches() {
    const WRITER_DIR: &str = "STORAGE_WRITER_DIR";
    if let Some(dir) = env::var_os(WRITER_DIR) {
        let storage = DiskStorage::open(dir, CACHE_BYTES).unwrap();
        let first = count(&*storage.snapshot().unwrap());
        for number in first..u64::MAX {
            storage.write(batch(number)).unwrap();
            if (number - first) % 40 == 39 {
                storage.sync().unwrap();
                println!("synced {};", number + 1);
            }
        }
    }
    let dir = temp_dir();
    let data = dir.path().join("data");
    let mut recovered = 0;
    for round in 1..=4 {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(own_arguments()).env(WRITER_DIR, &data);
        let mut writer = Process::spawn(command, &dir.path().join(format!("{round}.log")));
        writer.wait_for_output(&format!("synced {};", recovered + 40 * round));
        let refusal = DiskStorage::open(&data, CACHE_BYTES).unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::ResourceBusy);
        writer.kill();
        let synced = recovered + 40 * writer.output().matches(';').count() as u64;
        recovered = verify(&*DiskStorage::open(&data, CACHE_BYTES).unwrap().snapshot().unwrap());
        assert!(recovered >= synced, "{recovered} of {synced} synced batches are left");
    }
}

#[test]
fn a_full_disk_fails_writes_until_the_database_is_reopened() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 32 << 20) else { return };
    let storage = DiskStorage::open(disk.path().join("data"), CACHE_BYTES).unwrap();
    (0..100).for_each(|number| storage.write(batch(number)).unwrap());
    storage.sync().unwrap();
    disk.fill();
    let error = (100..10_000).try_for_each(|number| storage.write(batch(number))).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    assert_eq!(storage.sync().unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(storage.needs_reopen());
    let written = verify(&*storage.snapshot().unwrap());

    // Reopening needs no space.
    storage.reopen().unwrap();
    assert!(!storage.needs_reopen());
    let kept = verify(&*storage.snapshot().unwrap());
    assert!((100..=written).contains(&kept), "{kept} of {written} batches are left");
    disk.empty();
    (kept..kept + 100).for_each(|number| storage.write(batch(number)).unwrap());
    storage.sync().unwrap();
    storage.reopen().unwrap();
    assert_eq!(verify(&*storage.snapshot().unwrap()), kept + 100);
}

#[test]
fn a_migration_without_space_is_refused_and_changes_nothing() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 32 << 20) else { return };
    let (fixture, data) = (
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/database-0.1.3"),
        disk.path().join("data"),
    );
    run(Command::new("cp").arg("-r").arg(fixture).arg(&data));
    disk.fill();
    let error = DiskStorage::open(&data, CACHE_BYTES).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert!(error.to_string().contains("needs up to 1081 bytes of free space"), "{error}");
    run(Command::new("diff").arg("-r").arg(fixture).arg(&data));
    disk.empty();
    let snapshot = DiskStorage::open(&data, CACHE_BYTES).unwrap().snapshot().unwrap();
    assert_eq!(snapshot.get(&[1]).unwrap(), Some(vec![11]));
}
