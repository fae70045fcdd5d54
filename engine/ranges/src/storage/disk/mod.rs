//! The default database: a log-structured merge tree of the memtables and tables of `lsm-tree`.
//!
//! Writes go to a *memtable*. A *flush* stores that as a sorted file, a *table*, and *compaction*
//! merges tables. There is no journal, because the Raft log has every write since the last sync.
//! See `docs/decisions/0170-default-database.md`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `database`, `snapshot` | Writes, syncs and flushes; reads |
//! | `scan`, `empty_spans` | The live pairs of a span, and the cache of spans without any |
//! | `version`, `manifest` | The current memtables and tables, and the file that lists those |
//! | `table`, `writer` | The library's files |
//! | `recovery` | Opening the files |
//! | `repair`, `salvage` | The scrub, and the replacement of damaged tables |
//! | `compaction`, `garbage`, `merge` | The choice of the next step, and its execution |
//! | `migration` | The databases of release 0.1.3 |

mod compaction;
mod database;
pub(super) mod directory;
mod empty_spans;
pub(super) mod errors;
mod garbage;
mod manifest;
mod merge;
mod migration;
mod recovery;
mod repair;
mod retained;
mod salvage;
mod scan;
mod snapshot;
pub(super) mod table;
#[cfg(test)]
mod tests;
mod version;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, fs, io};

use self::database::{Database, ENTRY_BYTES};
use self::errors::{copy, describe, is_corruption};
use self::garbage::Purge;
use self::snapshot::{Pinned, shorten};
use self::version::Hole;
use super::{Change, LostSpan, Snapshot, Storage, validate};
use crate::spans::{Span, Spans};
use crate::sync::{catch_panic, read_lock, write_lock};

/// The default [`Storage`]: a log-structured merge tree in a directory of its own.
///
/// Dropping it loses the writes since the last [`sync`](Storage::sync), as a crash may. The space
/// of deleted and overwritten values returns in the background, once no older snapshot exists.
///
/// It verifies every byte before using it, and rewrites a file in which it finds damage. The keys
/// of a bad block of data become a [lost span](Storage::lost_spans), and all others stay readable.
pub struct DiskStorage {
    dir: PathBuf,
    cache_bytes: u64,
    /// The time in which all files are verified once. Zero turns that off.
    scrub_interval: Duration,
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
    /// missing or incomplete, or the list of files is corrupt or outdated. Other kinds if its files
    /// cannot be read or created.
    pub fn open(dir: impl AsRef<Path>, cache_bytes: u64) -> io::Result<Self> {
        let storage = Self::open_even_if_corrupt(dir.as_ref(), cache_bytes, Duration::ZERO)?;
        storage.database()?;
        Ok(storage)
    }

    /// Like [`DiskStorage::open`], but a corrupt database only fails all later calls.
    pub(crate) fn open_even_if_corrupt(
        dir: &Path,
        cache_bytes: u64,
        scrub_interval: Duration,
    ) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        match Running::start(&dir, cache_bytes, scrub_interval) {
            Err(error) if !is_corruption(&error) => Err(error),
            running => Ok(Self { dir, cache_bytes, scrub_interval, running: RwLock::new(running) }),
        }
    }

    /// Returns the corruption that keeps the database from opening, or has cost it a whole file.
    pub(crate) fn corruption(&self) -> Option<io::Error> {
        self.database().map_or_else(Some, |it| it.lost_file()).filter(is_corruption)
    }

    /// Returns whether a read has failed, and its file may yet leave lost spans.
    pub(crate) fn is_examining(&self) -> bool {
        self.database().is_ok_and(|database| !database.files().suspects().is_empty())
    }

    /// Describes the latest repair of a file, if there was one since the last call.
    pub(crate) fn take_repair(&self) -> Option<String> {
        self.database().ok()?.take_repair()
    }

    /// Moves the files to `target`, on the same file system, and continues as an empty database.
    /// Older snapshots then fail. After an error, the call can be repeated.
    pub(crate) fn set_aside(&self, target: &Path) -> io::Result<()> {
        let mut running = write_lock(&self.running);
        if let Ok(Running { database, .. }) = &*running {
            database.files().note_moved();
            *running = Err(errors::corruption("the database is being set aside"));
        }
        if self.dir.try_exists()? {
            let parent = target.parent().unwrap_or(target);
            wal::private::create_dir(parent)?;
            fs::rename(&self.dir, target)?;
            fs::File::open(parent)?.sync_all()?;
        }
        *running = Ok(Running::start(&self.dir, self.cache_bytes, self.scrub_interval)?);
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
    /// spans, and unreadable ones, are only recorded, and compaction rewrites the tables at their
    /// ends.
    fn clear_and_write(&self, spans: Vec<Span>, changes: Vec<Change>) -> io::Result<()> {
        validate(&changes)?;
        let database = self.database()?;
        let snapshot = Pinned::new(Arc::clone(&database));
        let (mut large, mut deletions, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (start, end) in spans {
            let earlier = deletions.len();
            for pair in snapshot.range(&start, &end) {
                let is_readable = pair.is_ok();
                if let Ok((key, value)) = pair {
                    bytes += (ENTRY_BYTES + key.len() + value.len()) as u64;
                    deletions.push((key, None));
                }
                if !is_readable || bytes > database.memtable_bytes_max() {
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
        Ok(Box::new(Pinned::new(self.database()?)))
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

    fn lost_spans(&self) -> Vec<LostSpan> {
        let Ok(database) = self.database() else { return Vec::new() };
        let describe = |hole: &Hole| LostSpan {
            start: hole.start.clone(),
            end: hole.end.clone(),
            cause: database.describe("read", &hole.error()).to_string(),
        };
        database.current().0.tables.holes.iter().map(describe).collect()
    }

    fn forget_lost(&self, spans: Vec<Span>) -> io::Result<()> {
        let (database, forgotten) = (self.database()?, Spans::from_iter(spans));
        let rest = |Hole { start, end, table }| {
            forgotten.gaps((start, end)).map(move |(start, end)| Hole { start, end, table })
        };
        // Both the old and the new manifest are valid, so a failure stops nothing.
        database.change_tables(|tables| {
            database.forget_empty_spans();
            tables.holes = std::mem::take(&mut tables.holes).into_iter().flat_map(rest).collect();
        })?;
        salvage::remove_kept(database.files().directory(), &database.current().0.tables.holes)
    }

    fn needs_reopen(&self) -> bool {
        !read_lock(&self.running).as_ref().is_ok_and(|running| running.database.is_writable())
    }

    fn reopen(&self) -> io::Result<()> {
        let mut running = write_lock(&self.running);
        // This unlocks the directory.
        *running = Err(io::Error::other("the database is closed; reopen it"));
        *running = Running::start(&self.dir, self.cache_bytes, self.scrub_interval);
        running.as_ref().map(|_| ()).map_err(copy)
    }
}

/// A database and its threads, which stop when this is dropped.
struct Running {
    database: Arc<Database>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    fn start(dir: &Path, cache_bytes: u64, scrub_interval: Duration) -> io::Result<Self> {
        let database = Database::open(dir, cache_bytes).map_err(|it| describe("open", dir, &it))?;
        let mut running = Self { database: Arc::new(database), threads: Vec::new() };
        running.spawn("flush", Database::run_flushes)?;
        running.spawn("compact", compaction::run)?;
        if !scrub_interval.is_zero() {
            running.spawn("scrub", move |database| {
                repair::scrub(database, scrub_interval);
                Ok(())
            })?;
        }
        Ok(running)
    }

    fn spawn(
        &mut self,
        job: &'static str,
        run: impl FnOnce(&Database) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let database = Arc::clone(&self.database);
        let thread = thread::Builder::new().name(format!("storage-{job}")).spawn(move || {
            let panicked = |message| Err(io::Error::other(format!("it panicked: {message}")));
            if let Err(error) = catch_panic(|| run(&database)).unwrap_or_else(panicked) {
                let error = database.describe(job, &error);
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
