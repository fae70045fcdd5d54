//! Pipelined evaluation: a leader computes its next entries while earlier ones are in flight. See
//! decision 0183.
//!
//! A *round* gives a group's first parked writes to one [`Evaluator`]. They stay parked until it
//! ends, so a round can be dropped at any time. A group has one round at a time.
//!
//! # Invariants
//! - A round begins only if all unapplied entries of the log have come from rounds of this term.
//!   The evaluator gets those, and a state with all others.
//! - Its results are proposed only if the log has not changed since it began.

use bytes::Bytes;
use raft_core::{Entry, GroupId, Index, LogId, Storage, Tick};

use super::task::Job;
use super::{DiskMachines, catch_failure};
use crate::api::evaluator::{Evaluation, Evaluator};
use crate::api::id_map::GroupMap;
use crate::api::read_failure::is_read_failure;
use crate::api::request::{Op, RequestError};
use crate::plant::Plant;
use crate::shard::writes::evaluation::Replacement;
use crate::shard::{Context, Effects, Shard};

/// A running round is checked this often in an election timeout.
const CHECKS_PER_TIMEOUT: u64 = 16;
/// A round has stalled after this many election timeouts.
const STALL_TIMEOUTS: u64 = 16;

/// An evaluation on its way to an evaluator and back.
#[derive(Debug)]
pub(crate) struct EvaluationRound {
    group: GroupId,
    serial: u64,
    evaluation: Evaluation,
    /// The cause with which the first write without an entry has failed.
    failure: Option<String>,
}

impl EvaluationRound {
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Runs and drops the evaluator.
    pub(crate) fn run(&mut self, evaluator: Evaluator) {
        self.failure = catch_failure(|| evaluator(&mut self.evaluation)).err();
    }

    pub(super) fn fail(&mut self, cause: String) {
        self.failure = Some(cause);
    }
}

/// The end of a log whose entries after `floor` have all come from rounds of one term.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EvaluatedTail {
    floor: Index,
    last: LogId,
}

#[derive(Debug)]
struct RunningRound {
    serial: u64,
    since: Tick,
    /// A [`Job::ExpireEvaluation`] is queued or running.
    is_being_checked: bool,
    /// The group refuses writes until the round ends, so that it takes no further thread.
    has_stalled: bool,
}

/// The running rounds of a shard.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    running: GroupMap<RunningRound>,
    next_check: Tick,
    /// Replaces the sizes of an entry and of a part, in simulations.
    entry_bytes_max: Option<usize>,
}

impl Rounds {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        (!self.running.is_empty()).then_some(self.next_check)
    }

    /// Returns the group's running round, if it was this one.
    fn end(&mut self, group: GroupId, serial: u64) -> Option<RunningRound> {
        self.running.get(&group).filter(|round| round.serial == serial)?;
        self.running.remove(&group)
    }
}

impl DiskMachines {
    #[inline]
    pub(in crate::shard) fn is_evaluating(&self, group: GroupId) -> bool {
        self.rounds.running.contains_key(&group)
    }

    /// Whether a write that needs an evaluation must be refused.
    pub(in crate::shard) fn refuses_evaluations(&self, group: GroupId, now: Tick) -> bool {
        self.rounds.running.get(&group).is_some_and(|round| round.has_stalled)
            || self.is_unavailable(group, now)
    }

    pub(in crate::shard) fn limit_evaluated_entries(&mut self, bytes: usize) {
        self.rounds.entry_bytes_max = Some(bytes);
    }

    /// Whether a group that this shard leads can begin a round.
    pub(in crate::shard) fn can_evaluate(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> bool {
        !self.is_evaluating(group) && self.in_flight(ctx, group).is_some()
    }

    /// Returns the end of the log and the unapplied entries, if a round may follow them.
    fn in_flight<'a, S: Storage>(
        &self,
        ctx: &'a Context<S>,
        group: GroupId,
    ) -> Option<(LogId, impl Iterator<Item = &'a Entry> + use<'a, S>)> {
        let (core, applied) = (ctx.raft.replica(group)?, ctx.replicas.get(group)?.applied.index);
        let (status, tail) = (core.status(), self.replicas.get(&group)?.evaluated);
        let floor = if tail.last == status.last { tail.floor } else { status.last.index };
        let has_floor = applied >= floor || Plant::EvaluationOvertakesEntries.is_enabled();
        if !has_floor || status.transfer.is_some() {
            return None;
        }
        let entries = match applied < status.last.index {
            true => Some(core.cached_entries(applied.next(), status.last.index)?),
            false => None,
        };
        Some((status.last, entries.into_iter().flatten()))
    }

    fn check_interval(&self) -> u64 {
        self.timeout_ticks.div_ceil(CHECKS_PER_TIMEOUT)
    }
}

impl<S: Storage> Shard<S> {
    /// Begins a round for the first parked writes. Returns false if they need none, or must be
    /// refused.
    pub(in crate::shard) fn begin_evaluation(
        &mut self,
        group: GroupId,
        io: &mut impl Effects,
    ) -> bool {
        let writes = self.writes_to_evaluate(group);
        let Some((last, in_flight)) = self.disk.in_flight(&self.ctx, group) else { return false };
        if writes.is_empty() || self.disk.is_unavailable(group, self.ctx.now) {
            return false;
        }
        let sizes = match self.disk.rounds.entry_bytes_max {
            Some(bytes) => (bytes, bytes),
            None => (self.ctx.limits.entry_bytes_max, self.ctx.limits.packet_bytes_max),
        };
        let evaluation = Evaluation::new(in_flight.cloned().collect(), last, writes, sizes);
        let (serial, since) = (self.disk.next_serial(), self.ctx.now);
        if self.disk.rounds.running.is_empty() {
            self.disk.rounds.next_check = Tick(since.0 + self.disk.check_interval());
        }
        let running = RunningRound { serial, since, is_being_checked: false, has_stalled: false };
        self.disk.rounds.running.insert(group, running);

        let round = Box::new(EvaluationRound { group, serial, evaluation, failure: None });
        let declined = match self.disk.is_idle(group) {
            true => io.evaluate_immediately(round),
            false => Some(round),
        };
        if let Some(round) = declined {
            self.disk.enqueue(group).jobs.push_back(Job::Evaluate(round));
        }
        true
    }

    /// Returns the parked writes up to the first that is logged as it is.
    fn writes_to_evaluate(&self, group: GroupId) -> Vec<Bytes> {
        let Some(replica) = self.ctx.replicas.get(group).filter(|replica| replica.leading) else {
            return Vec::new();
        };
        let is_evaluated = |op: &Op| {
            let admit = || replica.machine.admit(op, self.ctx.unix_ms).evaluates;
            self.ctx.panics.query(group, admit) == Some(true)
        };
        let writes = replica.parked.iter().filter_map(|parked| match &parked.op {
            op @ Op::Write(write) => Some((op, write)),
            _ => None,
        });
        writes.take_while(|(op, _)| is_evaluated(op)).map(|(_, write)| write.clone()).collect()
    }

    /// Proposes the results of a round, unless they are outdated.
    pub(crate) fn finish_evaluation(&mut self, round: &EvaluationRound, io: &mut impl Effects) {
        let EvaluationRound { group, serial, ref evaluation, ref failure } = *round;
        let Some(running) = self.disk.rounds.end(group, serial) else { return };
        let (entries, parts) = evaluation.results();
        // One that was given up may return before the answer to the check arrives.
        let is_idle = entries.is_empty() && !running.is_being_checked;
        let failure =
            failure.as_deref().or(is_idle.then_some("its evaluator has proposed nothing"));
        let last = self.ctx.raft.status(group).map(|status| status.last);
        let is_current =
            last == Some(evaluation.last()) || Plant::OutdatedResultLogged.is_enabled();
        let Some(replica) = self.ctx.replicas.get_mut(group).filter(|it| it.leading && is_current)
        else {
            return;
        };
        let (floor, mut parked) =
            (replica.applied.index, Vec::from_iter(std::mem::take(&mut replica.parked)));
        // Some writes may have timed out meanwhile. A result holds for any equal write.
        let places = parked.iter().enumerate().filter_map(|(place, parked)| match &parked.op {
            Op::Write(write) => Some((place, write)),
            _ => None,
        });
        let places = places.zip(evaluation.writes()).take_while(|((_, a), b)| is_equal(a, b));
        let (mut matched, mut failed) = (0, None);
        for ((place, _), _) in places {
            if matched == entries.len() {
                failed = failure.map(|cause| (place, cause));
                break;
            }
            matched += 1;
        }
        if let Some((place, cause)) = failed {
            let request = parked.remove(place);
            self.parking.release(&request.op);
            let error = self.evaluation_error(group, cause);
            self.reply(request.reply_to, Err(error), io);
        }

        self.disk.uncounted_bytes += entries.iter().map(Bytes::len).sum::<usize>();
        let replacements = entries[..matched].iter().enumerate().map(|(place, entry)| {
            let parts = if place + 1 == entries.len() { parts.to_vec() } else { Vec::new() };
            Some(Replacement { parts, entry: entry.clone() })
        });
        let proposed = self.propose_replacements(group, parked, replacements, io);
        if let Some(disk) = self.disk.replicas.get_mut(&group) {
            let LogId { term, index } = evaluation.last();
            let last = LogId::new(term, Index(index.0 + proposed));
            disk.evaluated = EvaluatedTail { floor, last };
        }
    }

    #[cold]
    fn evaluation_error(&mut self, group: GroupId, cause: &str) -> RequestError {
        if is_read_failure(cause) {
            self.disk.suspect_machine(&self.ctx, group, cause);
        }
        self.disk.read_error(&self.ctx, group, cause)
    }

    /// Asks the state machines about their slow rounds, and fails the writes of stalled ones.
    pub(super) fn check_evaluations(&mut self, io: &mut impl Effects) {
        let (now, interval) = (self.ctx.now, self.disk.check_interval());
        if self.disk.rounds.next_deadline().is_none_or(|at| now < at) {
            return;
        }
        self.disk.rounds.next_check = Tick(now.0 + interval);
        let running = self.disk.rounds.running.iter();
        let mut slow = Vec::from_iter(
            running.filter(|(_, round)| now.0 >= round.since.0 + interval).map(|(group, _)| *group),
        );
        slow.sort_unstable();
        for group in slow {
            let Some(round) = self.disk.rounds.running.get_mut(&group) else { continue };
            round.has_stalled = now.0 >= round.since.0 + STALL_TIMEOUTS * self.disk.timeout_ticks;
            let (has_stalled, job) = (round.has_stalled, Job::ExpireEvaluation(round.serial));
            if !std::mem::replace(&mut round.is_being_checked, true) {
                self.disk.enqueue(group).jobs.push_back(job);
            }
            if has_stalled {
                self.disk.suspect_machine(&self.ctx, group, "an evaluation does not return");
                self.unpark(group, io);
            }
        }
    }

    /// Handles the answer to a [`Job::ExpireEvaluation`].
    pub(super) fn finish_evaluation_check(
        &mut self,
        group: GroupId,
        serial: u64,
        is_given_up: bool,
    ) {
        if is_given_up {
            self.disk.rounds.end(group, serial);
        } else if let Some(round) = self.disk.rounds.running.get_mut(&group) {
            round.is_being_checked = false;
        }
    }

    /// Forgets the running round of a group, and routes its writes again.
    pub(super) fn drop_evaluation(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.disk.rounds.running.remove(&group).is_some() {
            self.unpark(group, io);
        }
    }
}

/// A parked write usually shares its memory with that of the round.
fn is_equal(a: &Bytes, b: &Bytes) -> bool {
    std::ptr::eq(&a[..], &b[..]) || a == b
}
