//! One open instance of RocksDB: its writes, syncs and failures.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rocksdb::properties::BACKGROUND_ERRORS;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, WriteBatch, WriteOptions};

use super::errors::{is_full_disk, of_read, of_write};
use super::options;
use crate::spans::Span;
use crate::storage::Change;
use crate::storage::disk::directory::Directory;
use crate::storage::disk::errors::{copy, corruption, describe};

/// The file that names RocksDB's manifest. Every complete database has it.
const CURRENT_FILE: &str = "CURRENT";

/// The pause between the attempts of a stalled write.
const STALL_PAUSE: Duration = Duration::from_millis(1);

/// A write fails if it has stalled for this long, and a flush or a compaction has ever failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields are dropped in order, so RocksDB closes before the directory is unlocked.
pub(super) struct Database {
    rocks: DB,
    write_options: WriteOptions,
    /// The reason why writes and syncs fail. RocksDB may resume by itself, but must not apply a
    /// write after one that has failed.
    failure: OnceLock<io::Error>,
    /// RocksDB's own lock does not cover a database that is open for reading only.
    directory: Directory,
}

impl Database {
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let directory = Directory::lock(dir)?;
        let exists = dir.join(CURRENT_FILE).try_exists()?;
        if !exists && has_tables(dir)? {
            // A new database would delete them.
            return Err(corruption(format!("there are tables, but no file {CURRENT_FILE}")));
        }
        let (options, failure) = (options::for_database(cache_bytes)?, OnceLock::new());
        let rocks = match DB::open(&options, dir).map_err(of_read) {
            // Opening for writes creates a new manifest, but a node must start on a full disk.
            Err(error) if exists && is_full_disk(&error) => {
                failure.get_or_init(|| describe("write", dir, &error));
                DB::open_for_read_only(&options, dir, false).map_err(of_read)?
            }
            rocks => rocks?,
        };
        Ok(Self { rocks, write_options: options::for_writes(), failure, directory })
    }

    pub(super) fn rocks(&self) -> &DB {
        &self.rocks
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |error| Err(copy(error)))
    }

    /// Deletes `spans` and then applies `changes`, as one batch.
    ///
    /// RocksDB *stalls* writes while flushes or compactions lag. If the disk fills meanwhile, a
    /// write that waits inside RocksDB blocks until there is space. So it waits here instead.
    pub(super) fn write(&self, spans: &[Span], changes: &[Change]) -> io::Result<()> {
        let started = Instant::now();
        loop {
            self.check_writable()?;
            match self.rocks.write_opt(batch(spans, changes), &self.write_options) {
                Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => {}
                result => return result.map_err(|error| self.fail("write", &of_write(error))),
            }
            self.pause_in_stall("write", started)?;
        }
    }

    /// Fails once a stall has lasted too long for lack of space.
    fn pause_in_stall(&self, operation: &str, started: Instant) -> io::Result<()> {
        // Any other background error than a full disk would have failed a write.
        if started.elapsed() > STALL_TIMEOUT && self.has_background_errors() {
            let cause = "compaction lacks disk space; add space";
            return Err(self.fail(operation, &io::Error::new(ErrorKind::StorageFull, cause)));
        }
        thread::sleep(STALL_PAUSE);
        self.check_writable()
    }

    /// A flush that would stall writes waits inside RocksDB, so this waits for room in level 0.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.check_writable()?;
        let started = Instant::now();
        while self.is_level_0_nearly_full() {
            self.pause_in_stall("sync", started)?;
        }
        self.rocks.flush().map_err(|error| self.fail("sync", &of_write(error)))
    }

    /// Flushes the memtable and rewrites all tables. Later writes report any failure.
    pub(super) fn compact_all(&self) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // The last level has the values that only a snapshot has kept alive.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.rocks.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
    }

    pub(super) fn read_error(&self, error: rocksdb::Error) -> io::Error {
        describe("read", self.directory.path(), &of_read(error))
    }

    /// Stops all later writes and syncs, and returns the error with the database's name.
    fn fail(&self, operation: &str, error: &io::Error) -> io::Error {
        copy(self.failure.get_or_init(|| {
            let error = describe(operation, self.directory.path(), error);
            tracing::error!(%error, "the database has stopped");
            error
        }))
    }

    /// It leaves room for the memtables that RocksDB may flush meanwhile.
    fn is_level_0_nearly_full(&self) -> bool {
        let tables = self.rocks.property_int_value("rocksdb.num-files-at-level0").ok().flatten();
        tables.is_some_and(|tables| tables + 4 >= options::LEVEL_0_TABLES_MAX as u64)
    }

    fn has_background_errors(&self) -> bool {
        matches!(self.rocks.property_int_value(BACKGROUND_ERRORS), Ok(Some(1..)))
    }
}

fn batch(spans: &[Span], changes: &[Change]) -> WriteBatch {
    let mut batch = WriteBatch::default();
    // RocksDB would stop at a span that ends before its start.
    for (start, end) in spans.iter().filter(|(start, end)| start < end) {
        batch.delete_range(start, end);
    }
    for (key, value) in changes {
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
    }
    batch
}

fn has_tables(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if entry?.path().extension().is_some_and(|extension| extension == "sst") {
            return Ok(true);
        }
    }
    Ok(false)
}
