//! Suspended transactions, which keep their locks while their caller computes a new plan.
//!
//! A suspended transaction has all its votes and no caller, and has not committed. So its
//! coordinator may abort it at any time, and a caller that dies needs no recovery.

use bytes::Bytes;
use raft_core::{GroupId, LogId};

use super::coordinator::{Branch, Open, Step};
use super::limits::Limits;
use super::locks::{Owner, Request, Target};
use super::message::{Blob, Body};
use super::{Part, Participant, TransactionId, Transactions};

impl Open {
    pub(super) fn is_suspended(&self) -> bool {
        self.caller.is_none() && !self.committed
    }
}

impl Transactions {
    /// Returns the transactions that this group coordinates and has not committed, with their
    /// plans.
    pub fn undecided(&self) -> impl Iterator<Item = (TransactionId, &[u8])> {
        self.open.iter().filter(|(_, open)| !open.committed).map(|(number, open)| {
            (TransactionId { coordinator: self.group.0, number: *number }, &open.plan.0[..])
        })
    }

    /// Returns whether this group has [suspended](crate::Decision::suspend) the transaction.
    #[must_use]
    pub fn is_suspended(&self, id: TransactionId) -> bool {
        self.coordinated(id).is_some_and(Open::is_suspended)
    }

    fn coordinated(&self, id: TransactionId) -> Option<&Open> {
        self.open.get(&id.number).filter(|_| id.coordinator() == self.group)
    }

    /// Like [`Transactions::begin`], but takes over the locks and the size limits of the suspended
    /// transaction `id`. It loses its place in a group only if it needs another key there that is
    /// taken, or must wait in a lower group. Every part is prepared again.
    ///
    /// # Panics
    /// Like [`Transactions::begin`], and unless `id` [is suspended](Transactions::is_suspended).
    pub fn resume(
        &mut self,
        state: &mut impl Participant,
        id: TransactionId,
        entry: LogId,
        plan: Bytes,
        mut parts: Vec<Part>,
    ) {
        assert!(self.is_suspended(id), "{id:?} is not suspended");
        let Some(caller) = self.accept_parts(state, entry, Limits::of(id.number), &mut parts)
        else {
            return self.cancel(state, id, Bytes::new());
        };
        let Some(old) = self.take(id.number) else { unreachable!("it is suspended") };
        // Also in a new group, where a response to an earlier attempt may still be in flight.
        let attempt = old.branches.iter().fold(0, |max, it| it.attempt.max(max)).wrapping_add(1);
        let request = |part| Branch { attempt, step: Step::Requested, ..Branch::new(part) };
        let mut open = Open {
            caller: Some(caller),
            plan: Blob(plan),
            branches: parts.into_iter().map(request).collect(),
            committed: false,
            collected: 0,
            age: old.age,
        };
        open.age.note_progress();
        for Branch { group, keys, input, .. } in &open.branches {
            let body = Body::Relock { attempt, keys: keys.clone(), input: input.clone() };
            self.send(state, GroupId(*group), id.number, body);
        }
        let old_groups = old.branches.iter().map(|branch| GroupId(branch.group));
        for group in old_groups.filter(|group| open.branch(*group).is_none()) {
            self.send(state, group, id.number, Body::Release);
        }
        self.store(id.number, open);
        self.settle(state);
    }

    /// Aborts a transaction if it is [undecided](Transactions::undecided). A caller that still
    /// waits gets `reply`.
    pub fn cancel(&mut self, state: &mut impl Participant, id: TransactionId, reply: Bytes) {
        let is_undecided = self.coordinated(id).is_some_and(|open| !open.committed);
        if let Some(open) = is_undecided.then(|| self.take(id.number)).flatten() {
            self.abort(state, id.number, open, Some(reply));
            self.settle(state);
        }
    }

    pub(super) fn on_relock(
        &mut self,
        state: &mut impl Participant,
        id: TransactionId,
        attempt: u32,
        keys: Vec<Blob>,
        input: Blob,
    ) {
        let held = self.locks.find(id).filter(|number| self.locks.can_replace(*number, &keys));
        let Some(number) = held else { return self.on_lock(state, id, attempt, keys, input) };
        self.locks.get(number).keys().iter().for_each(|key| state.unlocked(&key.0));
        let owner = Owner::Transaction { id, attempt };
        self.locks.replace(number, Request::new(owner, Target::Keys(keys), input));
    }
}
