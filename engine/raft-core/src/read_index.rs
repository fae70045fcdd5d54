//! Linearizable reads without log entries (thesis 6.4).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::error::ReadError;
use crate::ids::{Index, NodeId, Term};
use crate::raft::RaftCore;
use crate::ready::{ReadId, ReadOutcome};
use crate::sink::ReadySink;
use crate::state::Role;
use crate::storage::Storage;

/// The maximum number of pending reads. Callers keep adding reads while no quorum replies.
const READS_MAX: usize = 1 << 16;

/// Reads that one heartbeat round confirms. The leader assigns the round number; the caller's read
/// IDs are never sent.
#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    index: Index,
    reads: usize,
}

/// A leader's pending reads, in arrival order.
#[derive(Clone, Debug, Default)]
struct Queues {
    /// Not yet part of a round.
    waiting: Vec<ReadId>,
    /// Rounds not yet confirmed, and their reads in the same order.
    rounds: VecDeque<Round>,
    in_flight: VecDeque<ReadId>,
    /// Confirmed; each waits until its index is applied.
    confirmed: VecDeque<(Index, ReadId)>,
    failed: Vec<ReadId>,
}

/// A replica's pending reads. Allocated on first use, since most replicas never serve a read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads(Option<Box<Queues>>);

impl Reads {
    pub(crate) fn push(&mut self, id: ReadId) {
        self.0.get_or_insert_default().waiting.push(id);
    }

    pub(crate) fn is_full(&self) -> bool {
        let len = |q: &Queues| q.waiting.len() + q.in_flight.len() + q.confirmed.len();
        self.0.as_deref().is_some_and(|q| len(q) >= READS_MAX)
    }

    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.as_deref().is_some_and(|q| !q.waiting.is_empty())
    }

    /// Whether a round waits to be confirmed.
    #[inline]
    pub(crate) fn has_rounds(&self) -> bool {
        self.0.as_deref().is_some_and(|q| !q.rounds.is_empty())
    }

    /// Whether there is no read left to report.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_deref().is_none_or(|q| {
            let lists = [q.waiting.len(), q.in_flight.len(), q.confirmed.len(), q.failed.len()];
            lists == [0; 4]
        })
    }

    /// Whether any read can be reported at this applied index.
    #[inline]
    pub(crate) fn has_outcome(&self, applied: Index) -> bool {
        self.0.as_deref().is_some_and(|q| {
            !q.failed.is_empty() || q.confirmed.front().is_some_and(|(i, _)| *i <= applied)
        })
    }

    fn start_round(&mut self, number: u64, index: Index) {
        if let Some(q) = &mut self.0 {
            q.rounds.push_back(Round { number, index, reads: q.waiting.len() });
            q.in_flight.extend(q.waiting.drain(..));
        }
    }

    /// Confirms all rounds up to `number`.
    fn confirm(&mut self, number: u64) {
        let Some(q) = &mut self.0 else { return };
        while let Some(round) = q.rounds.front().copied().filter(|r| r.number <= number) {
            for id in (0..round.reads).map_while(|_| q.in_flight.pop_front()) {
                q.confirmed.push_back((round.index, id));
            }
            q.rounds.pop_front();
        }
    }

    /// Fails the unconfirmed reads on loss of leadership. Confirmed reads remain valid.
    pub(crate) fn fail_unconfirmed(&mut self) {
        let Some(q) = &mut self.0 else { return };
        q.rounds.clear();
        q.failed.extend(q.in_flight.drain(..));
        q.failed.append(&mut q.waiting);
    }

    /// Fails all reads when the replica stops, since nothing more will be applied.
    pub(crate) fn fail_all(&mut self) {
        if let Some(q) = &mut self.0 {
            q.failed.extend(q.confirmed.drain(..).map(|(_, id)| id));
        }
        self.fail_unconfirmed();
    }

    /// Delivers the reads whose index is applied, and those that failed.
    #[inline(never)]
    pub(crate) fn deliver(&mut self, applied: Index, sink: &mut impl ReadySink) {
        let Some(q) = &mut self.0 else { return };
        while let Some((index, id)) = q.confirmed.front().copied().filter(|r| r.0 <= applied) {
            sink.read(id, ReadOutcome::Ready { index });
            q.confirmed.pop_front();
        }
        q.failed.iter().for_each(|id| sink.read(*id, ReadOutcome::Lost));
        q.failed.clear();
    }

    /// Frees the queues if they are empty.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.is_empty() {
            self.0 = None;
        }
    }
}

impl<S: Storage> RaftCore<S> {
    /// Returns the current term if this replica is a voter that follows `leader`. Call it after a
    /// read has arrived, and forward the result with the read for [`RaftCore::is_confirmed_by`].
    #[must_use]
    pub fn term_following(&self, leader: NodeId) -> Option<Term> {
        let follows = self.role == Role::Follower && self.leader == Some(leader);
        let counts = self.members.has_voter(self.config.id) && !self.is_log_maybe_lost();
        (follows && counts && !self.stopped).then_some(self.term)
    }

    /// Returns whether this replica leads in `term` and forms a quorum with `follower`. If so, no
    /// later leader had been elected when [`RaftCore::term_following`] returned `term` there.
    #[must_use]
    pub fn is_confirmed_by(&self, follower: NodeId, term: Term) -> bool {
        self.role == Role::Leader && self.term == term && self.is_quorum(|node| node == follower)
    }

    /// Like [`RaftCore::handle_read`], for a read that has passed [`RaftCore::is_confirmed_by`]. It
    /// needs no heartbeat round, so its result can precede those of earlier reads.
    ///
    /// # Errors
    /// See [`RaftCore::handle_read`].
    pub fn handle_confirmed_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        if self.stopped || !self.is_established() || self.reads.is_full() {
            return self.handle_read(id);
        }
        self.reads.0.get_or_insert_default().confirmed.push_back((self.log.commit, id));
        self.finish_input();
        Ok(())
    }

    /// Like [`RaftCore::handle_read`], on a leader for which [`RaftCore::lease_read_index`] has
    /// returned an index since the read arrived. It confirms this read and all earlier ones.
    ///
    /// # Errors
    /// See [`RaftCore::handle_read`].
    pub fn handle_leased_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        self.handle_read(id)?;
        if self.is_established() {
            self.reads.start_round(self.lead.round, self.log.commit);
            self.reads.confirm(self.lead.round);
        }
        Ok(())
    }

    /// Like [`RaftCore::handle_read`], but sends no heartbeat: the host asks the followers of many
    /// groups at once, and passes the returned round to [`RaftCore::handle_round_confirmed`]. If it
    /// never does, the next heartbeat confirms the read.
    ///
    /// Returns `None`, and changes nothing, if the read needs [`RaftCore::handle_read`].
    #[inline]
    pub fn handle_coalesced_read(&mut self, id: ReadId) -> Option<u64> {
        let is_usual = self.is_established() && self.config.lease_ticks == 0;
        if !is_usual || self.reads.is_waiting() || self.reads.is_full() || self.is_quorum(|_| false)
        {
            return None;
        }
        self.lead.round += 1;
        let (number, index) = (self.lead.round, self.log.commit);
        let queues = self.reads.0.get_or_insert_default();
        queues.rounds.push_back(Round { number, index, reads: 1 });
        queues.in_flight.push_back(id);
        Some(number)
    }

    /// Confirms the reads up to a round of [`RaftCore::handle_coalesced_read`] in this term, if a
    /// quorum agrees. `follows` says whether a node has followed this leader since the round began.
    #[inline]
    pub fn handle_round_confirmed(&mut self, round: u64, follows: impl Fn(NodeId) -> bool) {
        if self.is_quorum(follows) {
            self.reads.confirm(round);
        }
    }

    /// Reports that the host may be unable to confirm its rounds. The next poll sends heartbeats
    /// for the reads that still wait.
    pub fn handle_rounds_lost(&mut self) {
        if self.reads.has_rounds() {
            self.lead.heartbeat_due = true;
        }
    }

    /// Returns whether any read waits for its confirmation.
    #[must_use]
    #[inline]
    pub fn has_unconfirmed_reads(&self) -> bool {
        self.reads.has_rounds()
    }

    /// Whether this replica and the nodes that agree are a quorum.
    #[inline]
    pub(crate) fn is_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let counts = |p| u64::from(Some(p) == self.position || agrees(self.members.id(p)));
        self.members.quorum_value(counts) == 1
    }

    /// Starts one round for all waiting reads. They keep waiting until a current-term entry is
    /// committed, because until then the commit index may be behind what clients have seen.
    #[inline(never)]
    pub(crate) fn start_read_round(&mut self) {
        if !self.is_established() {
            return;
        }
        self.lead.round += 1;
        self.reads.start_round(self.lead.round, self.log.commit);
        if self.lease_until().is_some() {
            return self.reads.confirm(self.lead.round);
        }
        self.confirm_round();
        self.lead.heartbeat_due |= self.reads.has_rounds();
    }

    /// Confirms the rounds that a quorum, counting this leader, has acknowledged. This proves that
    /// there was no newer leader when each round began.
    pub(crate) fn confirm_round(&mut self) {
        if !self.reads.has_rounds() && self.config.lease_ticks == 0 {
            return;
        }
        let number = self.quorum_value(self.lead.round, |p| p.round);
        self.reads.confirm(number);
        self.lead.lease.confirmed(number);
    }
}
