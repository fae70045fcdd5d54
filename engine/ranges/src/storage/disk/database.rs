//! Atomic batches, snapshots and flushes.
//!
//! Each batch has a sequence number, and a snapshot sees the batches below its own. A memtable
//! holds whole batches, and memtables are flushed in order, so a crash leaves a prefix of them.

use std::collections::btree_map::{BTreeMap, Entry};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{io, iter, thread};

use lsm_tree::{AbstractTree, SegmentId, SeqNo, Tree};

use super::checksums::{self, catch_malformed, is_corruption, verify_value};
use super::descriptors::{Descriptors, file_limit, lacks_descriptors};
use super::directory::Directory;
use super::{copy, describe, to_io};
use crate::storage::{Change, KEY_BYTES_MAX, Pairs, Snapshot};
use crate::sync::lock;

const MEMTABLE_BYTES_MIN: u64 = 256 << 10;

/// A sync waits for up to two flushes, so this bounds its latency.
const MEMTABLE_BYTES_MAX: u64 = 4 << 20;

/// The memory of a memtable's entry, beyond its key and value.
const ENTRY_BYTES: usize = 128;

/// Deletions free no space while they are in the memtable, so it is flushed at least this often.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);

/// The time for which a flush waits for older snapshots. Most last for one batch.
const SNAPSHOT_WAIT: Duration = Duration::from_millis(1);

/// Writes are throttled while level 0 has more segments than this.
const THROTTLE_SEGMENTS: usize = 12;

/// Well below an election timeout, so that throttling moves no leader.
const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(200);

pub(super) struct Database {
    tree: Tree,
    memtable_bytes_max: u64,
    /// Locked during a write, and before `readers`.
    state: Mutex<State>,
    /// Signalled when a flush is due, begins or ends, and when the database stops.
    changed: Condvar,
    readers: Mutex<Readers>,
    descriptors: Descriptors,
    /// The reason why reads fail.
    corruption: OnceLock<io::Error>,
    /// Dropped after the tree.
    directory: Directory,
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
    /// The segment of the latest flush, which may still be running.
    last_flush: Option<SegmentId>,
    /// The segments of level 0 beyond `THROTTLE_SEGMENTS`.
    backlog: u64,
    throttled_until: Option<Instant>,
    /// The reason why writes and syncs fail.
    stopped: Option<io::Error>,
}

struct Readers {
    /// A copy of `State::next`, so that a snapshot waits for no write.
    visible: SeqNo,
    /// The number of open snapshots at each sequence number.
    snapshots: BTreeMap<SeqNo, usize>,
}

impl Database {
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let directory = Directory::lock(dir)?;
        let memtable_bytes_max = (cache_bytes / 8).clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX);
        let descriptors = Descriptors::new(file_limit());
        // The block cache counts only keys and values, and small rows take four times that.
        let tree = directory.open_tree(cache_bytes / 4, descriptors.table())?;
        let next = tree.get_highest_persisted_seqno().map_or(0, |last| last + 1);
        Ok(Self {
            tree,
            memtable_bytes_max,
            state: Mutex::new(State { next, durable: next, ..State::default() }),
            changed: Condvar::new(),
            readers: Mutex::new(Readers { visible: next, snapshots: BTreeMap::new() }),
            descriptors,
            corruption: OnceLock::new(),
            directory,
        })
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(super) fn memtable_bytes_max(&self) -> u64 {
        self.memtable_bytes_max
    }

    pub(super) fn last_flush(&self) -> Option<SegmentId> {
        lock(&self.state).last_flush
    }

    pub(super) fn is_writable(&self) -> bool {
        lock(&self.state).stopped.is_none()
    }

    /// Ends the threads, and fails all waiting and later writes and syncs.
    pub(super) fn stop(&self, reason: io::Error) {
        lock(&self.state).stopped.get_or_insert(reason);
        self.changed.notify_all();
    }

    /// Stops the database after an error. Corruption also stops reads, so that leaders move away.
    pub(super) fn fail(&self, operation: &str, error: &io::Error) {
        let error = describe(operation, self.directory.path(), error);
        tracing::error!(%error, "the database has stopped");
        if is_corruption(&error) {
            self.corruption.get_or_init(|| copy(&error));
        }
        self.stop(error);
    }

    fn check_readable(&self) -> io::Result<()> {
        self.corruption.get().map_or(Ok(()), |error| Err(copy(error)))
    }

    /// Runs one call that may read from segments.
    fn read<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check_readable()?;
        let _permit = self.descriptors.acquire();
        catch_malformed(call).map_err(|error| {
            // After a failed open, the library miscounts its descriptors. It would hang or panic
            // once a compaction removes that segment.
            if is_corruption(&error) || lacks_descriptors(&error) && self.is_writable() {
                self.fail("read", &error);
            }
            describe("read", self.directory.path(), &error)
        })
    }

    pub(super) fn write(&self, mut changes: Vec<Change>) -> io::Result<()> {
        for (key, value) in &mut changes {
            if let Some(value) = value {
                checksums::append(key, value);
            }
        }
        let mut state = self.wait_until(Duration::MAX, |state| !self.is_memtable_full(state))?;
        if changes.is_empty() {
            return Ok(());
        }
        let mut bytes = 0;
        for (key, value) in changes {
            bytes += (ENTRY_BYTES + key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
            match value {
                Some(value) => self.tree.insert(key, value, state.next),
                None => self.tree.remove(key, state.next),
            };
        }
        state.next += 1;
        lock(&self.readers).visible = state.next;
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

    pub(super) fn snapshot(self: Arc<Self>) -> io::Result<Box<dyn Snapshot>> {
        self.check_readable()?;
        let mut readers = lock(&self.readers);
        let seqno = readers.visible;
        *readers.snapshots.entry(seqno).or_default() += 1;
        drop(readers);
        Ok(Box::new(Pinned { database: self, seqno }))
    }

    /// Returns the *watermark*: every open or future snapshot sees the batches below it.
    pub(super) fn watermark(&self) -> SeqNo {
        let readers = lock(&self.readers);
        readers.snapshots.keys().next().copied().unwrap_or(readers.visible)
    }

    /// Returns the library's threshold for discarding versions from data of batches up to `newest`.
    ///
    /// The library discards an overwritten version that is below the threshold even if its
    /// successor is above it. So it may discard only if all snapshots see all of the data.
    pub(super) fn discard_threshold(&self, newest: SeqNo) -> SeqNo {
        if newest < self.watermark() { SeqNo::MAX } else { 0 }
    }

    /// Flushes memtables until the database stops.
    pub(super) fn run_flushes(&self) -> io::Result<()> {
        let is_due = |it: &State| self.is_memtable_full(it) || it.sync_target > it.durable;
        while let Ok(mut state) = self.wait_until(FLUSH_INTERVAL, is_due) {
            let Some((id, memtable)) = self.tree.rotate_memtable() else { continue };
            let end = state.next;
            state.memtable_bytes = 0;
            state.last_flush = Some(id);
            drop(state);
            self.changed.notify_all();

            if self.watermark() < end {
                thread::sleep(SNAPSHOT_WAIT);
            }
            let threshold = self.discard_threshold(end - 1);
            let segment = self.tree.flush_memtable(id, &memtable, threshold).map_err(to_io)?;
            self.tree.register_segments(segment.as_slice()).map_err(to_io)?;
            lock(&self.state).durable = end;
            self.changed.notify_all();
            self.update_backlog();
        }
        Ok(())
    }

    pub(super) fn update_backlog(&self) {
        let segments = self.tree.level_segment_count(0).unwrap_or(0);
        lock(&self.state).backlog = segments.saturating_sub(THROTTLE_SEGMENTS) as u64;
    }

    /// Waits until the next flush ends, the time is up or the database stops.
    pub(super) fn wait_for_flush(&self, timeout: Duration) {
        let durable = lock(&self.state).durable;
        drop(self.wait_until(timeout, |state| state.durable > durable));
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

/// A snapshot. It holds back the watermark, but keeps no memtable or segment alive.
struct Pinned {
    database: Arc<Database>,
    seqno: SeqNo,
}

impl Snapshot for Pinned {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.read(|| {
            let stored = self.database.tree.get(shorten(key), Some(self.seqno)).map_err(to_io)?;
            stored.map(|stored| verify_value(key, &stored)).transpose()
        })
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let keys = shorten(start)..shorten(end);
        let mut remaining = Some(self.database.tree.range(keys, Some(self.seqno), None));
        Box::new(iter::from_fn(move || {
            // An error ends the iteration.
            let mut pairs = remaining.take()?;
            let pair = self.database.read(|| {
                let Some(pair) = pairs.next() else { return Ok(None) };
                let (key, stored) = pair.map_err(to_io)?;
                Ok(Some((key.to_vec(), verify_value(&key, &stored)?)))
            });
            remaining = pair.is_ok().then_some(pairs);
            pair.transpose()
        }))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let mut readers = lock(&self.database.readers);
        if let Entry::Occupied(mut count) = readers.snapshots.entry(self.seqno) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The library panics at keys of 64 KiB. The result compares with every stored key as `key` does.
fn shorten(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX + 1)]
}
