//! The state machine of one blocking command.
//!
//! It alternates between *polls*, which are reads that register the client with the groups of its
//! keys, and *attempts*, which run the command without blocking. An attempt in flight is always
//! awaited, because it may have taken an element.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{ConnectionWaker, GroupId, Op, Outcome, RequestError};

use super::{Cluster, KeyedJob, Next, Outcomes, WAIT_MS_MAX};
use crate::kv::blocking::{
    BlockingCommand, KeyState, Registrations, Unblock, Waiter, decode_poll_reply,
};
use crate::kv::handoff::Inspect;
use crate::kv::request::Envelope;
use crate::kv::{changed_reply, failure};
use crate::slots::slot_of;
use crate::state::permits::{OVERLOADED, Permit};

/// The interval between polls. They renew the registrations, and cover lost wake-ups.
const POLL_MS: u64 = 1000;
/// The first delay after a failed or inconclusive round. It doubles up to a limit.
const RETRY_MS_MIN: u64 = 4;
const RETRY_MS_MAX: u64 = 250;
/// After this long without a leader the command fails, so that its client can try another node.
const OUTAGE_MS_MAX: u64 = 30_000;
/// A wait under `FLARE.ONCE` attempts this often, because an unused session expires in an hour.
const SESSION_RENEWAL_MS: u64 = 1_200_000;
/// The engine notices a closed connection only while it has no request in flight. After a longer
/// round than this, an attempt therefore begins with a pause.
const SLOW_ROUND_MS: u64 = 50;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

#[derive(Debug)]
enum Phase {
    /// Nothing is in flight. Polls after this time.
    Idle { until_ms: u64 },
    /// Nothing is in flight. Attempts after this time.
    Due { until_ms: u64 },
    /// Nothing is in flight. Attempts when it has its permit. The slot is that of its first key.
    Queued { slot: u16 },
    /// Each group with the positions of its keys.
    Poll(Vec<(GroupId, Vec<usize>)>),
    /// With the time at which a paused job continues.
    Attempt { job: Box<KeyedJob>, purpose: Purpose, paused_until_ms: Option<u64> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The command continues if it finds nothing.
    Take,
    /// The wait has ended, and the session must record that. See [`BlockingCommand::closing`].
    Close,
}

#[derive(Debug)]
pub(crate) struct BlockingJob {
    command: BlockingCommand,
    waiter: Waiter,
    waker: ConnectionWaker,
    /// For an attempt across groups.
    permit: Option<Permit>,
    phase: Phase,
    /// When the current round began.
    round_ms: u64,
    attempted_ms: u64,
    /// The last clock reading.
    now_ms: u64,
    deadline_ms: Option<u64>,
    /// The keys were empty at some time, so a null reply is linearizable.
    was_empty: bool,
    is_woken: bool,
    unblock: Option<Unblock>,
    is_listed: bool,
    retry_ms: u64,
    /// Since when all rounds have failed.
    outage: Option<u64>,
}

impl BlockingJob {
    pub(crate) fn new(
        command: BlockingCommand,
        waiter: Waiter,
        waker: ConnectionWaker,
        now_ms: u64,
    ) -> Self {
        // The clock is rounded down, and a timeout must not be early.
        let deadline_ms =
            command.timeout_ms().map(|ms| now_ms.saturating_add(ms).saturating_add(1));
        let phase = match command.attempts_first() {
            true => Phase::Due { until_ms: now_ms },
            false => Phase::Idle { until_ms: now_ms },
        };
        Self {
            command,
            waiter,
            waker,
            permit: None,
            phase,
            round_ms: now_ms,
            attempted_ms: now_ms,
            now_ms,
            deadline_ms,
            was_empty: false,
            is_woken: false,
            unblock: None,
            is_listed: false,
            retry_ms: RETRY_MS_MIN,
            outage: None,
        }
    }

    pub(crate) fn registrations(&self) -> &Registrations {
        self.waiter.registrations()
    }

    /// The time from now after which [`BlockingJob::advance`] has work, in milliseconds.
    pub(crate) fn delay_ms(&self, now_ms: u64) -> Option<u64> {
        let deadline = self.deadline_ms.filter(|at| *at > now_ms);
        let at = match self.phase {
            Phase::Idle { until_ms } | Phase::Due { until_ms } => {
                Some(until_ms.min(deadline.unwrap_or(u64::MAX)))
            }
            Phase::Queued { .. } => Some((now_ms + POLL_MS).min(deadline.unwrap_or(u64::MAX))),
            Phase::Poll(_) => deadline,
            Phase::Attempt { paused_until_ms, .. } => paused_until_ms,
        };
        at.map(|at| at.saturating_sub(now_ms))
    }

    /// Reacts to wake-ups and to the time.
    pub(super) fn advance(&mut self, cluster: Cluster<'_>) -> Next {
        let (signals, now_ms) = (self.waiter.take_signals(), cluster.unix_ms);
        self.is_woken |= signals.is_woken;
        self.unblock = self.unblock.or(signals.unblock);
        // A clock that is stepped back must prolong neither the timeout nor a pause.
        let step_ms = std::mem::replace(&mut self.now_ms, now_ms).saturating_sub(now_ms);
        self.deadline_ms = self.deadline_ms.map(|at| at.saturating_sub(step_ms));
        let is_due = |at: u64| at <= now_ms || at > now_ms + POLL_MS;
        let is_late = self.deadline_ms.is_some_and(|at| at <= now_ms);
        let is_overdue = self.deadline_ms.is_some_and(|at| now_ms.saturating_sub(at) > WAIT_MS_MAX);
        let has_ended = self.unblock.is_some() || is_late && self.was_empty;
        match self.phase {
            Phase::Attempt { paused_until_ms: Some(at), .. } if is_due(at) => {
                self.resume(Outcomes::from([Ok(Bytes::new())]), cluster)
            }
            Phase::Attempt { .. } => Next::Wait,
            _ if has_ended && !self.command.has_session() => Next::Finish(Ok(self.empty_reply())),
            Phase::Queued { .. } if is_overdue => Next::Finish(Err(OVERLOADED)),
            Phase::Due { until_ms } if !is_due(until_ms) => Next::Wait,
            _ if has_ended => self.attempt(Purpose::Close, cluster),
            Phase::Poll(_) => Next::Wait,
            // Only polls can find out how long an outage lasts.
            Phase::Queued { slot }
                if cluster.view.leader(cluster.table.group_of(slot)).is_none() =>
            {
                self.permit = None;
                self.poll(cluster)
            }
            Phase::Queued { .. } | Phase::Due { .. } => self.attempt(Purpose::Take, cluster),
            Phase::Idle { until_ms } if is_due(until_ms) && !self.is_woken => self.poll(cluster),
            Phase::Idle { .. } if self.is_woken => self.attempt(Purpose::Take, cluster),
            Phase::Idle { .. } => Next::Wait,
        }
    }

    /// Continues with the outcomes of the last round, in the order of its requests.
    pub(super) fn resume(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        match std::mem::replace(&mut self.phase, Phase::Idle { until_ms: cluster.unix_ms }) {
            Phase::Poll(groups) => self.after_poll(&groups, outcomes, cluster),
            Phase::Attempt { mut job, purpose, .. } => {
                let next = job.resume(outcomes, cluster);
                self.run(job, purpose, next, cluster)
            }
            Phase::Idle { .. } | Phase::Due { .. } | Phase::Queued { .. } => {
                unreachable!("no round is in flight")
            }
        }
    }

    fn poll(&mut self, cluster: Cluster<'_>) -> Next {
        let mut groups = BTreeMap::<GroupId, Vec<usize>>::new();
        for (position, key) in self.command.keys().enumerate() {
            groups.entry(cluster.table.group_of(slot_of(key))).or_default().push(position);
        }
        let requests = Vec::from_iter(groups.iter().map(|(group, positions)| {
            (*group, Op::Read(self.command.poll(self.waiter.id(), positions, cluster.unix_ms)))
        }));
        groups.keys().for_each(|group| self.note_leader(*group, cluster));
        (self.phase, self.round_ms) = (Phase::Poll(Vec::from_iter(groups)), cluster.unix_ms);
        Next::Send(requests.into())
    }

    fn note_leader(&mut self, group: GroupId, cluster: Cluster<'_>) {
        if let Some(leader) = cluster.view.leader(group) {
            self.waiter.note_polled(group, leader);
        }
    }

    fn after_poll(
        &mut self,
        groups: &[(GroupId, Vec<usize>)],
        outcomes: Outcomes,
        cluster: Cluster<'_>,
    ) -> Next {
        let (mut states, mut failure) = (Vec::new(), None);
        for ((group, positions), outcome) in groups.iter().zip(outcomes) {
            self.note_leader(*group, cluster);
            let reply = match outcome {
                Ok(reply) if !Inspect::merge_reply(&reply, cluster.table) => reply,
                Err(error @ RequestError::TooLarge) => return Next::Finish(Err(error)),
                other => {
                    failure = Some(other.err().filter(RequestError::is_retryable));
                    continue;
                }
            };
            let Some(keys) = decode_poll_reply(&reply) else { return Next::Finish(Ok(reply)) };
            for (position, (state, last_id)) in positions.iter().zip(keys) {
                if state != KeyState::Contended {
                    self.command.resolve_last_id(*position, last_id);
                }
                states.push(state);
            }
        }
        if failure.is_some() {
            // It cannot pop without all its groups, so it leaves the elements to other waiters.
            self.registrations().cancel();
            self.unblock = self.unblock.or(self.waiter.take_signals().unblock);
            self.is_woken = false;
        }
        if failure.is_some() || !self.command.is_resolved() {
            return self.retry(failure.flatten().unwrap_or(RequestError::NoLeader), false, cluster);
        }
        self.act_on(&states, cluster)
    }

    fn act_on(&mut self, states: &[KeyState], cluster: Cluster<'_>) -> Next {
        let now_ms = cluster.unix_ms;
        let is_contended = states.contains(&KeyState::Contended);
        let is_late = self.deadline_ms.is_some_and(|at| at <= now_ms);
        // As in Redis, a key of another type fails only a command that has not blocked yet.
        let has_wrong_type = states.contains(&KeyState::WrongType);
        let is_ready = self.is_woken
            || self.command.has_session()
                && now_ms.abs_diff(self.attempted_ms) > SESSION_RENEWAL_MS
            || states.contains(&KeyState::Ready)
            || !self.was_empty && (has_wrong_type || is_contended && is_late);
        // The attempts may be failing, for example in the group of a destination.
        self.outage = self.outage.filter(|_| is_ready);
        if is_ready {
            let is_slow = now_ms.abs_diff(self.round_ms) > SLOW_ROUND_MS;
            self.phase = Phase::Due { until_ms: now_ms + 2 * u64::from(is_slow) };
        } else if is_contended && !self.was_empty {
            self.phase = Phase::Idle { until_ms: now_ms + self.next_retry_ms() };
        } else {
            self.phase = Phase::Idle { until_ms: now_ms + POLL_MS };
            (self.was_empty, self.retry_ms) = (true, RETRY_MS_MIN);
            self.mark_blocked();
        }
        self.advance(cluster)
    }

    fn mark_blocked(&mut self) {
        if !std::mem::replace(&mut self.is_listed, true) {
            self.waiter.mark_blocked();
        }
    }

    fn attempt(&mut self, purpose: Purpose, cluster: Cluster<'_>) -> Next {
        (self.is_woken, self.attempted_ms) = (false, cluster.unix_ms);
        if !self.command.is_resolved() {
            return self.poll(cluster);
        }
        let op = match purpose {
            Purpose::Close => self.command.closing(cluster.unix_ms),
            _ => self.command.attempt(cluster.unix_ms),
        };
        let slots = Envelope::of_op(&op).slots().1;
        let first = self.command.keys().next().map_or(0, slot_of);
        let is_elsewhere =
            |slot: &u16| cluster.table.group_of(*slot) != cluster.table.group_of(first);
        if self.command.is_read() || !slots.iter().any(is_elsewhere) {
            self.permit = None;
        } else if !self.acquire_permit(&op, cluster) {
            self.phase = Phase::Queued { slot: first };
            return Next::Wait;
        }
        let mut job = Box::new(KeyedJob::new(op, slots, !self.command.is_read()));
        let next = job.start(cluster);
        self.run(job, purpose, next, cluster)
    }

    fn acquire_permit(&mut self, op: &Op, Cluster { server, unix_ms, .. }: Cluster<'_>) -> bool {
        let request = || {
            let waker = self.waker.clone();
            server.transaction_permit(&Envelope::of_op(op).keys(), None, waker, unix_ms)
        };
        self.permit.get_or_insert_with(request).try_acquire()
    }

    fn run(
        &mut self,
        job: Box<KeyedJob>,
        purpose: Purpose,
        next: Next,
        cluster: Cluster<'_>,
    ) -> Next {
        let (next, paused_until_ms) = match next {
            Next::Finish(outcome) => return self.after_attempt(purpose, outcome, cluster),
            Next::Pause => (Next::Wait, Some(cluster.unix_ms + self.next_retry_ms())),
            next => (next, None),
        };
        self.phase = Phase::Attempt { job, purpose, paused_until_ms };
        next
    }

    fn after_attempt(&mut self, purpose: Purpose, outcome: Outcome, cluster: Cluster<'_>) -> Next {
        self.permit = None;
        match outcome {
            Err(error) if error.is_retryable() => {
                let must_attempt = self.command.attempts_first() && !self.was_empty;
                return self.retry(error, must_attempt || purpose == Purpose::Close, cluster);
            }
            Ok(reply) if BlockingCommand::is_timeout_reply(&reply) => {
                return Next::Finish(Ok(self.empty_reply()));
            }
            Ok(reply) if BlockingCommand::is_empty_reply(&reply) => {}
            outcome => return Next::Finish(outcome),
        }
        (self.was_empty, self.outage) = (true, None);
        self.phase = Phase::Idle { until_ms: cluster.unix_ms };
        self.advance(cluster)
    }

    /// Repeats a round that had no effect, unless the outage has lasted too long.
    fn retry(&mut self, error: RequestError, attempts: bool, cluster: Cluster<'_>) -> Next {
        let now_ms = cluster.unix_ms;
        let since_ms = *self.outage.get_or_insert(now_ms);
        let is_late = self.unblock.is_some() || self.deadline_ms.is_some_and(|at| at <= now_ms);
        if now_ms.abs_diff(since_ms) > if is_late { WAIT_MS_MAX } else { OUTAGE_MS_MAX } {
            return Next::Finish(Err(error));
        }
        // After a short delay, it must not be listed before it has its place in the queue.
        if now_ms.abs_diff(since_ms) >= POLL_MS {
            self.mark_blocked();
        }
        let until_ms = now_ms + self.next_retry_ms();
        self.phase = if attempts { Phase::Due { until_ms } } else { Phase::Idle { until_ms } };
        self.advance(cluster)
    }

    fn next_retry_ms(&mut self) -> u64 {
        let next = (2 * self.retry_ms).min(RETRY_MS_MAX);
        std::mem::replace(&mut self.retry_ms, next)
    }

    fn empty_reply(&self) -> Bytes {
        match self.unblock {
            Some(Unblock::Error) => failure(UNBLOCKED),
            Some(Unblock::Timeout) | None => changed_reply(),
        }
    }
}
