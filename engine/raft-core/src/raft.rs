//! The state of one replica, and its main inputs.

use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::conf_change::ConfHistory;
use crate::config::Config;
use crate::error::{ReadError, StepError};
use crate::event::{Event, Fault};
use crate::ids::{Index, LogId, NodeId, Term, Tick};
use crate::leader::Lead;
use crate::lists::LazyVec;
use crate::log::Log;
use crate::message::{AppendEntriesReply, AppendOutcome, Message};
use crate::outbox::Outbox;
use crate::persist::{Gated, Persist};
use crate::promise::VoteRules;
use crate::proposed::Proposed;
use crate::quiet::Quiet;
use crate::quorum::{Members, Votes};
use crate::read_index::Reads;
use crate::ready::ReadId;
use crate::rng::Rng;
use crate::snapshot::Installing;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::{Timer, Timers};

/// One replica of one Raft group.
///
/// The `handle_*` methods update the state and queue output, which [`RaftCore::poll_ready`]
/// collects. Convenience methods such as [`RaftCore::tick`] do both. See the [crate docs](crate)
/// for the event loop.
#[derive(Debug)]
// The fields are ordered by use, so that an input touches few cache lines.
#[repr(C)]
pub struct RaftCore<S: Storage> {
    // Used by every input.
    pub(crate) role: Role,
    /// The role of the last [`Event::Changed`].
    pub(crate) noted_role: Role,
    pub(crate) stopped: bool,
    /// The host has polled at least once, so it can no longer report an initial applied index.
    pub(crate) polled: bool,
    pub(crate) quiet: Quiet,
    pub(crate) term: Term,
    /// The term and the leader (zero for none) of the last [`Event::Changed`].
    pub(crate) noted_term: Term,
    pub(crate) noted_leader: NodeId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) installing: Option<Box<Installing>>,
    pub(crate) lead: Lead,
    pub(crate) reads: Reads,
    /// Shared with the host's other groups that have the same settings.
    pub(crate) config: Arc<Config>,
    pub(crate) events: LazyVec<Event>,
    pub(crate) timers: Timers,
    pub(crate) outbox: Outbox,
    pub(crate) persist: Persist,
    pub(crate) log: Log,

    // Used in steady replication.
    /// Committed entries wait for the storage to fetch them.
    pub(crate) fetching: bool,
    /// The host takes no committed entries for now.
    pub(crate) is_apply_paused: bool,
    pub(crate) vote_rules: VoteRules,
    /// When the leader last made contact. Meaningless without a leader.
    pub(crate) leader_heard: Tick,
    /// Until when a leader's lease may depend on this replica, if leases are enabled.
    pub(crate) lease_bound_until: Tick,
    /// The highest commit index received in any AppendEntries. It may be past the end of this log.
    pub(crate) leader_commit: Index,
    /// The members of the newest configuration, shared between groups like the configuration.
    pub(crate) members: Arc<Members>,
    /// This replica's position in `members`.
    pub(crate) position: Option<usize>,
    pub(crate) proposed: Proposed,
    /// The configurations of the log; the newest is in force.
    pub(crate) conf: ConfHistory,

    // Used by elections, catch-up and configuration changes.
    pub(crate) vote: Option<NodeId>,
    /// The value of `leader_heard` when the host scheduled an election, which is cancelled if that
    /// value changes. `NEVER` if none is scheduled.
    pub(crate) campaign_request: Tick,
    /// The current election timeout, in ticks. Redrawn each time the election timer is reset.
    pub(crate) randomized_timeout: u64,
    /// The last log ID of the previous replica on this node, or zero if there was none. See
    /// `predecessor.rs` for the two sentinel values.
    pub(crate) predecessor: LogId,
    pub(crate) rng: Rng,
    pub(crate) votes: Votes,
    pub(crate) storage: S,
    #[cfg(debug_assertions)]
    pub(crate) previous_state: crate::invariants::PreviousState,
}

impl<S: Storage> RaftCore<S> {
    /// Advances the clock to `now` and fires expired timers. Ignores a time that is not later than
    /// [`RaftCore::now`].
    ///
    /// After a process pause, pass the real time before any other input, so that a leader that was
    /// paused too long steps down first (thesis 6.2).
    #[inline(always)]
    pub fn handle_time(&mut self, now: Tick) {
        if now <= self.timers.now() || self.stopped {
            return;
        }
        self.timers.advance(now);
        if self.timers.has_expired() {
            self.fire_timers();
        }
    }

    #[inline(never)]
    fn fire_timers(&mut self) {
        if self.role == Role::Leader {
            self.fire_leader_timers();
        } else if self.timers.fire(Timer::Election) && !self.postpone_election() {
            self.start_election();
        }
        self.finish_input();
    }

    /// Reports that the entries requested by [`Event::Fetch`] are now readable from storage. The
    /// core retries the read.
    pub fn handle_fetched(&mut self) {
        self.fetching = false;
        if self.role == Role::Leader {
            self.lead.progress.iter_mut().for_each(|p| p.fetching = false);
            self.lead.sends_due = true;
        }
    }

    /// Processes a message from node `from`. Requests from non-members are accepted too, because
    /// the sender may be in a configuration that this replica has not seen yet.
    ///
    /// # Errors
    /// [`StepError`] if the message is rejected. State is unchanged.
    #[inline]
    pub fn handle_message(&mut self, from: NodeId, message: Message) -> Result<(), StepError> {
        if self.stopped {
            return Err(StepError::Stopped);
        }
        // Fast paths for the two current-term messages that make up nearly all traffic.
        match message {
            Message::AppendEntries(m) if self.is_fast_append(from, &m) => self.fast_append(from, m),
            Message::AppendEntriesReply(AppendEntriesReply {
                term,
                outcome: AppendOutcome::Accepted { matched },
            }) if term == self.term
                && self.role == Role::Leader
                && matched <= self.log.last_index() =>
            {
                let position = self.peer_position(from)?;
                self.on_accepted(position, matched);
            }
            message => self.step_any(from, message)?,
        }
        self.finish_input();
        Ok(())
    }

    /// Starts a linearizable read (thesis 6.4). A later poll reports the result under `id` in
    /// [`crate::Ready::reads`].
    ///
    /// # Errors
    /// [`ReadError`] if this replica is not the leader, has too many pending reads or has stopped.
    /// No result is reported for `id`.
    pub fn handle_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        if self.stopped {
            return Err(ReadError::Stopped);
        }
        if self.role != Role::Leader {
            return Err(ReadError::NotLeader { leader: self.leader });
        }
        if self.reads.is_full() {
            return Err(ReadError::Busy);
        }
        self.reads.push(id);
        self.finish_input();
        Ok(())
    }

    /// Raises the commit index and resolves the outcome of local proposals.
    #[inline(always)]
    pub(crate) fn advance_commit(&mut self, commit: Index) {
        if commit > self.log.commit {
            self.raise_commit(commit);
        }
    }

    fn raise_commit(&mut self, commit: Index) {
        let old = self.log.commit;
        assert!(commit <= self.log.last_index(), "commit index exceeds last index");
        self.log.commit = commit;
        if self.conf.newest_index() > old {
            self.note_conf_committed();
        }
        if !self.proposed.is_empty() {
            self.resolve_proposals(old, commit);
        }
    }

    /// Stops the election timer once this replica's removal or demotion is committed.
    #[cold]
    fn note_conf_committed(&mut self) {
        if !self.is_electable() {
            self.timers.stop(Timer::Election);
        }
    }

    #[inline(never)]
    fn resolve_proposals(&mut self, old: Index, commit: Index) {
        let (log, events) = (&self.log, &mut self.events);
        self.proposed.committed(
            old,
            commit,
            log.delivered,
            |i| log.term_at(i),
            |id| events.push(Event::Lost { id }),
        );
    }

    /// Sends a message once the term and the vote are durable.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        if self.persist.is_hard_durable() {
            self.outbox.push(to, message);
        } else {
            self.persist.push_gated(Gated::Message(to, Box::new(message)));
        }
    }

    /// Acknowledges the entries up to `matched`, once they are durable.
    #[inline]
    pub(crate) fn accept(&mut self, to: NodeId, matched: Index) {
        if matched <= self.log.durable && self.persist.is_hard_durable() {
            self.send_acceptance(to, matched);
        } else {
            self.persist.defer_ack(to, matched);
        }
    }

    /// Uses the current term, since a term change drops any pending acknowledgement.
    #[inline]
    pub(crate) fn send_acceptance(&mut self, to: NodeId, matched: Index) {
        self.outbox.accept(to, self.term, matched);
    }

    /// Reports the pending local proposals after `known` as uncertain.
    pub(crate) fn abandon_proposals(&mut self, known: Index) {
        let (log, events) = (&self.log, &mut self.events);
        let term_at = |i| log.term_at(i);
        let uncertain = |id| events.push(Event::Uncertain { id });
        self.proposed.abandon(known, log.commit, term_at, uncertain);
    }

    /// Stops the replica permanently: nothing more is sent, persisted or applied.
    #[cold]
    pub(crate) fn stop(&mut self, fault: Fault) {
        self.stopped = true;
        self.quiet = Quiet::default();
        self.role = Role::Follower;
        self.leader = None;
        self.timers.stop_all();
        self.installing = None;
        self.persist.drop_gated();
        self.reads.fail_all();
        self.abandon_proposals(self.log.delivered);
        self.lead = Lead::default();
        self.outbox = Outbox::default();
        self.events.push(Event::Fault(fault));
    }

    #[cold]
    fn note_change(&mut self) {
        let (role, term, leader) = (self.role, self.term, self.leader);
        (self.noted_role, self.noted_term) = (role, term);
        self.noted_leader = leader.unwrap_or_default();
        self.events.push(Event::Changed { role, term, leader });
    }

    /// Runs after every input. Reports a change of role, term or leader, and checks the invariants
    /// in debug builds.
    #[inline]
    pub(crate) fn finish_input(&mut self) {
        // These rarely change, so combine the comparisons into a single branch.
        let leader = self.noted_leader == self.leader.unwrap_or_default();
        let same = (self.noted_role == self.role) & (self.noted_term == self.term) & leader;
        if !same {
            self.note_change();
        }
        #[cfg(debug_assertions)]
        self.check_invariants();
    }
}
