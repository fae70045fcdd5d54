//! The default database: a log-structured merge tree of the memtables and tables of `lsm-tree`.
//!
//! Writes go to a *memtable*. A *flush* stores that as a sorted file, a *table*, and *compaction*
//! merges tables. There is no journal, because the Raft log has every write since the last sync.
//! See `docs/decisions/0170-default-database.md`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `database`, `snapshot` | Writes, syncs and flushes; reads |
//! | `version`, `manifest` | The current memtables and tables, and the file that lists those |
//! | `table` | The library's files |
//! | `compaction`, `garbage`, `merge` | The choice of the next step, and its execution |
//! | `migration` | The databases of release 0.1.3 |

mod compaction;
mod database;
pub(super) mod directory;
pub(super) mod errors;
mod garbage;
mod manifest;
mod merge;
mod migration;
mod snapshot;
pub(super) mod table;
#[cfg(test)]
mod tests;
mod version;

use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};
use std::{fmt, fs, io};

use self::database::{Database, ENTRY_BYTES};
use self::errors::{copy, describe, is_corruption};
use self::garbage::Purge;
use self::snapshot::{Pinned, shorten};
use super::{Change, Snapshot, Storage, validate};
use crate::spans::Span;
use crate::sync::{catch_panic, read_lock, write_lock};

/// The default [`Storage`]: a log-structured merge tree in a directory of its own.
///
/// Dropping it loses the writes since the last [`sync`](Storage::sync), as a crash may. The space
/// of deleted and overwritten values returns in the background, once no older snapshot exists.
/// It verifies every byte before using it. Once it finds corruption, all reads fail with
/// [`io::ErrorKind::InvalidData`].
pub struct DiskStorage {
    dir: PathBuf,
    cache_bytes: u64,
    /// The error is that of the last attempt to open the database.
    running: RwLock<io::Result<Running>>,
}

impl DiskStorage {
    /// Opens the database in `dir`, or creates both. One of release 0.1.3 is migrated first, which
    /// needs free space for a copy of it.
    ///
    /// Its memory stays within `cache_bytes`, plus 64 MiB, 2 bytes per stored key, and the values
    /// in use. It starts two threads, and uses up to a quarter of the limit on open files.
    ///
    /// # Errors
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) if the database is open in any process, or a
    /// snapshot of it still exists. [`InvalidData`](io::ErrorKind::InvalidData) if a file is
    /// corrupt or missing. Other kinds if its files cannot be read or created.
    pub fn open(dir: impl AsRef<Path>, cache_bytes: u64) -> io::Result<Self> {
        let storage = Self::open_even_if_corrupt(dir.as_ref(), cache_bytes)?;
        storage.database()?;
        Ok(storage)
    }

    /// Like [`DiskStorage::open`], but a corrupt database only fails all later calls.
    pub(crate) fn open_even_if_corrupt(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        match Running::start(&dir, cache_bytes) {
            Err(error) if !is_corruption(&error) => Err(error),
            running => Ok(Self { dir, cache_bytes, running: RwLock::new(running) }),
        }
    }

    /// Returns the corruption that the database has found, if any.
    pub(crate) fn corruption(&self) -> Option<io::Error> {
        self.database().and_then(|it| it.check_readable()).err().filter(is_corruption)
    }

    /// Moves the files to `target`, on the same file system, and continues as an empty database.
    /// Older snapshots must already fail. After an error, the call can be repeated.
    pub(crate) fn set_aside(&self, target: &Path) -> io::Result<()> {
        let mut running = write_lock(&self.running);
        if let Ok(Running { database, .. }) = &*running {
            database.files().note_moved();
            let closed = || io::Error::other("the database is closed");
            *running = Err(database.check_readable().err().unwrap_or_else(closed));
        }
        if self.dir.try_exists()? {
            let parent = target.parent().unwrap_or(target);
            wal::private::create_dir(parent)?;
            fs::rename(&self.dir, target)?;
            fs::File::open(parent)?.sync_all()?;
        }
        *running = Ok(Running::start(&self.dir, self.cache_bytes)?);
        Ok(())
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        read_lock(&self.running).as_ref().map(|running| Arc::clone(&running.database)).map_err(copy)
    }
}

impl fmt::Debug for DiskStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskStorage").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Storage for DiskStorage {
    fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        validate(&changes)?;
        self.database()?.write(Vec::new(), changes)
    }

    /// The spans get a tombstone for each key, up to a memtable's size of data in all. Further
    /// spans are only recorded, and compaction rewrites the tables at their ends.
    fn clear_and_write(&self, spans: Vec<Span>, changes: Vec<Change>) -> io::Result<()> {
        validate(&changes)?;
        let database = self.database()?;
        let snapshot = Pinned::new(Arc::clone(&database))?;
        let (mut large, mut deletions, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (start, end) in spans {
            let earlier = deletions.len();
            for pair in snapshot.range(&start, &end) {
                let (key, value) = pair?;
                bytes += (ENTRY_BYTES + key.len() + value.len()) as u64;
                deletions.push((key, None));
                if bytes > database.memtable_bytes_max() {
                    deletions.truncate(earlier);
                    large.push((shorten(&start).to_vec(), shorten(&end).to_vec()));
                    break;
                }
            }
        }
        // Of two changes of a key in one batch, the memtable keeps the later.
        deletions.extend(changes);
        database.write(large, deletions)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        Ok(Box::new(Pinned::new(self.database()?)?))
    }

    fn try_snapshot(&self) -> Option<Box<dyn Snapshot>> {
        let database = Arc::clone(&self.running.try_read().ok()?.as_ref().ok()?.database);
        Some(Box::new(Pinned::without_waiting(database)?))
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        self.clear_and_write(vec![(start.to_vec(), end.to_vec())], Vec::new())
    }

    fn sync(&self) -> io::Result<()> {
        self.database()?.sync()
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        directory::table_bytes(&self.dir)
    }

    fn reclaim_space(&self) -> io::Result<()> {
        self.database().map(|database| database.request_purge(Purge::All))
    }

    fn needs_reopen(&self) -> bool {
        !read_lock(&self.running).as_ref().is_ok_and(|running| running.database.is_writable())
    }

    fn reopen(&self) -> io::Result<()> {
        let mut running = write_lock(&self.running);
        // This unlocks the directory.
        *running = Err(io::Error::other("the database is closed; reopen it"));
        *running = Running::start(&self.dir, self.cache_bytes);
        running.as_ref().map(|_| ()).map_err(copy)
    }
}

/// A database and its threads, which stop when this is dropped.
struct Running {
    database: Arc<Database>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    fn start(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let database = Database::open(dir, cache_bytes).map_err(|it| describe("open", dir, &it))?;
        let mut running = Self { database: Arc::new(database), threads: Vec::new() };
        running.spawn("flush", Database::run_flushes)?;
        running.spawn("compact", compaction::run)?;
        Ok(running)
    }

    fn spawn(&mut self, job: &'static str, run: fn(&Database) -> io::Result<()>) -> io::Result<()> {
        let database = Arc::clone(&self.database);
        let thread = thread::Builder::new().name(format!("storage-{job}")).spawn(move || {
            let panicked = |message| Err(io::Error::other(format!("it panicked: {message}")));
            if let Err(error) = catch_panic(|| run(&database)).unwrap_or_else(panicked) {
                let error = database.note_error(job, &error);
                tracing::error!(%error, "the database has stopped");
                database.stop(error);
            }
        })?;
        self.threads.push(thread);
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.database.stop(io::Error::other("the database is closed"));
        for thread in self.threads.drain(..) {
            // The threads catch and report their own panics.
            let _ = thread.join();
        }
    }
}
