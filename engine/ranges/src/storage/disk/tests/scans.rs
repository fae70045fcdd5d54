//! Scans over deleted keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use test_support::settings::{Rng, seeds};

use super::*;

const KEYS: u32 = 400;

/// Puts or deletes a run of keys in the database and in its model.
fn change(storage: &DiskStorage, model: &mut BTreeSet<Vec<u8>>, rng: &mut Rng) {
    let (first, is_put) = (rng.below(KEYS.into()) as u32, rng.below(2) == 0);
    let count = if is_put && rng.below(8) > 0 { 1 } else { rng.below(100) as u32 };
    let keys = Vec::from_iter((first..first + count).map(|number| key(1, number)));
    for key in &keys {
        _ = if is_put { model.insert(key.clone()) } else { model.remove(key) };
    }
    if !is_put && rng.below(8) == 0 {
        return storage.delete_range(&key(1, first), &key(1, first + count)).unwrap();
    }
    storage.write(keys.into_iter().map(|key| (key, is_put.then(Vec::new))).collect()).unwrap();
}

fn assert_scans_match(snapshot: &dyn Snapshot, model: &BTreeSet<Vec<u8>>, rng: &mut Rng) {
    let mut bounds = [0; 2].map(|_| key(1, rng.below(u64::from(KEYS) + 100) as u32));
    bounds.sort();
    let [start, end] = bounds;
    let expected = model.range(start.clone()..end.clone()).cloned();
    let keys = |pairs: crate::storage::Pairs<'_>| Vec::from_iter(pairs.map(|it| it.unwrap().0));
    assert_eq!(keys(snapshot.range(&start, &end)), Vec::from_iter(expected.clone()));
    assert_eq!(keys(snapshot.range_reverse(&start, &end)), Vec::from_iter(expected.rev()));
}

#[test]
fn snapshots_of_any_age_find_exactly_their_keys() {
    for seed in seeds(4) {
        let (dir, mut rng, mut model) = (temp_dir(), Rng::new(seed), BTreeSet::new());
        let (storage, mut snapshots) = (DiskStorage::open(&dir, 64 << 20).unwrap(), Vec::new());
        for step in 0..200 {
            change(&storage, &mut model, &mut rng);
            if step % 50 == 49 {
                storage.sync().unwrap();
            }
            snapshots.push((storage.snapshot().unwrap(), model.clone()));
            for age_max in [20, 3, 1] {
                let age = rng.below(age_max) as usize;
                let (snapshot, model) = &snapshots[(snapshots.len() - 1).saturating_sub(age)];
                assert_scans_match(&**snapshot, model, &mut rng);
            }
        }
    }
}

#[test]
fn scans_beside_writes_hide_no_key() {
    let (dir, is_done) = (temp_dir(), AtomicBool::new(false));
    let storage = DiskStorage::open(&dir, 0).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                storage.snapshot().unwrap().range(&[1], &[2]).for_each(|it| drop(it.unwrap()));
            }
        });
        let writer = scope.spawn(|| {
            let (mut rng, mut model) = (Rng::new(1), BTreeSet::new());
            for _ in seeds(500) {
                change(&storage, &mut model, &mut rng);
                assert_scans_match(&*storage.snapshot().unwrap(), &model, &mut rng);
            }
        });
        let result = writer.join();
        is_done.store(true, Relaxed);
        result.unwrap();
    });
}

/// A scan that passes over many entries adds them to the count for a purge.
#[test]
fn the_next_key_of_a_queue_or_a_stack_is_found_after_a_few_entries() {
    const ROWS: u32 = 3000;
    for is_stack in [false, true] {
        let dir = temp_dir();
        let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
        load(&storage, 1, ROWS, 8);
        let (database, mut skipped_max) = (storage.database().unwrap(), 0);
        for taken in 0..ROWS {
            let snapshot = storage.snapshot().unwrap();
            let (mut pairs, number) = match is_stack {
                true => (snapshot.range_reverse(&[1], &[2]), ROWS - 1 - taken),
                false => (snapshot.range(&[1], &[2]), taken),
            };
            assert_eq!(pairs.next().unwrap().unwrap().0, key(1, number));
            storage.write(vec![(key(1, number), None)]).unwrap();
            skipped_max = database.skipped().max(skipped_max);
        }
        assert!(skipped_max < ROWS.into(), "{skipped_max}");
    }
}
