//! Runs a request on the copies that a read has returned.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::{Client, NodeView};

use super::discovery::{Permit, read_nearest};
use super::{BATCH_RUNS_MAX, Phase, Read, ScriptJob, UNSTABLE_RUNS};
use crate::kv::script::{Evaluated, Guesses, Needs, Request, Scratch};
use crate::server::job::{Cluster, Next};
use crate::server::script_runner::REQUEST_TIME;
use crate::slots::slot_of;

/// A shard may spend this long on scripts before it must attend to other work.
const BURST: Duration = Duration::from_millis(20);
/// After this many incomplete runs in a row, the next ones are for [discovery](super::discovery).
const DISCOVERY_RUNS: u64 = 6;
/// After this time, such a run waits for no further value.
const GUESS_TIME: Duration = Duration::from_millis(200);

thread_local! {
    /// When this shard will have spent as much time on other work as on evaluating copies.
    static RESTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `work`, and counts its time toward [`BURST`].
fn timed<T>(work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = work();
    let rested_at = RESTED_AT.get().map_or(begun, |at| at.max(begun));
    RESTED_AT.set(Some(rested_at + 2 * begun.elapsed()));
    result
}

impl ScriptJob {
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
        if self.must_rest() {
            self.phase = Phase::Throttled(read, reply);
            return Next::Pause;
        }
        if self.incomplete_runs <= UNSTABLE_RUNS {
            self.clock_ms = read.unix_ms;
        }
        let Some(scratch) = timed(|| self.load(&read, &reply, cluster.view)) else {
            return self.after_large_read(&read, cluster);
        };
        cluster.server.counters(cluster.shard).script_runs_on_copies.add(1);
        if self.incomplete_runs >= BATCH_RUNS_MAX {
            cluster.report.borrow_mut().is_slow = true;
        }
        let client = cluster.server.client().filter(|_| self.incomplete_runs >= DISCOVERY_RUNS);
        let Some((client, permit)) = client.and_then(|it| Some((it.clone(), Permit::take()?)))
        else {
            let begun = Instant::now();
            let result = timed(|| self.prepare_run(scratch)(cluster.view));
            if begun.elapsed() > REQUEST_TIME && cluster.server.scripts().is_timed() {
                cluster.report.borrow_mut().is_slow = true;
            }
            return self.after_run(read, reply, result, cluster);
        };
        let run = self.prepare_run(scratch.with_guesses(self.guesses(client.clone())));
        self.phase = match permit.spawn(move || run(client.view())) {
            Some(thread) => Phase::Discovering(read, reply, AssertUnwindSafe(thread)),
            None => {
                self.incomplete_runs = DISCOVERY_RUNS - 1;
                Phase::Throttled(read, reply)
            }
        };
        Next::Pause
    }

    /// Returns `None` if the copies are too large.
    fn load(&self, read: &Read, reply: &[u8], view: &NodeView) -> Option<Scratch> {
        if !read.has_dumps {
            return Scratch::load(&self.keys, &self.needs, reply, self.clock_ms);
        }
        Scratch::load_dumps(&self.keys, reply, self.clock_ms, |key, expiry, payload| {
            self.runner.restore(key, expiry, payload, view)
        })
    }

    fn guesses(&self, client: Client) -> Guesses {
        let runner = Arc::clone(&self.runner);
        let deadline = Instant::now() + GUESS_TIME;
        Guesses::new(self.key_limit.copied(), move |key, query| {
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
    ) -> impl FnOnce(&NodeView) -> (Evaluated, Option<Needs>) + use<> {
        let scratch = scratch.with_numbered_messages(!self.delegates.is_empty());
        let (id, entry, first_key) = (self.id, self.entry.clone(), self.first_key.clone());
        let runner = Arc::clone(&self.runner);
        move |view| {
            let checks = runner.server().supports_0_1_1(view);
            scratch.evaluate(
                Request { id, entry: &entry },
                first_key.as_deref(),
                checks,
                &*runner,
                view,
            )
        }
    }

    pub(super) fn after_run(
        &mut self,
        mut read: Read,
        reply: Bytes,
        (evaluated, needs): (Evaluated, Option<Needs>),
        cluster: Cluster<'_>,
    ) -> Next {
        needs.into_iter().for_each(|needs| self.needs = needs);
        let confirms = evaluated.needs_atomic_read();
        let Some(next) = confirms.then(|| read.attempt.confirm(cluster)).flatten() else {
            return self.settle(evaluated, cluster);
        };
        self.phase = Phase::Read(Read { unconfirmed: Some((reply, evaluated)), ..read });
        next
    }

    pub(super) fn evaluate_without_keys(&mut self, cluster: Cluster<'_>) -> Next {
        if self.must_rest() {
            return self.back_off(1, cluster);
        }
        let scratch = Scratch::load(&[], &self.needs, &[], cluster.unix_ms);
        let scratch = scratch.unwrap_or_else(|| unreachable!("nothing is copied"));
        let (evaluated, needs) = timed(|| self.prepare_run(scratch)(cluster.view));
        needs.into_iter().for_each(|needs| self.needs = needs);
        self.settle(evaluated, cluster)
    }

    /// Whether this shard must attend to other work before it runs a script.
    fn must_rest(&self) -> bool {
        RESTED_AT.get().is_some_and(|at| at > Instant::now() + BURST)
            && self.runner.server().scripts().is_timed()
    }
}
