//! Reads copies of a request's keys, and runs it on them.

use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::{Client, NodeView, Op};
use rustix::time::{ClockId, clock_gettime};

use super::discovery::{Permit, read_nearest};
use super::locks::CONFLICTS_MAX;
use super::{
    BATCH_RUNS_MAX, DISCOVERY_RUNS, Phase, Read, STALE_RUNS_MAX, ScriptJob, UNSTABLE_RUNS,
};
use crate::kv::distributed::Freshness;
use crate::kv::request::Envelope;
use crate::kv::script::{Evaluated, Guesses, Needs, Request, Scratch, Verdict};
use crate::server::job::attempt::{Attempt, ReadMode};
use crate::server::job::{Cluster, Next};
use crate::server::script_runner::BATCH_TIME;
use crate::slots::slot_of;
use crate::state::sequencing::ScriptCost;

/// A shard may spend this long on scripts before it must attend to other work.
const BURST: Duration = Duration::from_millis(20);
/// After this time, a run for discovery waits for no further value.
const GUESS_TIME: Duration = Duration::from_millis(200);
/// It has this much more for each known key, so that their number grows geometrically.
const GUESS_TIME_PER_KEY: Duration = Duration::from_micros(100);

thread_local! {
    /// When this shard will have spent as much time on other work as on evaluating copies.
    static RESTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Alive while a thread runs a slow script for this shard. Several would starve each other.
    static SLOW_RUN: RefCell<Weak<()>> = const { RefCell::new(Weak::new()) };
}

/// Runs `work`, and counts its time toward [`BURST`].
fn timed<T>(work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = work();
    let rested_at = RESTED_AT.get().map_or(begun, |at| at.max(begun));
    RESTED_AT.set(Some(rested_at + 2 * begun.elapsed()));
    result
}

/// Whether this thread has reached the time limit of a script while other threads had its CPU.
fn was_starved(elapsed: Duration, limit: Duration) -> bool {
    let cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let limit = limit * 9 / 10;
    elapsed > limit && cpu < limit
}

/// The result of one run.
pub(super) struct RunResult {
    evaluated: Evaluated,
    needs: Needs,
    /// It has computed for longer than a batch may.
    is_slow: bool,
}

impl ScriptJob {
    pub(super) fn read(&mut self, cluster: Cluster<'_>) -> Next {
        let unix_ms = cluster.unix_ms;
        // A request that cannot keep locks can still read under them.
        let may_log = self.conflicts >= CONFLICTS_MAX;
        self.conflicts %= CONFLICTS_MAX;
        let may_be_stale = self.allows_stale_reads && self.incomplete_runs < STALE_RUNS_MAX;
        let (mode, freshness) = if self.has_locks() {
            (ReadMode::FirstRound, Freshness::IgnoresLocks)
        } else if may_log {
            (ReadMode::Atomic, Freshness::MayBeStale)
        } else if may_be_stale {
            (ReadMode::FirstRound, Freshness::MayBeStale)
        } else {
            (ReadMode::FirstRound, Freshness::Current)
        };
        let op = Op::Write(Scratch::read(&self.keys, &self.needs, may_log, unix_ms));
        let (_, slots) = Envelope::of_op(&op).slots();
        let mut attempt = Attempt::new(op, slots, false, unix_ms).reading(mode, freshness);
        let next = attempt.start(cluster);
        let read = Read { attempt, unix_ms, unconfirmed: None };
        self.follow(Phase::Read(read), next, cluster)
    }

    pub(super) fn after_read(
        &mut self,
        mut read: Read,
        reply: Bytes,
        cluster: Cluster<'_>,
    ) -> Next {
        self.has_stale_read = read.attempt.may_be_stale();
        match read.unconfirmed.take() {
            Some((first, evaluated)) if first == reply => return self.settle(evaluated, cluster),
            // The needs have changed since this read was encoded.
            Some(_) => return self.start(cluster),
            None => {}
        }
        if self.must_rest() || self.is_slow && SLOW_RUN.with_borrow(Weak::strong_count) > 0 {
            self.phase = Phase::Throttled(read, reply);
            return Next::Pause;
        }
        if self.incomplete_runs <= UNSTABLE_RUNS {
            self.clock_ms = read.unix_ms;
        }
        let load = || Scratch::load(&self.keys, &self.needs, &reply, self.clock_ms);
        let Some(scratch) = timed(load) else {
            return self.after_large_read(cluster);
        };
        if self.incomplete_runs >= UNSTABLE_RUNS && !self.has_waived_locks {
            self.compare_versions(&scratch);
        }
        cluster.server.counters(cluster.shard).script_runs_on_copies.add(1);
        let discovers = self.incomplete_runs >= DISCOVERY_RUNS;
        let client = cluster.server.client().filter(|_| discovers || self.is_slow);
        let Some((client, permit)) = client.and_then(|it| Some((it.clone(), Permit::take()?)))
        else {
            let result = timed(|| self.prepare_run(scratch, None)(cluster.view));
            return self.after_run(read, reply, result, cluster);
        };
        let run = self.prepare_run(scratch, discovers.then(|| self.guesses(client.clone())));
        let token =
            self.is_slow.then(|| Arc::new(())).inspect(|it| SLOW_RUN.set(Arc::downgrade(it)));
        let limit = self.runner.time_limit(self.is_batch);
        let thread = permit.spawn(move || {
            let (_token, begun) = (token, Instant::now());
            let result = run(client.view());
            let is_aborted = matches!(
                result.evaluated,
                Evaluated::Final(Verdict::Aborted { .. })
                    | Evaluated::Commit { is_watching: false, .. }
            );
            (discovers || !is_aborted || !was_starved(begun.elapsed(), limit)).then_some(result)
        });
        let Some(thread) = thread else { return self.run_on_shard(read, reply) };
        cluster.server.counters(cluster.shard).script_runs_on_threads.add(1);
        self.phase = Phase::OnThread(read, reply, AssertUnwindSafe(thread));
        Next::Pause
    }

    /// Makes the request queue for its locks if other clients may be changing what it needs.
    fn compare_versions(&mut self, scratch: &Scratch) {
        let earlier = std::mem::replace(&mut self.versions, scratch.versions().clone());
        if earlier.iter().any(|(key, old)| self.versions.get(key).is_some_and(|new| new != old)) {
            self.conflicts = CONFLICTS_MAX;
        }
    }

    /// Repeats a run whose thread could not start, or was starved.
    pub(super) fn run_on_shard(&mut self, read: Read, reply: Bytes) -> Next {
        self.incomplete_runs = self.incomplete_runs.min(DISCOVERY_RUNS - 1);
        (self.is_slow, self.phase) = (false, Phase::Throttled(read, reply));
        Next::Pause
    }

    fn guesses(&self, client: Client) -> Guesses {
        let runner = Arc::clone(&self.runner);
        let deadline = Instant::now() + GUESS_TIME + GUESS_TIME_PER_KEY * self.keys.len() as u32;
        Guesses::new(self.request().key_limit().copied, move |key, query| {
            read_nearest(
                &client,
                runner.server().slot_table().group_of(slot_of(key)),
                query,
                deadline,
            )
        })
    }

    /// Returns a function that evaluates the request on `scratch`, on any thread.
    fn prepare_run(
        &self,
        scratch: Scratch,
        guesses: Option<Guesses>,
    ) -> impl FnOnce(&NodeView) -> RunResult + use<> {
        // A run with guesses spends its time waiting.
        let is_timed = guesses.is_none() && self.runner.server().scripts().is_timed();
        let scratch = guesses.into_iter().fold(scratch, Scratch::with_guesses);
        let scratch = scratch
            .with_numbered_messages(!self.options.delegates.is_empty())
            .with_ignored_locks(self.has_locks());
        let (id, entry, first_key) = (self.id, self.entry.clone(), self.first_key.clone());
        let (runner, is_batch) = (Arc::clone(&self.runner), self.is_batch);
        move |view| {
            let begun = Instant::now();
            let (evaluated, needs) = scratch.evaluate(
                Request { id, entry: &entry, is_batch, is_starving: false },
                first_key.as_deref(),
                &*runner,
                view,
            );
            RunResult { evaluated, needs, is_slow: is_timed && begun.elapsed() > BATCH_TIME }
        }
    }

    pub(super) fn after_run(
        &mut self,
        mut read: Read,
        reply: Bytes,
        RunResult { evaluated, needs, is_slow }: RunResult,
        cluster: Cluster<'_>,
    ) -> Next {
        self.is_slow |= is_slow;
        self.report_cost(is_slow, cluster);
        self.needs = needs;
        if !matches!(evaluated, Evaluated::Final(Verdict::NeedsKeys(_))) {
            self.incomplete_runs = 0;
        }
        let confirms = evaluated.needs_atomic_read();
        if confirms && self.has_locks() {
            return self.start_over(cluster);
        }
        let Some(next) = confirms.then(|| read.attempt.confirm(cluster)).flatten() else {
            return self.settle(evaluated, cluster);
        };
        self.phase = Phase::Read(Read { unconfirmed: Some((reply, evaluated)), ..read });
        next
    }

    fn report_cost(&self, is_slow: bool, cluster: Cluster<'_>) {
        let cost = &mut cluster.report.borrow_mut().script_cost;
        if is_slow || self.incomplete_runs >= BATCH_RUNS_MAX {
            *cost = ScriptCost::Excessive;
        } else if self.incomplete_runs >= DISCOVERY_RUNS {
            *cost = ScriptCost::High.max(*cost);
        }
    }

    pub(super) fn evaluate_without_keys(&mut self, cluster: Cluster<'_>) -> Next {
        if self.must_rest() {
            return self.back_off(1, cluster);
        }
        let scratch = Scratch::load(&[], &self.needs, &[], cluster.unix_ms);
        let scratch = scratch.unwrap_or_else(|| unreachable!("nothing is copied"));
        let RunResult { evaluated, needs, .. } =
            timed(|| self.prepare_run(scratch, None)(cluster.view));
        self.needs = needs;
        self.settle(evaluated, cluster)
    }

    /// Whether this shard must attend to other work before it runs a script.
    fn must_rest(&self) -> bool {
        RESTED_AT.get().is_some_and(|at| at > Instant::now() + BURST)
            && self.runner.server().scripts().is_timed()
    }
}
