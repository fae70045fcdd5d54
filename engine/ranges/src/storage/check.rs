//! The conformance suite for implementations of [`Storage`].

use std::collections::BTreeMap;
use std::{io, panic, thread};

use super::{Change, KEY_BYTES_MAX, Pair, Snapshot, Storage, VALUE_BYTES_MAX};
use crate::spans::Order;

/// The bounds of all keys of the suite.
const START: &[u8] = &[0];
const END: &[u8] = &[0xff; 8];

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Tests an implementation of [`Storage`]. This takes a few seconds, and writes about 60 MiB.
///
/// `open` must open the same database each time, which is empty at first. The previous instance
/// has been dropped by then. Configure small write buffers, so that the database compacts during
/// the test.
///
/// The suite covers ordering, bounds, the largest keys and values, old snapshots, concurrent
/// batches and restarts. It cannot fill the disk or cut the power, so it finds a `sync` that does
/// nothing only if dropping or `open` discards unsynced data.
///
/// ```no_run
/// use ranges::storage::{DiskStorage, check};
///
/// let dir = tempfile::tempdir()?;
/// check(|| DiskStorage::open(dir.path(), 1 << 20))?;
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Errors
/// Names the first rule that is broken, and the wrong result or the database's own error.
pub fn check<S: Storage>(mut open: impl FnMut() -> io::Result<S>) -> io::Result<()> {
    let mut storage = open()?;
    rule("the database is empty at first", compare(&*storage.snapshot()?, &Model::new()))?;
    random_changes(&storage)?;
    rule("concurrent writes are atomic and visible at once", concurrent_batches(&storage))?;
    for round in 0..4 {
        let states = write_around_sync(&storage, round)?;
        if round % 2 == 0 {
            drop(storage);
            storage = rule("a dropped database can be opened again", open())?;
        } else {
            rule("the database can be reopened", storage.reopen())?;
        }
        let found: Model = storage.snapshot()?.range(START, END).collect::<io::Result<_>>()?;
        rule(
            "a restart keeps the synced writes and a prefix of the others",
            require(states.contains(&found), "no state since the sync had these pairs"),
        )?;
    }
    rule("keys may have 16 KiB and values 32 MiB", largest_pair(&storage))?;
    rule("disk_bytes counts the data", require(storage.disk_bytes()? > 0, "it returned 0"))
}

fn rule<T>(rule: &str, result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| {
        io::Error::new(error.kind(), format!("the storage breaks the rule \"{rule}\": {error}"))
    })
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

/// A linear congruential generator, so that every run makes the same calls.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }

    /// Keys are often equal or prefixes of each other, and sort differently as signed bytes.
    fn key(&mut self) -> Vec<u8> {
        (0..=self.below(4)).map(|_| [0, 1, 0x7f, 0x80, 0xff][self.below(5)]).collect()
    }

    fn bounds(&mut self) -> (Vec<u8>, Vec<u8>) {
        loop {
            let (start, end) = (self.key(), self.key());
            if start < end {
                return (start, end);
            }
        }
    }

    fn batch(&mut self) -> Vec<Change> {
        let mut batch = BTreeMap::new();
        for _ in 0..self.below(30) {
            let words = [None, Some(0), Some(1), Some(20), Some(1000)][self.below(5)];
            batch.insert(self.key(), words.map(|words| self.0.to_le_bytes().repeat(words)));
        }
        // Batches need not be sorted.
        batch.into_iter().rev().collect()
    }
}

fn apply(model: &mut Model, batch: Vec<Change>) {
    for (key, value) in batch {
        match value {
            Some(value) => model.insert(key, value),
            None => model.remove(&key),
        };
    }
}

fn write(storage: &dyn Storage, model: &mut Model, batch: Vec<Change>) -> io::Result<()> {
    apply(model, batch.clone());
    rule("valid writes succeed", storage.write(batch))
}

fn random_changes(storage: &dyn Storage) -> io::Result<()> {
    let (mut random, mut model) = (Random(0), Model::new());
    let mut snapshots = Vec::new();
    for round in 0..24 {
        // Without a snapshot, a database discards old versions.
        match round % 8 {
            0..4 => snapshots.push((storage.snapshot()?, model.clone())),
            _ => drop(snapshots.remove(0)),
        }
        for _ in 0..40 {
            write(storage, &mut model, random.batch())?;
        }
        rule("reads return the latest writes", compare(&*storage.snapshot()?, &model))?;

        if let Some(snapshot) = storage.try_snapshot() {
            rule("try_snapshot is a snapshot", compare(&*snapshot, &model))?;
        }

        let (start, end) = random.bounds();
        storage.delete_range(&start, &end)?;
        model.retain(|key, _| *key < start || *key >= end);
        rule("delete_range deletes exactly its range", compare(&*storage.snapshot()?, &model))?;

        let (start, end) = random.bounds();
        let changes = random.batch();
        storage.clear_and_write(vec![(start.clone(), end.clone())], changes.clone())?;
        model.retain(|key, _| *key < start || *key >= end);
        apply(&mut model, changes);
        rule("clear_and_write deletes, and then writes", compare(&*storage.snapshot()?, &model))?;

        storage.sync()?;
        if round % 6 == 5 {
            storage.reclaim_space()?;
        }
        for (snapshot, model) in &snapshots {
            rule("a snapshot never changes", compare(&**snapshot, model))?;
        }
    }
    Ok(())
}

fn compare(snapshot: &dyn Snapshot, model: &Model) -> io::Result<()> {
    let mut random = Random(model.len() as u64);
    // All other reads happen while an iterator exists.
    let mut outer = snapshot.range(START, END);
    outer.next().transpose()?;
    for order in [Order::Ascending, Order::Descending] {
        compare_range(snapshot, model, order, START, END)?;
        for _ in 0..4 {
            let (start, end) = random.bounds();
            compare_range(snapshot, model, order, &start, &end)?;
        }
    }
    for key in model.keys().cloned().chain((0..50).map(|_| random.key())) {
        let tried = snapshot.try_get(&key).map(|found| ("try_get", found));
        for (method, found) in tried.into_iter().chain([("get", snapshot.get(&key)?)]) {
            if found.as_ref() != model.get(&key) {
                let found = found.as_ref().map(|value| (&key, value));
                let call = format!("{method}({})", show(&key));
                return Err(mismatch(&call, found, model.get_key_value(&key)));
            }
        }
    }
    require(outer.count() == model.len().saturating_sub(1), "other reads have moved an iterator")
}

fn compare_range(
    snapshot: &dyn Snapshot,
    model: &Model,
    order: Order,
    start: &[u8],
    end: &[u8],
) -> io::Result<()> {
    let (method, mut pairs) = match order {
        Order::Ascending => ("range", snapshot.range(start, end)),
        Order::Descending => ("range_reverse", snapshot.range_reverse(start, end)),
    };
    for expected in order.arrange(model.range(start.to_vec()..end.to_vec())).map(Some).chain([None])
    {
        let found = pairs.next().transpose()?;
        let found = found.as_ref().map(|(key, value)| (key, value));
        if found != expected {
            let call = format!("{method}({}, {})", show(start), show(end));
            return Err(mismatch(&call, found, expected));
        }
    }
    Ok(())
}

type Found<'a> = Option<(&'a Vec<u8>, &'a Vec<u8>)>;

fn mismatch(call: &str, found: Found<'_>, expected: Found<'_>) -> io::Error {
    let [found, expected] = [found, expected].map(|pair| match pair {
        Some((key, value)) => format!("{} = {}", show(key), show(value)),
        None => "nothing".to_owned(),
    });
    io::Error::other(format!("{call} returned {found} instead of {expected}"))
}

fn show(bytes: &[u8]) -> String {
    match bytes.len() {
        0..=8 => format!("{bytes:02x?}"),
        length => format!("{:02x?}... ({length} bytes)", &bytes[..8]),
    }
}

/// Each thread writes its round number to a group of keys, and reads the groups of all threads.
fn concurrent_batches(storage: &dyn Storage) -> io::Result<()> {
    const THREADS: u8 = 4;
    const KEYS: u8 = 16;
    storage.delete_range(START, END)?;
    let run = |writer: u8| {
        for round in 0..100 {
            storage.write((0..KEYS).map(|key| (vec![key, writer], Some(vec![round]))).collect())?;
            let pairs: Vec<Pair> =
                storage.snapshot()?.range(START, END).collect::<io::Result<_>>()?;
            for owner in 0..THREADS {
                let group = pairs.iter().filter(|(key, _)| key.last() == Some(&owner));
                let values: Vec<&[u8]> = group.map(|(_, value)| value.as_slice()).collect();
                let is_whole = values.is_empty() || values == [values[0]; KEYS as usize];
                require(is_whole, "a snapshot has only part of a batch")?;
                let is_current = owner != writer || values.first().is_some_and(|it| *it == [round]);
                require(is_current, "a snapshot lacks a completed write")?;
            }
            if round % 32 == writer {
                storage.sync()?;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|writer| scope.spawn(move || run(writer))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|it| panic::resume_unwind(it)))
    })
}

/// Returns the states in which a crash may leave the database.
fn write_around_sync(storage: &dyn Storage, seed: u64) -> io::Result<Vec<Model>> {
    let (mut random, mut model) = (Random(seed), Model::new());
    storage.delete_range(START, END)?;
    for _ in 0..10 {
        write(storage, &mut model, random.batch())?;
    }
    storage.sync()?;
    let mut states = vec![model.clone()];
    for _ in 0..30 {
        write(storage, &mut model, random.batch())?;
        states.push(model.clone());
    }
    Ok(states)
}

fn largest_pair(storage: &dyn Storage) -> io::Result<()> {
    let (key, value) = (vec![2; KEY_BYTES_MAX], vec![3; VALUE_BYTES_MAX]);
    storage.write(vec![(key.clone(), Some(value.clone()))])?;
    storage.sync()?;
    compare_range(&*storage.snapshot()?, &Model::from([(key, value)]), Order::Ascending, &[2], &[3])
}
