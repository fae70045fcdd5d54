//! Single-replica invariants, checked after every input in debug builds.
//!
//! Some apply to one state, others to a state transition. The tests check those that span replicas
//! (Election Safety, Log Matching, Leader Completeness, State Machine Safety).

use crate::ids::{Index, LogId, NodeId, Term};
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// The state at the previous check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PreviousState {
    term: Term,
    vote: Option<NodeId>,
    commit: Index,
    applied: Index,
    last: LogId,
    was_leader: bool,
}

impl<S: Storage> RaftCore<S> {
    pub(crate) fn check_invariants(&mut self) {
        if self.stopped {
            return;
        }
        self.check_log();
        self.check_role();
        self.check_change();
        self.check_installing();
        self.check_members();
    }

    fn check_log(&self) {
        let log = &self.log;
        assert!(log.applied <= log.delivered, "applied index exceeds delivered index");
        assert!(log.delivered <= log.commit, "delivered index exceeds commit index");
        assert!(log.delivered <= log.durable, "delivered index exceeds durable index");
        assert!(log.commit <= log.last_index(), "commit index exceeds last index");
        assert!(log.durable <= log.submitted, "durable index exceeds submitted index");
        assert!(log.submitted <= log.last_index(), "submitted index exceeds last index");
        assert!(log.last().term <= self.term, "last entry's term exceeds current term");
    }

    fn check_role(&self) {
        let leads = self.role == Role::Leader;
        assert!(leads == (self.leader == Some(self.config.id)), "role and leader ID disagree");
        assert!(leads || self.lead.progress.is_empty(), "only a leader tracks progress");
        if leads || self.role == Role::Candidate {
            assert!(self.vote == Some(self.config.id), "a candidate votes for itself");
        }
        if self.role == Role::PreCandidate {
            assert!(
                !self.is_lease_bound(),
                "campaigning while a lease may be active (thesis 6.4.1)"
            );
        }
        assert!(leads || !self.quiet.leader_quiesced, "only a leader can quiesce");
        if leads {
            assert!(!self.persist.is_hard_due(), "leader's hard state was not submitted");
            for progress in &self.lead.progress {
                assert!(progress.matched < progress.next, "next index must exceed match index");
                assert!(
                    progress.next <= self.log.last_index().next(),
                    "next index is past the log"
                );
            }
            let start = self.lead.start;
            let opened = self.log.term_at(start) == Some(self.term);
            assert!(opened || start < self.log.base().index, "leader has no entry in its own term");
        } else if self.is_electable() && !self.quiet.follower_quiesced {
            assert!(self.waits_for_leader(), "leaderless voter has no election timer");
        }
    }

    fn check_members(&self) {
        let conf = self.conf.newest();
        assert!(conf.is_valid(), "invalid configuration");
        assert!(
            self.conf.newest_index() <= self.log.last_index(),
            "active configuration does not match the log"
        );
        let known = |id| conf.contains(id);
        assert!(self.members.ids().all(known), "member table does not match the configuration");
        if self.role == Role::Leader {
            assert!(self.lead.progress.len() == self.members.len(), "progress count mismatch");
        }
    }

    fn check_change(&mut self) {
        let before = self.previous_state;
        assert!(self.term >= before.term, "term decreased");
        if self.term == before.term && before.vote.is_some() {
            assert!(self.vote == before.vote, "vote changed within a term");
        }
        assert!(self.log.commit >= before.commit, "commit index decreased");
        assert!(self.log.applied >= before.applied, "applied index decreased");
        if before.was_leader && self.role == Role::Leader && self.term == before.term {
            let last = before.last;
            let kept = self.log.term_at(last.index) == Some(last.term);
            assert!(
                kept || last.index < self.log.base().index,
                "Leader Append-Only (thesis figure 3.2)"
            );
        }
        self.previous_state = PreviousState {
            term: self.term,
            vote: self.vote,
            commit: self.log.commit,
            applied: self.log.applied,
            last: self.log.last(),
            was_leader: self.role == Role::Leader,
        };
    }
}
