//! Completion reports from the host: durable batches and applied entries.

use crate::event::Fault;
use crate::ids::{Index, NodeId};
use crate::message::Message;
use crate::outbox::accepted;
use crate::persist::Gated;
use crate::raft::RaftCore;
use crate::ready::{Applied, PersistSeq, Ready, Receipt};
use crate::state::Role;
use crate::storage::Storage;

impl<S: Storage> RaftCore<S> {
    /// Reports that the receipt's batch and all earlier batches are durable. Poll afterwards for
    /// the messages and committed entries that this releases.
    #[inline(always)]
    pub fn handle_persisted(&mut self, receipt: Receipt) {
        self.handle_persisted_through(receipt.seq());
    }

    /// Like [`RaftCore::handle_persisted`], for a host that tracks batches by sequence number.
    ///
    /// # Panics
    /// If batch `seq` has not been issued.
    #[inline(always)]
    pub fn handle_persisted_through(&mut self, seq: PersistSeq) {
        self.note_persisted(seq);
        self.evict();
        self.finish_input();
    }

    /// Like [`RaftCore::handle_persisted_through`] on a follower in steady replication, but returns
    /// the leader and its acknowledgement, which then needs no poll. It uses no clock or timer.
    ///
    /// Returns `None`, and changes nothing, in any other state.
    #[inline(always)]
    pub fn acknowledge_persisted(&mut self, seq: PersistSeq) -> Option<(NodeId, Message)> {
        if self.role != Role::Follower || self.is_installing() || !self.outbox.is_empty() {
            return None;
        }
        let (leader, matched) = self.persist.confirm_acknowledged(seq)?;
        self.log.durable = self.log.durable.max(matched);
        #[cfg(debug_assertions)]
        self.check_invariants();
        Some((leader, accepted(self.term, matched)))
    }

    /// Like [`RaftCore::handle_applied`] for delivered entries, which uses no clock or timer.
    /// Returns whether that releases reads, or `None`, with no change, for any other index.
    #[inline(always)]
    pub fn handle_delivered_applied(&mut self, Applied(index): Applied) -> Option<bool> {
        if self.stopped || index <= self.log.applied || index > self.log.delivered {
            return None;
        }
        self.log.applied = index;
        self.evict();
        #[cfg(debug_assertions)]
        self.check_invariants();
        Some(self.reads.has_outcome(index))
    }

    /// Reports that the state machine has applied all entries up to and including this index.
    ///
    /// Before the first poll, a durable state machine may report its index from before the restart,
    /// and those entries count as committed. At any other time an index beyond the delivered
    /// entries stops the replica, as an index beyond the durable log always does.
    #[inline(always)]
    pub fn handle_applied(&mut self, applied: Applied) {
        self.note_applied(applied.0);
        self.evict();
        self.finish_input();
    }

    /// Reports that all work in `ready` is complete, refills it, and returns whether it holds new
    /// work. Start with an empty [`Ready`] and loop with `while core.handle_done(&mut ready)`.
    ///
    /// Combines [`RaftCore::handle_persisted`], [`RaftCore::handle_applied`] and
    /// [`RaftCore::poll_ready`] for a host that persists and applies synchronously. If the receipt
    /// was taken out of `ready`, the batch is not reported as durable.
    #[inline(always)]
    pub fn handle_done(&mut self, ready: &mut Ready) -> bool {
        if !ready.is_empty() {
            self.finish(ready);
        }
        self.take_ready(ready)
    }

    #[inline(always)]
    fn finish(&mut self, ready: &mut Ready) {
        let receipt = ready.receipt.take();
        let applied = ready.committed_entries.last_index();
        // Drop these references first, so that evicted chunks are unshared and can be reused.
        ready.clear_all();
        if let Some(receipt) = receipt {
            self.note_persisted(receipt.seq());
        }
        if let Some(applied) = applied {
            self.note_applied(applied);
        }
        self.evict();
        self.finish_input();
    }

    #[inline(always)]
    fn note_persisted(&mut self, seq: PersistSeq) {
        assert!(seq <= self.persist.issued(), "receipt for a batch that was never issued");
        if self.stopped {
            return;
        }
        let durable = self.persist.confirm(seq);
        if self.is_installing() {
            self.finish_install(seq);
        }
        let advanced = durable > self.log.durable;
        self.log.durable = self.log.durable.max(durable);
        while let Some(gated) = self.persist.pop_gated() {
            self.release_gated(gated);
        }
        if let Some((leader, matched)) = self.persist.take_ack(self.log.durable, advanced) {
            self.send_acceptance(leader, matched);
        }
        if self.role == Role::Leader && self.log.durable > self.log.commit {
            self.maybe_commit();
        }
    }

    #[cold]
    fn release_gated(&mut self, gated: Gated) {
        match gated {
            Gated::Message(to, message) => self.outbox.push(to, *message),
            Gated::OwnVote(term) => self.own_vote_durable(term),
        }
    }

    #[inline]
    fn note_applied(&mut self, index: Index) {
        if self.stopped || index <= self.log.applied {
            return;
        }
        if index <= self.log.delivered {
            self.log.applied = index;
        } else {
            self.note_applied_undelivered(index);
        }
    }

    /// Handles an applied index beyond the delivered one, which is valid only for a durable state
    /// machine at startup.
    #[cold]
    fn note_applied_undelivered(&mut self, index: Index) {
        if index > self.log.durable {
            self.stop(Fault::CommitBeyondLog { commit: index, last: self.log.durable });
        } else if self.polled {
            self.stop(Fault::AppliedUnasked { applied: index, delivered: self.log.delivered });
        } else {
            self.advance_commit(index);
            self.log.delivered = index;
            self.log.applied = index;
        }
    }

    /// Evicts applied entries from memory. A leader caches some for lagging followers.
    #[inline(always)]
    fn evict(&mut self) {
        if self.role != Role::Leader {
            return self.log.discard_applied();
        }
        if (self.quiet.is_crowded || self.quiet.may_quiesce) && self.log.holds_applied() {
            self.evict_replicated();
        }
        self.log.evict(self.config.log_cache_bytes_max);
    }

    /// Drops the entries that every follower has, so that the next ones reuse their memory.
    #[inline(always)]
    fn evict_replicated(&mut self) {
        let mut replicated = self.log.applied;
        for (position, progress) in self.lead.progress.iter().enumerate() {
            if progress.matched < replicated && Some(position) != self.position {
                replicated = progress.matched;
            }
        }
        self.log.evict_through(replicated);
    }
}
