//! Flipped bits in the files of the default database.

mod bad_blocks;
mod wrong_rows;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ranges::kv::{Get, KeyValue};
use ranges::storage::{DiskStorage, Storage};
use ranges::{Admin, Client, Config, KeyRange, Node, Status, TestCluster};
use test_support::settings::{Rng, scaled, seed};
use test_support::temp_dir;
use test_support::wait::wait_for;

const KEYS: usize = 3000;

/// Its end is unique and rarely compresses, so most stand in a file as they are.
fn key(number: usize) -> String {
    format!("key/{number:04}/{:016x}", Rng::new(number as u64 + 1).next_u64())
}

fn fill(client: &Client<KeyValue>) {
    let writes = Vec::from_iter((0..KEYS).map(|number| client.put(key(number), [7; 200].to_vec())));
    writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
}

#[track_caller]
fn assert_filled(client: &Client<KeyValue>) {
    let page = client.scan(KeyRange::prefix("key/"), Get, 2 * KEYS).wait().unwrap();
    assert_eq!(page.items.len(), KEYS);
    assert!(
        page.items.into_iter().map(|(key, _)| key).eq((0..KEYS).map(|it| key(it).into_bytes()))
    );
}

fn assert_backup_is_complete(admin: &Admin) {
    let dir = temp_dir();
    admin.backup(dir.path().join("backup"), drop).unwrap();
    let restored = TestCluster::new(dir.path().join("restored"), 1, KeyValue).unwrap();
    restored.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    assert_filled(&restored.client(1));
}

fn wait_for_warning(admin: &Admin, parts: &[&str]) -> Status {
    wait_for("the warning", || {
        let status = admin.status().unwrap();
        let is_wanted = |warning: &String| parts.iter().all(|part| warning.contains(part));
        if status.warnings.iter().any(is_wanted) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn wait_for_equal_replicas(admin: &Admin) {
    wait_for("three equal replicas of each range", || match admin.check() {
        Ok(ranges) if ranges.iter().all(|it| it.is_ok() && it.digests.len() == 3) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Returns the contents of all files below a directory, by their relative paths.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(it, data)| (name.join(it), data)));
        } else {
            // A running node may have deleted it.
            found.extend(fs::read(entry.path()).ok().map(|contents| (name, contents)));
        }
    }
    found
}

fn start(dir: &Path) -> TestCluster<KeyValue> {
    let cluster =
        TestCluster::with_config(dir, 3, KeyValue, |it| it.election_timeout_ms = 400).unwrap();
    cluster.split_at("key/1").unwrap();
    fill(&cluster.client(1));
    wait_for_equal_replicas(&cluster.admin(1));
    cluster
}

#[test]
fn random_flips_give_no_wrong_result_and_lose_no_file() {
    let (dir, mut model, mut rng) = (temp_dir(), BTreeMap::new(), Rng::new(seed(0)));
    let storage = DiskStorage::open(&dir, 0).unwrap();
    for round in 0..3_u8 {
        let change = |key: u16| {
            (key.to_be_bytes().to_vec(), (key % 7 != u16::from(round)).then(|| vec![round; 16]))
        };
        let changes = Vec::from_iter((0..600).step_by(1 + usize::from(round)).map(change));
        model.extend(changes.clone());
        storage.write(changes).and_then(|()| storage.sync()).unwrap();
    }
    drop(storage);
    let (mut originals, mut errors) = (Vec::from_iter(files(dir.path())), 0);
    originals.retain(|(_, contents)| !contents.is_empty());
    let names = Vec::from_iter(files(dir.path()).into_keys());
    for _ in 0..scaled(2000) {
        let (name, contents) = &originals[rng.next_u64() as usize % originals.len()];
        let (mut flipped, bit) = (contents.clone(), rng.next_u64() as usize % (8 * contents.len()));
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(dir.path().join(name), flipped).unwrap();
        let read_all = |storage: DiskStorage| -> std::io::Result<()> {
            let snapshot = storage.snapshot()?;
            for (key, value) in model.iter().skip(bit % 20).step_by(20) {
                assert_eq!(&snapshot.get(key)?, value, "bit {bit} of {name:?}");
            }
            let mut pairs = snapshot.range(&[0], &[255]);
            let live = model.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            for expected in live.map(Some).chain([None]) {
                assert_eq!(pairs.next().transpose()?, expected, "bit {bit} of {name:?}");
            }
            Ok(())
        };
        let read = DiskStorage::open(&dir, 0).and_then(read_all);
        // Only a table that was rewritten with all its rows may go.
        let path = dir.path().join(name);
        let is_kept = path.exists() || path.with_extension("damaged").exists();
        if let Err(error) = &read {
            assert_eq!(error.kind(), ErrorKind::InvalidData, "bit {bit} of {name:?}: {error}");
            let is_whole = || DiskStorage::open(&dir, 0).and_then(read_all).is_ok();
            assert!(is_kept || is_whole(), "bit {bit} of {name:?} has deleted the file");
        }
        errors += u64::from(read.is_err() || !is_kept);
        let added = files(dir.path()).into_keys().filter(|it| !names.contains(it));
        added.for_each(|it| fs::remove_file(dir.path().join(it)).unwrap());
        originals
            .iter()
            .for_each(|(it, contents)| fs::write(dir.path().join(it), contents).unwrap());
    }
    assert!(errors > scaled(1000), "only {errors} flips were found");
}

#[test]
fn stray_files_are_ignored() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 0).unwrap();
    storage.write(vec![(vec![1], Some(vec![2]))]).and_then(|()| storage.sync()).unwrap();
    let dirs = Vec::from_iter(
        files(dir.path()).into_keys().map(|it| dir.path().join(it.parent().unwrap())),
    );
    let strays =
        Vec::from_iter(dirs.iter().flat_map(|dir| ["1.bak", "01.table"].map(|it| dir.join(it))));
    strays.iter().for_each(|path| fs::write(path, "notes").unwrap());
    storage.reopen().unwrap();
    assert_eq!(storage.snapshot().unwrap().get(&[1]).unwrap(), Some(vec![2]));
    assert!(strays.iter().all(|path| path.exists()));
}

#[test]
fn a_database_that_does_not_open_stays_until_the_others_serve_its_ranges() {
    let dir = temp_dir();
    let mut cluster = start(dir.path());
    (1..=3).for_each(|node| cluster.stop(node));
    let database = cluster.data_dir(1).join("database");
    fs::write(database.join("MANIFEST"), "flipped").unwrap();
    let before = files(&database);
    cluster.start(1).unwrap();
    wait_for_warning(&cluster.admin(1), &["node 1 has a corrupt database", "MANIFEST"]);
    assert!(files(&database) == before);

    (2..=3).for_each(|node| cluster.start(node).unwrap());
    wait_for_equal_replicas(&cluster.admin(2));
    assert!(files(&cluster.data_dir(1).join("quarantine/database-1")) == before);
    assert_filled(&cluster.client(1));
}

#[test]
fn one_intact_database_refills_two_that_were_moved_away() {
    let dir = temp_dir();
    let mut cluster = start(dir.path());
    for node in [1, 2] {
        cluster.stop(node);
        let data = cluster.data_dir(node);
        fs::rename(data.join("database"), data.join("corrupt")).unwrap();
    }
    (1..=2).for_each(|node| cluster.start(node).unwrap());
    wait_for_equal_replicas(&cluster.admin(3));
    assert_filled(&cluster.client(1));
}

#[test]
fn a_single_node_refuses_a_corrupt_database() {
    let dir = temp_dir();
    let start =
        || Node::start(Config::new(1, dir.path(), [(1, ([127, 0, 0, 1], 0).into())]), KeyValue);
    start().unwrap().client().put("key", "value").wait().unwrap();
    fs::write(dir.path().join("database/MANIFEST"), "flipped").unwrap();
    let error = start().unwrap_err().to_string();
    assert!(error.contains("MANIFEST") && error.contains("restore a backup"), "{error}");
}
