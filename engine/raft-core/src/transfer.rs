//! Leadership transfer (thesis 3.10).

use crate::error::TransferError;
use crate::event::Event;
use crate::ids::NodeId;
use crate::message::{Message, PreVoteReply, TimeoutNow};
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::Timer;

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    to: NodeId,
    /// The target has caught up and was sent `TimeoutNow`.
    notified: bool,
}

impl<S: Storage> RaftCore<S> {
    /// Starts a leadership transfer to voter `to` (thesis 3.10). The leader rejects new proposals,
    /// brings the target up to date and tells it to campaign. After an election timeout without
    /// success it resumes ([`Event::TransferAborted`]). A call with a different target replaces the
    /// transfer in progress.
    ///
    /// # Errors
    /// [`TransferError`] if the transfer cannot start. State is unchanged.
    pub fn handle_transfer(&mut self, to: NodeId) -> Result<(), TransferError> {
        if self.stopped {
            return Err(TransferError::Stopped);
        }
        if self.role != Role::Leader {
            return Err(TransferError::NotLeader { leader: self.leader });
        }
        if !self.members.has_voter(to) || to == self.config.id {
            return Err(TransferError::NotAVoter(to));
        }
        if self.lead.transfer_to() != Some(to) {
            self.abort_transfer();
            self.lead.transfer = Some(Transfer { to, notified: false });
            let timeout = self.config.election_timeout_ticks;
            self.timers.set(Timer::Transfer, self.timers.after(timeout));
            self.lead.sends_due = true;
            self.maybe_send_timeout_now();
        }
        self.finish_input();
        Ok(())
    }

    /// Declines a leadership transfer. Call it instead of [`RaftCore::handle_message`] for a
    /// [`TimeoutNow`] that arrives while this replica could not serve requests.
    ///
    /// The reply denies a pre-vote for the next term. The leader then aborts the transfer at once
    /// instead of after an election timeout. Does nothing unless `from` is the current leader.
    pub fn decline_transfer(&mut self, from: NodeId, request: TimeoutNow) {
        let term = self.term;
        if self.role == Role::Follower && self.leader == Some(from) && request.term == term {
            let reply = PreVoteReply { term, asked: term.next(), granted: false };
            self.send(from, Message::PreVoteReply(reply));
        }
    }

    /// The lease stays void: a duplicate of the request could still be accepted.
    pub(crate) fn on_transfer_declined(&mut self, from: NodeId) {
        if self.lead.transfer.is_some_and(|transfer| transfer.notified && transfer.to == from) {
            self.abort_transfer();
        }
    }

    /// Sends `TimeoutNow` once the target has the whole log, so that no voter's log is ahead of it.
    #[cold]
    pub(crate) fn maybe_send_timeout_now(&mut self) {
        let Some(Transfer { to, notified: false }) = self.lead.transfer else {
            return;
        };
        let matched = self.progress_of(to).map(|p| p.matched);
        if matched == Some(self.log.last_index()) {
            self.lead.transfer = Some(Transfer { to, notified: true });
            // The target may now be elected at any time without this replica's knowledge. The
            // message can be delayed, so the lease stays void for the rest of the term.
            self.lead.lease.void();
            self.outbox.push(to, Message::TimeoutNow(TimeoutNow { term: self.term }));
        }
    }

    pub(crate) fn abort_transfer(&mut self) {
        if let Some(Transfer { to, .. }) = self.lead.transfer.take() {
            self.timers.stop(Timer::Transfer);
            self.events.push(Event::TransferAborted { to });
        }
    }

    /// Aborts a transfer whose target is no longer a voter.
    pub(crate) fn abort_transfer_to_non_voter(&mut self) {
        if self.lead.transfer_to().is_some_and(|to| !self.members.has_voter(to)) {
            self.abort_transfer();
        }
    }

    /// Campaigns immediately, without a pre-vote. The requests are marked as a transfer, or voters
    /// would ignore them while the leader is alive.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        if !self.follow(from) || !self.may_campaign() || self.is_log_maybe_lost() {
            return;
        }
        self.leader = None;
        self.reset_election_timer();
        self.request_votes(true);
    }
}

impl crate::leader::Leadership {
    /// The target of the transfer in progress, if any.
    pub(crate) fn transfer_to(&self) -> Option<NodeId> {
        self.transfer.map(|t| t.to)
    }
}
