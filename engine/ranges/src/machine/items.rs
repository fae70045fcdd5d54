//! The staged changes of a replica's items, and the indexes of them that it keeps in memory.
//!
//! The size of a range is estimated from a *sample* of its rows, which the hash of a path selects
//! in proportion to the row's size. So a write need not read the old row, and a split scans
//! nothing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::decode_stored;
use crate::bounds::Bounds;
use crate::keys::{Layout, Space, first_path, parse_path};
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::storage::Snapshot;
use crate::view::{Changes, View};
use crate::wire::{self, Holder};

/// The holder of each locked key.
pub(super) type Locks = BTreeMap<Bytes, Holder>;

pub(super) struct Items {
    /// This and `locks` are shared with read views.
    layout: Arc<Layout>,
    locks: Arc<Locks>,
    staged: Changes,
    /// The bytes that each sampled row stands for, by path.
    samples: BTreeMap<Vec<u8>, u64>,
    estimated_bytes: u64,
    /// On average, one row is sampled for this many bytes.
    sample_bytes: u64,
}

impl Items {
    pub(super) fn open(
        snapshot: &dyn Snapshot,
        layout: Layout,
        sample_bytes: u64,
    ) -> io::Result<Self> {
        let view = View::new(snapshot, &layout);
        let (mut locks, mut samples) = (Locks::new(), BTreeMap::<_, u64>::new());
        for lock in view.range(Space::Locks, &[], None) {
            let (path, lock) = lock?;
            locks.insert(parse_path(&path).0, decode_stored(&lock)?);
        }
        for sample in view.range(Space::Samples, &[], None) {
            let (path, weight) = sample?;
            samples.insert(path, decode_stored(&weight)?);
        }
        Ok(Self {
            layout: Arc::new(layout),
            locks: Arc::new(locks),
            staged: Changes::new(),
            estimated_bytes: samples.values().sum(),
            samples,
            sample_bytes,
        })
    }

    pub(super) fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    pub(super) fn locks(&self) -> &Arc<Locks> {
        &self.locks
    }

    pub(super) fn estimated_bytes(&self) -> u64 {
        self.estimated_bytes
    }

    pub(super) fn view<'a>(&'a self, snapshot: &'a dyn Snapshot) -> View<'a> {
        View::new(snapshot, &self.layout).with_changes(&self.staged)
    }

    /// Returns the changes for the database.
    pub(super) fn take_staged(&mut self) -> Changes {
        std::mem::take(&mut self.staged)
    }

    /// Stages the new value of an item, or its deletion. A lock's value starts with its holder.
    pub(super) fn set(
        &mut self,
        space: Space,
        path: &[u8],
        value: Option<Vec<u8>>,
    ) -> io::Result<()> {
        match (space, &value) {
            (Space::Rows, _) => self.update_sample(path, value.as_deref()),
            (Space::Locks, Some(lock)) => {
                Arc::make_mut(&mut self.locks).insert(parse_path(path).0, decode_stored(lock)?);
            }
            (Space::Locks, None) => {
                Arc::make_mut(&mut self.locks).remove(&parse_path(path).0);
            }
            (Space::Receipts | Space::Samples, _) => {}
        }
        self.staged.insert(self.layout.database_key(space, path), value);
        Ok(())
    }

    fn update_sample(&mut self, path: &[u8], value: Option<&[u8]>) {
        let bytes = value.map_or(0, |it| ROW_OVERHEAD_BYTES + path.len() + it.len()) as u64;
        let is_sampled = hash(path) % self.sample_bytes < bytes;
        let weight = is_sampled.then_some(bytes.max(self.sample_bytes));
        let old = match weight {
            Some(weight) => self.samples.insert(path.to_vec(), weight),
            None => self.samples.remove(path),
        };
        if old != weight {
            self.estimated_bytes = self.estimated_bytes - old.unwrap_or(0) + weight.unwrap_or(0);
            let key = self.layout.database_key(Space::Samples, path);
            self.staged.insert(key, weight.as_ref().map(wire::encode));
        }
    }

    /// Gives up the items from `key` on, which stay in the database. Returns their layout.
    pub(super) fn split_off(&mut self, key: &[u8]) -> Layout {
        Arc::make_mut(&mut self.locks).retain(|locked, _| locked[..] < *key);
        self.estimated_bytes -= self.samples.split_off(&first_path(key)).values().sum::<u64>();
        Arc::make_mut(&mut self.layout).split_off(key)
    }

    /// Makes room for the items of the following keys.
    pub(super) fn append(&mut self, following: &Bounds, new_namespace: impl FnOnce() -> u64) {
        Arc::make_mut(&mut self.layout).append(following, new_namespace);
    }
}

/// A CRC is linear, so that of similar keys needs mixing.
fn hash(path: &[u8]) -> u64 {
    let mixed = u64::from(crc32c::crc32c(path)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 32)
}

/// Returns the key that divides the weights of these sorted keys most evenly. Each side gets at
/// least one part in `parts` of their sum.
pub(super) fn median(weighted: &[(Bytes, u64)], parts: u64) -> Option<Bytes> {
    let total: u64 = weighted.iter().map(|(_, weight)| weight).sum();
    let mut below = 0;
    let candidates = weighted.windows(2).filter_map(|pair| {
        below += pair[0].1;
        (pair[0].0 != pair[1].0).then(|| (below.min(total - below), &pair[1].0))
    });
    let (smaller_side, key) = candidates.max()?;
    (smaller_side >= total / parts).then(|| key.clone())
}
