//! Atomic batches, snapshots and flushes.
//!
//! Each batch has a sequence number, and a snapshot sees the batches below its own. A memtable
//! holds whole batches, and memtables are flushed in order, so a crash leaves a prefix of them.

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use lsm_tree::{InternalValue, Memtable, SeqNo, Slice, ValueType};

use super::directory::{Directory, table_files};
use super::empty_spans::EmptySpans;
use super::errors::{copy, describe, is_bad_read};
use super::garbage::{Purge, Skipped};
use super::manifest::{self, Manifest, Stamp};
use super::merge::write_newest;
use super::migration;
use super::recovery::{self, Recovered};
use super::table::Files;
use super::version::{Clear, Run, Tables, Version, memtable_range};
use super::writer::TableWriter;
use crate::spans::Span;
use crate::storage::Change;
use crate::sync::{lock, read_lock, write_lock};

const MEMTABLE_BYTES_MIN: u64 = 256 << 10;

/// A sync waits for up to two flushes, so this bounds its latency.
const MEMTABLE_BYTES_MAX: u64 = 4 << 20;

/// The memory of a memtable's entry, beyond its key and value.
pub(super) const ENTRY_BYTES: usize = 128;

/// Deletions free no space while they are in the memtable, so it is flushed at least this often.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a flush whose table could not be read back.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Writes are throttled while level 0 has more runs than this.
const THROTTLE_RUNS: usize = 12;

/// Well below an election timeout, so that throttling moves no leader.
const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(200);

pub(super) struct Database {
    memtable_bytes_max: u64,
    /// Locked during a write, and before `current`.
    state: Mutex<State>,
    /// Signalled when a flush is due, begins or ends, and when the database stops.
    changed: Condvar,
    /// The newest version, and a copy of `State::next`, so that a snapshot waits for no write.
    current: RwLock<(Arc<Version>, SeqNo)>,
    /// Locked while the tables change, and before `current`.
    manifest: Mutex<Stamp>,
    skipped: Mutex<Skipped>,
    empty_spans: EmptySpans,
    /// The versions that the flushing thread drops for a thread that must not block.
    retired: Mutex<Vec<Version>>,
    /// The error of a table whose whole file is missing or unreadable.
    lost_file: Mutex<Option<io::Error>>,
    /// A description of the latest repair, until it is taken.
    repair: Mutex<Option<String>>,
    files: Arc<Files>,
}

#[derive(Default)]
struct State {
    /// The sequence number of the next batch.
    next: SeqNo,
    /// The batches below this are durable.
    durable: SeqNo,
    /// A sync waits for the batches below this.
    sync_target: SeqNo,
    memtable_bytes: u64,
    /// The purge that becomes due with the next flush.
    requested_purge: Option<Purge>,
    due_purge: Option<Purge>,
    /// The runs of level 0 beyond `THROTTLE_RUNS`.
    backlog: u64,
    throttled_until: Option<Instant>,
    /// The reason why writes and syncs fail.
    stopped: Option<io::Error>,
}

impl Database {
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let directory = Directory::lock(dir)?;
        // A killed process may not have synced its last rename.
        directory.sync()?;
        let last_id = table_files(dir)?.into_iter().map(|(id, _)| id).max();
        let has_existed = dir.join(manifest::FILE).try_exists()?
            || dir.join(migration::OLD_TREE).try_exists()?
            || last_id.is_some();
        // The allocator and the cache's own index need up to a quarter.
        let next_id = last_id.map_or(1, |id| id.saturating_add(1));
        let files = Files::new(directory, cache_bytes / 4 * 3, next_id);
        if migration::is_due(files.directory())? {
            migration::run(&files)?;
        } else if !has_existed {
            Manifest::default().write(files.directory())?;
        }
        let Recovered { tables, clears, stamp, mut repairs } = recovery::run(&files)?;
        let next = tables.durable;
        Ok(Self {
            memtable_bytes_max: (cache_bytes / 8).clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX),
            state: Mutex::new(State { next, durable: next, ..State::default() }),
            changed: Condvar::new(),
            current: RwLock::new((Arc::new(Version::new(tables, clears)), next)),
            manifest: Mutex::new(stamp),
            skipped: Mutex::default(),
            empty_spans: EmptySpans::default(),
            retired: Mutex::default(),
            lost_file: Mutex::default(),
            repair: Mutex::new(repairs.pop()),
            files,
        })
    }

    pub(super) fn files(&self) -> &Arc<Files> {
        &self.files
    }

    pub(super) fn empty_spans(&self) -> &EmptySpans {
        &self.empty_spans
    }

    /// Call it before a hole is removed, which may change the values of its keys without a batch.
    /// It skips a sequence number, so that no older snapshot uses what later ones find there.
    pub(super) fn forget_empty_spans(&self) {
        let mut state = lock(&self.state);
        self.empty_spans.clear();
        state.next += 1;
        write_lock(&self.current).1 = state.next;
    }

    pub(super) fn memtable_bytes_max(&self) -> u64 {
        self.memtable_bytes_max
    }

    /// Returns the newest version, and the sequence number below which its batches are complete.
    pub(super) fn current(&self) -> (Arc<Version>, SeqNo) {
        read_lock(&self.current).clone()
    }

    /// Like [`Database::current`], unless a writer has the lock.
    pub(super) fn try_current(&self) -> Option<(Arc<Version>, SeqNo)> {
        Some(self.current.try_read().ok()?.clone())
    }

    /// Has another thread drop a version, which may free memtables and delete files. If that misses
    /// the signal, it does so within `FLUSH_INTERVAL`.
    pub(super) fn retire(&self, version: Version) {
        lock(&self.retired).push(version);
        self.changed.notify_all();
    }

    pub(super) fn is_writable(&self) -> bool {
        lock(&self.state).stopped.is_none()
    }

    /// Ends the threads, and fails all waiting and later writes and syncs.
    pub(super) fn stop(&self, reason: io::Error) {
        lock(&self.state).stopped.get_or_insert(reason);
        self.changed.notify_all();
    }

    /// Returns the error of an operation, with the database's name.
    pub(super) fn describe(&self, operation: &str, error: &io::Error) -> io::Error {
        describe(operation, self.files.directory().path(), error)
    }

    pub(super) fn lost_file(&self) -> Option<io::Error> {
        lock(&self.lost_file).as_ref().map(|error| self.describe("read", error))
    }

    pub(super) fn set_lost_file(&self, error: Option<io::Error>) {
        *lock(&self.lost_file) = error;
    }

    pub(super) fn note_repair(&self, description: String) {
        *lock(&self.repair) = Some(description);
    }

    pub(super) fn take_repair(&self) -> Option<String> {
        lock(&self.repair).take()
    }

    /// Deletes `spans` without reading them, and then applies `changes`, as one batch.
    pub(super) fn write(&self, spans: Vec<Span>, changes: Vec<Change>) -> io::Result<()> {
        let mut state = self.wait_until(Duration::MAX, |state| !self.is_memtable_full(state))?;
        if changes.is_empty() && spans.is_empty() {
            return Ok(());
        }
        let (memtable, seqno) = (Arc::clone(&read_lock(&self.current).0.active), state.next);
        let mut bytes = 0;
        let mut insert = |entry: InternalValue| {
            bytes += (ENTRY_BYTES + entry.key.user_key.len() + entry.value.len()) as u64;
            memtable.insert(entry);
        };
        for (start, end) in &spans {
            let entries = memtable_range(&memtable, start.into(), end.into(), seqno).flatten();
            let mut keys = Vec::from_iter(entries.map(|entry| entry.key.user_key));
            keys.dedup();
            keys.into_iter().for_each(|key| insert(InternalValue::new_tombstone(key, seqno)));
        }
        for (key, value) in &changes {
            insert(match value {
                Some(value) => InternalValue::from_components(key, value, seqno, ValueType::Value),
                None => InternalValue::new_tombstone(key, seqno),
            });
        }
        let puts = changes.iter().filter(|(_, value)| value.is_some());
        self.empty_spans.note_puts(puts.map(|(key, _)| &key[..]));
        state.next += 1;
        let mut current = write_lock(&self.current);
        current.1 = state.next;
        for (start, end) in spans {
            Arc::make_mut(&mut current.0).clears.push(Clear { start, end, seqno });
        }
        drop(current);
        state.memtable_bytes += bytes;
        if self.is_memtable_full(&state) {
            self.changed.notify_all();
        }
        let delay = state.throttle(bytes);
        drop(state);
        thread::sleep(delay);
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        let target = state.next;
        state.sync_target = target;
        drop(state);
        self.changed.notify_all();
        self.wait_until(Duration::MAX, |state| state.durable >= target).map(drop)
    }

    /// Records that a scan has passed over dead entries between two keys.
    pub(super) fn note_skipped(&self, first: &Slice, last: &Slice, entries: u64) {
        let purge = lock(&self.skipped).add(first, last, entries);
        purge.into_iter().for_each(|purge| self.request_purge(purge));
    }

    #[cfg(test)]
    pub(super) fn skipped(&self) -> u64 {
        lock(&self.skipped).0
    }

    /// Flushes the memtable, and then has compaction remove garbage.
    pub(super) fn request_purge(&self, purge: Purge) {
        purge.merge_into(&mut lock(&self.state).requested_purge);
        self.changed.notify_all();
    }

    pub(super) fn take_purge(&self) -> Option<Purge> {
        lock(&self.state).due_purge.take()
    }

    /// Flushes memtables until the database stops.
    pub(super) fn run_flushes(&self) -> io::Result<()> {
        let is_due = |it: &State| {
            self.is_memtable_full(it) || it.sync_target > it.durable || it.requested_purge.is_some()
        };
        let has_retired = || !lock(&self.retired).is_empty();
        let mut due_at = Instant::now() + FLUSH_INTERVAL;
        loop {
            let retired = std::mem::take(&mut *lock(&self.retired));
            drop(retired);
            let timeout = due_at.saturating_duration_since(Instant::now());
            let Ok(mut state) = self.wait_until(timeout, |it| is_due(it) || has_retired()) else {
                return Ok(());
            };
            if !is_due(&state) && Instant::now() < due_at {
                continue;
            }
            due_at = Instant::now() + FLUSH_INTERVAL;
            let (end, purge) = (state.next, state.requested_purge.take());
            if end > state.durable {
                let memtable = self.freeze(end);
                state.memtable_bytes = 0;
                drop(state);
                self.changed.notify_all();
                self.flush(&memtable, end)?;
                state = lock(&self.state);
                state.durable = end;
            } else if purge.is_none() {
                continue;
            }
            purge.into_iter().for_each(|purge| purge.merge_into(&mut state.due_purge));
            self.changed.notify_all();
        }
    }

    fn freeze(&self, end: SeqNo) -> Arc<Memtable> {
        let mut current = write_lock(&self.current);
        let version = Arc::make_mut(&mut current.0);
        let frozen = std::mem::replace(&mut version.active, Arc::new(Memtable::new(0)));
        version.frozen = Some((Arc::clone(&frozen), end));
        frozen
    }

    fn flush(&self, memtable: &Memtable, end: SeqNo) -> io::Result<()> {
        let run = loop {
            match self.write_table(memtable, end) {
                Err(error) if is_bad_read(&error) && self.is_writable() => {
                    tracing::warn!(error = %self.describe("flush", &error), "retrying");
                    self.pause(FLUSH_RETRY_INTERVAL);
                }
                run => break run?,
            }
        };
        self.change_tables(|tables| {
            tables.durable = end;
            if !run.is_empty() {
                tables.runs.insert(0, run);
                tables.level_0 += 1;
            }
        })
    }

    fn write_table(&self, memtable: &Memtable, end: SeqNo) -> io::Result<Run> {
        let older = Arc::clone(&self.current().0.tables);
        let mut writer = TableWriter::new(&self.files, end, u64::MAX);
        write_newest(memtable.iter().map(Ok), &older.runs, |entry| writer.add(entry))?;
        writer.finish(|_, _| true)
    }

    /// Durably changes the tables, and publishes them. After an error the database must stop,
    /// because the manifest may list either the old or the new tables.
    pub(super) fn change_tables(&self, change: impl FnOnce(&mut Tables)) -> io::Result<()> {
        let mut stamp = lock(&self.manifest);
        let (old, _) = self.current();
        let mut tables = Tables::clone(&old.tables);
        change(&mut tables);
        tables.manifest(&old.clears).write(self.files.directory())?;
        stamp.advance(self.files.directory(), tables.durable);
        let backlog = tables.level_0.saturating_sub(THROTTLE_RUNS) as u64;
        let mut current = write_lock(&self.current);
        let version = Arc::make_mut(&mut current.0);
        version.clears.retain(|clear| tables.needs(clear));
        version.frozen.take_if(|(_, end)| *end <= tables.durable);
        version.tables = Arc::new(tables);
        drop(current);
        // Compaction cannot catch up without the file.
        let backlog = if self.lost_file().is_none() { backlog } else { 0 };
        lock(&self.state).backlog = backlog;
        Ok(())
    }

    /// Waits until a flush ends after `durable`, a purge is due, the time is up or the database
    /// stops.
    pub(super) fn wait_for_work(&self, durable: SeqNo, timeout: Duration) {
        drop(self.wait_until(timeout, |it| it.durable > durable || it.due_purge.is_some()));
    }

    /// Waits until the time is up or the database stops.
    pub(super) fn pause(&self, duration: Duration) {
        drop(self.wait_until(duration, |_| false));
    }

    /// Returns the state once it is ready or the time is up. Fails if the database stops.
    fn wait_until(
        &self,
        timeout: Duration,
        is_ready: impl Fn(&State) -> bool,
    ) -> io::Result<MutexGuard<'_, State>> {
        let must_wait = |state: &mut State| state.stopped.is_none() && !is_ready(state);
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, must_wait);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match &state.stopped {
            Some(reason) => Err(copy(reason)),
            None => Ok(state),
        }
    }

    fn is_memtable_full(&self, state: &State) -> bool {
        state.memtable_bytes >= self.memtable_bytes_max
    }
}

impl State {
    /// Returns the delay for a write. All writers together get 1 GB/s divided by the square of the
    /// backlog, so they settle at the rate of compaction and never stop.
    fn throttle(&mut self, bytes: u64) -> Duration {
        if self.backlog == 0 {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let queued = self.throttled_until.unwrap_or(now).saturating_duration_since(now);
        let cost = Duration::from_nanos(bytes.saturating_mul(self.backlog.pow(2)));
        let delay = (queued + cost).min(THROTTLE_DELAY_MAX);
        self.throttled_until = Some(now + delay);
        // Short delays add up until they are worth a system call.
        Duration::from_millis(delay.as_millis() as u64)
    }
}
