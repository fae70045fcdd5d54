//! The counters of one router and its callers.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The name and the help text of each counter, in the order of [`Count`].
pub(crate) const COUNTERS: [(&str, &str); 10] = [
    ("requests_succeeded", "Requests of this node's clients that got a reply."),
    ("requests_rejected", "Requests for which the service returned an error."),
    ("requests_panicked", "Requests on which the service panicked."),
    ("requests_overloaded", "Requests refused because too many were in flight."),
    ("requests_failed", "Requests that timed out, were cancelled or failed otherwise."),
    ("batches", "Batches of requests sent to ranges."),
    ("repeated_batches", "Batches sent again because their outcome was lost."),
    ("redirects", "Requests that reached a former owner of their key."),
    ("lock_waits", "Times that a request found its key locked or reserved."),
    ("resolved_locks", "Timed-out locks of other requests that a request has released."),
];

#[derive(Clone, Copy)]
pub(crate) enum Count {
    Succeeded,
    Rejected,
    Panicked,
    Overloaded,
    Failed,
    Batches,
    RepeatedBatches,
    Redirects,
    LockWaits,
    ResolvedLocks,
}

#[derive(Debug, Default)]
pub(crate) struct Counters([AtomicU64; COUNTERS.len()]);

impl Counters {
    pub(crate) fn add(&self, count: Count) {
        self.0[count as usize].fetch_add(1, Relaxed);
    }

    /// Returns the value of one of [`COUNTERS`].
    pub(crate) fn get(&self, index: usize) -> u64 {
        self.0[index].load(Relaxed)
    }
}
