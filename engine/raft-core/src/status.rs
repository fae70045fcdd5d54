//! Read-only accessors of a replica.

use crate::conf_change::ConfState;
use crate::config::Config;
use crate::ids::{Index, NodeId, Term, Tick};
use crate::progress::ProgressState;
use crate::raft::RaftCore;
use crate::state::{HardState, PeerState, PeerStatus, Role, SoftState, Status};
use crate::storage::Storage;

impl<S: Storage> RaftCore<S> {
    /// Returns the tick at which to call [`RaftCore::handle_time`] next; `None` if no timer is set.
    #[must_use]
    #[inline]
    pub fn next_deadline(&self) -> Option<Tick> {
        self.timers.next()
    }

    /// Returns the settings. After [`RaftCore::with_shared`], their seed may not be the one in use.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the active membership: the latest configuration in the log, committed or not.
    #[must_use]
    pub fn conf(&self) -> &ConfState {
        self.conf.newest()
    }

    /// Returns the index of the entry that holds [`RaftCore::conf`]. It can decrease while that
    /// entry is uncommitted.
    #[must_use]
    pub fn conf_index(&self) -> Index {
        self.conf.newest_index()
    }

    /// Returns the term of the entry at `index`, or `None` if it is outside the log.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the progress of the other members in ascending ID order. Empty unless this replica
    /// is the leader.
    pub fn peers(&self) -> impl Iterator<Item = PeerStatus> + '_ {
        let timeout = self.config.election_timeout_ticks;
        let others = self.lead.progress.iter().enumerate();
        others.filter(|(p, _)| Some(*p) != self.position).map(move |(position, progress)| {
            PeerStatus {
                id: self.members.id(position),
                voter: self.members.is_voter(position),
                state: match progress.state {
                    ProgressState::Probe { .. } => PeerState::Probe,
                    ProgressState::Replicate => PeerState::Replicate,
                    ProgressState::Snapshot => PeerState::Snapshot,
                },
                matched: progress.matched,
                next: progress.next,
                inflight_messages: progress.inflights().messages(),
                inflight_bytes: progress.inflights().bytes(),
                active: progress.is_active(self.now(), timeout),
            }
        })
    }

    /// Returns the storage.
    #[must_use]
    pub fn storage(&self) -> &S {
        &self.storage
    }

    /// Returns the storage for writing. Write only the contents of a [`crate::Ready`], snapshots of
    /// applied entries, and compactions reported with [`RaftCore::handle_compacted`].
    #[must_use]
    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.storage
    }

    /// Returns the latest time passed in by the host.
    #[must_use]
    pub fn now(&self) -> Tick {
        self.timers.now()
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.log.commit
    }

    /// Returns whether the replica has stopped permanently; see [`crate::Event::Fault`].
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Returns a summary for diagnostics and metrics.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            soft: SoftState { role: self.role, leader: self.leader },
            hard: HardState { term: self.term, vote: self.vote, commit: self.log.commit },
            last: self.log.last(),
            durable: self.log.durable,
            applied: self.log.applied,
            established: self.is_established(),
            transfer: self.lead.transfer_to(),
        }
    }
}
