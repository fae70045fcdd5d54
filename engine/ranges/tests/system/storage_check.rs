//! Tests of `MemoryStorage`, and of `check` with deliberately broken databases.

#[cfg(feature = "rocksdb")]
mod rocksdb;

use std::io;

use ranges::storage::{MemoryStorage, Pairs, Snapshot, Storage, check};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    EmptyValueDeletes,
    RangeIncludesEnd,
    DeletionIncludesEnd,
    LiveSnapshot,
    TornBatch,
    NoSync,
    ShortKeys,
}

#[derive(Clone)]
struct Broken(MemoryStorage, Fault);

impl Storage for Broken {
    fn write(&self, mut changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> io::Result<()> {
        for (key, value) in &mut changes {
            match self.1 {
                Fault::EmptyValueDeletes => drop(value.take_if(|value| value.is_empty())),
                Fault::ShortKeys => key.truncate(511),
                Fault::TornBatch => self.0.write(vec![(key.clone(), value.clone())])?,
                _ => {}
            }
        }
        self.0.write(changes)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        match self.1 {
            Fault::LiveSnapshot | Fault::RangeIncludesEnd => Ok(Box::new(self.clone())),
            _ => self.0.snapshot(),
        }
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        self.0.delete_range(start, &self.end(end, Fault::DeletionIncludesEnd))
    }

    fn sync(&self) -> io::Result<()> {
        if self.1 == Fault::NoSync { Ok(()) } else { self.0.sync() }
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        self.0.disk_bytes()
    }
}

impl Snapshot for Broken {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.snapshot()?.get(key)
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let end = self.end(end, Fault::RangeIncludesEnd);
        let pairs: Vec<_> = self.0.snapshot().unwrap().range(start, &end).collect();
        Box::new(pairs.into_iter())
    }
}

impl Broken {
    fn end(&self, end: &[u8], included_by: Fault) -> Vec<u8> {
        end.iter().copied().chain((self.1 == included_by).then_some(0)).collect()
    }
}

/// Checks a database that crashes before each opening.
fn check_with_crashes<S: Storage>(wrap: impl Fn(MemoryStorage) -> S) -> io::Result<()> {
    let memory = MemoryStorage::default();
    check(|| {
        memory.lose_unsynced(3);
        Ok(wrap(memory.clone()))
    })
}

#[test]
fn memory_passes_the_suite() {
    check_with_crashes(|memory| memory).unwrap();
}

#[test]
fn the_suite_names_the_broken_rule() {
    for (fault, texts) in [
        (Fault::EmptyValueDeletes, &["reads return the latest writes"][..]),
        (Fault::RangeIncludesEnd, &["instead of nothing"]),
        (Fault::DeletionIncludesEnd, &["delete_range deletes exactly its range"]),
        (Fault::LiveSnapshot, &["a snapshot never changes"]),
        // If no thread happens to see a torn batch, the crash leaves one.
        (Fault::TornBatch, &["only part of a batch", "a prefix of the others"]),
        (Fault::NoSync, &["a restart keeps the synced writes"]),
        (Fault::ShortKeys, &["keys may have 16 KiB"]),
    ] {
        let error = check_with_crashes(|memory| Broken(memory, fault)).unwrap_err().to_string();
        assert!(texts.iter().any(|text| error.contains(text)), "{fault:?}: {error}");
    }
}

#[test]
fn the_suite_leaves_existing_data_alone() {
    let memory = MemoryStorage::default();
    memory.write(vec![(vec![1], Some(vec![2]))]).unwrap();
    let error = check(|| Ok(memory.clone())).unwrap_err();
    assert!(error.to_string().contains("empty at first"), "{error}");
    assert_eq!(memory.snapshot().unwrap().get(&[1]).unwrap(), Some(vec![2]));
}

#[test]
fn a_simulated_crash_keeps_the_chosen_prefix() {
    for (choice, survivor) in [(0, 0), (1, 1), (2, 2), (3, 0)] {
        let memory = MemoryStorage::default();
        let put = |value| memory.write(vec![(vec![1], Some(vec![value]))]).unwrap();
        put(0);
        memory.sync().unwrap();
        put(1);
        put(2);
        memory.lose_unsynced(choice);
        memory.lose_unsynced(0);
        assert_eq!(memory.snapshot().unwrap().get(&[1]).unwrap(), Some(vec![survivor]));
        assert_eq!(memory.disk_bytes().unwrap(), 2);
    }
}
