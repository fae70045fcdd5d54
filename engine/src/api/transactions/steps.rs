//! Runs the work of one entry, which a participant may divide into steps.
//!
//! Nothing else runs during a pause, so the state after the entry does not depend on the steps.

use raft_core::LogId;

use super::message::{Blob, CommitMode};
use super::{Participant, TransactionId, Transactions};
use crate::api::apply_batch::ApplyBatch;

/// The call of the participant that needs another step.
#[derive(Debug)]
pub(super) enum Paused {
    Prepare { request: u64 },
    Commit { id: TransactionId, work: Blob, mode: CommitMode },
}

impl Transactions {
    /// Returns whether the last call has stopped at a [`Participant::prepare_step`] or
    /// [`Participant::commit_step`] that is pending.
    ///
    /// Until that ends, the entry is unfinished, and [`Transactions::step`] is the only method to
    /// which you may pass the participant. Call [`ApplyBatch::repeat_entry`] between the steps.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Continues a [paused](Transactions::is_paused) call, until it ends or pauses again.
    pub fn step(&mut self, state: &mut impl Participant) {
        match self.paused.take() {
            Some(Paused::Prepare { request }) => self.on_grant(state, request),
            Some(Paused::Commit { id, work, mode }) => self.on_commit(state, id, work, mode),
            None => {}
        }
        self.settle(state);
    }

    /// Does everything that needs no other group, up to a pause.
    pub(super) fn settle(&mut self, state: &mut impl Participant) {
        while !self.is_paused() {
            if let Some(message) = self.local.pop_front() {
                self.handle(state, self.group, message);
            } else if let Some(number) = self.locks.grant_next() {
                self.on_grant(state, number);
            } else {
                return;
            }
        }
    }

    /// Hands the deferred and completed replies to the engine. Call it at the end of `apply`.
    pub fn end_batch(&mut self, batch: &mut ApplyBatch<'_>) {
        // The engine looks for the caller of an entry in the batch that finishes the entry.
        let unfinished = batch.unfinished();
        let is_kept = |entry: &LogId| Some(*entry) == unfinished;
        for entry in self.deferred.iter().filter(|entry| !is_kept(entry)) {
            batch.defer(*entry);
        }
        for (entry, reply) in self.completed.iter_mut().filter(|(entry, _)| !is_kept(entry)) {
            batch.complete(*entry, reply.take());
        }
        self.deferred.retain(is_kept);
        self.completed.retain(|(entry, _)| is_kept(entry));
        self.renewed.drain(..).for_each(|entry| batch.renew(entry));
        if let Some(applied) = batch.last_taken() {
            self.claims.remove_applied(applied.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use bytes::Bytes;
    use raft_core::{Entry, GroupId};

    use super::*;
    use crate::api::apply_batch::Replies;
    use crate::api::mailbox::Mailbox;
    use crate::api::slice::Slice;
    use crate::api::transactions::{Decision, Part};

    /// Takes two steps for its vote, and two for its work.
    struct Slow {
        mailbox: Mailbox,
        steps: u8,
    }

    impl Slow {
        fn poll(&mut self) -> Poll<()> {
            self.steps += 1;
            if matches!(self.steps, 1 | 3) { Poll::Pending } else { Poll::Ready(()) }
        }
    }

    impl Participant for Slow {
        fn mailbox(&mut self) -> &mut Mailbox {
            &mut self.mailbox
        }
        fn prepare(&mut self, _: &[&[u8]], _: &[u8]) -> Result<Bytes, Bytes> {
            Ok(Bytes::new())
        }
        fn prepare_step(&mut self, keys: &[&[u8]], input: &[u8]) -> Poll<Result<Bytes, Bytes>> {
            self.poll().map(|()| self.prepare(keys, input))
        }
        fn decide(&mut self, _: &[u8], _: &[Option<&[u8]>]) -> Decision {
            Decision::commit(vec![Bytes::new()]).with_reply(Bytes::from("done"))
        }
        fn commit(&mut self, _: &[u8]) -> Bytes {
            Bytes::new()
        }
        fn commit_step(&mut self, work: &[u8]) -> Poll<Bytes> {
            self.poll().map(|()| self.commit(work))
        }
    }

    #[test]
    fn a_paused_transaction_keeps_its_locks_and_replies_in_its_last_batch() {
        let (group, id) = (GroupId(1), LogId::default());
        let mut state = Slow { mailbox: Mailbox::new(group, b"m"), steps: 0 };
        let (mut all, mut replies) = (Transactions::new(group, b""), Replies::default());
        let entries = [Entry::command(id, Bytes::new())];
        for is_last in [false, false, true] {
            let mut batch = ApplyBatch::within(Slice::Steps(1), &entries, &mut replies);
            while batch.next_entry().is_some() {
                if all.is_paused() {
                    all.step(&mut state);
                } else {
                    let part = Part::new(group, vec![Bytes::from("k")], Bytes::new());
                    all.begin(&mut state, id, Bytes::new(), vec![part]);
                }
                if all.is_paused() {
                    batch.repeat_entry();
                }
            }
            all.end_batch(&mut batch);
            assert_eq!(batch.taken(), usize::from(is_last));
            assert_eq!((all.is_locked(b"k"), replies.has_deferrals()), (!is_last, is_last));
        }
        assert_eq!(replies.deferred(), [id]);
        assert_eq!(replies.completed(), [(id, Some(Bytes::from("done")))]);
    }
}
