//! Pending proposals and the callers waiting for their outcome.
//!
//! A proposal is *fresh* until submitted, *parked* while it awaits a retry, *forwarded* while it
//! awaits the leader's reply, and *appended* once its log ID is known. If a different entry is
//! applied at that index, the proposal can never be applied and is safely retried.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{Index, LogId, NodeId, Term, Tick};
use tokio::sync::oneshot;

use super::error::{ChangeError, WriteError};
use super::rpc::{Proposal, Rejection};

/// Maximum bytes of fresh and parked commands. Further proposals fail as overloaded.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The caller's reply channel.
pub(crate) enum Responder<R> {
    /// Receives the state machine's reply to a command.
    Reply(oneshot::Sender<Result<R, WriteError>>),
    /// Receives the outcome of a membership change.
    Done(oneshot::Sender<Result<(), ChangeError>>),
}

/// A proposal awaiting its outcome. Dropping the receiver does not cancel it.
pub(crate) struct PendingProposal<R> {
    pub(crate) proposal: Proposal,
    pub(crate) responder: Responder<R>,
    /// When the proposal times out.
    pub(crate) deadline: Tick,
}

impl<R> PendingProposal<R> {
    /// Reports an error to the caller, if it is still waiting.
    pub(crate) fn fail(self, error: WriteError) {
        match self.responder {
            Responder::Reply(to) => drop(to.send(Err(error))),
            Responder::Done(to) => drop(to.send(Err(error.into()))),
        }
    }

    /// Reports that the proposal was applied.
    pub(crate) fn complete(self, reply: Option<R>) {
        match (self.responder, reply) {
            (Responder::Reply(to), Some(reply)) => drop(to.send(Ok(reply))),
            (Responder::Done(to), _) => drop(to.send(Ok(()))),
            (Responder::Reply(to), None) => drop(to.send(Err(WriteError::Uncertain))),
        }
    }

    /// Handles a rejection. Returns the proposal if it should be retried.
    pub(crate) fn rejected(self, reason: Rejection) -> Option<Self> {
        match (reason, self.responder) {
            (Rejection::Change(refusal), Responder::Done(to)) => drop(to.send(Err(refusal.into()))),
            (Rejection::Retry | Rejection::Change(_), responder) => {
                return Some(Self { responder, ..self });
            }
            (Rejection::TooLarge, responder) => {
                Self { responder, ..self }.fail(WriteError::TooLarge);
            }
        }
        None
    }
}

/// All pending proposals, by stage.
pub(crate) struct PendingProposals<R> {
    fresh: VecDeque<PendingProposal<R>>,
    parked: VecDeque<PendingProposal<R>>,
    /// Payload bytes in `fresh` and `parked`.
    waiting_bytes: usize,
    forwarded: BTreeMap<u64, (NodeId, PendingProposal<R>)>,
    /// Payload bytes in `forwarded`.
    forwarded_bytes: usize,
    appended: BTreeMap<(Index, Term), PendingProposal<R>>,
}

impl<R> Default for PendingProposals<R> {
    fn default() -> Self {
        Self {
            fresh: VecDeque::new(),
            parked: VecDeque::new(),
            waiting_bytes: 0,
            forwarded: BTreeMap::new(),
            forwarded_bytes: 0,
            appended: BTreeMap::new(),
        }
    }
}

impl<R> PendingProposals<R> {
    /// Queues a new proposal, or fails it if the queue is full.
    pub(crate) fn add(&mut self, pending: PendingProposal<R>) {
        let bytes = pending.proposal.bytes();
        if self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            return pending.fail(WriteError::Overloaded);
        }
        self.waiting_bytes += bytes;
        self.fresh.push_back(pending);
    }

    /// Queues a proposal for retry.
    pub(crate) fn park(&mut self, pending: PendingProposal<R>) {
        self.waiting_bytes += pending.proposal.bytes();
        self.parked.push_back(pending);
    }

    pub(crate) fn has_fresh(&self) -> bool {
        !self.fresh.is_empty()
    }

    /// Returns whether any proposal needs to be submitted or retried.
    pub(crate) fn is_waiting(&self) -> bool {
        self.has_fresh() || !self.parked.is_empty()
    }

    /// Takes the fresh proposals, preceded by the parked ones if `all` is set.
    pub(crate) fn take(&mut self, all: bool) -> VecDeque<PendingProposal<R>> {
        let mut taken = if all { std::mem::take(&mut self.parked) } else { VecDeque::new() };
        taken.append(&mut self.fresh);
        self.waiting_bytes -= taken.iter().map(|pending| pending.proposal.bytes()).sum::<usize>();
        taken
    }

    /// Returns the payload bytes awaiting the leader's reply.
    pub(crate) const fn forwarded_bytes(&self) -> usize {
        self.forwarded_bytes
    }

    /// Records that a proposal was forwarded to `leader`.
    pub(crate) fn mark_forwarded(
        &mut self,
        request_id: u64,
        leader: NodeId,
        pending: PendingProposal<R>,
    ) {
        self.forwarded_bytes += pending.proposal.bytes();
        self.forwarded.insert(request_id, (leader, pending));
    }

    pub(crate) fn take_forwarded(
        &mut self,
        request_id: u64,
        leader: NodeId,
    ) -> Option<PendingProposal<R>> {
        self.forwarded.get(&request_id).filter(|(peer, _)| *peer == leader)?;
        let (_, pending) = self.forwarded.remove(&request_id)?;
        self.forwarded_bytes -= pending.proposal.bytes();
        Some(pending)
    }

    fn take_forwarded_where(
        &mut self,
        matches: impl Fn(&(NodeId, PendingProposal<R>)) -> bool,
    ) -> Vec<PendingProposal<R>> {
        let taken =
            take_where(&mut self.forwarded, matches).into_iter().map(|(_, pending)| pending);
        taken.inspect(|pending| self.forwarded_bytes -= pending.proposal.bytes()).collect()
    }

    /// Records that a proposal was appended at `id`. If this node has already applied that index,
    /// the outcome is unknown.
    pub(crate) fn mark_appended(&mut self, id: LogId, applied: Index, pending: PendingProposal<R>) {
        if id.index <= applied {
            pending.fail(WriteError::Uncertain);
        } else {
            self.appended.insert((id.index, id.term), pending);
        }
    }

    /// Completes the proposal appended at `id`, and parks those that this entry superseded.
    pub(crate) fn applied(&mut self, id: LogId, mut reply: Option<R>) {
        while let Some(next) = self.appended.first_entry().filter(|e| e.key().0 <= id.index) {
            let (position, pending) = next.remove_entry();
            if position == (id.index, id.term) {
                pending.complete(reply.take());
            } else {
                self.park(pending);
            }
        }
    }

    /// Parks the proposals of earlier terms, once an entry of `term` is applied. No later entry can
    /// be one of them, and their indexes may stay unused for long.
    pub(crate) fn term_applied(&mut self, term: Term) {
        for (position, pending) in std::mem::take(&mut self.appended) {
            if position.1 < term {
                self.park(pending);
            } else {
                self.appended.insert(position, pending);
            }
        }
    }

    /// Fails proposals as uncertain if an installed snapshot covers their index.
    pub(crate) fn snapshot_installed(&mut self, through: Index) {
        while let Some(next) = self.appended.first_entry().filter(|e| e.key().0 <= through) {
            next.remove().fail(WriteError::Uncertain);
        }
    }

    /// Fails proposals forwarded to `leader` as uncertain: the request or reply may be lost.
    pub(crate) fn unreachable(&mut self, leader: NodeId) {
        let lost = self.take_forwarded_where(|(peer, _)| *peer == leader);
        lost.into_iter().for_each(|pending| pending.fail(WriteError::Uncertain));
    }

    /// Fails the proposals whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Tick) {
        for pending in self.take(true) {
            if pending.deadline <= now {
                pending.fail(WriteError::NotTaken);
            } else {
                self.park(pending);
            }
        }
        let forwarded = self.take_forwarded_where(|(_, pending)| pending.deadline <= now);
        let appended = take_where(&mut self.appended, |pending| pending.deadline <= now);
        forwarded
            .into_iter()
            .chain(appended)
            .for_each(|pending| pending.fail(WriteError::Uncertain));
    }

    /// Fails all proposals because the node is stopping.
    pub(crate) fn stop(&mut self) {
        self.take(true).into_iter().for_each(|pending| pending.fail(WriteError::Stopped));
        let forwarded = self.take_forwarded_where(|_| true);
        let appended = std::mem::take(&mut self.appended).into_values();
        forwarded
            .into_iter()
            .chain(appended)
            .for_each(|pending| pending.fail(WriteError::Uncertain));
    }
}

/// Removes and returns the values that match a predicate.
pub(super) fn take_where<K: Ord + Copy, V>(
    map: &mut BTreeMap<K, V>,
    matches: impl Fn(&V) -> bool,
) -> Vec<V> {
    let keys: Vec<K> =
        map.iter().filter(|(_, value)| matches(value)).map(|(key, _)| *key).collect();
    keys.iter().filter_map(|key| map.remove(key)).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn queue_is_bounded_and_releases_its_capacity() {
        let mut proposals = PendingProposals::<()>::default();
        let mut receivers = Vec::new();
        let mut add = |proposals: &mut PendingProposals<()>| {
            let (reply_tx, reply_rx) = oneshot::channel();
            let proposal = Proposal::Command(Bytes::from(vec![0; WAITING_BYTES_MAX / 2]));
            proposals.add(PendingProposal {
                proposal,
                responder: Responder::Reply(reply_tx),
                deadline: Tick(9),
            });
            receivers.push(reply_rx);
        };
        (0..3).for_each(|_| add(&mut proposals));
        for pending in proposals.take(false) {
            proposals.park(pending);
        }
        add(&mut proposals);
        assert!(proposals.take(false).is_empty());
        for (request_id, pending) in (1..).zip(proposals.take(true)) {
            proposals.mark_forwarded(request_id, NodeId(1), pending);
        }
        (0..2).for_each(|_| add(&mut proposals));
        assert_eq!(proposals.forwarded_bytes(), WAITING_BYTES_MAX);
        proposals.expire(Tick(9));
        assert_eq!((proposals.forwarded_bytes(), proposals.waiting_bytes), (0, 0));
        let ends = receivers.iter_mut().map(|reply_rx| reply_rx.try_recv().unwrap().unwrap_err());
        let (late, full) = (WriteError::NotTaken, WriteError::Overloaded);
        let unknown = WriteError::Uncertain;
        assert_eq!(ends.collect::<Vec<_>>(), [unknown, unknown, full, full, late, late]);
    }
}
