//! A deterministic database in memory, with simulated crashes.

use std::ops::Bound::{Excluded, Included};
use std::sync::{Arc, Mutex};
use std::{fmt, io, mem};

use super::{Change, Pairs, Snapshot, Storage, validate};
use crate::sync::lock;

/// Small, so that simulated crashes often interrupt the deletion of a range.
const DELETE_BATCH_KEYS: usize = 4;

/// The pairs in a node of the tree. A write copies the nodes that it shares with a snapshot.
const NODE_PAIRS: usize = 16;

type Shared = Arc<[u8]>;
type Batch = Vec<(Shared, Option<Shared>)>;

/// A deterministic [`Storage`] in memory, for tests and simulations. Clones share the data, and a
/// snapshot takes constant time.
#[derive(Clone, Default)]
pub struct MemoryStorage(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    current: Version,
    synced: Version,
    /// The writes that lead from `synced` to `current`.
    unsynced: Vec<Batch>,
}

#[derive(Clone, Default)]
struct Version {
    pairs: immutable_chunkmap::map::Map<Shared, Shared, NODE_PAIRS>,
    bytes: usize,
}

impl MemoryStorage {
    /// Simulates a crash. Of the `n` writes since the last sync, the first `choice % (n + 1)`
    /// become durable, and the others are undone. So zero loses them all.
    pub fn lose_unsynced(&self, choice: u64) {
        let mut state = lock(&self.0);
        let unsynced = mem::take(&mut state.unsynced);
        let kept = choice % (unsynced.len() as u64 + 1);
        for batch in &unsynced[..kept as usize] {
            state.synced.apply(batch);
        }
        state.current = state.synced.clone();
    }
}

impl fmt::Debug for MemoryStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStorage").finish_non_exhaustive()
    }
}

impl Storage for MemoryStorage {
    fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        validate(&changes)?;
        let share = |(key, value): Change| (key.into(), value.map(Shared::from));
        let batch = changes.into_iter().map(share).collect();
        let mut state = lock(&self.0);
        state.current.apply(&batch);
        state.unsynced.push(batch);
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        Ok(Box::new(lock(&self.0).current.clone()))
    }

    fn try_snapshot(&self) -> Option<Box<dyn Snapshot>> {
        Some(Box::new(self.0.try_lock().ok()?.current.clone()))
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        let snapshot = self.snapshot()?;
        let deletions = Vec::from_iter(snapshot.range(start, end).flatten().map(|it| (it.0, None)));
        deletions.chunks(DELETE_BATCH_KEYS).try_for_each(|batch| self.write(batch.to_vec()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = lock(&self.0);
        state.synced = state.current.clone();
        state.unsynced.clear();
        Ok(())
    }

    /// Returns the size of all keys and values.
    fn disk_bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.0).current.bytes as u64)
    }
}

impl Version {
    fn apply(&mut self, batch: &Batch) {
        for (key, value) in batch {
            let old = match value {
                Some(value) => {
                    self.bytes += key.len() + value.len();
                    self.pairs.insert_cow(Arc::clone(key), Arc::clone(value))
                }
                None => self.pairs.remove_cow(key),
            };
            self.bytes -= old.map_or(0, |old| key.len() + old.len());
        }
    }
}

impl Snapshot for Version {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.pairs.get(key).map(|value| value.to_vec()))
    }

    fn try_get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.get(key).ok()
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let pairs = self.pairs.range((Included(Shared::from(start)), Excluded(Shared::from(end))));
        Box::new(pairs.map(|(key, value)| Ok((key.to_vec(), value.to_vec()))))
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let pairs = self.pairs.range((Included(Shared::from(start)), Excluded(Shared::from(end))));
        Box::new(pairs.rev().map(|(key, value)| Ok((key.to_vec(), value.to_vec()))))
    }
}
