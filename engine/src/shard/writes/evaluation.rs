//! Leader-side evaluation: the state machine replaces a request with a command that it computes
//! from the state in which that command will be applied.
//!
//! Such a request is parked, and so are the group's later writes, until the leader has applied all
//! that it has proposed. Parked requests already have a byte limit, a deadline and a place in their
//! pipelines, and are redirected when leadership is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Storage, Tick};

use super::staging::StagedWrites;
use crate::api::evaluation::EvaluationBatch;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::staging::Staging;
use crate::shard::cut::Cuts;
use crate::shard::replicas::panics::AfterPanic;
use crate::shard::replicas::replica::Parked;
use crate::shard::{Context, Effects, Part, Shard};

/// No further write is evaluated in a turn after this time, so that heartbeats are not delayed.
const TURN_TIME: Duration = Duration::from_millis(2);
/// How long a request may wait for its evaluation, in election timeouts.
const WAIT_TIMEOUTS: u64 = 4;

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
    ) -> bool {
        self.groups.iter().any(|group| is_evaluation_ready(ctx, cuts, staged, *group))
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
        for group in Vec::from_iter(
            in_turn
                .filter(|group| is_evaluation_ready(&self.ctx, &self.cuts, &self.staged, *group)),
        ) {
            self.evaluations.last = group;
            self.evaluations.groups.remove(&group);
            self.evaluate_group(group, end, io);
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
        let mut replacements = batch.into_replacements().into_iter();
        if is_evaluated.is_none() {
            return self.fail_evaluation(group, parked, replacements.len(), io);
        }
        let (count, mut newest) = (parked.len(), replica.newest.index);
        for request in parked {
            self.parking.release(&request.op);
            let is_write = matches!(request.op, Op::Write(_));
            let replacement = if is_write { replacements.next().flatten() } else { None };
            let held = self.deferred.len();
            self.resubmit(group, request, replacement, io);
            // The remaining replacements assume that exactly the writes before them are proposed.
            // A read may be logged between them, but its refusal may release other writes.
            let proposed = self.ctx.replicas.get(group).map(|replica| replica.newest.index);
            newest.0 +=
                u64::from(is_write || proposed > Some(newest) && self.deferred.len() >= held);
            if proposed != Some(newest) {
                replacements = Vec::new().into_iter();
            }
        }
        // Nothing can be proposed during a leadership transfer. Its end unparks the requests.
        if self.ctx.replicas.get(group).is_some_and(|replica| replica.parked.len() == count) {
            self.evaluations.groups.remove(&group);
        }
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
        replacement: Option<Bytes>,
        io: &mut impl Effects,
    ) {
        if replacement.is_none() {
            self.route(group, op, reply_to, Some(until), io);
        } else if let Some((op, to)) = self.deferred.pass(group, op, reply_to) {
            self.submit(group, op, replacement, to, Some(until), io);
        }
    }
}

/// Also true if nothing is left to wait for, so that the group is forgotten.
fn is_evaluation_ready(
    ctx: &Context<impl Storage>,
    cuts: &Cuts,
    staged: &StagedWrites,
    group: GroupId,
) -> bool {
    let replica = ctx.replicas.get(group);
    let waits = replica.is_some_and(|r| r.leading && !r.parked.is_empty() && !r.is_drained());
    !waits && !cuts.is_paused() && !staged.contains(group)
}
