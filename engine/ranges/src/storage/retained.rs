//! Counts the memory and the files that only snapshots keep.

use std::collections::BTreeSet;
use std::sync::Arc;

/// A sum over snapshots that are all alive. A part that several of them share counts once.
#[derive(Debug, Default)]
pub struct Retained {
    pub(crate) memory_bytes: u64,
    pub(crate) file_bytes: u64,
    /// The largest size that the database had, at the time of a snapshot or now.
    pub(crate) database_bytes: u64,
    /// The addresses of the parts that have been counted.
    seen: BTreeSet<usize>,
}

impl Retained {
    /// Returns true only at the first call for a part.
    #[cfg_attr(not(feature = "database"), expect(dead_code, reason = "only that one counts"))]
    pub(super) fn is_new<T>(&mut self, part: &Arc<T>) -> bool {
        self.seen.insert(Arc::as_ptr(part).addr())
    }
}
