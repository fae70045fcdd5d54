//! The ordered database that holds all ranges of a node.
//!
//! [`DiskStorage`] is the default, and [`MemoryStorage`] is for tests. The feature `rocksdb` adds
//! `RocksStorage`. To use another database, implement [`Storage`] and test it with [`check`].
//!
//! ```
//! use ranges::storage::{DiskStorage, Storage};
//!
//! let dir = tempfile::tempdir()?;
//! let storage = DiskStorage::open(dir.path(), 64 << 20)?;
//! storage.write(vec![(b"colour".to_vec(), Some(b"red".to_vec()))])?;
//! let before = storage.snapshot()?;
//! storage.delete_range(b"a", b"z")?;
//! storage.sync()?;
//! assert_eq!(before.get(b"colour")?, Some(b"red".to_vec()));
//! assert_eq!(storage.snapshot()?.get(b"colour")?, None);
//! # Ok::<(), std::io::Error>(())
//! ```

mod check;
#[cfg(feature = "database")]
mod disk;
mod memory;
mod retained;
mod reverse;
#[cfg(feature = "rocksdb")]
mod rocks;

use std::collections::BTreeMap;
use std::io;

pub use check::check;
#[cfg(feature = "database")]
pub use disk::DiskStorage;
pub use memory::MemoryStorage;
#[doc(hidden)]
pub use retained::Retained;
#[cfg(feature = "rocksdb")]
pub use rocks::RocksStorage;

const KEY_BYTES_MAX: usize = 16 << 10;
const VALUE_BYTES_MAX: usize = 32 << 20;

/// A key and its new value, or `None` to delete it.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The pairs of a key range, in the order of their keys.
pub type Pairs<'a> = Box<dyn Iterator<Item = io::Result<Pair>> + 'a>;

/// The keys from `start` up to but excluding `end`, some of which a database may have lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostSpan {
    /// The first key.
    pub start: Vec<u8>,
    /// The key after the last.
    pub end: Vec<u8>,
    /// A description for the operator.
    pub cause: String,
}

/// An ordered key-value database. Many threads call it at once, and it may block.
///
/// Keys have 1 byte to 16 KiB, and are compared as bytes. Values have up to 32 MiB. Report
/// corruption as [`io::ErrorKind::InvalidData`], so that the replica which meets it is rebuilt.
/// After any other error of a read, the replica tries again.
pub trait Storage: Send + Sync + 'static {
    /// Applies changes atomically. `None` deletes a key, and no key appears twice.
    ///
    /// They need not be durable. But if a crash undoes a call, it must also undo every call that
    /// began after that one had returned.
    fn write(&self, changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> io::Result<()>;

    /// Like [`Storage::write`], but first deletes the keys of each span, from its start up to but
    /// excluding its end, in the same atomic step. The spans are disjoint and not empty, and no
    /// other call writes their keys meanwhile.
    ///
    /// The default reads all those keys into memory. Replace it if the database can delete a span.
    fn clear_and_write(
        &self,
        spans: Vec<(Vec<u8>, Vec<u8>)>,
        changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    ) -> io::Result<()> {
        let (snapshot, mut all) = (self.snapshot()?, BTreeMap::new());
        for pair in spans.iter().flat_map(|(start, end)| snapshot.range(start, end)) {
            all.insert(pair?.0, None);
        }
        all.extend(changes);
        self.write(all.into_iter().collect())
    }

    /// Pins a state that has all completed writes. It is called for each batch of requests, so it
    /// must be quick.
    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>>;

    /// Like [`Storage::snapshot`], but returns `None` instead of waiting or failing. It saves a
    /// read a change of thread.
    ///
    /// **It runs on a shard's thread.** Neither this call nor dropping its snapshot may wait for
    /// the disk, or for a lock that is held during I/O.
    fn try_snapshot(&self) -> Option<Box<dyn Snapshot>> {
        None
    }

    /// Deletes the keys from `start` up to but excluding `end`. This need not be atomic, and no
    /// other call writes those keys meanwhile.
    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()>;

    /// Makes all completed writes durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns the size of the database's files, in bytes.
    fn disk_bytes(&self) -> io::Result<u64>;

    /// Begins to return the space of all deleted and overwritten values, and does not wait for
    /// that. [`Admin::reclaim_space`](crate::Admin::reclaim_space) calls it.
    fn reclaim_space(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the spans that corruption has cost the database. Their reads must fail. The node
    /// rebuilds the replicas that have keys there. It calls this several times a second.
    fn lost_spans(&self) -> Vec<LostSpan> {
        Vec::new()
    }

    /// Durably makes these parts of the lost spans usable again. They have no key that is in use.
    fn forget_lost(&self, spans: Vec<(Vec<u8>, Vec<u8>)>) -> io::Result<()> {
        let _ = spans;
        Ok(())
    }

    /// Returns whether the database is unusable after a lack of space or of file descriptors,
    /// until it is [reopened](Self::reopen).
    fn needs_reopen(&self) -> bool {
        false
    }

    /// Closes the database and opens it again. No snapshot exists, and writes since the last sync
    /// may be lost as in a crash.
    fn reopen(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A state of a [`Storage`] that later writes do not change.
pub trait Snapshot: Send + Sync {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Like [`Snapshot::get`], but returns `None` instead of waiting for the disk or failing. It
    /// lets [quick queries](crate::Service::is_quick) run on a shard's thread.
    fn try_get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        let _ = key;
        None
    }

    /// Returns the pairs from `start` up to but excluding `end`, lazily. `start` is below `end`.
    /// Other calls on this snapshot may occur while the iterator exists.
    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_>;

    /// Like [`Snapshot::range`], in descending order.
    ///
    /// The default reads all those pairs before it returns the first. Replace it if the database
    /// can iterate backwards.
    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        reverse::by_chunks(self, start, end)
    }

    /// Adds the memory and the files that the database keeps only for snapshots.
    #[doc(hidden)]
    fn count_retained(&self, _sum: &mut Retained) {}
}

fn validate(changes: &[Change]) -> io::Result<()> {
    for (key, value) in changes {
        let (key, value) = (key.len(), value.as_ref().map_or(0, Vec::len));
        if key == 0 || key > KEY_BYTES_MAX || value > VALUE_BYTES_MAX {
            let message = format!(
                "cannot store a key of {key} bytes with a value of {value} bytes; use keys of 1 \
                 to {KEY_BYTES_MAX} bytes and values of at most {VALUE_BYTES_MAX}"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
    }
    Ok(())
}
