//! RocksDB as a [`Storage`], behind the feature `rocksdb`.
//!
//! RocksDB's write-ahead log is off, because the Raft log has every write since the last sync. A
//! sync therefore flushes the memtable. All keys are in one column family, whose memtables hold
//! whole batches and become durable in order, so a crash leaves a prefix of the batches.

mod database;
mod errors;
mod options;
mod snapshot;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::{fmt, fs, io};

use self::database::Database;
use self::snapshot::Pinned;
use super::disk::errors::{copy, describe};
use super::{Change, Snapshot, Storage, validate};
use crate::spans::Span;
use crate::sync::lock;

/// A [`Storage`] on RocksDB, in a directory of its own. It needs the feature `rocksdb`.
///
/// Dropping it loses the writes since the last [`sync`](Storage::sync), as a crash may. Blocks are
/// compressed with LZ4, and their checksums are verified when they are read from a file. A call
/// that meets corruption fails with [`io::ErrorKind::InvalidData`]. Once a compaction has met it,
/// all writes fail too.
///
/// ```no_run
/// use ranges::kv::KeyValue;
/// use ranges::storage::RocksStorage;
/// use ranges::{Config, Node};
///
/// let config = Config::new(1, "data", [(1, "127.0.0.1:7801".parse()?)]);
/// let storage = RocksStorage::open(config.data.join("rocksdb"), config.cache_bytes)?;
/// let node = Node::builder(config, KeyValue).storage(storage).start()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct RocksStorage {
    dir: PathBuf,
    cache_bytes: u64,
    /// The error is that of the last attempt to open the database.
    running: Mutex<io::Result<Running>>,
}

impl RocksStorage {
    /// Opens the database in `dir`, or creates both. On a full disk, an existing database opens
    /// for reading only, and its writes fail until it is [reopened](Storage::reopen) with space.
    ///
    /// The block cache and the memtables share `cache_bytes`. The database uses up to a quarter of
    /// the limit on open files.
    ///
    /// # Errors
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) if the database is open in any process, or a
    /// snapshot of it still exists. [`InvalidData`](io::ErrorKind::InvalidData) if a file is
    /// corrupt or missing. Other kinds if its files cannot be read or created.
    pub fn open(dir: impl AsRef<Path>, cache_bytes: u64) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let running = Running::start(&dir, cache_bytes)?;
        Ok(Self { dir, cache_bytes, running: Mutex::new(Ok(running)) })
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        lock(&self.running).as_ref().map(|running| Arc::clone(&running.database)).map_err(copy)
    }
}

impl fmt::Debug for RocksStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksStorage").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Storage for RocksStorage {
    fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        self.clear_and_write(Vec::new(), changes)
    }

    /// Each span becomes one range tombstone, and its keys are not read.
    fn clear_and_write(&self, spans: Vec<Span>, changes: Vec<Change>) -> io::Result<()> {
        validate(&changes)?;
        self.database()?.write(&spans, &changes)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        Ok(Box::new(Pinned::new(self.database()?, |database| database.rocks().snapshot())))
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        self.clear_and_write(vec![(start.to_vec(), end.to_vec())], Vec::new())
    }

    fn sync(&self) -> io::Result<()> {
        self.database()?.sync()
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        let size = |entry: io::Result<fs::DirEntry>| match entry?.metadata() {
            // A compaction has deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            metadata => Ok(metadata?.len()),
        };
        fs::read_dir(&self.dir)?.map(size).sum()
    }

    /// Rewrites the whole database.
    fn reclaim_space(&self) -> io::Result<()> {
        let running = lock(&self.running);
        let running = running.as_ref().map_err(copy)?;
        running.database.check_writable()?;
        if let Some((requests, _)) = &running.reclaimer {
            // If a request is already waiting, its compaction serves this one too.
            let _ = requests.try_send(());
        }
        Ok(())
    }

    fn needs_reopen(&self) -> bool {
        self.database().and_then(|database| database.check_writable()).is_err()
    }

    fn reopen(&self) -> io::Result<()> {
        let mut running = lock(&self.running);
        // This unlocks the directory.
        *running = Err(io::Error::other("the database is closed; reopen it"));
        *running = Running::start(&self.dir, self.cache_bytes);
        running.as_ref().map(|_| ()).map_err(copy)
    }
}

/// A database and its background work, which stops when this is dropped.
struct Running {
    database: Arc<Database>,
    /// The queue and the thread of `reclaim_space`, because RocksDB's manual compaction blocks.
    reclaimer: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Running {
    fn start(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let database = Database::open(dir, cache_bytes).map_err(|it| describe("open", dir, &it))?;
        let (database, (requests, queue)) = (Arc::new(database), mpsc::sync_channel(1));
        let compacted = Arc::clone(&database);
        let thread = thread::Builder::new()
            .name("storage-reclaim".to_owned())
            .spawn(move || queue.iter().for_each(|()| compacted.compact_all()))?;
        Ok(Self { database, reclaimer: Some((requests, thread)) })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // This interrupts a manual compaction too. Snapshots stay readable.
        self.database.rocks().cancel_all_background_work(false);
        if let Some((requests, thread)) = self.reclaimer.take() {
            drop(requests);
            // The panic hook has reported any panic.
            let _ = thread.join();
        }
    }
}
