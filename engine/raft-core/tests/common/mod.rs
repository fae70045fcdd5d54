//! A disk that loses unsynced writes, and an in-memory cluster with a faulty network.
#![allow(dead_code, reason = "each test program uses its own part")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]

pub(crate) mod admin;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod heal;
pub(crate) mod lockstep;
pub(crate) mod oracle;
pub(crate) mod random;
pub(crate) mod solo;
pub(crate) mod weather;

use raft_core::{Index, LogId, Term};

/// Shorthand for a [`LogId`].
pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

/// Names the input of a run if the test panics while this is alive.
pub(crate) struct FailureLabel(pub(crate) String);

impl Drop for FailureLabel {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failed with {}", self.0);
        }
    }
}
