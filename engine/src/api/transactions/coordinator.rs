//! The coordinator's side of a transaction.
//!
//! All groups are asked for their locks at once. If one makes the transaction wait, the groups with
//! higher IDs are released until the wait is over. So a transaction waits only while it holds locks
//! in lower groups, which rules out deadlock. It keeps its place in the lowest queue, which rules
//! out starvation.

use bytes::Bytes;
use raft_core::{GroupId, LogId};
use serde::{Deserialize, Serialize};

use super::limits::Limits;
use super::message::{Blob, Body, CommitMode};
use super::{Age, Caller, Decision, Part, Participant, Transactions, distinct, early};
use crate::plant::Plant;

/// More mail than this between two groups is a bulk transfer.
const BULK_BYTES: usize = 1 << 20;

/// A transaction that this group coordinates.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Open {
    /// `None` once it has its reply.
    pub(super) caller: Option<Caller>,
    pub(super) plan: Blob,
    /// In ascending order of group.
    pub(super) branches: Vec<Branch>,
    pub(super) committed: bool,
    /// The size of the votes or results in `branches`.
    pub(super) collected: u64,
    pub(super) age: Age,
}

/// The part of a transaction in one group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Branch {
    pub(super) group: u64,
    pub(super) keys: Vec<Blob>,
    pub(super) input: Blob,
    pub(super) attempt: u32,
    pub(super) step: Step,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Idle,
    Requested,
    Queued,
    Locked { vote: Option<Blob> },
    Committing { work: Blob },
    Done { result: Option<Blob> },
}

impl Branch {
    pub(super) fn new(Part { group, keys, input }: Part) -> Self {
        Self {
            group: group.0,
            keys: distinct(keys),
            input: Blob(input),
            attempt: 0,
            step: Step::Idle,
        }
    }

    /// Starts the next attempt, and returns its message.
    pub(super) fn request(&mut self) -> Body {
        (self.attempt, self.step) = (self.attempt.wrapping_add(1), Step::Requested);
        self.lock()
    }

    pub(super) fn lock(&self) -> Body {
        Body::Lock { attempt: self.attempt, keys: self.keys.clone(), input: self.input.clone() }
    }
}

impl Open {
    pub(super) fn branch(&self, group: GroupId) -> Option<&Branch> {
        self.place(group).map(|place| &self.branches[place])
    }

    fn place(&self, group: GroupId) -> Option<usize> {
        self.branches.binary_search_by_key(&group.0, |branch| branch.group).ok()
    }

    /// Counts a vote or result, and drops it if there are too many bytes.
    fn collect(&mut self, id: u64, bytes: Option<Blob>) -> Option<Blob> {
        let total = self.collected + bytes.as_ref()?.0.len() as u64;
        bytes
            .filter(|_| total <= Limits::of(id).collected_bytes)
            .inspect(|_| self.collected = total)
    }

    /// The votes or results, once every branch has one.
    fn all(&self, of: fn(&Step) -> Option<&Option<Blob>>) -> Option<Vec<Option<&[u8]>>> {
        // Replies mostly arrive in the order of the branches.
        of(&self.branches.last()?.step)?;
        let each = self.branches.iter().map(|branch| of(&branch.step));
        each.map(|found| Some(found?.as_ref().map(|bytes| &bytes.0[..]))).collect()
    }
}

impl Transactions {
    pub(super) fn take(&mut self, id: u64) -> Option<Open> {
        self.released.remove(&id);
        self.open.remove(&id)
    }

    pub(super) fn store(&mut self, id: u64, open: Open) {
        if open.branch(self.group).is_some_and(|own| own.step == Step::Idle) {
            self.released.insert(id);
        }
        self.open.insert(id, open);
    }

    /// Handles a participant's message.
    pub(super) fn on_response(
        &mut self,
        state: &mut impl Participant,
        from: GroupId,
        id: u64,
        body: Body,
    ) {
        self.release_late_lock(state, from, id, &body);
        // An aborted transaction is forgotten at once.
        let Some(mut open) = self.take(id) else { return };
        if let Some(place) = open.place(from) {
            let Branch { attempt: current, step, .. } = &open.branches[place];
            let awaits =
                |attempt| attempt == *current && matches!(step, Step::Requested | Step::Queued);
            let step = match body {
                Body::Queued { attempt } if awaits(attempt) => {
                    match state.waiting(&open.plan.0) {
                        Ok(plan) => open.plan = plan.map_or(open.plan, Blob),
                        Err(reply) => return self.abort(state, id, open, Some(reply)),
                    }
                    Some(Step::Queued)
                }
                Body::Locked { attempt, vote } if awaits(attempt) => {
                    Some(Step::Locked { vote: open.collect(id, vote) })
                }
                Body::Refused { attempt, reply } if awaits(attempt) => {
                    return self.abort(state, id, open, Some(reply.0));
                }
                Body::Done { result } => Some(Step::Done { result: open.collect(id, result) }),
                _ => None,
            };
            if let Some(step) = step {
                open.branches[place].step = step;
                open.age.note_progress();
            }
        }
        self.advance(state, id, open);
    }

    /// Takes the next step of a transaction, and stores it unless it has ended.
    pub(super) fn advance(&mut self, state: &mut impl Participant, id: u64, mut open: Open) {
        let votes =
            open.all(|step| if let Step::Locked { vote } = step { Some(vote) } else { None });
        if let Some(votes) = votes.filter(|_| !open.is_suspended()) {
            let decision = state.decide(&open.plan.0, &votes);
            return self.carry_out(state, id, open, decision);
        }
        let results =
            open.all(|step| if let Step::Done { result } = step { Some(result) } else { None });
        if let Some(results) = results {
            if let Some(caller) = open.caller {
                self.completed.push((caller.into(), Some(state.finish(&open.plan.0, &results))));
            }
            return self.send(state, self.group, id, Body::Release);
        }
        if !open.committed {
            self.request_locks(state, id, &mut open);
        }
        self.store(id, open);
    }

    fn request_locks(&mut self, state: &mut impl Participant, id: u64, open: &mut Open) {
        let queued = open.branches.iter().position(|branch| branch.step == Step::Queued);
        let queued = queued.filter(|_| !Plant::WaitsWithLaterLocks.is_enabled());
        let end = queued.map_or(open.branches.len(), |place| place + 1);
        let (wanted, later) = open.branches.split_at_mut(end);
        for branch in later.iter_mut().filter(|branch| branch.step != Step::Idle) {
            if let Step::Locked { vote: Some(vote) } = &branch.step {
                open.collected -= vote.0.len() as u64;
            }
            branch.step = Step::Idle;
            self.send(state, GroupId(branch.group), id, Body::Release);
        }
        // This group replies within the entry, and its reply may make other requests pointless.
        let is_due = |branch: &Branch| branch.step == Step::Idle;
        let own = wanted.iter().position(|branch| branch.group == self.group.0 && is_due(branch));
        let wanted = own.map_or(0..end, |place| place..place + 1);
        for branch in open.branches[wanted].iter_mut().filter(|branch| is_due(branch)) {
            self.send(state, GroupId(branch.group), id, branch.request());
        }
    }

    /// The commit point, unless the decision is to abort.
    fn carry_out(
        &mut self,
        state: &mut impl Participant,
        id: u64,
        mut open: Open,
        decision: Decision,
    ) {
        let Decision { work, reply, keeps_locks, suspends } = decision;
        if suspends {
            self.completed.extend(open.caller.take().map(|caller| (caller.into(), reply)));
            return self.store(id, open);
        }
        let Some(work) = work else { return self.abort(state, id, open, reply) };
        assert_eq!(work.len(), open.branches.len(), "a commit has work for each part");
        if work.iter().any(|work| work.len() > Limits::of(id).payload_bytes) {
            return self.abort(state, id, open, None);
        }
        if let Some(reply) = reply {
            self.completed.extend(open.caller.take().map(|caller| (caller.into(), Some(reply))));
        }
        (open.committed, open.collected) = (true, 0);
        let is_awaited = open.caller.is_some() || keeps_locks || id < early::FIRST_NUMBER;
        for (branch, work) in open.branches.iter_mut().zip(work) {
            let mode = match branch.group == self.group.0 {
                true if keeps_locks => CommitMode::KeepLocks,
                false if !is_awaited => CommitMode::Unawaited,
                _ => CommitMode::Release,
            };
            let work = Blob(work);
            branch.step = Step::Committing { work: work.clone() };
            self.send(state, GroupId(branch.group), id, Body::Commit { work, mode });
        }
        self.store(id, open);
    }

    /// Ends a transaction without effect. Without a `reply`, the caller may retry.
    pub(super) fn abort(
        &mut self,
        state: &mut impl Participant,
        id: u64,
        open: Open,
        reply: Option<Bytes>,
    ) {
        for branch in open.branches.iter().filter(|branch| branch.step != Step::Idle) {
            self.send(state, GroupId(branch.group), id, Body::Release);
        }
        self.completed.extend(open.caller.map(|caller| (caller.into(), reply)));
    }

    /// Aborts the transactions that have stopped getting closer to their locks.
    pub(super) fn age_transactions(&mut self, state: &mut impl Participant) {
        for id in Vec::from_iter(self.open.keys().copied()) {
            let Some(mut open) = self.take(id) else { continue };
            let is_bulk =
                |it: &Branch| state.mailbox().bytes_in_transit(GroupId(it.group)) > BULK_BYTES;
            // A suspended transaction awaits no mail.
            let may_transfer =
                open.age.total < Limits::of(id).transfer_timers && !open.is_suspended();
            if may_transfer && open.branches.iter().any(is_bulk) {
                open.age.note_progress();
            }
            open.age.tick();
            if id >= early::FIRST_NUMBER && open.age.total == 1 {
                self.repeat_early_locks(state, id, &open);
            }
            self.renewed.extend(open.caller.filter(|_| !open.age.is_blocked()).map(LogId::from));
            let is_planted = open.committed && Plant::AbortAfterCommit.is_enabled();
            // It must end before the requests that wait for it time out.
            let is_abandoned = open.is_suspended() && open.age.is_blocked();
            if open.age.is_timed_out() && !open.committed || is_abandoned || is_planted {
                self.abort(state, id, open, None);
            } else {
                self.store(id, open);
            }
        }
    }

    /// Stops waiting for a group that no longer exists.
    pub(super) fn forget_branches(&mut self, state: &mut impl Participant, peer: GroupId) {
        for id in Vec::from_iter(self.open.keys().copied()) {
            let Some(mut open) = self.take(id) else { continue };
            match open.branches.iter_mut().find(|branch| branch.group == peer.0) {
                Some(_) if !open.committed => self.abort(state, id, open, None),
                Some(Branch { step: step @ Step::Committing { .. }, .. }) => {
                    *step = Step::Done { result: None };
                    self.advance(state, id, open);
                }
                _ => self.store(id, open),
            }
        }
    }
}
