//! Message validation, term handling and dispatch (thesis 3.3).

use crate::conf_change::ConfState;
use crate::entry::EntryKind;
use crate::error::StepError;
use crate::ids::{INDEX_END, NodeId, TERM_END, Term};
use crate::message::{
    AppendEntries, AppendEntriesReply, AppendOutcome, HeartbeatReply, Message, RequestVoteReply,
};
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

impl<S: Storage> RaftCore<S> {
    /// The slow path, which handles a message of any type and term.
    #[inline(never)]
    pub(crate) fn step_any(&mut self, from: NodeId, message: Message) -> Result<(), StepError> {
        let allows_non_member = !message.is_reply() && from != self.config.id && from != NodeId(0);
        let position = match self.peer_position(from) {
            Err(_) if allows_non_member => usize::MAX,
            position => position?,
        };
        self.validate(&message)?;
        self.dispatch(from, position, message);
        Ok(())
    }

    /// Returns the position of another member.
    #[inline(always)]
    pub(crate) fn peer_position(&self, id: NodeId) -> Result<usize, StepError> {
        let position = self.members.position(id).filter(|_| id != self.config.id);
        position.ok_or(StepError::UnknownPeer(id))
    }

    /// Rejects messages that no correct member sends, before any state changes.
    fn validate(&self, message: &Message) -> Result<(), StepError> {
        let term = message.term();
        let zero_allowed = matches!(message, Message::PreVoteReply(_));
        let current = self.role == Role::Leader && term == self.term;
        let valid = match message {
            Message::AppendEntries(m) => is_append_valid(m),
            Message::InstallSnapshot(m) => m.snapshot.is_valid() && m.snapshot.last.term <= m.term,
            Message::AppendEntriesReply(m) => self.is_append_reply_valid(m),
            Message::HeartbeatReply(m) => !current || m.round <= self.lead.round,
            _ => true,
        };
        if valid && (is_valid_term(term) || term == Term(0) && zero_allowed) {
            Ok(())
        } else {
            Err(StepError::Malformed)
        }
    }

    /// Whether the term is valid and, if this replica leads that term, the index is in its log.
    fn is_append_reply_valid(&self, m: &AppendEntriesReply) -> bool {
        let index = match m.outcome {
            AppendOutcome::Accepted { matched } => matched,
            AppendOutcome::Rejected { prev, .. } => prev,
            AppendOutcome::Stale => return is_valid_term(m.term),
        };
        let current = self.role == Role::Leader && m.term == self.term;
        is_valid_term(m.term) && (!current || index <= self.log.last_index())
    }

    /// Compares terms, then calls the message's handler. `position` is the sender's member
    /// position, or `usize::MAX` for a request from a non-member. Those are accepted, since the
    /// sender may have a newer configuration (thesis 4.1).
    fn dispatch(&mut self, from: NodeId, position: usize, message: Message) {
        match message {
            // Pre-votes do not carry the sender's term: they must not disturb anyone (thesis 9.6).
            Message::PreVote(m) => return self.on_pre_vote(from, m),
            Message::PreVoteReply(m) => return self.on_pre_vote_reply(position, m),
            // Leader stickiness: ignore vote requests while the leader is alive (thesis 4.2.3,
            // 9.6).
            Message::RequestVote(m)
                if m.term > self.term && !m.transfer && self.is_leader_sticky() =>
            {
                return;
            }
            _ => {}
        }
        let term = message.term();
        if term < self.term {
            return self.reply_to_stale(from, &message);
        }
        if term > self.term {
            self.become_follower(term, is_from_leader(&message).then_some(from));
        }
        match message {
            Message::RequestVote(m) => self.on_request_vote(from, m),
            Message::RequestVoteReply(m) => self.on_request_vote_reply(position, m),
            Message::AppendEntries(m) => self.on_append_entries(from, m),
            Message::Heartbeat(m) => self.on_heartbeat(from, m),
            Message::InstallSnapshot(m) => self.on_install_snapshot(from, m),
            Message::TimeoutNow(_) => self.on_timeout_now(from),
            Message::AppendEntriesReply(m) => self.on_append_reply(position, &m),
            Message::HeartbeatReply(m) => self.on_heartbeat_reply(position, m),
            Message::PreVote(_) | Message::PreVoteReply(_) => {}
        }
    }

    /// Whether to ignore vote requests in favour of the current leader (thesis 4.2.3).
    fn is_leader_sticky(&self) -> bool {
        self.config.check_quorum && self.is_leader_alive() || self.is_lease_bound()
    }

    /// Replies to a request from an older term, so that the sender learns the current one.
    /// Otherwise a replica whose term is ahead of the leader's could never rejoin (thesis 9.6).
    fn reply_to_stale(&mut self, from: NodeId, message: &Message) {
        let term = self.term;
        let reply = match message {
            Message::AppendEntries(_) | Message::InstallSnapshot(_) => {
                Message::AppendEntriesReply(AppendEntriesReply {
                    term,
                    outcome: AppendOutcome::Stale,
                })
            }
            // Round zero confirms nothing. The sender may go on to lead the term of this reply, and
            // must not mistake a round of its earlier term for a current one.
            Message::Heartbeat(_) => Message::HeartbeatReply(HeartbeatReply { term, round: 0 }),
            Message::RequestVote(_) => {
                Message::RequestVoteReply(RequestVoteReply { term, granted: false })
            }
            _ => return,
        };
        self.send(from, reply);
    }
}

#[inline]
fn is_valid_term(term: Term) -> bool {
    term < TERM_END && term > Term(0)
}

/// Whether a correct leader could have sent `m`.
fn is_append_valid(m: &AppendEntries) -> bool {
    is_valid_term(m.term) && is_consecutive(m) && (!m.entries.has_conf() || are_confs_valid(m))
}

/// Whether only the leader of a term sends this type of message.
const fn is_from_leader(message: &Message) -> bool {
    matches!(
        message,
        Message::AppendEntries(_)
            | Message::Heartbeat(_)
            | Message::InstallSnapshot(_)
            | Message::TimeoutNow(_)
    )
}

/// Whether every configuration entry decodes and has a voter.
fn are_confs_valid(m: &AppendEntries) -> bool {
    let mut confs = m.entries.iter().filter(|e| e.kind == EntryKind::ConfChange);
    confs.all(|e| ConfState::decode(&e.data).is_some_and(|conf| !conf.voters.is_empty()))
}

/// Whether the entries follow `prev` consecutively, with valid terms and indexes (thesis 3.5, Log
/// Matching).
fn is_consecutive(m: &AppendEntries) -> bool {
    let prev = m.prev;
    let based = (prev.index.0 == 0) == (prev.term == Term(0));
    let follows = m.entries.chunk().is_none_or(|chunk| {
        let (first, last) = (chunk.first, chunk.last);
        let begins = first.index == prev.index.next() && first.term >= prev.term.max(Term(1));
        begins && last.term <= m.term && last.index.0 < INDEX_END && !chunk.is_discontiguous
    });
    based && prev.index.0 < INDEX_END && prev.term <= m.term && follows
}
