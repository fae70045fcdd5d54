//! The undo journal of a table.

use std::collections::BTreeMap;

use crate::kv::format::record::Record;

/// The original record, if there was one, of each key that has changed.
#[derive(Debug, Default)]
pub(crate) struct Journal(BTreeMap<Box<[u8]>, Option<Record>>);

impl Journal {
    pub(in crate::kv) fn into_records(self) -> BTreeMap<Box<[u8]>, Option<Record>> {
        self.0
    }

    pub(in crate::kv) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains_key(key)
    }

    /// Notes that the record of `key` is about to change.
    #[cold]
    pub(in crate::kv) fn save(&mut self, key: &[u8], record: Option<&Record>) {
        if !self.0.contains_key(key) {
            self.0.insert(key.into(), record.cloned());
        }
    }
}
