//! The undo journal of a table.
//!
//! It saves a record before its first change. That would copy a long string, so of a small edit to
//! one it saves only the bytes that are overwritten.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::kv::format::record::Record;

/// The original record, if there was one, of each key that has changed.
type Records = BTreeMap<Box<[u8]>, Option<Record>>;
/// The edits of each long string, oldest first. They precede the saving of its record, if any.
type Edits = BTreeMap<Box<[u8]>, Vec<Undo>>;

/// The part of a long string that an edit has replaced.
#[derive(Debug)]
pub(crate) enum Undo {
    Deadline(Option<u64>),
    /// The length, and the offset and bytes of each range.
    Bytes {
        len: usize,
        parts: Vec<(usize, Vec<u8>)>,
    },
}

impl Undo {
    /// For an edit that resizes `value` to `new_len` and changes `ranges`. Returns `None` if it
    /// shortens the value or overwrites most of it.
    pub(in crate::kv) fn of_edit(
        value: &[u8],
        new_len: usize,
        ranges: impl Iterator<Item = Range<usize>> + Clone,
    ) -> Option<Self> {
        let len = value.len();
        let ranges = ranges.filter(|it| it.start < len).map(|it| it.start..it.end.min(len));
        if new_len < len || ranges.clone().map(|it| it.len()).sum::<usize>() > len / 2 {
            return None;
        }
        Some(Self::Bytes { len, parts: ranges.map(|it| (it.start, value[it].to_vec())).collect() })
    }
}

/// To roll back, restore the records, and then undo the edits in reverse order.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    records: Records,
    edits: Edits,
}

impl Journal {
    pub(in crate::kv) fn into_parts(self) -> (Records, Edits) {
        (self.records, self.edits)
    }

    pub(in crate::kv) fn contains(&self, key: &[u8]) -> bool {
        self.records.contains_key(key) || self.edits.contains_key(key)
    }

    /// Notes that the record of `key` is about to change.
    #[cold]
    pub(in crate::kv) fn save(&mut self, key: &[u8], record: Option<&Record>) {
        if !self.records.contains_key(key) {
            self.records.insert(key.into(), record.cloned());
        }
    }

    /// Like [`Journal::save`], but prefers the result of `undo` for a long string.
    #[cold]
    pub(super) fn save_edit(
        &mut self,
        record: &Record,
        undo: impl FnOnce(&Record) -> Option<Undo>,
    ) {
        let is_wanted = record.is_long_string() && !self.records.contains_key(record.key());
        match is_wanted.then(|| undo(record)).flatten() {
            Some(undo) => self.edits.entry(record.key().into()).or_default().push(undo),
            None => self.save(record.key(), Some(record)),
        }
    }
}
