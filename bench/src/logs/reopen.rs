//! Interface for reopening and reading an existing log.

use std::path::Path;

use super::Corpus;
use crate::error::BenchError;

/// Entries per batch while a log is filled.
pub(crate) const FILL_BATCH: u64 = 64;

/// A log that is open for reading.
pub(crate) trait EntryReader {
    /// Passes the payload of one entry to `visit`.
    fn read(
        &mut self,
        group: u64,
        index: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), BenchError>;
}

/// How a log is filled and opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reopen {
    /// Writes a log in batches of [`FILL_BATCH`]. Takes the entry count and the entry size.
    pub(crate) fill: fn(&Path, &Corpus, u64, usize) -> Result<(), BenchError>,
    /// Opens it, as after a restart.
    pub(crate) open: fn(&Path) -> Result<Box<dyn EntryReader>, BenchError>,
}
