//! The running calls of a replica's service, and the snapshots that it holds.
//!
//! A thread cannot be interrupted. So a call that has a [violation](Violation) *expires* with its
//! batch, whose next use of the database fails. Another thread answers a batch of reads, and a new
//! evaluator repeats an evaluation.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::aborts::CallState;
use super::supervisor::{Supervisor, Violation};
use crate::storage::{Pairs, Snapshot};
use crate::sync::lock;

/// A batch of reads or an evaluation ends after this long, so that only one call can be too slow.
const BATCH_TIME_MAX: Duration = Duration::from_millis(100);
/// An evaluation ends with the batch that reaches this many calls, so that its entries are
/// replicated while the next batches run.
const EVALUATION_CALLS_MAX: u64 = 200;
/// A batch of reads looks at its memory after this many steps in the database, and this long.
const MEMORY_CHECK_STEPS: u64 = 32;
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct Activity {
    running: Mutex<Vec<Arc<Running>>>,
    /// The start of each export.
    pins: Mutex<Vec<Weak<Instant>>>,
}

/// Counts as a snapshot of the replica until it is dropped.
pub(crate) struct Pin {
    _started: Arc<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Log entries, or reads on the replica's own thread. These cannot expire.
    Blocking,
    /// The query that a read view runs, by its address.
    Reads(usize),
    Evaluation,
}

/// A batch of reads or of log entries, or an evaluation.
#[derive(Debug)]
struct Running {
    kind: Kind,
    call: Mutex<Option<Call>>,
    /// How long the attempts to expire it have seen the current request work.
    request_nanos: AtomicU64,
    /// Rises before and after each use of the database, so it is odd during one.
    storage_steps: AtomicU64,
    state: Arc<CallState>,
}

/// One command or query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    /// The index of its request in the batch.
    pub(crate) request: usize,
    /// Its index in the caller's request.
    pub(crate) position: usize,
    pub(crate) key: Vec<u8>,
    pub(crate) started: CoarseTime,
    digest: u64,
    /// The reason that it has expired, if it has.
    pub(crate) violation: Violation,
    /// The time of the last attempt to expire its batch, and the value of `storage_steps` then.
    last_attempt: Option<(CoarseTime, u64)>,
    /// The memory of the process at the first attempt.
    seen_bytes: Option<u64>,
    /// The last attempt has found it beyond its time.
    was_late: bool,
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
        Self::now().since(self)
    }

    #[inline]
    fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos - earlier.nanos)
    }
}

/// Lists a batch until it is dropped.
pub(crate) struct RunningGuard<'a> {
    activity: &'a Activity,
    running: Arc<Running>,
    /// `None` if the batch cannot expire.
    supervisor: Option<&'a Supervisor>,
    request: AtomicU64,
    calls: AtomicU64,
    has_refused_call: AtomicBool,
    /// The age of the batch at which it last looked at its memory.
    checked_nanos: AtomicU64,
}

impl Activity {
    pub(crate) fn pin(&self) -> Pin {
        let (started, mut pins) = (Arc::new(Instant::now()), lock(&self.pins));
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&started));
        Pin { _started: started }
    }

    /// Begins a batch that cannot expire.
    pub(crate) fn begin(&self) -> RunningGuard<'_> {
        self.add(Kind::Blocking, None)
    }

    pub(crate) fn begin_reads<'a>(
        &'a self,
        query: &[u8],
        supervisor: &'a Supervisor,
    ) -> RunningGuard<'a> {
        self.add(Kind::Reads(query.as_ptr().addr()), Some(supervisor))
    }

    pub(crate) fn begin_evaluation<'a>(&'a self, supervisor: &'a Supervisor) -> RunningGuard<'a> {
        self.add(Kind::Evaluation, Some(supervisor))
    }

    fn add<'a>(&'a self, kind: Kind, supervisor: Option<&'a Supervisor>) -> RunningGuard<'a> {
        let state = Arc::new(CallState { started: CoarseTime::now(), ..CallState::default() });
        let (call, request_nanos, storage_steps) = Default::default();
        let running = Arc::new(Running { kind, call, request_nanos, storage_steps, state });
        lock(&self.running).push(Arc::clone(&running));
        let supervisor = supervisor.filter(|supervisor| supervisor.is_started());
        let (request, calls, has_refused_call, checked_nanos) = Default::default();
        RunningGuard {
            activity: self,
            running,
            supervisor,
            request,
            calls,
            has_refused_call,
            checked_nanos,
        }
    }

    /// Expires the batch that runs `query` if its current call has a violation, and returns that.
    pub(crate) fn expire_reads(&self, query: &[u8], supervisor: &Supervisor) -> Option<Call> {
        self.find(Kind::Reads(query.as_ptr().addr()))?.expire(supervisor, Call::violation)
    }

    /// Likewise expires the evaluation, and returns whether it has.
    pub(crate) fn expire_evaluation(&self, supervisor: &Supervisor) -> bool {
        self.find(Kind::Evaluation).and_then(|it| it.expire(supervisor, Call::violation)).is_some()
    }

    fn find(&self, kind: Kind) -> Option<Arc<Running>> {
        let is_current = |running: &&Arc<Running>| running.kind == kind && !running.is_expired();
        lock(&self.running).iter().rfind(is_current).cloned()
    }

    /// Returns the call that has run longest.
    pub(crate) fn longest_call(&self) -> Option<Call> {
        let all = lock(&self.running);
        all.iter().filter_map(|it| lock(&it.call).clone()).min_by_key(|call| call.started)
    }

    /// Returns the age of the oldest snapshot that a batch or an export holds.
    pub(crate) fn oldest_snapshot(&self) -> Option<Duration> {
        let export = lock(&self.pins).iter().filter_map(|pin| Some(*pin.upgrade()?)).min();
        let batch = lock(&self.running).iter().map(|running| running.state.started).min();
        export.map(|started| started.elapsed()).max(batch.map(CoarseTime::elapsed))
    }
}

impl RunningGuard<'_> {
    /// Begins the request or the message with this index in its batch.
    #[inline]
    pub(crate) fn set_request(&self, index: usize) {
        self.request.store(index as u64, Relaxed);
        self.running.request_nanos.store(0, Relaxed);
    }

    /// Returns whether it must leave its other reads or writes for the next batch or evaluation.
    /// The failure of a refused call is logged at once, because the process may be about to end.
    pub(crate) fn is_spent(&self) -> bool {
        self.has_taken(|_| BATCH_TIME_MAX)
            || self.running.kind == Kind::Evaluation
                && self.calls.load(Relaxed) >= EVALUATION_CALLS_MAX
    }

    /// Like [`RunningGuard::is_spent`], within a batch of writes. Its other requests must travel
    /// again, so it gets more time.
    #[inline]
    pub(crate) fn must_end_batch(&self) -> bool {
        self.has_taken(Supervisor::election_timeout)
    }

    #[inline]
    fn has_taken(&self, limit: impl FnOnce(&Supervisor) -> Duration) -> bool {
        self.supervisor.is_some_and(|supervisor| {
            self.has_refused_call.load(Relaxed)
                || self.running.is_expired()
                || self.running.state.started.elapsed() > limit(supervisor)
        })
    }

    /// Records the next call of the service.
    ///
    /// # Errors
    /// If it must not run, because an equal call has expired or its request has used up its time.
    pub(crate) fn begin_call(
        &self,
        position: usize,
        key: &[u8],
        input: &[u8],
    ) -> Result<(), Violation> {
        if let Some(supervisor) = self.supervisor {
            let digest = xxh3_64_with_seed(input, xxh3_64(key));
            let is_over = self.running.is_expired() || self.is_request_late(supervisor);
            let violation = is_over.then_some(Violation::Time);
            if let Some(violation) = violation.or_else(|| supervisor.violation_of(digest, key)) {
                self.has_refused_call.store(true, Relaxed);
                return Err(violation);
            }
            self.running.state.digest.store(digest, Relaxed);
            self.calls.store(self.calls.load(Relaxed) + 1, Relaxed);
        }
        let mut call = lock(&self.running.call);
        let call = call.get_or_insert_default();
        (call.request, call.position) = (self.request.load(Relaxed) as usize, position);
        (call.started, call.seen_bytes, call.was_late) = (CoarseTime::now(), None, false);
        call.digest = self.running.state.digest.load(Relaxed);
        key.clone_into(&mut call.key);
        Ok(())
    }

    /// The calls of one write have the same limit together as one has alone.
    #[inline]
    fn is_request_late(&self, supervisor: &Supervisor) -> bool {
        Duration::from_nanos(self.running.request_nanos.load(Relaxed)) > supervisor.call_limit()
    }

    /// Runs the call that has just begun. If it aborts, the process lives until it has failed.
    #[inline]
    pub(crate) fn guard<T>(&self, call: impl FnOnce() -> T) -> T {
        match self.supervisor.and_then(Supervisor::abort_delay) {
            Some(delay) => delay.guard(&self.running.state, call),
            None => call(),
        }
    }

    /// Only the batch's own thread writes the counter.
    fn use_storage<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let steps = self.running.storage_steps.load(Relaxed);
        if (steps / 2 + 1).is_multiple_of(MEMORY_CHECK_STEPS) {
            self.check_memory_of_reads();
        }
        if self.running.is_expired() {
            return Err(io::Error::other("the call has expired"));
        }
        self.running.storage_steps.store(steps + 1, Relaxed);
        let result = call();
        self.running.storage_steps.store(steps + 2, Relaxed);
        result
    }

    /// The engine offers to expire reads only after seconds, in which one can collect all its rows.
    fn check_memory_of_reads(&self) {
        let (Kind::Reads(_), Some(supervisor)) = (self.running.kind, self.supervisor) else {
            return;
        };
        let age = self.running.state.started.elapsed();
        if age >= Duration::from_nanos(self.checked_nanos.load(Relaxed)) + MEMORY_CHECK_INTERVAL {
            self.checked_nanos.store(age.as_nanos() as u64, Relaxed);
            self.running.expire(supervisor, |call, _, supervisor| {
                supervisor.has_taken_half(&mut call.seen_bytes).then_some(Violation::Memory)
            });
        }
    }

    /// Returns the current call if the batch has expired.
    #[cold]
    pub(crate) fn expired_call(&self) -> Option<Call> {
        lock(&self.running.call).clone().filter(|_| self.running.is_expired())
    }

    /// Returns `snapshot` in a form that fails once the batch has expired.
    pub(crate) fn watch<'a>(&'a self, snapshot: &'a dyn Snapshot) -> impl Snapshot + 'a {
        Watched { snapshot, running: self }
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        lock(&self.activity.running).retain(|other| !Arc::ptr_eq(other, &self.running));
    }
}

impl Running {
    fn is_expired(&self) -> bool {
        self.state.is_expired.load(Relaxed)
    }

    /// Expires the batch if `examine` finds a violation of its current call, and returns that call.
    fn expire(
        &self,
        supervisor: &Supervisor,
        examine: fn(&mut Call, &Self, &Supervisor) -> Option<Violation>,
    ) -> Option<Call> {
        let call = {
            let mut call = lock(&self.call);
            let call = call.as_mut().filter(|_| !self.is_expired())?;
            call.violation = examine(call, self, supervisor)?;
            self.state.is_expired.store(true, Relaxed);
            call.clone()
        };
        supervisor.block(&self.state, call.digest, call.violation, self.kind == Kind::Evaluation);
        tracing::error!("{}", call.violation.describe(&call.key));
        Some(call)
    }
}

impl Call {
    /// Returns its violation. One that may be waiting for the database is left to the next attempt.
    fn violation(&mut self, running: &Running, supervisor: &Supervisor) -> Option<Violation> {
        let (now, steps) = (CoarseTime::now(), running.storage_steps.load(Relaxed));
        let last = self.last_attempt.replace((now, steps));
        let is_working = steps.is_multiple_of(2) || last.is_some_and(|(_, seen)| seen != steps);
        let is_evaluation = running.kind == Kind::Evaluation;
        if let Some((at, _)) = last.filter(|_| is_working && is_evaluation) {
            // A longer time is a pause of the whole process.
            let time = now.since(at).min(supervisor.election_timeout() / 2);
            running.request_nanos.fetch_add(time.as_nanos() as u64, Relaxed);
        }
        let is_late = is_working && now.since(self.started) >= supervisor.call_limit();
        // After such a pause, a healthy command ends before the next attempt.
        let is_confirmed = std::mem::replace(&mut self.was_late, is_late) || !is_evaluation;
        if running.state.is_aborting.load(Relaxed) {
            Some(Violation::Abort)
        } else if is_working && supervisor.has_taken_half(&mut self.seen_bytes) {
            Some(Violation::Memory)
        } else {
            (is_late && is_confirmed).then_some(Violation::Time)
        }
    }
}

struct Watched<'a> {
    snapshot: &'a dyn Snapshot,
    running: &'a RunningGuard<'a>,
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
