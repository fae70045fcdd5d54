//! One replica: its state, and the inputs that change it.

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
    /// Something was handed out: from then on the core knows what is applied.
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
    /// Shared with the other groups of a host that have the same.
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
    /// When the leader was heard last; meaningless without one.
    pub(crate) leader_heard: Tick,
    /// Until when a leader's lease may rest on this replica, if leases are on.
    pub(crate) quiet_until: Tick,
    /// The most that any leader that sent entries here knew as committed, which may be more than
    /// this log has.
    pub(crate) leader_commit: Index,
    /// Those of the newest; shared as it is.
    pub(crate) members: Arc<Members>,
    /// This replica's place among the members.
    pub(crate) position: Option<usize>,
    pub(crate) proposed: Proposed,
    /// The configurations of the log; the newest is in force.
    pub(crate) conf: ConfHistory,

    // Used by elections, catch-up and configuration changes.
    pub(crate) vote: Option<NodeId>,
    /// The host wants an election unless a leader is heard after this; the last tick of all if it
    /// does not want one.
    pub(crate) summoned: Tick,
    /// For how long it may be silent: drawn anew for every wait.
    pub(crate) patience: u64,
    /// How the log of the replica that was here before ended, which had promised to keep it; zero
    /// if there was none, and the last of all if nobody knows.
    pub(crate) predecessor: LogId,
    pub(crate) rng: Rng,
    pub(crate) votes: Votes,
    pub(crate) storage: S,
    #[cfg(debug_assertions)]
    pub(crate) watch: crate::invariants::Watch,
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
            self.lead_on();
        } else if self.timers.fire(Timer::Election) && !self.waits_on() {
            self.start_election();
        }
        self.settle();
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
        // The two that make up nearly all of the traffic, in the term that everybody is in.
        match message {
            Message::AppendEntries(m) if self.goes_on(from, &m) => self.take_next(from, m),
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
        self.settle();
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
        self.reads.ask(id);
        self.settle();
        Ok(())
    }

    /// Raises the commit index and settles what became of proposals made here.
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
            self.settle_proposals(old, commit);
        }
    }

    /// Who does not count in a committed configuration need not campaign for it any more.
    #[cold]
    fn note_conf_committed(&mut self) {
        if !self.is_electable() {
            self.timers.stop(Timer::Election);
        }
    }

    #[inline(never)]
    fn settle_proposals(&mut self, old: Index, commit: Index) {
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
            self.persist.close(Gated::Message(to, Box::new(message)));
        }
    }

    /// Tells the leader that the log up to `matched` equals its own, once that is durable.
    #[inline]
    pub(crate) fn accept(&mut self, to: NodeId, matched: Index) {
        if matched <= self.log.durable && self.persist.is_hard_durable() {
            self.send_acceptance(to, matched);
        } else {
            self.persist.owe(to, matched);
        }
    }

    /// Of the current term: nothing that waits for the disk outlives its term.
    #[inline]
    pub(crate) fn send_acceptance(&mut self, to: NodeId, matched: Index) {
        self.outbox.accept(to, self.term, matched);
    }

    /// Of what was proposed here and lies beyond `known` nothing more will be learned.
    pub(crate) fn abandon_proposals(&mut self, known: Index) {
        let (log, events) = (&self.log, &mut self.events);
        let term_at = |i| log.term_at(i);
        let uncertain = |id| events.push(Event::Uncertain { id });
        self.proposed.abandon(known, log.commit, term_at, uncertain);
    }

    /// Stops for good: nothing is sent, persisted or applied from here on.
    #[cold]
    pub(crate) fn stop(&mut self, fault: Fault) {
        self.stopped = true;
        self.quiet = Quiet::default();
        self.role = Role::Follower;
        self.leader = None;
        self.timers.stop_all();
        self.installing = None;
        self.persist.drop_gates();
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

    /// The end of every input: say what changed, and in debug builds check the laws.
    #[inline]
    pub(crate) fn settle(&mut self) {
        // Looked at after every input, and nearly always the same: no branch but one.
        let leader = self.noted_leader == self.leader.unwrap_or_default();
        let same = (self.noted_role == self.role) & (self.noted_term == self.term) & leader;
        if !same {
            self.note_change();
        }
        #[cfg(debug_assertions)]
        self.check_laws();
    }
}
