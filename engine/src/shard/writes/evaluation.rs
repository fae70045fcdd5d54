//! Leader-side evaluation: the state machine replaces a request with a command that it computes
//! from the state in which that command will be applied.
//!
//! Such a request is parked, and so are the group's later writes, until the leader has applied all
//! that it has proposed. A state machine on disk does not wait for that; see `disk/evaluation.rs`.
//! Parked requests already have a byte limit, a deadline and a place in their pipelines, and are
//! redirected when leadership is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Storage, Tick};

use super::staging::StagedWrites;
use crate::api::busy::BusyCause;
use crate::api::evaluation::EvaluationBatch;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::staging::Staging;
use crate::plant::Plant;
use crate::shard::cut::Cuts;
use crate::shard::disk::DiskMachines;
use crate::shard::replicas::panics::AfterPanic;
use crate::shard::replicas::replica::Parked;
use crate::shard::{Context, Effects, Part, Shard};

/// No further write is evaluated in a turn after this time, so that heartbeats are not delayed.
const TURN_TIME: Duration = Duration::from_millis(2);
/// How long a request may wait for its evaluation, in election timeouts.
const WAIT_TIMEOUTS: u64 = 4;

/// The command that is proposed for an evaluated write, after its parts if it has any.
#[derive(Debug)]
pub(in crate::shard) struct Replacement {
    pub(in crate::shard) parts: Vec<Bytes>,
    pub(in crate::shard) entry: Bytes,
}

/// The groups whose parked requests wait for an evaluation.
#[derive(Debug, Default)]
pub(in crate::shard) struct Evaluations {
    groups: BTreeSet<GroupId>,
    /// Groups take turns, starting after this one.
    last: GroupId,
}

impl Evaluations {
    /// Whether `op` must wait because it would delay an evaluation in its group.
    #[inline]
    pub(in crate::shard) fn holds_back(&self, group: GroupId, op: &Op) -> bool {
        matches!(op, Op::Write(_)) && self.is_pending(group)
    }

    #[inline]
    pub(super) fn is_pending(&self, group: GroupId) -> bool {
        !self.groups.is_empty() && self.groups.contains(&group)
    }

    /// Whether some group can evaluate its requests now.
    pub(in crate::shard) fn has_ready(
        &self,
        ctx: &Context<impl Storage>,
        cuts: &Cuts,
        staged: &StagedWrites,
        disk: &DiskMachines,
    ) -> bool {
        self.groups.iter().any(|group| is_evaluation_ready(ctx, cuts, staged, disk, *group))
    }
}

impl Part for Evaluations {
    fn forget(&mut self, group: GroupId, _: bool) {
        if self.last == group {
            self.last = GroupId::default();
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Parks a request until its group can evaluate it.
    pub(super) fn await_evaluation(
        &mut self,
        group: GroupId,
        op: Op,
        to: ReplyTo,
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        if let Some(cause) = self.write_obstacle(group) {
            return self.refuse(group, to, cause, io);
        }
        if let (Op::Write(write), true) = (&op, self.ctx.is_on_disk) {
            if let Some(error) = self.version_refusal(group, write) {
                return self.reject(group, to, error, io);
            }
            if self.disk.refuses_evaluations(group, self.ctx.now) {
                return self.refuse(group, to, BusyCause::Requests, io);
            }
        }
        self.evaluations.groups.insert(group);
        self.park(group, op, to, until.or(Some(self.ctx.after_timeouts(WAIT_TIMEOUTS))), io);
    }

    /// Evaluates and proposes the requests of the groups that are ready, within the turn's time.
    pub(in crate::shard) fn evaluate(&mut self, io: &mut impl Effects) {
        let Evaluations { groups, last } = &self.evaluations;
        if groups.is_empty() {
            return;
        }
        let in_turn = groups.range(last..).filter(|group| *group != last);
        let in_turn = in_turn.chain(groups.range(..=last)).copied();
        let end = io.clock() + TURN_TIME;
        let is_ready = |group: &GroupId| {
            is_evaluation_ready(&self.ctx, &self.cuts, &self.staged, &self.disk, *group)
        };
        for group in Vec::from_iter(in_turn.filter(is_ready)) {
            self.evaluations.last = group;
            if !self.ctx.is_on_disk {
                self.evaluations.groups.remove(&group);
                self.evaluate_group(group, end, io);
            } else if !self.begin_evaluation(group, io) {
                self.evaluations.groups.remove(&group);
                self.unpark(group, io);
            }
            if io.clock() > end {
                return;
            }
        }
    }

    fn evaluate_group(&mut self, group: GroupId, end: Duration, io: &mut impl Effects) {
        let (view, unix_ms) = (&*self.ctx.view, self.ctx.unix_ms);
        let has_staging = self.ctx.ask_leader(group, |machine| machine.staging()).is_some();
        let bytes_max =
            if has_staging { Staging::COMMAND_BYTES_MAX } else { self.ctx.limits.entry_bytes_max };
        let Some(replica) =
            self.ctx.replicas.get_mut(group).filter(|r| r.leading && r.is_drained())
        else {
            return;
        };
        let parked = Vec::from_iter(std::mem::take(&mut replica.parked));
        let writes = parked.iter().filter_map(|parked| match &parked.op {
            Op::Write(command) => Some(command),
            _ => None,
        });
        let in_time = writes.enumerate().take_while(|(place, _)| *place == 0 || io.clock() <= end);
        let mut writes = in_time.map(|(_, command)| command);
        let mut batch = EvaluationBatch::new(&mut writes, view, unix_ms, bytes_max);
        let is_evaluated = self.ctx.panics.query(group, || replica.machine.evaluate(&mut batch));
        let replacements = batch.into_replacements();
        if is_evaluated.is_none() {
            return self.fail_evaluation(group, parked, replacements.len(), io);
        }
        let count = parked.len();
        let whole = |entry| Replacement { parts: Vec::new(), entry };
        self.propose_replacements(
            group,
            parked,
            replacements.into_iter().map(|it| it.map(whole)),
            io,
        );
        // Nothing can be proposed during a leadership transfer. Its end unparks the requests.
        if self.ctx.replicas.get(group).is_some_and(|replica| replica.parked.len() == count) {
            self.evaluations.groups.remove(&group);
        }
    }

    /// Routes the requests that were parked, with one item of `replacements` for each of the first
    /// writes. Returns how many replacements were proposed as whole entries.
    pub(in crate::shard) fn propose_replacements(
        &mut self,
        group: GroupId,
        parked: Vec<Parked>,
        replacements: impl Iterator<Item = Option<Replacement>>,
        io: &mut impl Effects,
    ) -> u64 {
        self.evaluations.groups.remove(&group);
        let newest = |shard: &Self| shard.ctx.replicas.get(group).map(|it| it.newest.index.0);
        let mut expected = self.ctx.raft.status(group).map(|status| status.last.index.0);
        let (mut replacements, mut count) = (Some(replacements), 0);
        for request in parked {
            self.parking.release(&request.op);
            let is_write = matches!(request.op, Op::Write(_));
            let replacement =
                replacements.as_mut().filter(|_| is_write).and_then(|it| it.next()?);
            let (held, is_replaced) = (self.deferred.len(), replacement.is_some());
            self.resubmit(group, request, replacement, io);
            // The remaining replacements assume that exactly the writes before them are proposed.
            // A read may be logged between them, but its refusal may release other writes.
            let is_logged = is_write || newest(self) > expected && self.deferred.len() >= held;
            expected = expected.map(|index| index + u64::from(is_logged));
            if newest(self) == expected {
                count += u64::from(is_replaced);
            } else if !Plant::ResultsOutliveRefusal.is_enabled() {
                replacements = None;
            }
        }
        count
    }

    /// Fails the last write that the state machine had taken when it panicked, and routes the other
    /// requests again.
    #[cold]
    fn fail_evaluation(
        &mut self,
        group: GroupId,
        mut parked: Vec<Parked>,
        taken: usize,
        io: &mut impl Effects,
    ) {
        parked.iter().for_each(|request| self.parking.release(&request.op));
        let writes = (0..parked.len()).filter(|place| matches!(parked[*place].op, Op::Write(_)));
        let failed = writes.take(taken.max(1)).last().filter(|_| !self.ctx.panics.contains(group));
        self.ctx.check_intact(group, false, AfterPanic::Reload);
        if let Some(to) = failed.map(|place| parked.remove(place).reply_to) {
            self.reply(to, Err(RequestError::MACHINE_FAILED), io);
        }
        parked.into_iter().for_each(|request| self.resubmit(group, request, None, io));
    }

    fn resubmit(
        &mut self,
        group: GroupId,
        Parked { until, op, reply_to }: Parked,
        replacement: Option<Replacement>,
        io: &mut impl Effects,
    ) {
        let Some(replacement) = replacement else {
            return self.route(group, op, reply_to, Some(until), io);
        };
        let Some((op, to)) = self.deferred.pass(group, op, reply_to) else { return };
        if Plant::ReplyBeforeCommit.is_enabled()
            && replacement.parts.is_empty()
            && let ReplyTo::Forwarded(to) = to
        {
            self.reply(ReplyTo::Forwarded(to), Ok(replacement.entry.clone()), io);
        }
        match replacement.parts.is_empty() {
            true => self.submit(group, op, Some(replacement.entry), to, Some(until), io),
            false => self.stage_replacement(group, replacement, (op, to), io),
        }
    }
}

/// Also true if nothing is left to wait for, so that the group is forgotten.
fn is_evaluation_ready(
    ctx: &Context<impl Storage>,
    cuts: &Cuts,
    staged: &StagedWrites,
    disk: &DiskMachines,
    group: GroupId,
) -> bool {
    let replica = ctx.replicas.get(group).filter(|it| it.leading && !it.parked.is_empty());
    let waits = replica.is_some_and(|replica| match ctx.is_on_disk {
        true => !disk.can_evaluate(ctx, group),
        false => !replica.is_drained(),
    });
    !waits && !cuts.is_paused() && !staged.contains(group)
}
