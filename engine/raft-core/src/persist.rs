//! Persist before send: batches on their way to the disk, and what waits for them.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::ids::{Index, NodeId, Term, Tick};
use crate::message::Message;
use crate::ready::PersistSeq;
use crate::state::HardState;

/// How many messages wait for the disk at most. While a disk hangs the peers go on asking; answers
/// beyond this are lost like any other message may be.
const GATES_MAX: usize = 1024;

/// No node, and no entry.
const NOTHING: (NodeId, Index) = (NodeId(0), Index(0));

/// What becomes possible when the term and the vote are durable.
#[derive(Clone, Debug)]
pub(crate) enum Gated {
    /// A message may leave.
    Message(NodeId, Box<Message>),
    /// This replica's own vote in this term counts (thesis 3.4, 3.8).
    OwnVote(Term),
}

/// A batch handed out and not yet confirmed.
#[derive(Clone, Copy, Debug)]
struct Batch {
    seq: PersistSeq,
    /// The last index that is durable once this batch is. Lowered when the log is truncated below
    /// it: a later entry at the same index, even an equal one, is durable with its own batch only.
    last: Index,
    /// When it was handed out.
    since: Tick,
}

/// Batches in flight, and what waits for them.
#[derive(Clone, Debug)]
pub(crate) struct Persist {
    /// The last batch handed out. It is in flight while `durable` is below its number.
    newest: Batch,
    /// The batches in flight before it, oldest first. Most replicas never have any.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    older: Option<Box<VecDeque<Batch>>>,
    /// What waits for the term and the vote, oldest first.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    gates: Option<Box<VecDeque<Gated>>>,
    /// Who leads, and up to where the log equals its own: it hears of what is durable of that. Zero
    /// if it has heard everything.
    owed: (NodeId, Index),
    durable: PersistSeq,
    /// The batch that holds the newest term and vote.
    hard: PersistSeq,
    /// The commit index of the last hard state handed out.
    commit: Index,
}

impl Persist {
    pub(crate) fn new(stored: HardState) -> Self {
        Self {
            newest: Batch { seq: PersistSeq(0), last: Index(0), since: Tick(0) },
            older: None,
            gates: None,
            owed: NOTHING,
            durable: PersistSeq(0),
            hard: PersistSeq(0),
            commit: stored.commit,
        }
    }

    /// The number the next batch will have.
    #[inline]
    fn coming(&self) -> PersistSeq {
        PersistSeq(self.newest.seq.0 + 1)
    }

    /// The newest batch handed out.
    pub(crate) fn issued(&self) -> PersistSeq {
        self.newest.seq
    }

    /// The term or the vote changed: promises about them wait for the coming batch.
    pub(crate) fn hard_changed(&mut self) {
        self.hard = self.coming();
    }

    /// Whether the term or the vote changed since the last batch. The commit index alone never
    /// counts: losing it costs nothing, and a batch of its own would cost a flush.
    #[inline]
    pub(crate) fn is_hard_due(&self) -> bool {
        self.hard > self.newest.seq
    }

    /// Whether the newest term and vote are durable.
    #[inline]
    pub(crate) fn is_hard_durable(&self) -> bool {
        self.hard <= self.durable
    }

    /// Since when the oldest batch has been on its way to the disk.
    pub(crate) fn waiting_since(&self) -> Option<Tick> {
        let oldest = self.older.as_ref().and_then(|older| older.front()).unwrap_or(&self.newest);
        self.is_in_flight().then_some(oldest.since)
    }

    #[inline]
    fn is_in_flight(&self) -> bool {
        self.newest.seq > self.durable
    }

    /// Lets something wait for the term and the vote. Messages beyond a limit are dropped.
    pub(crate) fn close(&mut self, gated: Gated) {
        let gates = self.gates.get_or_insert_default();
        if gates.len() < GATES_MAX || matches!(gated, Gated::OwnVote(_)) {
            gates.push_back(gated);
        }
    }

    /// What waited longest for the term and the vote, if they are durable.
    #[inline]
    pub(crate) fn open_gate(&mut self) -> Option<Gated> {
        if self.gates.is_some() && self.is_hard_durable() { self.open_oldest() } else { None }
    }

    #[cold]
    fn open_oldest(&mut self) -> Option<Gated> {
        let gated = self.gates.as_mut()?.pop_front();
        if gated.is_none() {
            self.gates = None;
        }
        gated
    }

    /// The leader is to hear that the log equals its own up to `matched`, once that is durable.
    #[inline]
    pub(crate) fn owe(&mut self, leader: NodeId, matched: Index) {
        self.owed = (leader, matched.max(self.owed.1));
    }

    /// What the leader may hear of a log that is durable up to `durable`, and whether that `rose`
    /// just now. One answer stands for all messages whose entries a batch held.
    #[inline]
    pub(crate) fn pay(&mut self, durable: Index, rose: bool) -> Option<(NodeId, Index)> {
        let (leader, matched) = self.owed;
        if self.owed == NOTHING || !self.is_hard_durable() {
            return None;
        }
        if matched <= durable {
            self.owed = NOTHING;
            return Some((leader, matched));
        }
        rose.then_some((leader, durable))
    }

    /// Whether no batch is on its way and nothing waits for one.
    pub(crate) fn is_idle(&self) -> bool {
        let waits = self.gates.is_some() || self.owed != NOTHING;
        !self.is_in_flight() && !waits && !self.is_hard_due()
    }

    /// The commit index of the last hard state handed out.
    #[inline]
    pub(crate) fn stored_commit(&self) -> Index {
        self.commit
    }

    /// Gives memory back that only work needs.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.older.take_if(|older| older.is_empty());
    }

    /// Promises made in a term that is over are not kept waiting: nobody needs them.
    pub(crate) fn drop_gates(&mut self) {
        self.gates = None;
        self.owed = NOTHING;
    }

    /// The log was truncated: batches in flight no longer vouch for `from` and beyond.
    pub(crate) fn truncate(&mut self, from: Index) {
        for batch in self.older.iter_mut().flat_map(|older| &mut **older).chain([&mut self.newest])
        {
            batch.last = batch.last.min(from.prev());
        }
    }

    /// Hands out a batch that ends the log at `last`. Returns its number, and the hard state if it
    /// differs from the last one handed out.
    #[inline]
    pub(crate) fn hand_out(
        &mut self,
        hard: HardState,
        last: Index,
        now: Tick,
    ) -> (PersistSeq, Option<HardState>) {
        if self.is_in_flight() {
            self.keep_newest();
        }
        self.newest = Batch { seq: self.coming(), last, since: now };
        let changed = self.hard == self.newest.seq || hard.commit != self.commit;
        self.commit = hard.commit;
        (self.newest.seq, changed.then_some(hard))
    }

    #[inline(never)]
    fn keep_newest(&mut self) {
        self.older.get_or_insert_default().push_back(self.newest);
    }

    /// Everything up to `seq` is durable. Returns how far the log is durable by that.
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
    use super::{GATES_MAX, Gated, Persist};
    use crate::ids::{Index, NodeId, Term, Tick};
    use crate::message::{HeartbeatReply, Message};
    use crate::ready::PersistSeq;
    use crate::state::HardState;
    use alloc::boxed::Box;

    /// Hands out a batch that ends the log there.
    fn batch(p: &mut Persist, last: u64) {
        p.hand_out(HardState::default(), Index(last), Tick(0));
    }

    #[test]
    fn a_batch_vouches_only_for_what_was_not_truncated_since() {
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
    fn the_leader_hears_of_what_is_durable_and_once() {
        let (mut p, leader) = (Persist::new(HardState::default()), NodeId(2));
        p.owe(leader, Index(3));
        p.owe(leader, Index(5));
        p.owe(leader, Index(4));
        assert_eq!(p.pay(Index(2), false), None, "nothing new");
        assert_eq!(p.pay(Index(3), true), Some((leader, Index(3))));
        assert_eq!(p.pay(Index(7), true), Some((leader, Index(5))), "the rest may differ");
        assert_eq!(p.pay(Index(7), true), None);
        p.hard_changed();
        p.owe(leader, Index(7));
        assert_eq!(p.pay(Index(7), true), None, "the term is not durable");
        batch(&mut p, 7);
        p.confirm(PersistSeq(1));
        assert_eq!(p.pay(Index(7), false), Some((leader, Index(7))));
    }

    #[test]
    fn a_hanging_disk_does_not_fill_the_memory() {
        let mut p = Persist::new(HardState::default());
        p.hard_changed();
        let reply = HeartbeatReply { term: Term(1), round: 0 };
        for _ in 0..2 * GATES_MAX {
            p.close(Gated::Message(NodeId(2), Box::new(Message::HeartbeatReply(reply))));
        }
        p.close(Gated::OwnVote(Term(1)));
        batch(&mut p, 0);
        assert!(p.open_gate().is_none());
        p.confirm(PersistSeq(1));
        let opened = core::iter::from_fn(|| p.open_gate()).count();
        assert_eq!(opened, GATES_MAX + 1, "the own vote is never lost");
    }

    #[test]
    fn the_commit_index_alone_is_no_reason_for_a_batch() {
        let mut p = Persist::new(HardState::default());
        assert!(!p.is_hard_due());
        p.hard_changed();
        assert!(p.is_hard_due());
        let hard = HardState { term: Term(1), vote: None, commit: Index(0) };
        assert_eq!(p.hand_out(hard, Index(0), Tick(0)).1, Some(hard));
        assert!(!p.is_hard_due());
        assert_eq!(p.hand_out(hard, Index(1), Tick(0)).1, None);
        let later = HardState { commit: Index(1), ..hard };
        assert_eq!(p.hand_out(later, Index(2), Tick(0)).1, Some(later));
    }
}
