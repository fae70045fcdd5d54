mod damage;
mod scans;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use test_support::temp_dir;
use test_support::wait::wait_for;

use super::*;

fn put(key: u8, value: u8) -> Change {
    (vec![key], Some(vec![value]))
}

fn values(snapshot: &dyn Snapshot) -> Vec<u8> {
    snapshot.range(&[0], &[255]).map(|pair| pair.unwrap().1[0]).collect()
}

fn key(space: u8, number: u32) -> Vec<u8> {
    [&[space][..], &number.to_be_bytes()].concat()
}

/// Returns bytes that do not compress.
fn noise(seed: u32, bytes: usize) -> Vec<u8> {
    let word =
        |index: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&index.to_le_bytes(), seed.into());
    (0..bytes.div_ceil(8)).flat_map(|index| word(index).to_le_bytes()).take(bytes).collect()
}

fn load(storage: &DiskStorage, space: u8, rows: u32, bytes: usize) {
    let rows = Vec::from_iter((0..rows).map(|it| (key(space, it), Some(noise(it, bytes)))));
    rows.chunks(((64 << 10) / bytes).max(1))
        .for_each(|batch| storage.write(batch.to_vec()).unwrap());
    storage.sync().unwrap();
}

fn entries_in_tables(storage: &DiskStorage) -> u64 {
    storage.database().unwrap().current().0.tables.all().map(|table| table.entries()).sum()
}

fn table_paths(dir: &Path) -> Vec<PathBuf> {
    let files = BTreeMap::from_iter(directory::table_files(dir).unwrap());
    files.into_values().collect()
}

#[test]
fn compaction_keeps_old_snapshots_and_revives_no_key() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![put(1, 10), put(2, 20)]).and_then(|()| storage.sync()).unwrap();
    let old = storage.snapshot().unwrap();
    for value in 11..=15 {
        storage.write(vec![put(1, value), (vec![2], None)]).and_then(|()| storage.sync()).unwrap();
    }
    wait_for("the removal of old versions and tombstones", || entries_in_tables(&storage) == 1);
    assert_eq!(values(&*old), [10, 20]);
    assert_eq!(values(&*storage.snapshot().unwrap()), [15]);
    drop(old);
    wait_for("the deletion of the snapshot's file", || table_paths(dir.path()).len() == 1);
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
fn a_missing_file_fails_reopening_until_it_is_back() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![put(1, 10)]).and_then(|()| storage.sync()).unwrap();
    let aside = dir.path().join("aside");
    for file in [dir.path().join("MANIFEST"), table_paths(dir.path()).remove(0)] {
        fs::rename(&file, &aside).unwrap();
        let error = storage.reopen().unwrap_err().to_string();
        assert!(error.contains(file.file_name().unwrap().to_str().unwrap()), "{error}");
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
fn a_failed_compaction_deletes_its_output_and_is_repeated() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    // The output is table 7, which cannot be created.
    fs::write(dir.path().join("7.table"), "").unwrap();
    (1..=6)
        .for_each(|key| storage.write(vec![put(key, key)]).and_then(|()| storage.sync()).unwrap());
    wait_for("the second attempt", || table_paths(dir.path()) == [dir.path().join("8.table")]);
    assert_eq!(values(&*storage.snapshot().unwrap()), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_large_span_is_cleared_without_tombstones_and_stays_so() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    load(&storage, 1, 40_000, 50);
    storage.write(vec![(key(1, 500), Some(vec![1]))]).unwrap();
    let old = storage.snapshot().unwrap();
    let rewritten = vec![(key(1, 20_000), Some(vec![2]))];
    storage.clear_and_write(vec![(key(1, 2), key(1, 39_999))], rewritten).unwrap();
    assert!(storage.database().unwrap().current().0.active.len() < 10);
    let check = || {
        let snapshot = storage.snapshot().unwrap();
        let keys = snapshot.range(&[0], &[2]).map(|pair| pair.unwrap().0);
        assert!(keys.eq([0, 1, 20_000, 39_999].map(|number| key(1, number))));
        let found = [500, 501, 20_000].map(|number| snapshot.get(&key(1, number)).unwrap());
        assert_eq!(found, [None, None, Some(vec![2])]);
    };
    check();
    assert_eq!(old.range(&[0], &[2]).count(), 40_000);
    drop(old);
    storage.sync().and_then(|()| storage.reopen()).unwrap();
    check();
    wait_for("the end of the clear", || storage.database().unwrap().current().0.clears.is_empty());
    check();
    assert!(entries_in_tables(&storage) < 10);
}

#[test]
fn many_small_spans_get_a_bounded_number_of_tombstones() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    load(&storage, 1, 40_000, 50);
    storage.sync().unwrap();
    let database = storage.database().unwrap();
    let memtable = std::sync::Arc::clone(&database.current().0.active);
    let spans = (0..100).map(|span| (key(1, 400 * span), key(1, 400 * span + 399)));
    storage.clear_and_write(spans.collect(), Vec::new()).unwrap();
    assert!((1..2000).contains(&memtable.len()), "{} tombstones", memtable.len());
    assert_eq!(storage.snapshot().unwrap().range(&[0], &[2]).count(), 100);
}

/// Mixes large clears with flushes, all kinds of compaction, and restarts.
#[test]
fn random_batches_and_clears_agree_with_a_model() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    let (mut model, mut pinned) = (BTreeMap::new(), None);
    let mut draws = (0..).map(|seed| u32::from_le_bytes(noise(seed, 4).try_into().unwrap()));
    let mut below = |limit: u32| draws.next().unwrap() % limit;
    let compare = |snapshot: &dyn Snapshot, model: &BTreeMap<Vec<u8>, Vec<u8>>| {
        assert!(snapshot.range(&[0], &[2]).map(Result::unwrap).eq(model.clone()));
        let mut keys = (0..9000).step_by(17).map(|number| key(1, number));
        assert!(keys.all(|key| snapshot.get(&key).unwrap().as_ref() == model.get(&key)));
    };
    for round in 0..1200 {
        let (first, step, deletes) = (below(6000), 1 + below(60), below(5) == 0);
        let change = |it: u32| (key(1, first + it * step), (!deletes).then(|| noise(round, 1000)));
        let changes = Vec::from_iter((0..40).map(change));
        let spans = Vec::from_iter((below(40) == 0).then(|| (key(1, first), key(1, first + 1500))));
        model.retain(|key, _| !spans.iter().any(|(start, end)| (start..end).contains(&key)));
        for (key, value) in changes.clone() {
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
        }
        storage.clear_and_write(spans, changes).unwrap();
        match below(100) {
            0 => storage.reclaim_space().unwrap(),
            1 => {
                pinned = None;
                storage.sync().and_then(|()| storage.reopen()).unwrap();
            }
            2..6 => {
                let older = pinned.replace((storage.snapshot().unwrap(), model.clone()));
                older
                    .iter()
                    .chain(&pinned)
                    .for_each(|(snapshot, model)| compare(&**snapshot, model));
            }
            _ => {}
        }
    }
    compare(&*storage.snapshot().unwrap(), &model);
}

#[test]
fn scans_over_deleted_rows_have_them_purged() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
    load(&storage, 1, 30_000, 20);
    // This is too little garbage to be removed for its size.
    storage.write((0..3000).map(|number| (key(1, number), None)).collect()).unwrap();
    // The scans of a snapshot from before a flush add no empty span, and so cannot jump.
    let snapshot = storage.snapshot().unwrap();
    storage.sync().unwrap();
    wait_for("the purge", || {
        (0..50).for_each(|_| {
            assert_eq!(snapshot.range(&[1], &[2]).next().unwrap().unwrap().0, key(1, 3000))
        });
        let (version, seqno) = storage.database().unwrap().current();
        version.entries(&[1], &key(1, 3000), seqno).count() < 300
    });
}

#[test]
fn a_flush_drops_the_tombstones_of_short_lived_keys() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
    storage.write(vec![put(0, 0), put(2, 0)]).and_then(|()| storage.sync()).unwrap();
    for number in 0..5000 {
        storage.write(vec![(key(1, number + 1), Some(vec![1])), (key(1, number), None)]).unwrap();
    }
    storage.sync().unwrap();
    assert_eq!(entries_in_tables(&storage), 3);
}

#[test]
fn a_request_reclaims_even_a_little_garbage() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    load(&storage, 1, 5000, 100);
    storage.write((0..100).map(|number| (key(1, number * 50), None)).collect()).unwrap();
    storage.reclaim_space().unwrap();
    wait_for("the rewrites", || entries_in_tables(&storage) == 4900);
}

fn copy_fixture(name: &str, files: &[&str]) -> tempfile::TempDir {
    let (fixture, dir) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name), temp_dir());
    for file in files {
        fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
        fs::copy(fixture.join(file), dir.path().join(file)).unwrap();
    }
    dir
}

const OLD_FILES: [&str; 4] = ["tree/manifest", "tree/levels", "tree/segments/1", "tree/segments/2"];
/// The second segment overwrites key 1 and deletes key 2.
const OLD_VALUES: [u8; 2] = [11, b'5'];

/// Every later version must open these files, so never regenerate them.
#[test]
fn the_database_of_0_1_3_is_migrated() {
    let dir = copy_fixture("database-0.1.3", &OLD_FILES);
    fs::write(dir.path().join("tree/segments/notes.txt"), "").unwrap();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    assert_eq!(values(&*storage.snapshot().unwrap()), OLD_VALUES);
    assert_eq!(storage.snapshot().unwrap().get(b"1234").unwrap().unwrap(), b"56789");
    storage
        .write(vec![put(1, 12)])
        .and_then(|()| storage.sync())
        .and_then(|()| storage.reopen())
        .unwrap();
    assert_eq!(values(&*storage.snapshot().unwrap()), [12, b'5']);
    let left = fs::read_dir(dir.path().join("tree")).unwrap().map(|it| it.unwrap().file_name());
    assert!(left.eq(["README"]));

    // Old files that were put back must not replace newer data.
    fs::write(dir.path().join("tree/manifest"), "").unwrap();
    assert!(storage.reopen().unwrap_err().to_string().contains("has both"));
    fs::write(dir.path().join("MANIFEST"), "flipped").unwrap();
    assert_eq!(storage.reopen().unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(table_paths(dir.path()).len(), 2);
}

/// The steps are: tables, the manifest, and the deletion of each old file.
#[test]
fn a_migration_continues_after_each_of_its_steps() {
    let done = copy_fixture("database-0.1.3", &OLD_FILES);
    drop(DiskStorage::open(&done, 0).unwrap());
    for step in 0..7_usize {
        let dir = copy_fixture("database-0.1.3", &OLD_FILES[step.saturating_sub(2)..]);
        for file in &["1.table", "MANIFEST"][..step.clamp(1, 2)] {
            let contents = fs::read(done.path().join(file)).unwrap();
            fs::write(
                dir.path().join(file),
                &contents[..if step == 0 { 9 } else { contents.len() }],
            )
            .unwrap();
        }
        let storage = DiskStorage::open(&dir, 0).unwrap();
        assert_eq!(values(&*storage.snapshot().unwrap()), OLD_VALUES, "step {step}");
    }
}

#[test]
fn no_flipped_bit_gets_through_a_migration() {
    let dir = copy_fixture("database-0.1.3", &OLD_FILES);
    let originals =
        OLD_FILES.map(|file| (dir.path().join(file), fs::read(dir.path().join(file)).unwrap()));
    let mut refusals = 0;
    for (path, contents) in &originals[1..] {
        // The first 100 bytes of a segment have its data.
        for offset in (0..contents.len()).filter(|offset| *offset < 100 || offset % 8 == 0) {
            let mut flipped = contents.clone();
            flipped[offset] ^= 1 << (offset % 7);
            fs::write(path, flipped).unwrap();
            match DiskStorage::open(&dir, 0) {
                Ok(storage) => assert_eq!(values(&*storage.snapshot().unwrap()), OLD_VALUES),
                Err(error) => {
                    assert_eq!(
                        error.kind(),
                        ErrorKind::InvalidData,
                        "{path:?} at {offset}: {error}"
                    );
                    assert!(originals.iter().all(|(path, _)| path.exists()));
                    refusals += 1;
                }
            }
            fs::remove_dir_all(dir.path().join("tree")).unwrap();
            fs::create_dir_all(dir.path().join("tree/segments")).unwrap();
            originals.iter().for_each(|(path, contents)| fs::write(path, contents).unwrap());
        }
    }
    assert!(refusals > 100, "{refusals}");
}

/// Every later version must open these files, so never regenerate them. They have two tables with
/// a tombstone, and a clear that no compaction has applied.
#[test]
fn the_database_of_0_1_4_opens() {
    let dir = copy_fixture("database-0.1.4", &["MANIFEST", "1.table", "2.table"]);
    let storage = DiskStorage::open(&dir, 0).unwrap();
    assert_eq!(values(&*storage.snapshot().unwrap()), [11, 41, 50]);
}

#[test]
fn long_keys_keep_the_resident_index_small() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
    let long_key = |number: u32| [key(1, number), noise(number, 4096)].concat();
    let changes = Vec::from_iter((0..2000).map(|number| (long_key(number), Some(vec![1]))));
    storage.write(changes).and_then(|()| storage.sync()).unwrap();
    let (version, _) = storage.database().unwrap().current();
    let resident = version.tables.all().flat_map(|table| table.resident_blocks());
    let bytes: u32 = resident.map(|block| block.size()).sum();
    assert!(bytes < 2000 * 20, "{bytes} bytes");
    assert_eq!(storage.snapshot().unwrap().get(&long_key(1234)).unwrap(), Some(vec![1]));
}
