//! The default database: the crate `lsm-tree`, and the two threads that maintain it.
//!
//! Writes go to a *memtable*. A *flush* stores that as a sorted file, a *segment*, and *compaction*
//! merges segments. There is no journal, because the Raft log has every write since the last sync.
//! See `docs/decisions/0170-default-database.md`.

mod checksums;
mod compaction;
mod database;
mod descriptors;
mod directory;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use self::database::Database;
use super::{Change, Snapshot, Storage, delete_in_batches, validate};
use crate::sync::lock;

const DELETE_BATCH_KEYS: usize = 512;

/// The default [`Storage`]: a log-structured merge tree in a directory of its own.
///
/// Dropping it loses the writes since the last [`sync`](Storage::sync), as a crash may. The space
/// of deleted and overwritten values returns in the background, once no older snapshot exists.
/// Once it finds corruption, reads and writes fail with [`io::ErrorKind::InvalidData`].
pub struct DiskStorage {
    dir: PathBuf,
    cache_bytes: u64,
    /// The error is that of the last attempt to reopen.
    running: Mutex<io::Result<Running>>,
}

impl DiskStorage {
    /// Opens the database in `dir`, or creates both.
    ///
    /// Its memory stays within `cache_bytes`, plus 64 MiB, 2 bytes per stored key, and the values
    /// in use. It starts two threads, and uses up to a quarter of the limit on open files.
    ///
    /// # Errors
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) if the database is open in any process, or a
    /// snapshot of it still exists. Other kinds if its files cannot be read or created.
    pub fn open(dir: impl AsRef<Path>, cache_bytes: u64) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let running = Running::start(&dir, cache_bytes)?;
        Ok(Self { dir, cache_bytes, running: Mutex::new(Ok(running)) })
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        lock(&self.running).as_ref().map(|running| Arc::clone(&running.database)).map_err(copy)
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
        self.database()?.write(changes)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        self.database()?.snapshot()
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        delete_in_batches(self, start, end, DELETE_BATCH_KEYS)
    }

    fn sync(&self) -> io::Result<()> {
        self.database()?.sync()
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        directory::segment_bytes(&self.dir)
    }

    fn needs_reopen(&self) -> bool {
        !lock(&self.running).as_ref().is_ok_and(|running| running.database.is_writable())
    }

    fn reopen(&self) -> io::Result<()> {
        let mut running = lock(&self.running);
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
            let result = catch_unwind(AssertUnwindSafe(|| run(&database)))
                .unwrap_or_else(|_| Err(io::Error::other("its thread panicked")));
            if let Err(error) = result {
                database.fail(job, &error);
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

fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

fn describe(operation: &str, dir: &Path, error: &io::Error) -> io::Error {
    let message = format!("cannot {operation} the database in {}: {error}", dir.display());
    io::Error::new(error.kind(), message)
}

/// Keeps the kind of an I/O error, by which the engine recognises a full disk.
fn to_io(error: lsm_tree::Error) -> io::Error {
    use lsm_tree::{DecodeError, EncodeError, Error};
    match error {
        Error::Io(error)
        | Error::Encode(EncodeError::Io(error))
        | Error::Decode(DecodeError::Io(error)) => match error.kind() {
            io::ErrorKind::UnexpectedEof => checksums::corruption(error),
            _ => error,
        },
        other => checksums::corruption(format!("{other:?}")),
    }
}
