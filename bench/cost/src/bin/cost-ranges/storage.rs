//! A stand-in for the database that costs about 100 instructions per key, beyond the copies that
//! the interface asks for.
//!
//! Its snapshots also see later writes. No request of this program depends on that, because every
//! key keeps its value.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Included};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, iter};

use foldhash::fast::FixedState;
use ranges::storage::{Pair, Pairs, Snapshot, Storage};

/// An iterator fetches this many pairs at a time.
const CHUNK_PAIRS: usize = 8;

#[derive(Clone, Default)]
pub(crate) struct HashStorage(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    values: HashMap<Vec<u8>, Vec<u8>, FixedState>,
    /// Only new keys, deletions and scans use the order.
    order: BTreeSet<Vec<u8>>,
}

impl HashStorage {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn chunk(&self, start: &[u8], end: &[u8]) -> Vec<Pair> {
        let state = self.lock();
        let keys = state.order.range::<[u8], _>((Included(start), Excluded(end)));
        keys.take(CHUNK_PAIRS).map(|key| (key.clone(), state.values[key].clone())).collect()
    }
}

impl Storage for HashStorage {
    fn write(&self, changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> io::Result<()> {
        let State { values, order } = &mut *self.lock();
        for (key, value) in changes {
            match (values.get_mut(&key), value) {
                (Some(old), Some(new)) => *old = new,
                (None, Some(new)) => _ = (order.insert(key.clone()), values.insert(key, new)),
                (Some(_), None) => _ = (order.remove(&key), values.remove(&key)),
                (None, None) => {}
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        Ok(Box::new(self.clone()))
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        self.clear_and_write(vec![(start.to_vec(), end.to_vec())], Vec::new())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }
}

impl Snapshot for HashStorage {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().values.get(key).cloned())
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let (mut next, end) = (Some(start.to_vec()), end.to_vec());
        let chunks = iter::from_fn(move || {
            let chunk = self.chunk(&next.take()?, &end);
            next = chunk.get(CHUNK_PAIRS - 1).map(|(last, _)| [last, &[0][..]].concat());
            Some(chunk)
        });
        Box::new(chunks.flatten().map(Ok))
    }
}
