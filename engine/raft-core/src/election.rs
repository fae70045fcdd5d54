//! Pre-vote, votes and roles (thesis 3.4, 3.6.1, 9.6).

use alloc::vec::Vec;

use crate::ids::{NodeId, Term, Tick};
use crate::leader::Lead;
use crate::message::{Message, PreVote, PreVoteReply, RequestVote, RequestVoteReply};
use crate::persist::Gated;
use crate::quorum::Tally;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::{NEVER, Timer};

impl<S: Storage> RaftCore<S> {
    /// Restarts the timer with a random timeout in `n..2n`, to avoid split votes (thesis 3.4).
    pub(crate) fn reset_election_timer(&mut self) {
        if !self.is_electable() || self.quiet.follower_quiesced {
            return self.timers.stop(Timer::Election);
        }
        let base = self.config.election_timeout_ticks;
        self.randomized_timeout = base + self.rng.below(base);
        self.timers.set(Timer::Election, self.timers.after(self.randomized_timeout));
    }

    /// Re-arms the election timer and returns true if it fired too early: the leader made contact
    /// after it was set (for speed, leader messages do not reset the timer), or the previous
    /// campaign's vote requests have not been sent yet.
    pub(crate) fn postpone_election(&mut self) -> bool {
        let until = Tick(self.leader_heard.0.saturating_add(self.randomized_timeout));
        let heard = core::mem::replace(&mut self.campaign_request, NEVER) != self.leader_heard;
        if heard && self.leader.is_some() && until > self.timers.now() {
            self.timers.set(Timer::Election, until);
            return true;
        }
        // Do not start another term until the current one is durable.
        let is_vote_pending = self.role == Role::Candidate && !self.persist.is_hard_durable();
        if is_vote_pending {
            self.reset_election_timer();
        }
        is_vote_pending
    }

    /// Whether the leader made contact within the minimum election timeout, in which case votes are
    /// withheld (thesis 4.2.3). Always true on the leader itself.
    pub(crate) fn is_leader_alive(&self) -> bool {
        let heard = self.leader_heard.0.saturating_add(self.config.election_timeout_ticks);
        self.role == Role::Leader || self.leader.is_some() && self.timers.now().0 < heard
    }

    /// Whether this follower is quiesced, or its leader has made contact within the minimum
    /// election timeout before `now`. Unlike [`RaftCore::leader`], this also expires on a learner.
    #[must_use]
    pub fn hears_leader(&self, now: Tick) -> bool {
        let until = self.leader_heard.0.saturating_add(self.config.election_timeout_ticks);
        let is_following = self.role != Role::Leader && self.leader.is_some();
        is_following && (self.quiet.follower_quiesced || now.0 < until)
    }

    /// Starts an election now, as if the election timeout had expired.
    ///
    /// Does nothing on a leader, on a replica that cannot be elected, during snapshot installation,
    /// or while a leader's lease may depend on this replica.
    pub fn handle_campaign(&mut self) {
        if !self.stopped && self.role != Role::Leader && !self.is_lease_bound() {
            self.start_election();
            self.finish_input();
        }
    }

    /// Like [`RaftCore::handle_campaign`], but saves the round trip of the pre-vote. Use it only
    /// for the first election of a group: the new term could depose a leader.
    pub fn handle_campaign_without_pre_vote(&mut self) {
        let is_free = !self.stopped && self.role != Role::Leader && !self.is_lease_bound();
        if is_free && self.may_campaign() {
            self.leader = None;
            self.reset_election_timer();
            self.request_votes(false);
            self.finish_input();
        }
    }

    /// Schedules an election for tick `at`, unless a leader makes contact first. Use it to start
    /// elections early and stagger them when a node is known to be down.
    ///
    /// Does nothing on a leader or on a replica that cannot be elected.
    pub fn handle_campaign_at(&mut self, at: Tick) {
        if !self.stopped && self.role != Role::Leader && self.is_electable() {
            self.campaign_request = self.leader_heard;
            self.timers.set(Timer::Election, at.max(self.timers.after(1)));
            self.finish_input();
        }
    }

    /// Starts an election, after an election timeout or at the host's request.
    pub(crate) fn start_election(&mut self) {
        self.reset_election_timer();
        if self.is_lease_bound() {
            // A leader's lease may depend on this replica, even though its election timer fired.
            return self.timers.set(Timer::Election, self.lease_bound_until);
        }
        if !self.may_campaign() {
            return;
        }
        self.leader = None;
        if self.config.pre_vote { self.request_pre_votes() } else { self.request_votes(false) }
    }

    /// Whether this replica may request votes: it is electable, is not installing a snapshot, and
    /// its log is as up to date as its predecessor's.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_electable() && !self.is_installing() && self.may_vote_for(self.log.last())
    }

    fn request_pre_votes(&mut self) {
        self.abandon_candidacy();
        self.role = Role::PreCandidate;
        let request = PreVote { term: self.term.next(), last: self.log.last() };
        self.votes.start(self.members.len());
        // Unlike a vote, a pre-vote is not binding, so it need not be durable.
        if let Some(position) = self.position {
            self.votes.record(position, true);
        }
        for to in self.other_voters() {
            self.outbox.push(to, Message::PreVote(request));
        }
        self.count_votes();
    }

    /// Becomes a candidate in the next term. `transfer` marks a leadership transfer.
    pub(crate) fn request_votes(&mut self, transfer: bool) {
        self.abandon_candidacy();
        self.role = Role::Candidate;
        self.enter_term(self.term.next());
        self.vote = Some(self.config.id);
        self.note_vote(self.config.id);
        self.votes.start(self.members.len());
        // Both the self-vote and the requests wait until the term is durable. If the requests were
        // sent at once, this replica could restart with a shorter log and without the term, and
        // votes granted for the longer log would elect the shorter one.
        let request = RequestVote { term: self.term, last: self.log.last(), transfer };
        self.persist.push_gated(Gated::OwnVote(self.term));
        for to in self.other_voters() {
            self.send(to, Message::RequestVote(request));
        }
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> + use<S> {
        let others = (0..self.members.len())
            .filter(|p| Some(*p) != self.position && self.members.is_voter(*p))
            .map(|p| self.members.id(p));
        others.collect::<Vec<_>>().into_iter()
    }

    /// Counts the self-vote, which is now durable (thesis 3.8).
    pub(crate) fn own_vote_durable(&mut self, term: Term) {
        if self.role == Role::Candidate && self.term == term {
            let counts = self.is_sole_voter() || self.vote_rules.pass_vote();
            if let Some(position) = self.position.filter(|_| counts) {
                self.votes.record(position, true);
            }
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        match (self.votes.tally(&self.members), self.role) {
            (Tally::Won, Role::PreCandidate) => self.request_votes(false),
            (Tally::Won, Role::Candidate) => self.become_leader(),
            (Tally::Lost, Role::PreCandidate | Role::Candidate) => {
                self.become_follower(self.term, None);
            }
            _ => {}
        }
    }

    /// Becomes a follower of `leader`, if known, in `term`, which must not be below the current
    /// one.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.term, "term must not decrease (thesis 3.3)");
        let was = self.role;
        if was == Role::Leader {
            self.reads.fail_unconfirmed();
            self.timers.stop_all();
            self.lead = Lead::default();
            self.quiet.leader_quiesced = false;
        }
        self.abandon_candidacy();
        if term > self.term {
            self.enter_term(term);
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.leader_heard = self.timers.now();
        // A higher term alone does not restart the election timer.
        if was != Role::Follower || leader.is_some() || !self.timers.is_set(Timer::Election) {
            self.reset_election_timer();
        }
    }

    /// Drops the candidate's vote requests that are still waiting for the disk.
    fn abandon_candidacy(&mut self) {
        if self.role == Role::Candidate {
            self.persist.drop_gated();
        }
    }

    fn enter_term(&mut self, term: Term) {
        self.expire_predecessor();
        self.term = term;
        self.vote = None;
        self.vote_rules.enter_term();
        self.persist.drop_gated();
        self.persist.hard_changed();
    }

    pub(crate) fn on_pre_vote(&mut self, from: NodeId, m: PreVote) {
        let free = m.term > self.term
            || m.term == self.term
                && self.leader.is_none()
                && self.vote.is_none_or(|vote| vote == from);
        let is_sticky = self.is_leader_alive() || self.is_lease_bound();
        let granted = free && !is_sticky && self.may_vote_for(m.last);
        let reply = PreVoteReply { term: self.term, asked: m.term, granted };
        self.send(from, Message::PreVoteReply(reply));
    }

    pub(crate) fn on_pre_vote_reply(&mut self, position: usize, m: PreVoteReply) {
        if !m.granted && m.term > self.term {
            // Adopt the term of the rejection, or a lagging pre-candidate could never succeed.
            self.become_follower(m.term, None);
        } else if self.role == Role::PreCandidate && m.asked == self.term.next() {
            self.votes.record(position, m.granted);
            self.count_votes();
        } else if self.role == Role::Leader && !m.granted && m.asked == self.term.next() {
            // A leader has requested no pre-vote for that term, so this declines a transfer.
            self.on_transfer_declined(self.members.id(position));
        }
    }

    pub(crate) fn on_request_vote(&mut self, from: NodeId, m: RequestVote) {
        // One vote per term (thesis 3.4), only for a log at least as up to date (thesis 3.6.1), and
        // none once the term has a leader, since no other candidate can win it.
        let free = self.vote == Some(from) || self.vote.is_none() && self.leader.is_none();
        let bound = self.is_lease_bound() && !m.transfer;
        let granted = free && !bound && self.may_vote_for(m.last);
        if granted && self.vote.is_none() {
            self.vote = Some(from);
            self.note_vote(from);
            self.persist.hard_changed();
            self.role = Role::Follower;
            self.reset_election_timer();
        }
        if !granted || self.vote_rules.pass_vote() {
            let reply = RequestVoteReply { term: self.term, granted };
            self.send(from, Message::RequestVoteReply(reply));
        }
    }

    pub(crate) fn on_request_vote_reply(&mut self, position: usize, m: RequestVoteReply) {
        if self.role == Role::Candidate {
            self.votes.record(position, m.granted);
            // Never become leader before the term and self-vote are durable, even with unsolicited
            // votes.
            if self.persist.is_hard_durable() {
                self.count_votes();
            }
        }
    }
}
