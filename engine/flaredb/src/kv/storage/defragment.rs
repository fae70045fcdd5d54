//! Moves tables and indexes to new allocations in small steps, so that the allocator can release
//! the pages that deletions have left nearly empty. None of this is replicated.
//!
//! Writes between the steps can make a pass miss an item or move it twice. Both are harmless.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::table::Table;

/// A step copies about this many bytes of records.
const STEP_BYTES: usize = 128 << 10;
/// The bytes that a slot counts toward [`STEP_BYTES`], for the cache miss and the allocation of its
/// record.
const SLOT_COST: usize = 256;
/// A larger record has pages of its own, so moving it would free nothing.
const RECORD_BYTES_MAX: usize = 512 << 10;
/// The index entries that a step moves: enough to fill many nodes of the tree.
const STEP_ENTRIES: usize = 256;

/// The slot of a table at which a pass continues.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct TablePosition {
    segment: usize,
    slot: usize,
}

impl TablePosition {
    /// Moves the next records of `table`. Returns false, having done nothing, at its end.
    pub(in crate::kv) fn step(&mut self, table: &mut Table) -> bool {
        let Some(segment) = table.segment_mut(self.segment) else { return false };
        if self.slot == 0 {
            segment.reallocate();
        }
        let mut bytes = 0;
        while self.slot < segment.slots() && bytes < STEP_BYTES {
            let record = segment.record_mut(self.slot);
            if let Some(record) = record.filter(|it| it.packed().len() <= RECORD_BYTES_MAX) {
                record.reallocate();
                bytes += record.packed().len();
            }
            (self.slot, bytes) = (self.slot + 1, bytes + SLOT_COST);
        }
        if self.slot >= segment.slots() {
            *self = Self { segment: self.segment + 1, slot: 0 };
        }
        true
    }
}

/// The entry of an index at which a pass continues.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct IndexPosition<T> {
    /// The last entry moved.
    after: Option<T>,
    /// The entries that the pass may still move. An index that grows at its end, as that of
    /// deadlines does, must not keep the pass running.
    left: Option<usize>,
}

impl<T: Copy + Ord> IndexPosition<T> {
    /// Removes the next entries of `index` and inserts them again, which replaces their nodes.
    /// Returns false, having done nothing, at its end.
    pub(in crate::kv) fn step(&mut self, index: &mut BTreeSet<T>) -> bool {
        let left = *self.left.get_or_insert(index.len());
        let from = self.after.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = index.range((from, Bound::Unbounded));
        let entries = Vec::from_iter(rest.take(left.min(STEP_ENTRIES)).copied());
        for entry in &entries {
            index.remove(entry);
        }
        index.extend(&entries);
        self.after = entries.last().copied();
        self.left = Some(if entries.is_empty() { 0 } else { left - entries.len() });
        !entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::kv::format::record::Record;
    use crate::kv::storage::cursor::next_record;

    fn addresses(table: &Table) -> BTreeMap<Vec<u8>, *const u8> {
        table.iter().map(|record| (record.key().to_vec(), record.packed().as_ptr())).collect()
    }

    #[test]
    fn a_pass_moves_every_record_and_keeps_a_snapshot_whole() {
        let mut table = Table::new(1);
        for number in 0..5000u32 {
            let (key, bytes) = (number.to_le_bytes(), if number % 100 == 0 { 20_000 } else { 9 });
            table.insert(table.place(&key), Record::new(&key, &vec![7; bytes], b"", None));
        }
        for key in (0..5000u32).filter(|number| number % 5 != 0).map(u32::to_le_bytes) {
            table.remove(table.place(&key), &key).unwrap();
        }
        let (before, mut position) = (addresses(&table), TablePosition::default());
        let mut snapshot = Vec::new();
        table.begin_cursor();
        assert!(table.copy_next(30_000, &mut snapshot));
        while position.step(&mut table) {}
        while table.copy_next(usize::MAX, &mut snapshot) {}

        assert!(addresses(&table).iter().all(|(key, address)| before[key] != *address));
        let (mut rest, mut keys) = (&snapshot[..], Vec::new());
        while let Some((record, next)) = next_record(rest) {
            assert_eq!(table.find(table.place(record.key()), record.key()), Some(&record));
            keys.push(record.key().to_vec());
            rest = next;
        }
        keys.sort();
        assert!(keys.len() == 1000 && keys.iter().eq(before.keys()));
    }

    #[test]
    fn a_pass_keeps_the_entries_of_an_index_and_ends_although_it_grows() {
        let (mut index, mut position) = (BTreeSet::from_iter(0..1000), IndexPosition::default());
        while position.step(&mut index) {
            index.extend(index.len()..index.len() + STEP_ENTRIES);
        }
        assert!(index.into_iter().eq(0..1000 + 4 * STEP_ENTRIES));
    }
}
