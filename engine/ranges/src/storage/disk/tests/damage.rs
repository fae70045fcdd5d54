//! Bad blocks, lost files and outdated manifests.

use std::os::unix::fs::FileExt as _;

use super::*;

const ROWS: u32 = 400;
const SCRUB_INTERVAL: Duration = Duration::from_millis(20);

/// Returns a database whose only table has about ten blocks, and no block in its cache.
fn loaded(dir: &Path, scrub_interval: Duration) -> DiskStorage {
    load(&DiskStorage::open(dir, 64 << 20).unwrap(), 1, ROWS, 100);
    DiskStorage::open_even_if_corrupt(dir, 64 << 20, scrub_interval).unwrap()
}

fn flip(path: &Path, offset: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
}

fn offset_of_row(path: &Path, row: u32) -> u64 {
    let value = &noise(row, 100)[40..60];
    fs::read(path).unwrap().windows(value.len()).position(|it| it == value).unwrap() as u64
}

/// Returns the rows whose reads fail. The others must have their values.
fn unreadable_rows(storage: &DiskStorage) -> Vec<u32> {
    let snapshot = storage.snapshot().unwrap();
    let fails = |row: &u32| match snapshot.get(&key(1, *row)) {
        Ok(value) => {
            assert_eq!(value, Some(noise(*row, 100)));
            false
        }
        Err(error) => error.kind() == ErrorKind::InvalidData,
    };
    (0..ROWS).filter(fails).collect()
}

#[test]
fn a_bad_block_costs_only_its_keys_and_reveals_no_older_value() {
    let dir = temp_dir();
    load(&DiskStorage::open(&dir, 64 << 20).unwrap(), 1, ROWS, 7);
    let storage = loaded(dir.path(), Duration::ZERO);
    let table = table_paths(dir.path()).pop().unwrap();
    flip(&table, offset_of_row(&table, 200));
    let lost = unreadable_rows(&storage);
    assert!(lost.contains(&200) && lost.len() < 50, "{lost:?}");

    let span = wait_for("the salvage", || storage.lost_spans().pop());
    assert!(storage.corruption().is_none() && table.with_extension("damaged").exists());
    storage.write(vec![put(2, 20)]).and_then(|()| storage.reclaim_space()).unwrap();
    wait_for("a compaction", || entries_in_tables(&storage) <= u64::from(ROWS) + 1);
    storage.sync().and_then(|()| storage.reopen()).unwrap();
    assert_eq!(unreadable_rows(&storage), lost);
    let count = |start: &[u8], end: &[u8]| {
        storage.snapshot().unwrap().range(start, end).try_fold(0, |n, it| it.map(|_| n + 1)).ok()
    };
    assert_eq!([count(&[1], &span.start), count(&[1], &[2])], [Some(lost[0]), None]);

    storage.delete_range(&[1], &[2]).unwrap();
    storage.forget_lost(vec![(span.start, span.end)]).unwrap();
    assert_eq!(count(&[1], &[2]), Some(0));
    assert!(!table.with_extension("damaged").exists());
}

#[test]
fn the_scrub_finds_a_flip_in_every_part_of_a_cached_table() {
    let dir = temp_dir();
    let storage = loaded(dir.path(), SCRUB_INTERVAL);
    // The index, its top, the filter, the metadata and the trailer.
    for part in 0..5 {
        assert!(unreadable_rows(&storage).is_empty());
        let table = Arc::clone(&storage.database().unwrap().current().0.tables.runs[0][0]);
        let blocks = table.index_blocks().into_iter().take(1).chain(table.resident_blocks());
        let offsets = Vec::from_iter(blocks.map(|it| *it.offset() + 40).chain([table.bytes() - 1]));
        flip(&dir.path().join(format!("{}.table", table.id())), offsets[part]);
        let report = wait_for("the repair", || storage.take_repair());
        assert!(report.contains("no key was lost"), "{report}");
    }
    flip(&dir.path().join("MANIFEST"), 12);
    assert!(wait_for("the repair", || storage.take_repair()).contains("MANIFEST"));
    storage.reopen().unwrap();
    assert!(unreadable_rows(&storage).is_empty());

    let table = table_paths(dir.path()).pop().unwrap();
    flip(&table, offset_of_row(&table, 200));
    wait_for("the salvage", || storage.lost_spans().pop());
    assert!(unreadable_rows(&storage).contains(&200));
}

#[test]
fn a_table_with_a_bad_filter_or_trailer_opens_with_all_its_keys() {
    let dir = temp_dir();
    let mut storage = loaded(dir.path(), Duration::ZERO);
    for part in 0..4 {
        let table = Arc::clone(&storage.database().unwrap().current().0.tables.runs[0][0]);
        let offsets =
            table.resident_blocks().map(|it| *it.offset() + 40).chain([table.bytes() - 1]);
        let (offset, id) = (Vec::from_iter(offsets)[part], table.id());
        drop((table, storage));
        flip(&dir.path().join(format!("{id}.table")), offset);
        storage = DiskStorage::open(&dir, 0).unwrap();
        assert!(storage.take_repair().unwrap().contains(&format!("{id}.table")));
        assert_eq!((unreadable_rows(&storage), table_paths(dir.path()).len()), (Vec::new(), 1));
    }
}

#[test]
fn another_table_of_the_same_length_is_not_salvaged() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    [10, 11]
        .into_iter()
        .for_each(|it| storage.write(vec![put(1, it)]).and_then(|()| storage.sync()).unwrap());
    let [older, newer] = &table_paths(dir.path())[..] else { panic!("expected two tables") };
    assert_eq!(newer.metadata().unwrap().len(), fs::copy(older, newer).unwrap());
    assert_eq!(storage.reopen().unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
fn a_bad_header_costs_only_its_block() {
    let dir = temp_dir();
    let storage = loaded(dir.path(), SCRUB_INTERVAL);
    flip(&table_paths(dir.path())[0], 0);
    wait_for("the salvage", || storage.lost_spans().pop());
    let lost = unreadable_rows(&storage);
    assert!(lost[0] == 0 && lost.len() < 50, "{lost:?}");
}

#[test]
fn a_lost_file_is_corruption_until_it_is_back_or_the_database_is_set_aside() {
    let dir = temp_dir();
    let (data, aside) = (dir.path().join("data"), dir.path().join("aside/1"));
    let (storage, away) = (loaded(&data, SCRUB_INTERVAL), dir.path().join("away"));
    fs::rename(data.join("1.table"), &away).unwrap();
    assert!(wait_for("the scrub", || storage.corruption()).to_string().contains("1.table"));
    fs::rename(&away, data.join("1.table")).unwrap();
    wait_for("another attempt", || storage.corruption().is_none());
    assert!(unreadable_rows(&storage).is_empty());

    let old = storage.snapshot().unwrap();
    storage.set_aside(&aside).unwrap();
    storage.write(vec![put(3, 30)]).and_then(|()| storage.sync()).unwrap();
    assert!(old.get(&[3]).is_err());
    drop(old);
    assert_eq!(values(&*storage.snapshot().unwrap()), [30]);
    assert_eq!(table_paths(&aside).len(), 1);
}

#[test]
fn an_older_manifest_is_refused_and_deletes_no_table() {
    // Release 0.1.4 writes no stamp, and then one newer table may be what a crash has left.
    for (flushes, has_stamp) in [(1, true), (2, false)] {
        let dir = temp_dir();
        let (storage, path) = (loaded(dir.path(), Duration::ZERO), dir.path().join("MANIFEST"));
        let older = fs::read(&path).unwrap();
        for value in 1..=flushes {
            storage.write(vec![put(2, value)]).and_then(|()| storage.sync()).unwrap();
        }
        drop(storage);
        let stamps = directory::numbered_files(dir.path(), "flushed").unwrap();
        stamps.iter().filter(|_| !has_stamp).for_each(|(_, it)| fs::remove_file(it).unwrap());
        let (newest, tables) = (fs::read(&path).unwrap(), table_paths(dir.path()));
        fs::write(&path, older).unwrap();
        let error = DiskStorage::open(&dir, 0).unwrap_err();
        assert!(error.to_string().contains("older than the tables"), "{error}");
        assert_eq!(table_paths(dir.path()), tables);
        fs::write(&path, newest).unwrap();
        let snapshot = DiskStorage::open(&dir, 0).unwrap().snapshot().unwrap();
        assert_eq!(snapshot.get(&[2]).unwrap(), Some(vec![flushes]));
    }
}

/// Every later version must open these files, so never regenerate them. The table is the rest of
/// one with a bad block.
#[test]
fn the_database_of_0_2_0_opens_with_its_hole() {
    let dir = copy_fixture("database-0.2.0", &["MANIFEST", "2.table", "1.flushed"]);
    let lost = unreadable_rows(&DiskStorage::open(&dir, 0).unwrap());
    assert_eq!(lost, Vec::from_iter(200..240));
}
