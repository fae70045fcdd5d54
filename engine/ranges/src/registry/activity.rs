//! The running calls of a replica's service, and the snapshots that it holds.
//!
//! A thread cannot be interrupted. So a query that runs for too long *expires*: another thread
//! answers it, and its next use of the database fails.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::storage::{Pairs, Snapshot};
use crate::sync::lock;

/// A batch of reads ends after this long, so that only a single query can be too slow.
const BATCH_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Activity {
    running: Mutex<Vec<Arc<Running>>>,
    /// Some of them have expired.
    has_expired: AtomicBool,
    /// The start of each export.
    pins: Mutex<Vec<Weak<Instant>>>,
}

/// Counts as a snapshot of the replica until it is dropped.
pub(crate) struct Pin {
    _started: Arc<Instant>,
}

/// A batch of reads or of log entries.
#[derive(Debug)]
struct Running {
    /// The address of the query that a read view runs. Other batches cannot expire.
    query_address: Option<usize>,
    started: CoarseTime,
    call: Mutex<Option<Call>>,
    /// Rises before and after each use of the database, so it is odd during one.
    storage_steps: AtomicU64,
    is_expired: AtomicBool,
}

/// One command or query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    /// The index of its request in the batch.
    pub(crate) request: usize,
    /// Its index in the caller's request.
    pub(crate) position: usize,
    pub(crate) key: Vec<u8>,
    /// Empty for a call that cannot expire.
    input: Vec<u8>,
    pub(crate) started: CoarseTime,
    /// The value of `storage_steps` at the last attempt to expire it.
    seen_steps: Option<u64>,
}

/// A monotonic time in steps of a few milliseconds, which is cheap enough to read for each call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CoarseTime {
    nanos: u64,
}

impl CoarseTime {
    #[inline]
    fn now() -> Self {
        let time = clock_gettime(ClockId::MonotonicCoarse);
        Self { nanos: time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64 }
    }

    #[inline]
    pub(crate) fn elapsed(self) -> Duration {
        Duration::from_nanos(Self::now().nanos - self.nanos)
    }
}

/// Lists a batch until it is dropped.
pub(crate) struct RunningGuard<'a> {
    activity: &'a Activity,
    running: Arc<Running>,
    request: AtomicU64,
}

impl Activity {
    pub(crate) fn pin(&self) -> Pin {
        let (started, mut pins) = (Arc::new(Instant::now()), lock(&self.pins));
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&started));
        Pin { _started: started }
    }

    /// `query` is given for a batch that may expire.
    pub(crate) fn begin(&self, query: Option<&[u8]>) -> RunningGuard<'_> {
        let running = Arc::new(Running {
            query_address: query.map(|query| query.as_ptr().addr()),
            started: CoarseTime::now(),
            call: Mutex::default(),
            storage_steps: AtomicU64::default(),
            is_expired: AtomicBool::default(),
        });
        lock(&self.running).push(Arc::clone(&running));
        RunningGuard { activity: self, running, request: AtomicU64::default() }
    }

    /// Expires the batch that runs `query` if its current call has taken `limit`, and returns that
    /// call. One that may be waiting for the database is examined again by the next attempt.
    pub(crate) fn expire(&self, query: &[u8], limit: Duration) -> Option<Call> {
        let all = lock(&self.running);
        let running = all.iter().find(|it| it.query_address == Some(query.as_ptr().addr()))?;
        let mut call = lock(&running.call);
        let call = call.as_mut().filter(|call| call.started.elapsed() >= limit)?;
        let steps = running.storage_steps.load(Relaxed);
        let has_moved = call.seen_steps.replace(steps).is_some_and(|seen| seen != steps);
        if steps % 2 == 1 && !has_moved || running.is_expired.swap(true, Relaxed) {
            return None;
        }
        self.has_expired.store(true, Relaxed);
        Some(call.clone())
    }

    /// Returns the call that has run longest, and whether it is that of a read view.
    pub(crate) fn longest_call(&self) -> Option<(Call, bool)> {
        let all = lock(&self.running);
        let calls =
            all.iter().filter_map(|it| Some((lock(&it.call).clone()?, it.query_address.is_some())));
        calls.min_by_key(|(call, _)| call.started)
    }

    /// Returns the age of the oldest snapshot that a batch or an export holds.
    pub(crate) fn oldest_snapshot(&self) -> Option<Duration> {
        let export = lock(&self.pins).iter().filter_map(|pin| Some(*pin.upgrade()?)).min();
        let batch = lock(&self.running).iter().map(|running| running.started).min();
        export.map(|started| started.elapsed()).max(batch.map(CoarseTime::elapsed))
    }
}

impl RunningGuard<'_> {
    pub(crate) fn set_request(&self, index: usize) {
        self.request.store(index as u64, Relaxed);
    }

    /// Returns whether a batch of reads must leave its other requests for the next one.
    pub(crate) fn is_spent(&self) -> bool {
        self.running.query_address.is_some() && self.running.started.elapsed() > BATCH_TIME_MAX
    }

    /// Records the next call of the service. Returns false for a read that must not run, because
    /// an equal one has expired and still blocks a thread.
    #[must_use]
    pub(crate) fn begin_call(&self, position: usize, key: &[u8], input: &[u8]) -> bool {
        if self.running.query_address.is_some() && self.activity.has_expired.load(Relaxed) {
            let is_equal = |call: &Call| call.key == key && call.input == input;
            let all = lock(&self.activity.running);
            let mut expired = all.iter().filter(|it| it.is_expired.load(Relaxed));
            if expired.any(|it| lock(&it.call).as_ref().is_some_and(is_equal)) {
                return false;
            }
        }
        let mut call = lock(&self.running.call);
        let call = call.get_or_insert_default();
        (call.request, call.position) = (self.request.load(Relaxed) as usize, position);
        (call.started, call.seen_steps) = (CoarseTime::now(), None);
        key.clone_into(&mut call.key);
        if self.running.query_address.is_some() {
            input.clone_into(&mut call.input);
        }
        true
    }

    /// Returns the current call if the batch has expired.
    #[cold]
    pub(crate) fn expired_call(&self) -> Option<Call> {
        lock(&self.running.call).clone().filter(|_| self.running.is_expired.load(Relaxed))
    }

    /// Returns `snapshot` in a form that fails once the batch has expired.
    pub(crate) fn watch<'a>(&'a self, snapshot: &'a dyn Snapshot) -> impl Snapshot + 'a {
        Watched { snapshot, running: &self.running }
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.activity.running);
        all.retain(|other| !Arc::ptr_eq(other, &self.running));
        self.activity.has_expired.store(all.iter().any(|it| it.is_expired.load(Relaxed)), Relaxed);
    }
}

impl Running {
    /// Only the batch's own thread writes the counter.
    fn use_storage<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.is_expired.load(Relaxed) {
            return Err(io::Error::other("the query has expired"));
        }
        let steps = self.storage_steps.load(Relaxed);
        self.storage_steps.store(steps + 1, Relaxed);
        let result = call();
        self.storage_steps.store(steps + 2, Relaxed);
        result
    }
}

struct Watched<'a> {
    snapshot: &'a dyn Snapshot,
    running: &'a Running,
}

impl Snapshot for Watched<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.running.use_storage(|| self.snapshot.get(key))
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.watch_pairs(|| self.snapshot.range(start, end))
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        self.watch_pairs(|| self.snapshot.range_reverse(start, end))
    }
}

impl Watched<'_> {
    fn watch_pairs<'a>(&'a self, open: impl FnOnce() -> Pairs<'a>) -> Pairs<'a> {
        let mut pairs = match self.running.use_storage(|| Ok(open())) {
            Ok(pairs) => pairs,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let next = move || self.running.use_storage(|| pairs.next().transpose()).transpose();
        Box::new(std::iter::from_fn(next))
    }
}
