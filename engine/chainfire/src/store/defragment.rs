//! Moves the keys to new allocations in small steps, so that the allocator can release the pages
//! that compactions have left nearly empty. The contents of the store do not change.

use std::ops::Bound;

use bytes::Bytes;

use super::Store;
use super::keys::weight;

/// A step moves changes of about this [`weight`], in bytes.
const STEP_BYTES: usize = 64 << 10;
/// A larger allocation has pages of its own, so moving it would free nothing.
const MOVED_BYTES_MAX: usize = 512 << 10;

/// Where a pass continues.
#[derive(Debug)]
pub(crate) struct Defragmentation {
    key: Bytes,
    /// The first revision of `key` that has not been moved.
    revision: i64,
    /// The bytes that the pass may still move, so that new keys cannot keep it running.
    left: usize,
}

impl Store {
    /// Takes a step of a pass, or the first one if `pass` is `None`. Returns the rest of the pass.
    pub(crate) fn defragment(&mut self, pass: Option<Defragmentation>) -> Option<Defragmentation> {
        let keys = &mut self.keys;
        let mut pass = pass.unwrap_or_else(|| {
            if keys.log.len() < keys.log.capacity() / 4 {
                keys.log.shrink_to(2 * keys.log.len());
            }
            Defragmentation { key: Bytes::new(), revision: 0, left: keys.bytes }
        });
        let (mut from, mut bytes) = (Bound::Included(pass.key.clone()), 0);
        loop {
            let (key, _) = keys.changes.range((from, Bound::Unbounded)).next()?;
            let name = Bytes::copy_from_slice(key);
            // Inserting the entry again replaces the nodes of the tree as well.
            let (key, mut changes) = keys.changes.remove_entry(&name)?;
            let revision = if name == pass.key { pass.revision } else { 0 };
            let mut next = changes.partition_point(|change| change.revision < revision);
            if next == 0 && size_of_val(&changes[..]) <= STEP_BYTES {
                let mut moved = Vec::with_capacity(changes.len());
                moved.append(&mut changes);
                changes = moved;
            } else if next == 0 && changes.len() < changes.capacity() / 4 {
                changes.shrink_to_fit();
            }
            while let Some(change) = changes.get_mut(next).filter(|_| bytes < STEP_BYTES) {
                if let Some(value) = change.value.as_mut().filter(|it| it.len() <= MOVED_BYTES_MAX)
                {
                    *value = Bytes::copy_from_slice(value);
                }
                (next, bytes) = (next + 1, bytes + weight(&name, change));
            }
            let unmoved = changes.get(next).map(|change| change.revision);
            // A key that the log or a lease shares would exist twice.
            let key = if key.is_unique() { Bytes::copy_from_slice(&key) } else { key };
            keys.changes.insert(key, changes);
            if let Some(revision) = unmoved {
                pass = Defragmentation { key: name, revision, left: pass.left.checked_sub(bytes)? };
                return Some(pass);
            }
            from = Bound::Excluded(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_moves_every_value_and_changes_nothing() {
        let mut store = Store::default();
        // The history of key 0 takes several steps.
        for revision in 2..4000i64 {
            let key = if revision % 2 == 0 { 0 } else { revision };
            store.keys.put(&key.to_be_bytes(), &[revision as u8; 100], 0, revision);
        }
        let before = store.keys.changes.clone();
        let passes = std::iter::successors(store.defragment(None), |pass| {
            store.defragment(Some(Defragmentation { key: pass.key.clone(), ..*pass }))
        });
        assert!(passes.count() > 10);
        assert_eq!(store.keys.changes, before);
        let mut pairs = store.keys.changes.values().flatten().zip(before.values().flatten());
        let address = |value: &Option<Bytes>| value.as_ref().map(|value| value.as_ptr());
        assert!(pairs.all(|(new, old)| address(&new.value) != address(&old.value)));
    }
}
