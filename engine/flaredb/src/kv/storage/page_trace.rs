//! Records the pages that commands use, and stops a command at a page that a copy lacks.
//!
//! The code of the collections takes every page that it refers to for granted. So a missing page
//! unwinds the stack to [`completes`], without a panic message. Only scratch partitions lack pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Whether this build can stop a command at a missing page.
pub(in crate::kv) const CAN_STOP: bool = cfg!(panic = "unwind");

/// The payload that unwinds the stack.
struct MissingPage;

/// The page lookups in a partition.
#[derive(Debug, Default)]
pub(in crate::kv) struct PageTrace {
    /// Reads borrow the partition immutably, and [`Kv`](crate::kv::group::Kv) is `Sync`.
    lookups: Mutex<Lookups>,
    /// By the ID of each partial collection: the page numbers that its original has allocated.
    allocated: BTreeMap<u64, Range<u64>>,
}

#[derive(Debug, Default)]
struct Lookups {
    count: usize,
    /// Collection IDs and page numbers.
    pages: BTreeSet<(u64, u64)>,
}

impl PageTrace {
    fn lock(&self) -> MutexGuard<'_, Lookups> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the original of a collection may have these pages, even if they are absent here.
    pub(in crate::kv) fn add_partial(&mut self, id: u64, allocated: Range<u64>) {
        self.allocated.insert(id, allocated);
    }

    /// Records a lookup. Does not return if the page is missing from a partial collection.
    #[cold]
    pub(in crate::kv) fn note(&self, id: u64, number: u64, is_found: bool) {
        let mut lookups = self.lock();
        lookups.count += 1;
        lookups.pages.insert((id, number));
        drop(lookups);
        if !is_found && self.allocated.get(&id).is_some_and(|all| all.contains(&number)) {
            resume_unwind(Box::new(MissingPage));
        }
    }

    /// Returns the number of lookups, with repetitions.
    pub(in crate::kv) fn count(&self) -> usize {
        self.lock().count
    }

    /// Returns the field names of the pages of one collection that were looked up.
    pub(in crate::kv) fn names(&self, id: u64) -> Vec<Vec<u8>> {
        let lookups = self.lock();
        let pages = lookups.pages.range((id, 0)..=(id, u64::MAX));
        pages.map(|(_, number)| number.to_le_bytes().to_vec()).collect()
    }
}

/// Runs a command. Returns `false` if it stopped at a missing page, so that its keys are invalid.
pub(in crate::kv) fn completes(command: impl FnOnce()) -> bool {
    match catch_unwind(AssertUnwindSafe(command)) {
        Ok(()) => true,
        Err(payload) if payload.is::<MissingPage>() => false,
        Err(payload) => resume_unwind(payload),
    }
}
