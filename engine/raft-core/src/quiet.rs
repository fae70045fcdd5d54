//! Quiescence: idle replicas stop their timers and rely on the host's coalesced heartbeats.
//!
//! A quiesced follower (it *hangs*) has no election timer; the host reports contact with the
//! leader's node ([`RaftCore::handle_heard`]) before any other input. A quiesced leader (it
//! *sleeps*) has no timers: its followers are up to date, and the host monitors the quorum.
//! Otherwise both behave normally.

use crate::ids::{NodeId, Term, Tick};
use crate::progress::ProgressState;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::Timer;

/// A follower's state as the leader's host sees it; the input to [`RaftCore::try_sleep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The follower has confirmed that it is quiesced.
    Hangs,
    /// The follower's node is unreachable.
    Away,
    /// The follower needs per-group heartbeats.
    Awake,
}

/// The latest coalesced heartbeat exchange with a quiesced follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// When the reply arrived.
    pub heard: Tick,
    /// When the acknowledged heartbeat was sent. A lease counts from this tick.
    pub asked: Tick,
}

impl Seen {
    /// Returns when the reply arrived.
    #[must_use]
    pub fn received_at(&self) -> Tick {
        self.heard
    }
}

impl<S: Storage> RaftCore<S> {
    /// Allows this replica to quiesce as a leader ([`RaftCore::try_sleep`]). Heartbeats are then
    /// numbered so that replies show which followers know the commit index.
    ///
    /// It also saves messages while the group is active. Acknowledged entries replace heartbeats.
    /// The commit index waits for further entries for up to a third of the heartbeat interval, and
    /// an empty AppendEntries that advances it gets no reply. A leader caches only the applied
    /// entries that a follower lacks.
    pub fn allow_sleep(&mut self) {
        self.quiet.may_quiesce = true;
    }

    /// Tells the replica whether its host has so many active groups that each handles one entry at
    /// a time. While it has:
    ///
    /// - A leader sends no message just for the commit index, and skips a heartbeat if all
    ///   followers have acknowledged entries since the last one. Followers apply up to two
    ///   heartbeat intervals later.
    /// - A leader caches only the applied entries that a follower lacks.
    /// - The commit index is stored with fewer batches, so a restart may relearn more of it.
    #[inline]
    pub fn set_crowded(&mut self, is_crowded: bool) {
        self.quiet.is_crowded = is_crowded;
    }

    /// Returns whether this replica is a running follower of `leader` in `term`.
    #[must_use]
    pub fn follows(&self, leader: NodeId, term: Term) -> bool {
        let same = self.leader == Some(leader) && self.term == term;
        same && self.role == Role::Follower && !self.stopped
    }

    /// Returns whether this follower may quiesce: it follows `leader` in `term`, that term is
    /// durable and no snapshot is being installed. The host can then safely acknowledge heartbeats
    /// on its behalf.
    #[must_use]
    pub fn can_hang(&self, leader: NodeId, term: Term) -> bool {
        let durable = self.persist.is_hard_durable() && !self.is_installing();
        self.follows(leader, term) && durable
    }

    /// Quiesces this follower: stops its election timer and leaves failure detection to the host.
    /// Check [`RaftCore::can_hang`] first.
    pub fn hang(&mut self) {
        self.quiet.follower_quiesced = true;
        self.timers.stop(Timer::Election);
        self.finish_input();
    }

    /// Records a coalesced heartbeat received from the leader's node at tick `at`. Call it before
    /// any other input to a quiesced follower. Does nothing on other replicas.
    pub fn handle_heard(&mut self, at: Tick) {
        if self.quiet.follower_quiesced {
            self.leader_heard = self.leader_heard.max(at);
            let lease_bound_until = at.0.saturating_add(self.config.election_timeout_ticks);
            self.lease_bound_until = self.lease_bound_until.max(Tick(lease_bound_until));
        }
    }

    /// Unquiesces this follower and restarts its election timer from the last leader contact.
    ///
    /// The timeout is drawn from slice `turn` (from zero) of `of` equal slices of the usual range.
    /// Give the followers of a failed leader different slices to avoid split votes. `(0, 1)` is the
    /// whole range.
    pub fn unhang(&mut self, (turn, of): (u64, u64)) {
        if !core::mem::take(&mut self.quiet.follower_quiesced) || self.stopped {
            return;
        }
        if self.role != Role::Leader && !self.timers.is_set(Timer::Election) {
            self.reset_election_timer();
            if self.role == Role::Follower && self.leader.is_some() && self.is_electable() {
                let base = self.config.election_timeout_ticks;
                self.randomized_timeout = base + (base * turn + self.rng.below(base)) / of.max(1);
                let until = Tick(self.leader_heard.0.saturating_add(self.randomized_timeout));
                self.timers.set(Timer::Election, until.max(self.timers.after(1)));
            }
        }
        self.finish_input();
    }

    /// Returns whether advancing the clock to `now` would start an election.
    #[must_use]
    pub fn election_due(&self, now: Tick) -> bool {
        let until = Tick(self.leader_heard.0.saturating_add(self.randomized_timeout));
        let silent =
            self.leader.is_none() || until <= now || self.campaign_request == self.leader_heard;
        self.role != Role::Leader && silent && self.timers.is_due(Timer::Election, now)
    }

    /// Returns whether this replica is a pre-candidate, a candidate, or a leader that has not yet
    /// committed an entry in its term.
    #[must_use]
    #[inline]
    pub fn is_electing(&self) -> bool {
        match self.role {
            Role::Follower => false,
            Role::PreCandidate | Role::Candidate => true,
            Role::Leader => !self.is_established(),
        }
    }

    /// Moves the election timer, if set, to `at`. Use it to limit concurrent elections.
    pub fn defer_election(&mut self, at: Tick) {
        if self.timers.is_set(Timer::Election) {
            self.timers.set(Timer::Election, at);
        }
    }

    /// Returns whether `member` has confirmed in this term that it has this leader's whole log and
    /// knows that all of it is committed.
    #[must_use]
    pub fn has_told_all(&self, member: NodeId) -> bool {
        let position = self.members.position(member);
        self.is_established() && position.is_some_and(|p| self.is_synced(p))
    }

    fn is_synced(&self, position: usize) -> bool {
        let last = self.log.last_index();
        self.lead.progress.get(position).is_some_and(|p| {
            let has_all = p.state == ProgressState::Replicate && p.matched == last;
            let (told, round) = p.sent_full_commit;
            has_all && told == last && p.round >= round && self.log.commit == last
        })
    }

    /// Tries to quiesce this leader, stopping its timers, and returns whether it did.
    ///
    /// Requires [`RaftCore::allow_sleep`], no pending work and all entries applied. Every reachable
    /// member must be quiesced and up to date, and together with the leader they must form a
    /// quorum.
    pub fn try_sleep(&mut self, reach: impl Fn(NodeId) -> Reach) -> bool {
        if !self.quiet.may_quiesce || !self.can_quiesce_leader() {
            return false;
        }
        let me = self.position;
        let mut hangs = 0_u64;
        for (position, id) in self.members.ids().enumerate().filter(|(p, _)| Some(*p) != me) {
            match reach(id) {
                Reach::Hangs if self.is_synced(position) && position < 64 => hangs |= 1 << position,
                Reach::Away => {}
                Reach::Hangs | Reach::Awake => return false,
            }
        }
        let counts = |p: usize| u64::from(Some(p) == me || p < 64 && hangs >> p & 1 == 1);
        if self.members.quorum_value(counts) == 0 {
            return false;
        }
        self.timers.stop_all();
        self.quiet.leader_quiesced = true;
        self.shrink_to_fit();
        true
    }

    /// Whether this leader is established, uses CheckQuorum and has no pending work.
    fn can_quiesce_leader(&self) -> bool {
        let changing = self.conf.newest_index() > self.log.commit || self.conf.newest().is_joint();
        let busy = changing || self.lead.transfer.is_some();
        self.is_established() && self.config.check_quorum && !busy && self.is_idle()
    }

    /// Unquiesces this leader. Call it before any other input to a quiesced leader; it does nothing
    /// on other replicas. `seen` returns the last contact with each quiesced follower. With
    /// `nudge`, all followers get a heartbeat immediately.
    pub fn wake(&mut self, nudge: bool, seen: impl Fn(NodeId) -> Option<Seen>) {
        if !core::mem::take(&mut self.quiet.leader_quiesced) || self.role != Role::Leader {
            return;
        }
        let now = self.timers.now();
        let seen: alloc::vec::Vec<_> = self.members.ids().map(seen).collect();
        for (progress, seen) in self.lead.progress.iter_mut().zip(&seen) {
            if let Some(seen) = seen {
                progress.heard = progress.heard.max(seen.heard);
            }
        }
        let me = self.position;
        let asked = |p: usize| match seen.get(p) {
            _ if Some(p) == me => now.0,
            Some(Some(seen)) => seen.asked.0,
            _ => 0,
        };
        let asked = self.members.quorum_value(asked);
        if asked > 0 {
            self.lead.lease.renew(Tick(asked));
        }
        let heard = self.quorum_value(now.0, |p| p.heard.0);
        let until = Tick(heard.saturating_add(self.config.election_timeout_ticks));
        self.timers.set(Timer::CheckQuorum, until.max(self.timers.after(1)));
        self.update_peer_timers();
        // A snapshot sent to an unreachable follower may have timed out in the meantime.
        self.expire_snapshots();
        self.lead.heartbeat_due |= nudge;
        self.finish_input();
    }

    /// Returns whether this replica is a quiesced leader.
    #[must_use]
    pub fn sleeps(&self) -> bool {
        self.quiet.leader_quiesced
    }

    /// Returns whether this replica is a quiesced follower.
    #[must_use]
    pub fn hangs(&self) -> bool {
        self.quiet.follower_quiesced
    }
}

/// The quiescence state, and the host's load hint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quiet {
    pub(crate) may_quiesce: bool,
    pub(crate) leader_quiesced: bool,
    pub(crate) follower_quiesced: bool,
    pub(crate) is_crowded: bool,
}
