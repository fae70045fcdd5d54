//! Commands and changes of members on their way into the log, and who waits for what becomes of
//! them.
//!
//! A wish is *fresh* until it is offered, *parked* while nobody takes it, *asked* while the leader
//! has it and has not answered, and *placed* once it is known where in the log it lies. What is
//! applied at that place decides: the wish itself, or another entry, and then it was and will be
//! applied nowhere and begins anew.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{Index, LogId, NodeId, Term, Tick};
use tokio::sync::oneshot;

use super::error::{ChangeError, WriteError};
use super::rpc::{Proposal, Rejection};

/// Commands that nobody has taken yet, in bytes; beyond it more are refused.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Who waits.
pub(crate) enum Responder<R> {
    /// For the reply of the state machine.
    Reply(oneshot::Sender<Result<R, WriteError>>),
    /// For a change of members to be committed.
    Done(oneshot::Sender<Result<(), ChangeError>>),
}

/// One of them. Whoever does not wait any more does not take it back.
pub(crate) struct PendingProposal<R> {
    pub(crate) proposal: Proposal,
    pub(crate) responder: Responder<R>,
    /// When to give up.
    pub(crate) deadline: Tick,
}

impl<R> PendingProposal<R> {
    /// The caller may have gone: then nobody hears it.
    pub(crate) fn fail(self, error: WriteError) {
        match self.responder {
            Responder::Reply(to) => drop(to.send(Err(error))),
            Responder::Done(to) => drop(to.send(Err(error.into()))),
        }
    }

    /// It was done.
    pub(crate) fn complete(self, reply: Option<R>) {
        match (self.responder, reply) {
            (Responder::Reply(to), Some(reply)) => drop(to.send(Ok(reply))),
            (Responder::Done(to), _) => drop(to.send(Ok(()))),
            (Responder::Reply(to), None) => drop(to.send(Err(WriteError::Uncertain))),
        }
    }

    /// What cannot be taken now is given back.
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

/// All of them.
pub(crate) struct PendingProposals<R> {
    fresh: VecDeque<PendingProposal<R>>,
    parked: VecDeque<PendingProposal<R>>,
    /// The payload of both, in bytes.
    waiting_bytes: usize,
    forwarded: BTreeMap<u64, (NodeId, PendingProposal<R>)>,
    /// The payload of these, in bytes.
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
    /// A new one, unless too many wait already.
    pub(crate) fn add(&mut self, pending: PendingProposal<R>) {
        let bytes = pending.proposal.bytes();
        if self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            return pending.fail(WriteError::Overloaded);
        }
        self.waiting_bytes += bytes;
        self.fresh.push_back(pending);
    }

    /// Nobody has taken it: it is offered again later.
    pub(crate) fn park(&mut self, pending: PendingProposal<R>) {
        self.waiting_bytes += pending.proposal.bytes();
        self.parked.push_back(pending);
    }

    pub(crate) fn has_fresh(&self) -> bool {
        !self.fresh.is_empty()
    }

    /// Whether there is something to offer, now or later.
    pub(crate) fn is_waiting(&self) -> bool {
        self.has_fresh() || !self.parked.is_empty()
    }

    /// Takes what is fresh, and before it, if `all`, what is parked.
    pub(crate) fn take(&mut self, all: bool) -> VecDeque<PendingProposal<R>> {
        let mut taken = if all { std::mem::take(&mut self.parked) } else { VecDeque::new() };
        taken.append(&mut self.fresh);
        self.waiting_bytes -= taken.iter().map(|pending| pending.proposal.bytes()).sum::<usize>();
        taken
    }

    /// The payload of what the leader was asked to take and has not answered, in bytes.
    pub(crate) const fn forwarded_bytes(&self) -> usize {
        self.forwarded_bytes
    }

    /// The leader was asked to take it.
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

    /// It lies in the log of a leader. `applied` is how far this member has come: what became of a
    /// place before that cannot be told any more.
    pub(crate) fn mark_appended(&mut self, id: LogId, applied: Index, pending: PendingProposal<R>) {
        if id.index <= applied {
            pending.fail(WriteError::Uncertain);
        } else {
            self.appended.insert((id.index, id.term), pending);
        }
    }

    /// An entry was applied, with this reply if it was a command. Who waited for another one at its
    /// place is parked again.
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

    /// A snapshot took the place of the log up to this entry.
    pub(crate) fn snapshot_installed(&mut self, through: Index) {
        while let Some(next) = self.appended.first_entry().filter(|e| e.key().0 <= through) {
            next.remove().fail(WriteError::Uncertain);
        }
    }

    /// What this node was asked may be lost, or its answer.
    pub(crate) fn unreachable(&mut self, leader: NodeId) {
        let lost = self.take_forwarded_where(|(peer, _)| *peer == leader);
        lost.into_iter().for_each(|pending| pending.fail(WriteError::Uncertain));
    }

    /// Gives up what has waited too long.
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

    /// This member takes no part any more.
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

/// Takes the values out of a map for which this holds.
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
