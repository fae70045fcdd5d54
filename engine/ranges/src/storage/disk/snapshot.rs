//! The reads of a pinned version.

use std::sync::Arc;
use std::{io, iter};

use lsm_tree::SeqNo;

use super::database::Database;
use super::retained;
use super::scan::Scan;
use super::version::Version;
use crate::spans::Order;
use crate::storage::{KEY_BYTES_MAX, Pairs, Retained, Snapshot};

/// A snapshot. It keeps up to two memtables in memory, and the tables of its time on disk.
pub(super) struct Pinned {
    /// `None` only while it is dropped.
    version: Option<Arc<Version>>,
    seqno: SeqNo,
    database: Arc<Database>,
    /// Its thread may free memtables and delete files.
    may_block: bool,
}

impl Pinned {
    pub(super) fn new(database: Arc<Database>) -> Self {
        let (version, seqno) = database.current();
        Self { version: Some(version), seqno, database, may_block: true }
    }

    pub(super) fn without_waiting(database: Arc<Database>) -> Option<Self> {
        let (version, seqno) = database.try_current()?;
        Some(Self { version: Some(version), seqno, database, may_block: false })
    }

    fn version(&self) -> &Arc<Version> {
        self.version.as_ref().unwrap_or_else(|| unreachable!("it has not been dropped"))
    }

    fn read<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.database.files().is_moved() {
            return Err(io::Error::other("the database was corrupt, and was set aside"));
        }
        call().map_err(|error| self.database.describe("read", &error))
    }

    /// Returns the pairs of a span, up to the first error.
    fn scan(&self, start: &[u8], end: &[u8], order: Order) -> Pairs<'_> {
        let (state, span) = ((self.version(), self.seqno), (shorten(start), shorten(end)));
        let mut scan = Some(Scan::new(&self.database, state, span, order));
        Box::new(iter::from_fn(move || {
            let running = scan.as_mut()?;
            let pair = self.read(|| running.next_pair());
            if pair.is_err() {
                scan = None;
            }
            pair.transpose()
        }))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(last) =
            self.version.take().filter(|_| !self.may_block).and_then(Arc::into_inner)
        {
            self.database.retire(last);
        }
    }
}

impl Snapshot for Pinned {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.read(|| Ok(self.version().get(shorten(key), self.seqno)?.map(|value| value.to_vec())))
    }

    fn try_get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        Some(self.version().get_cached(shorten(key), self.seqno)?.map(|value| value.to_vec()))
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.scan(start, end, Order::Ascending)
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.scan(start, end, Order::Descending)
    }

    fn count_retained(&self, sum: &mut Retained) {
        retained::count(self.version(), &self.database.current().0, sum);
    }
}

/// The library panics at keys of 64 KiB. The result compares with every stored key as `key` does.
pub(super) fn shorten(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX + 1)]
}
