//! Persist before send: tracks the batches in flight to the disk, and the output that waits on
//! them.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::ids::{Index, NodeId, Term, Tick};
use crate::message::Message;
use crate::ready::PersistSeq;
use crate::state::HardState;

/// The maximum number of messages waiting for the disk. Peers keep sending while a disk is stalled;
/// further replies are dropped, as the network might drop them.
const GATED_MAX: usize = 1024;

const NO_ACK: (NodeId, Index) = (NodeId(0), Index(0));

/// An action that waits until the term and vote are durable.
#[derive(Clone, Debug)]
pub(crate) enum Gated {
    /// Send a message.
    Message(NodeId, Box<Message>),
    /// Count this replica's vote for itself in this term (thesis 3.4, 3.8).
    OwnVote(Term),
}

/// A batch that was issued to the host and is not yet durable.
#[derive(Clone, Copy, Debug)]
struct Batch {
    seq: PersistSeq,
    /// The last index that this batch makes durable. Truncation lowers it: an entry appended later
    /// at the same index, even an identical one, is durable only with its own batch.
    last: Index,
    /// When it was issued, or when the disk last made progress since.
    since: Tick,
}

/// The batches in flight, and the output that waits on them.
#[derive(Clone, Debug)]
pub(crate) struct Persist {
    /// The last batch issued. It is in flight while `durable` is below its sequence number.
    newest: Batch,
    /// The batches in flight before it, oldest first. Most replicas never have any.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    older: Option<Box<VecDeque<Batch>>>,
    /// The actions that wait for the term and vote to be durable, oldest first.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    gated_queue: Option<Box<VecDeque<Gated>>>,
    /// The leader, and the index up to which the log matches its log. Entries up to that index are
    /// acknowledged as they become durable. [`NO_ACK`] if all have been acknowledged.
    pending_ack: (NodeId, Index),
    durable: PersistSeq,
    /// The batch that holds the newest term and vote.
    hard: PersistSeq,
    /// The commit index of the last hard state issued.
    commit: Index,
}

impl Persist {
    pub(crate) fn new(stored: HardState) -> Self {
        Self {
            newest: Batch { seq: PersistSeq(0), last: Index(0), since: Tick(0) },
            older: None,
            gated_queue: None,
            pending_ack: NO_ACK,
            durable: PersistSeq(0),
            hard: PersistSeq(0),
            commit: stored.commit,
        }
    }

    #[inline]
    fn next_seq(&self) -> PersistSeq {
        PersistSeq(self.newest.seq.0 + 1)
    }

    /// The sequence number of the last batch issued.
    pub(crate) fn issued(&self) -> PersistSeq {
        self.newest.seq
    }

    /// Records a change of term or vote. Messages that depend on it wait for the next batch.
    pub(crate) fn hard_changed(&mut self) {
        self.hard = self.next_seq();
    }

    /// Whether the term or vote changed since the last batch. The commit index alone does not
    /// count: it can be relearned, and a separate batch would cost a flush.
    #[inline]
    pub(crate) fn is_hard_due(&self) -> bool {
        self.hard > self.newest.seq
    }

    /// Whether the newest term and vote are durable.
    #[inline]
    pub(crate) fn is_hard_durable(&self) -> bool {
        self.hard <= self.durable
    }

    /// Counts the wait for the oldest batch in flight from `at`, unless it was issued later.
    pub(crate) fn note_progress(&mut self, at: Tick) {
        let oldest = self.older.as_mut().and_then(|it| it.front_mut()).unwrap_or(&mut self.newest);
        oldest.since = oldest.since.max(at);
    }

    /// Since when the oldest batch in flight has waited.
    pub(crate) fn waiting_since(&self) -> Option<Tick> {
        let oldest = self.older.as_ref().and_then(|older| older.front()).unwrap_or(&self.newest);
        self.is_in_flight().then_some(oldest.since)
    }

    #[inline]
    fn is_in_flight(&self) -> bool {
        self.newest.seq > self.durable
    }

    /// Queues an action until the term and vote are durable. Drops messages beyond [`GATED_MAX`].
    pub(crate) fn push_gated(&mut self, gated: Gated) {
        let gated_queue = self.gated_queue.get_or_insert_default();
        if gated_queue.len() < GATED_MAX || matches!(gated, Gated::OwnVote(_)) {
            gated_queue.push_back(gated);
        }
    }

    /// Returns the oldest queued action, if the term and vote are durable.
    #[inline]
    pub(crate) fn pop_gated(&mut self) -> Option<Gated> {
        if self.gated_queue.is_some() && self.is_hard_durable() { self.pop_oldest() } else { None }
    }

    #[cold]
    fn pop_oldest(&mut self) -> Option<Gated> {
        let gated = self.gated_queue.as_mut()?.pop_front();
        if gated.is_none() {
            self.gated_queue = None;
        }
        gated
    }

    /// Defers the acknowledgement of the entries up to `matched` until they are durable.
    #[inline]
    pub(crate) fn defer_ack(&mut self, leader: NodeId, matched: Index) {
        self.pending_ack = (leader, matched.max(self.pending_ack.1));
    }

    /// Returns the acknowledgement to send, if any, for a log that is durable up to `durable`.
    /// `advanced` says whether that index just increased. One reply covers all messages in a batch.
    #[inline]
    pub(crate) fn take_ack(&mut self, durable: Index, advanced: bool) -> Option<(NodeId, Index)> {
        let (leader, matched) = self.pending_ack;
        if self.pending_ack == NO_ACK || !self.is_hard_durable() {
            return None;
        }
        if matched <= durable {
            self.pending_ack = NO_ACK;
            return Some((leader, matched));
        }
        advanced.then_some((leader, durable))
    }

    /// Whether no batch is in flight or due, and no output waits on one.
    pub(crate) fn is_idle(&self) -> bool {
        let waits = self.gated_queue.is_some() || self.pending_ack != NO_ACK;
        !self.is_in_flight() && !waits && !self.is_hard_due()
    }

    /// The commit index of the last hard state issued.
    #[inline]
    pub(crate) fn stored_commit(&self) -> Index {
        self.commit
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.older.take_if(|older| older.is_empty());
    }

    /// Drops all queued actions and the pending acknowledgement, as when their term has ended.
    pub(crate) fn drop_gated(&mut self) {
        self.gated_queue = None;
        self.pending_ack = NO_ACK;
    }

    /// Records a truncation: batches in flight no longer make `from` or later indexes durable.
    pub(crate) fn truncate(&mut self, from: Index) {
        for batch in self.older.iter_mut().flat_map(|older| &mut **older).chain([&mut self.newest])
        {
            batch.last = batch.last.min(from.prev());
        }
    }

    /// Issues a batch that ends the log at `last`. Returns its sequence number, and the hard state
    /// if it differs from the last one issued.
    #[inline]
    pub(crate) fn issue(
        &mut self,
        hard: HardState,
        last: Index,
        now: Tick,
    ) -> (PersistSeq, Option<HardState>) {
        if self.is_in_flight() {
            self.keep_newest();
        }
        self.newest = Batch { seq: self.next_seq(), last, since: now };
        let changed = self.hard == self.newest.seq || hard.commit != self.commit;
        self.commit = hard.commit;
        (self.newest.seq, changed.then_some(hard))
    }

    #[inline(never)]
    fn keep_newest(&mut self) {
        self.older.get_or_insert_default().push_back(self.newest);
    }

    /// Marks all batches up to `seq` as durable. Returns the last index that they make durable, or
    /// zero if they already were.
    #[inline]
    pub(crate) fn confirm(&mut self, seq: PersistSeq) -> Index {
        if seq <= self.durable {
            return Index(0);
        }
        let has_older = self.durable.0 + 1 < self.newest.seq.0;
        self.durable = seq;
        let older = if has_older { self.confirm_older(seq) } else { Index(0) };
        if self.is_in_flight() { older } else { older.max(self.newest.last) }
    }

    /// If `seq` is the only batch in flight, and exactly one acknowledgement of its last entry
    /// waits for it, marks it as durable and takes that acknowledgement.
    #[inline(always)]
    pub(crate) fn confirm_acknowledged(&mut self, seq: PersistSeq) -> Option<(NodeId, Index)> {
        let is_only = seq == self.newest.seq && seq.0 == self.durable.0 + 1;
        let has_ack = self.pending_ack.0 != NO_ACK.0 && self.pending_ack.1 == self.newest.last;
        (is_only && has_ack && self.is_hard_durable() && self.gated_queue.is_none()).then(|| {
            self.durable = seq;
            core::mem::replace(&mut self.pending_ack, NO_ACK)
        })
    }

    #[inline(never)]
    fn confirm_older(&mut self, seq: PersistSeq) -> Index {
        let mut last = Index(0);
        let Some(older) = &mut self.older else { return last };
        while let Some(batch) = older.front().filter(|batch| batch.seq <= seq) {
            last = last.max(batch.last);
            older.pop_front();
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::{GATED_MAX, Gated, Persist};
    use crate::ids::{Index, NodeId, Term, Tick};
    use crate::message::{HeartbeatReply, Message};
    use crate::ready::PersistSeq;
    use crate::state::HardState;
    use alloc::boxed::Box;

    /// Issues a batch that ends the log at `last`.
    fn batch(p: &mut Persist, last: u64) {
        p.issue(HardState::default(), Index(last), Tick(0));
    }

    #[test]
    fn a_batch_does_not_make_truncated_entries_durable() {
        let mut p = Persist::new(HardState::default());
        batch(&mut p, 5);
        p.truncate(Index(5));
        batch(&mut p, 5);
        p.truncate(Index(5));
        batch(&mut p, 5);
        assert_eq!(p.confirm(PersistSeq(1)), Index(4));
        assert_eq!(p.confirm(PersistSeq(2)), Index(4));
        assert_eq!(p.confirm(PersistSeq(3)), Index(5));
    }

    #[test]
    fn durable_entries_are_acknowledged_once() {
        let (mut p, leader) = (Persist::new(HardState::default()), NodeId(2));
        p.defer_ack(leader, Index(3));
        p.defer_ack(leader, Index(5));
        p.defer_ack(leader, Index(4));
        assert_eq!(p.take_ack(Index(2), false), None, "nothing new");
        assert_eq!(p.take_ack(Index(3), true), Some((leader, Index(3))));
        assert_eq!(p.take_ack(Index(7), true), Some((leader, Index(5))), "the rest may differ");
        assert_eq!(p.take_ack(Index(7), true), None);
        p.hard_changed();
        p.defer_ack(leader, Index(7));
        assert_eq!(p.take_ack(Index(7), true), None, "the term is not durable");
        batch(&mut p, 7);
        p.confirm(PersistSeq(1));
        assert_eq!(p.take_ack(Index(7), false), Some((leader, Index(7))));
    }

    #[test]
    fn gated_messages_are_bounded_while_the_disk_stalls() {
        let mut p = Persist::new(HardState::default());
        p.hard_changed();
        let reply = HeartbeatReply { term: Term(1), round: 0 };
        for _ in 0..2 * GATED_MAX {
            p.push_gated(Gated::Message(NodeId(2), Box::new(Message::HeartbeatReply(reply))));
        }
        p.push_gated(Gated::OwnVote(Term(1)));
        batch(&mut p, 0);
        assert!(p.pop_gated().is_none());
        p.confirm(PersistSeq(1));
        let opened = core::iter::from_fn(|| p.pop_gated()).count();
        assert_eq!(opened, GATED_MAX + 1, "the own vote is never lost");
    }

    #[test]
    fn the_commit_index_alone_causes_no_batch() {
        let mut p = Persist::new(HardState::default());
        assert!(!p.is_hard_due());
        p.hard_changed();
        assert!(p.is_hard_due());
        let hard = HardState { term: Term(1), vote: None, commit: Index(0) };
        assert_eq!(p.issue(hard, Index(0), Tick(0)).1, Some(hard));
        assert!(!p.is_hard_due());
        assert_eq!(p.issue(hard, Index(1), Tick(0)).1, None);
        let later = HardState { commit: Index(1), ..hard };
        assert_eq!(p.issue(later, Index(2), Tick(0)).1, Some(later));
    }
}
