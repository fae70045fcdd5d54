//! Searches the bytes beyond the end of the WAL for batch headers, one chunk at a time.

use crate::batch::is_zero;
use crate::record::{BLOCK_BYTES, BatchHeader};

/// The search through the rest of the last segment, or through a file without a header.
pub(super) struct HeaderSearch<'a> {
    /// The sequence number that would continue the WAL.
    due: u64,
    /// Receives each intact header at a block boundary, and returns whether it may be of this WAL.
    visit: &'a mut dyn FnMut(&BatchHeader) -> bool,
    /// Where the search continues in the next chunk.
    next: usize,
    is_zero: bool,
}

impl<'a> HeaderSearch<'a> {
    pub(super) fn new(due: u64, visit: &'a mut dyn FnMut(&BatchHeader) -> bool) -> Self {
        Self { due, visit, next: 0, is_zero: true }
    }

    /// Searches the next whole blocks. The bodies of accepted batches are skipped, because a
    /// payload may look like a header. A header older than `due` is a misdirected write, so the
    /// blocks after it are not its body and are still searched.
    pub(super) fn feed(&mut self, chunk: &[u8]) {
        self.is_zero = self.is_zero && is_zero(chunk);
        if self.is_zero {
            return;
        }
        while self.next < chunk.len() {
            let header = BatchHeader::read(&chunk[self.next..]).filter(BatchHeader::is_intact);
            let header = header.filter(|batch| (self.visit)(batch) && batch.batch_seq >= self.due);
            let len = header.map_or(0, |header| header.total_len as usize);
            self.next += len.next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
        }
        self.next -= chunk.len();
    }

    /// Returns whether all bytes so far were zero.
    pub(super) const fn is_zero(&self) -> bool {
        self.is_zero
    }
}
