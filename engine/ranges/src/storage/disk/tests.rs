use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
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
    // The output is segment 8, which cannot be written through a dangling link.
    symlink("missing/file", dir.path().join("tree/segments/8")).unwrap();
    (1..=6).for_each(flush);
    let next_id = Arc::clone(&storage.database().unwrap().tree().segment_id_counter);
    wait_for("a compaction to begin", || next_id.load(SeqCst) > 7);
    drop(storage);
    assert_eq!(files().len(), 6);
    let snapshot = DiskStorage::open(&dir, 0).unwrap().snapshot().unwrap();
    assert_eq!(values(&*snapshot), [1, 2, 3, 4, 5, 6]);
}

/// Returns a database with one segment, in which a bit of the first `pattern` is flipped.
fn corrupted(dir: &Path, pattern: &[u8]) -> DiskStorage {
    let storage = DiskStorage::open(dir, 0).unwrap();
    let row = (b"key".to_vec(), Some(b"value".to_vec()));
    storage.write(vec![put(1, 10), row, (b"deleted".to_vec(), None)]).unwrap();
    storage.sync().unwrap();
    let segment = directory::segment_files(dir).unwrap().remove(0).1;
    let mut contents = fs::read(&segment).unwrap();
    let start = contents.windows(pattern.len()).position(|it| it == pattern).unwrap();
    contents[start + pattern.len() - 1] ^= 1;
    fs::write(segment, contents).unwrap();
    storage
}

fn assert_stopped(storage: &DiskStorage) {
    for result in [storage.write(vec![put(2, 20)]), storage.sync(), storage.snapshot().map(drop)] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(error.to_string().contains("empty data directory"), "{error}");
    }
}

#[test]
fn reading_a_corrupt_value_stops_the_database() {
    let dir = temp_dir();
    let storage = corrupted(dir.path(), b"value");
    let snapshot = storage.snapshot().unwrap();
    assert_eq!(snapshot.get(&[1]).unwrap(), Some(vec![10]));
    assert_eq!(snapshot.get(b"key").unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(snapshot.get(&[1]).unwrap_err().kind(), ErrorKind::InvalidData);
    assert_stopped(&storage);
}

#[test]
fn scanning_a_corrupt_block_stops_the_database() {
    // A key, a value, its length, and a byte of the header at which the library panics.
    for pattern in [&b"key"[..], b"value", b"key\x09", b"LSM\x02\0\0"] {
        let dir = temp_dir();
        let storage = corrupted(dir.path(), pattern);
        let snapshot = storage.snapshot().unwrap();
        assert_eq!(snapshot.range(&[0], &[255]).filter(Result::is_err).count(), 1);
        assert_stopped(&storage);
    }
}

#[test]
fn compaction_stops_at_a_corrupt_tombstone() {
    let dir = temp_dir();
    let storage = corrupted(dir.path(), b"deleted");
    wait_for("a compaction", || {
        storage.write(vec![put(2, 20)]).and_then(|()| storage.sync()).is_err()
    });
    assert_stopped(&storage);
    assert!(dir.path().join("tree/segments/1").exists());
}

/// Every later version must open these files, so never regenerate them.
#[test]
fn the_database_of_0_1_3_opens() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/database-0.1.3");
    let dir = temp_dir();
    fs::create_dir_all(dir.path().join("tree/segments")).unwrap();
    for file in ["tree/manifest", "tree/levels", "tree/segments/1", "tree/segments/2"] {
        fs::copy(fixture.join(file), dir.path().join(file)).unwrap();
    }
    let storage = DiskStorage::open(&dir, 0).unwrap();
    // The second segment overwrites key 1 and deletes key 2.
    assert_eq!(values(&*storage.snapshot().unwrap()), [11, b'5']);
    let stored = storage.database().unwrap().tree().get("1234", None).unwrap().unwrap();
    assert_eq!(&*stored, b"56789\x83\x92\x06\xe3");
    storage.write(vec![put(1, 12)]).unwrap();
    assert_eq!(storage.snapshot().unwrap().get(&[1]).unwrap(), Some(vec![12]));
}
