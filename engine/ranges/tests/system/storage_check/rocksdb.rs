//! `RocksStorage` under the suite, corruption, a full disk and a lack of descriptors.
//! `.ci/rocksdb` runs these tests.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, iter, process};

use ranges::storage::{RocksStorage, Storage, check};
use test_support::descriptors::Exhausted;
use test_support::disks::{Disk, Format};
use test_support::wait::wait_for;
use test_support::{ran_in_own_process, temp_dir};

const CACHE_BYTES: u64 = 1 << 20;

fn open(dir: impl AsRef<Path>) -> io::Result<RocksStorage> {
    RocksStorage::open(dir, CACHE_BYTES)
}

/// Returns 1 KiB that cannot be compressed.
fn value(row: u64) -> Vec<u8> {
    let next = |word: &u64| Some(word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    iter::successors(Some(row), next).take(128).flat_map(u64::to_le_bytes).collect()
}

fn write(storage: &RocksStorage, mut rows: Range<u64>) -> io::Result<()> {
    rows.try_for_each(|row| storage.write(vec![(row.to_be_bytes().to_vec(), Some(value(row)))]))
}

/// Asserts that the database has exactly a prefix of the rows, and returns its length.
fn count(storage: &RocksStorage) -> io::Result<u64> {
    let (snapshot, mut rows) = (storage.snapshot()?, 0u64);
    for pair in snapshot.range(&[0], &[1]) {
        assert!(pair? == (rows.to_be_bytes().to_vec(), value(rows)), "row {rows} differs");
        rows += 1;
    }
    Ok(rows)
}

/// Creates a database with 100 rows, and returns the path of its only table.
fn create(dir: &Path) -> PathBuf {
    let storage = open(dir).unwrap();
    write(&storage, 0..100).and_then(|()| storage.sync()).unwrap();
    let mut paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.extension().is_some_and(|it| it == "sst")).unwrap()
}

#[track_caller]
fn assert_fails<T>(result: io::Result<T>, kind: ErrorKind) {
    let error = result.err().expect("the call has succeeded");
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn it_passes_the_suite() {
    let dir = temp_dir();
    check(|| open(&dir)).unwrap();
}

#[test]
fn dropping_loses_only_unsynced_writes() {
    let dir = temp_dir();
    create(dir.path());
    write(&open(&dir).unwrap(), 100..110).unwrap();
    assert_eq!(count(&open(&dir).unwrap()).unwrap(), 100);
}

#[test]
fn a_snapshot_outlives_the_storage_and_keeps_the_directory_locked() {
    let dir = temp_dir();
    create(dir.path());
    let storage = open(&dir).unwrap();
    assert_fails(open(&dir), ErrorKind::ResourceBusy);
    let snapshot = storage.snapshot().unwrap();
    (0..3).for_each(|_| storage.reclaim_space().unwrap());
    drop(storage);
    assert_eq!(snapshot.get(&7u64.to_be_bytes()).unwrap(), Some(value(7)));
    assert_fails(open(&dir), ErrorKind::ResourceBusy);
    drop(snapshot);
    assert_eq!(count(&open(&dir).unwrap()).unwrap(), 100);
}

#[test]
fn bad_changes_and_empty_spans_leave_it_usable() {
    let dir = temp_dir();
    let storage = open(&dir).unwrap();
    assert_fails(storage.write(vec![(Vec::new(), None)]), ErrorKind::InvalidInput);
    storage.delete_range(&[1], &[0]).unwrap();
    write(&storage, 0..1).unwrap();
    assert!(!storage.needs_reopen());
}

#[test]
fn values_are_compressed_and_deleted_space_returns() {
    let dir = temp_dir();
    let storage = open(&dir).unwrap();
    storage.write(vec![(vec![1], Some(vec![7; 8 << 20]))]).unwrap();
    storage.sync().unwrap();
    assert!(storage.disk_bytes().unwrap() < 1 << 20);

    write(&storage, 0..8000).and_then(|()| storage.sync()).unwrap();
    assert!(storage.disk_bytes().unwrap() > 7 << 20);
    storage.delete_range(&100u64.to_be_bytes(), &[2]).unwrap();
    storage.reclaim_space().unwrap();
    wait_for("the files to shrink", || storage.disk_bytes().unwrap() < 1 << 20);
    assert_eq!(count(&storage).unwrap(), 100);
}

#[test]
fn a_flipped_bit_fails_reads_and_after_a_compaction_writes() {
    let dir = temp_dir();
    let table = create(dir.path());
    let mut bytes = fs::read(&table).unwrap();
    bytes[100] ^= 1;
    fs::write(&table, bytes).unwrap();

    let storage = open(&dir).unwrap();
    assert_fails(storage.snapshot().unwrap().get(&[0; 8]), ErrorKind::InvalidData);
    assert_fails(count(&storage), ErrorKind::InvalidData);
    storage.reclaim_space().unwrap();
    wait_for("writes to fail", || write(&storage, 0..1).is_err());
    assert_fails(storage.sync(), ErrorKind::InvalidData);
}

#[test]
fn a_missing_file_is_corruption_and_costs_no_other_file() {
    let (dir, aside) = (temp_dir(), temp_dir());
    let (table, aside) = (create(dir.path()), aside.path().join("file"));
    let current = dir.path().join("CURRENT");
    let manifest = dir.path().join(fs::read_to_string(&current).unwrap().trim());
    for path in [table, current, manifest] {
        fs::rename(&path, &aside).unwrap();
        assert_fails(open(&dir), ErrorKind::InvalidData);
        fs::rename(&aside, &path).unwrap();
    }
    assert_eq!(count(&open(&dir).unwrap()).unwrap(), 100);
}

#[test]
fn a_full_disk_fails_writes_until_the_database_is_reopened_with_space() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 32 << 20) else { return };
    let data = disk.path().join("data");
    create(&data);
    let storage = open(&data).unwrap();
    disk.fill();
    assert_fails(write(&storage, 100..100_000), ErrorKind::StorageFull);
    assert_fails(storage.sync(), ErrorKind::StorageFull);
    assert!(storage.needs_reopen());
    let written = count(&storage).unwrap();

    // Closing may free a few blocks.
    drop(storage);
    disk.empty();
    disk.fill();
    let storage = open(&data).unwrap();
    let kept = count(&storage).unwrap();
    assert!((100..=written).contains(&kept), "{kept} of {written} rows are left");
    assert_fails(write(&storage, kept..kept + 1), ErrorKind::StorageFull);
    assert!(storage.needs_reopen());
    storage.reopen().unwrap();

    disk.empty();
    storage.reopen().unwrap();
    assert!(!storage.needs_reopen());
    write(&storage, kept..kept + 1000).and_then(|()| storage.sync()).unwrap();
    storage.reopen().unwrap();
    assert_eq!(count(&storage).unwrap(), kept + 1000);
}

#[test]
fn a_lack_of_descriptors_is_not_corruption() {
    if ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    create(dir.path());
    let storage = open(&dir).unwrap();
    write(&storage, 100..110).unwrap();
    let exhausted = Exhausted::in_process(process::id());
    let mut errors = vec![storage.sync().unwrap_err()];
    assert!(storage.needs_reopen());
    drop(exhausted);
    // Each attempt gets one step further.
    for descriptors in 3.. {
        let _exhausted = Exhausted::above(process::id(), descriptors);
        let Err(error) = storage.reopen() else { break };
        errors.push(error);
    }
    for error in errors {
        assert!(error.to_string().contains("Too many open files"), "{error}");
        assert_ne!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
    assert_eq!(count(&storage).unwrap(), 100);
}
