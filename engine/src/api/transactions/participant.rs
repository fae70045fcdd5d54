//! A participant's side of a transaction, and the commands that wait for its locks.

use std::task::Poll;

use super::limits::Limits;
use super::locks::{Owner, Request, Target};
use super::message::{Blob, Body, CommitMode, Message};
use super::steps::Paused;
use super::{Participant, TransactionId, Transactions};
use crate::api::footprint::Footprint;
use crate::plant::Plant;
use crate::plant_switch;

impl Transactions {
    /// Adds the keys that a mailbox message asks to lock, each as a `&[u8]`. Adds everything if the
    /// message is not about transactions.
    ///
    /// A message can also change keys that were requested earlier. So
    /// [`StateMachine::allows_local_read`](crate::StateMachine::allows_local_read) must refuse the
    /// queries that [may wait](Transactions::may_wait).
    pub fn message_footprint(tag: &[u8], message: &[u8], footprint: &mut Footprint) {
        let decoded = message.strip_prefix(tag).and_then(|rest| postcard::from_bytes(rest).ok());
        let Some(Message { body, .. }) = decoded else { return footprint.add_everything() };
        match body {
            Body::Lock { keys, .. } | Body::EarlyLock { keys, .. } | Body::Relock { keys, .. } => {
                keys.iter().for_each(|key| footprint.add_key(&key.0[..]));
            }
            Body::Release
            | Body::Commit { .. }
            | Body::Queued { .. }
            | Body::Locked { .. }
            | Body::Refused { .. }
            | Body::Done { .. } => {}
        }
    }

    pub(super) fn on_lock(
        &mut self,
        state: &mut impl Participant,
        id: TransactionId,
        attempt: u32,
        keys: Vec<Blob>,
        input: Blob,
    ) {
        // Only an early request can be repeated, or arrive out of order.
        match self.locks.find(id).map(|number| self.locks.get(number).owner) {
            Some(Owner::Transaction { attempt: known, .. }) if known >= attempt => return,
            Some(_) => self.on_release(state, id),
            None => {}
        }
        let (owner, target) = (Owner::Transaction { id, attempt }, Target::Keys(keys));
        if self.locks.push(Request::new(owner, target, input)) {
            self.respond(state, id, Body::Queued { attempt });
        }
    }

    /// Prepares or runs a request that has just been granted.
    pub(super) fn on_grant(&mut self, state: &mut impl Participant, number: u64) {
        let request = self.locks.get(number);
        match request.owner {
            Owner::Command(caller) => {
                let reply = state.run(&request.payload.0);
                self.locks.remove(number);
                self.completed.push((caller.into(), Some(reply)));
            }
            Owner::Transaction { id, attempt } => {
                let keys = Vec::from_iter(request.keys().iter().map(|key| &key.0[..]));
                let limits = Limits::of(id.number);
                let Poll::Ready(vote) = state.prepare_step(&keys, &request.payload.0) else {
                    self.paused = Some(Paused::Prepare { request: number });
                    return;
                };
                let body = match vote {
                    Ok(vote) => Body::Locked { attempt, vote: limits.bounded(vote) },
                    Err(reply) => {
                        self.locks.remove(number);
                        Body::Refused { attempt, reply: limits.bounded(reply).unwrap_or_default() }
                    }
                };
                self.respond(state, id, body);
            }
        }
    }

    pub(super) fn on_commit(
        &mut self,
        state: &mut impl Participant,
        id: TransactionId,
        work: Blob,
        mode: CommitMode,
    ) {
        let is_held = self.locks.find(id).is_some_and(|number| self.locks.get(number).granted);
        debug_assert!(
            is_held || plant_switch::has_enabled::<Plant>(),
            "{id:?} commits without its locks"
        );
        let result = match is_held.then(|| state.commit_step(&work.0)) {
            Some(Poll::Pending) => {
                self.paused = Some(Paused::Commit { id, work, mode });
                return;
            }
            Some(Poll::Ready(result)) => Limits::of(id.number).bounded(result),
            None => None,
        };
        self.note_commit(id);
        if mode != CommitMode::KeepLocks {
            self.on_release(state, id);
        }
        if mode == CommitMode::Unawaited {
            let done = self.encode_message(id.number, Body::Done { result: None });
            state.mailbox().send_lazily(id.coordinator(), &done);
        } else {
            self.respond(state, id, Body::Done { result });
        }
    }

    pub(super) fn on_release(&mut self, state: &mut impl Participant, id: TransactionId) {
        let request = self.locks.find(id).and_then(|number| self.locks.remove(number));
        if let Some(request) = request.filter(|request| request.granted) {
            request.keys().iter().for_each(|key| state.unlocked(&key.0));
        }
    }

    /// Refuses the commands whose queues are stuck. A transaction's locks never time out, because
    /// it may have committed.
    pub(super) fn age_requests(&mut self, state: &mut impl Participant) {
        for owner in self.locks.age() {
            match owner {
                Owner::Transaction { id, attempt } => {
                    self.respond(state, id, Body::Queued { attempt });
                }
                Owner::Command(caller) => self.renewed.push(caller.into()),
            }
        }
        let old = self.locks.iter().filter(|(_, request)| request.age.is_timed_out());
        for (number, owner) in Vec::from_iter(old.map(|(number, request)| (number, request.owner)))
        {
            if let Owner::Command(caller) = owner {
                self.locks.remove(number);
                self.completed.push((caller.into(), None));
            }
        }
        if Plant::ParticipantTimesOut.is_enabled() {
            self.release_where(state, |_, request| request.granted);
        }
    }

    pub(super) fn release_where(
        &mut self,
        state: &mut impl Participant,
        is_wanted: impl Fn(TransactionId, &Request) -> bool,
    ) {
        let wanted = self.locks.iter().filter_map(|(_, request)| match request.owner {
            Owner::Transaction { id, .. } if is_wanted(id, request) => Some(id),
            _ => None,
        });
        Vec::from_iter(wanted).into_iter().for_each(|id| self.on_release(state, id));
    }

    fn respond(&mut self, state: &mut impl Participant, to: TransactionId, body: Body) {
        self.send(state, to.coordinator(), to.number, body);
    }
}
