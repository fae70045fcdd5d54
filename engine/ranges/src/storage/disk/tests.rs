use std::fs;
use std::io::ErrorKind;
use std::sync::atomic::Ordering::SeqCst;

use lsm_tree::AbstractTree;
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::*;

fn put(key: u8, value: u8) -> Change {
    (vec![key], Some(vec![value]))
}

fn values(snapshot: &dyn Snapshot) -> Vec<u8> {
    snapshot.range(&[0], &[255]).map(|pair| pair.unwrap().1[0]).collect()
}

#[test]
fn compaction_keeps_old_snapshots_and_revives_no_key() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![put(1, 10), put(2, 20)]).unwrap();
    let old = storage.snapshot().unwrap();
    for value in 11..=16 {
        storage.write(vec![put(1, value), (vec![2], None)]).unwrap();
        storage.sync().unwrap();
    }
    let tree = storage.database().unwrap().tree().clone();
    wait_for("the compaction of level 0", || tree.level_segment_count(0) == Some(0));
    assert_eq!(values(&*old), [10, 20]);
    assert_eq!(values(&*storage.snapshot().unwrap()), [16]);
    drop(old);
    wait_for("the removal of old versions and tombstones", || tree.approximate_len() == 1);
    assert_eq!(values(&*storage.snapshot().unwrap()), [16]);
}

#[test]
fn a_snapshot_keeps_the_directory_locked() {
    let dir = temp_dir();
    let snapshot = DiskStorage::open(&dir, 0).unwrap().snapshot().unwrap();
    assert_eq!(DiskStorage::open(&dir, 0).unwrap_err().kind(), ErrorKind::ResourceBusy);
    drop(snapshot);
    DiskStorage::open(&dir, 0).unwrap();
}

#[test]
fn an_interrupted_creation_is_repeated() {
    let dir = temp_dir();
    fs::create_dir(dir.path().join("tree.new")).unwrap();
    fs::write(dir.path().join("tree.new/manifest"), "").unwrap();
    assert_eq!(DiskStorage::open(&dir, 0).unwrap().disk_bytes().unwrap(), 0);
    // The magic, the format version, two types and the number of levels.
    assert_eq!(fs::read(dir.path().join("tree/manifest")).unwrap(), b"LSM\x02\0\0\x10");
}

#[test]
fn a_missing_file_fails_reopening_until_it_is_back() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![put(1, 10)]).unwrap();
    storage.sync().unwrap();
    let segment = directory::segment_files(dir.path()).unwrap().remove(0).1;
    let aside = dir.path().join("aside");
    for file in [dir.path().join("tree/manifest"), dir.path().join("tree/levels"), segment] {
        fs::rename(&file, &aside).unwrap();
        let error = storage.reopen().unwrap_err().to_string();
        assert!(storage.needs_reopen());
        assert_eq!(storage.sync().unwrap_err().to_string(), error);
        fs::rename(&aside, &file).unwrap();
        storage.reopen().unwrap();
        assert_eq!(values(&*storage.snapshot().unwrap()), [10]);
    }
}

#[test]
fn an_invalid_key_fails_its_whole_batch() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    for key in [vec![], vec![1; 1 << 16]] {
        let error = storage.write(vec![put(1, 10), (key.clone(), None)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        storage.write(vec![put(2, 20)]).unwrap();
        let snapshot = storage.snapshot().unwrap();
        assert_eq!(values(&*snapshot), [20]);
        assert_eq!(snapshot.get(&key).unwrap(), None);
        assert_eq!(snapshot.range(&key, &[3]).count(), 1);
    }
}

#[test]
fn a_failed_compaction_deletes_only_its_output() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    let files = || directory::segment_files(dir.path()).unwrap();
    let flush = |key| storage.write(vec![put(key, key)]).and_then(|()| storage.sync()).unwrap();
    flush(1);
    let first = files().remove(0).1;
    let contents = fs::read(&first).unwrap();
    fs::write(&first, "").unwrap();
    (2..=6).for_each(flush);
    let next_id = Arc::clone(&storage.database().unwrap().tree().segment_id_counter);
    wait_for("a compaction to begin", || next_id.load(SeqCst) > 6);
    drop(storage);
    assert_eq!(files().len(), 6);
    fs::write(&first, contents).unwrap();
    let snapshot = DiskStorage::open(&dir, 0).unwrap().snapshot().unwrap();
    assert_eq!(values(&*snapshot), [1, 2, 3, 4, 5, 6]);
}
