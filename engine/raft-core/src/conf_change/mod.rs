//! Membership changes (thesis chapter 4).
//!
//! An [`EntryKind::ConfChange`] entry holds a complete configuration, not a delta. The active
//! configuration is always the newest one in the log, committed or not. If its entry is truncated,
//! the previous one is active again. There is no apply step, so no change can be applied twice.

mod changer;
mod conf_state;
mod history;

use alloc::sync::Arc;
use alloc::vec::Vec;

pub use conf_state::ConfState;
pub(crate) use history::ConfHistory;

use crate::entry::EntryKind;
use crate::error::ConfChangeError;
use crate::event::Event;
use crate::ids::{Index, LogId, NodeId};
use crate::message::{Message, TimeoutNow};
use crate::progress::Progress;
use crate::quorum::Members;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::Timer;

/// A change to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfStep {
    /// Adds a voter or promotes a learner.
    AddVoter(NodeId),
    /// Adds a learner (thesis 4.2.1) or demotes a voter.
    AddLearner(NodeId),
    /// Removes a member.
    Remove(NodeId),
}

impl ConfStep {
    /// Returns the node that the step applies to.
    #[must_use]
    pub const fn node(self) -> NodeId {
        match self {
            Self::AddVoter(id) | Self::AddLearner(id) | Self::Remove(id) => id,
        }
    }
}

/// How a group goes from one configuration to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transition {
    /// In one step if at most one voter comes or goes (thesis 4.1), else as `JointAuto`.
    #[default]
    Auto,
    /// Through a joint configuration (thesis 4.3), which the leader leaves automatically.
    JointAuto,
    /// Through a joint configuration, which stays until [`ConfChange::Leave`].
    JointExplicit,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfChange {
    /// Applies several steps atomically.
    Steps {
        /// At most one step per member.
        steps: Vec<ConfStep>,
        /// Whether to use joint consensus.
        transition: Transition,
    },
    /// Leaves a joint configuration.
    Leave,
}

impl ConfChange {
    /// Creates a change with [`Transition::Auto`].
    #[must_use]
    pub fn new(steps: impl IntoIterator<Item = ConfStep>) -> Self {
        Self::Steps { steps: steps.into_iter().collect(), transition: Transition::Auto }
    }
}

impl<S: Storage> RaftCore<S> {
    /// Appends a membership change and returns its entry's ID. The change takes effect immediately,
    /// but another leader can undo it until it is committed ([`Event::Lost`]).
    ///
    /// # Errors
    /// [`ConfChangeError`] if the change is invalid or cannot start now. The log is unchanged.
    pub fn handle_conf_change(&mut self, change: &ConfChange) -> Result<LogId, ConfChangeError> {
        if self.stopped {
            return Err(ConfChangeError::Stopped);
        }
        if self.role != Role::Leader {
            return Err(ConfChangeError::NotLeader { leader: self.leader });
        }
        if let Some(to) = self.lead.transfer_to() {
            return Err(ConfChangeError::Transferring { to });
        }
        if !self.is_established() {
            return Err(ConfChangeError::NotEstablished);
        }
        let index = self.conf.newest_index();
        if index > self.log.commit {
            return Err(ConfChangeError::InProgress { index });
        }
        let next = self.conf.newest().apply_change(change)?;
        let id = self.append_conf(next);
        self.proposed.track(id);
        self.finish_input();
        Ok(id)
    }

    fn append_conf(&mut self, conf: ConfState) -> LogId {
        let id = self.append_own(EntryKind::ConfChange, conf.encode());
        self.conf.push(id.index, conf);
        self.activate_conf();
        id
    }

    /// Rebuilds the per-member state after the newest configuration changed.
    pub(crate) fn activate_conf(&mut self) {
        let members = Members::new(self.conf.newest());
        if self.role == Role::Leader {
            let (before, now) = (self.log.last_index().prev(), self.timers.now());
            let mut known: Vec<_> =
                core::mem::take(&mut self.lead.progress).into_iter().map(Some).collect();
            let mut keep = |id| self.members.position(id).and_then(|p| known.get_mut(p)?.take());
            let progress = members.ids().map(|id| keep(id).unwrap_or(Progress::new(before, now)));
            self.lead.progress = progress.collect();
            self.lead.sends_due = true;
        }
        self.members = Arc::new(members);
        self.position = self.members.position(self.config.id);
        self.events.push(Event::ConfChanged { index: self.conf.newest_index() });
        if self.role == Role::Leader {
            self.update_peer_timers();
            self.abort_transfer_to_non_voter();
            // Members that have not replied may no longer be needed for a quorum.
            self.confirm_round();
        } else if self.is_electable() != self.timers.is_set(Timer::Election) {
            self.reset_election_timer();
        }
    }

    /// Whether this replica is a voter in the newest configuration.
    pub(crate) fn is_voter(&self) -> bool {
        self.position.is_some_and(|p| self.members.is_voter(p))
    }

    /// Whether this replica may become leader: it is a voter, or its removal or demotion may be
    /// uncommitted. If the others lack that entry, none of them might be electable, so it campaigns
    /// without counting its own vote (thesis 4.2.2).
    pub(crate) fn is_electable(&self) -> bool {
        let mut confs = self.conf.since(self.log.commit);
        self.is_voter() || confs.any(|(_, conf)| conf.is_voter(self.config.id))
    }

    /// Returns whether this replica may be a member as of index `epoch` or later. That is so if the
    /// latest committed configuration or a later one, at or after `epoch`, includes it, or if a
    /// leader still replicates to it ([`RaftCore::is_counted_on_since`]). An uncommitted removal
    /// does not count, since it may be undone.
    #[must_use]
    pub fn may_be_member_since(&self, epoch: Index) -> bool {
        let mut confs = self.conf.since(self.log.commit).peekable();
        let newest = confs.peek().map_or(Index(0), |(index, _)| *index);
        self.is_counted_on_since(newest.max(epoch))
            || confs.any(|(index, conf)| index >= epoch && conf.contains(self.config.id))
    }

    /// Returns whether a leader whose commit index was at least `committed` has sent entries to
    /// this replica. Leaders replicate only to members, so this indicates membership even before
    /// the entry that adds this replica arrives.
    #[must_use]
    pub fn is_counted_on_since(&self, committed: Index) -> bool {
        self.leader_commit >= committed.max(Index(1))
    }

    /// Completes a committed change, whichever leader proposed it: leaves an auto-leave joint
    /// configuration, or steps down if this leader is no longer a voter (thesis 4.2.2, 4.3).
    #[cold]
    pub(crate) fn finish_conf_change(&mut self) {
        if self.conf.newest_index() > self.log.commit || !self.is_established() {
            return;
        }
        let conf = self.conf.newest();
        if conf.is_joint() {
            if conf.auto_leave {
                let left = conf.leave_joint();
                self.append_conf(left);
            }
        } else if !self.is_voter() {
            self.prompt_successor();
            // Committed entries are still delivered. The outcome of later ones will stay unknown.
            self.abandon_proposals(self.log.commit);
            self.become_follower(self.term, None);
        }
    }

    /// Sends `TimeoutNow` to the most up-to-date voter, to avoid waiting for an election timeout.
    pub(crate) fn prompt_successor(&mut self) {
        let progress = &self.lead.progress;
        let others = (0..progress.len()).filter(|p| Some(*p) != self.position);
        let voters = others.filter(|p| self.members.is_voter(*p));
        let best = voters.max_by_key(|p| (progress[*p].matched, progress[*p].heard));
        if let Some(position) = best {
            let to = self.members.id(position);
            self.outbox.push(to, Message::TimeoutNow(TimeoutNow { term: self.term }));
        }
    }

    /// Returns the configuration as of `index`, to store in a snapshot that ends there.
    ///
    /// Returns `None` where it is unknown, and no snapshot may be taken: past the end of the log,
    /// before the compaction point, in a log that a pending snapshot will replace, and before the
    /// first configuration entry on a replica that joined.
    #[must_use]
    pub fn conf_at(&self, index: Index) -> Option<&ConfState> {
        let known = self.conf.at(index).filter(|_| index <= self.log.last_index());
        known.filter(|conf| !conf.voters.is_empty())
    }
}
