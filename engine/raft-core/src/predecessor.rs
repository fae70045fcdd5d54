//! Voting restrictions for a replica that replaces an earlier one on the same node.
//!
//! An entry may have been committed with the predecessor's acknowledgement and now be on fewer logs
//! than a quorum. The successor therefore votes, including for itself, only for logs at least as up
//! to date as the predecessor's.
//!
//! If only the predecessor's last term is known, a candidate needs an entry from a later term: that
//! term's leader was elected without the predecessor and had every entry it helped commit. After a
//! disk loss it is not even known whether a predecessor existed. The group may be new, in which
//! case all its logs are empty.

use crate::event::Event;
use crate::ids::{Index, LogId, NodeId, Term};
use crate::raft::RaftCore;
use crate::storage::Storage;

/// It is unknown whether there was a predecessor, or how far its log went.
const UNKNOWN: LogId = LogId::end_of(Term(u64::MAX));
/// There was no predecessor, and only this term's vote records that.
const BOOTSTRAPPED: LogId = LogId::end_of(Term(u64::MAX - 1));

impl<S: Storage> RaftCore<S> {
    /// Records the last log ID of an earlier replica of this group on this node. This replica then
    /// votes only for logs at least that up to date. Call it right after creating the replica.
    ///
    /// Pass the predecessor's [`RaftCore::promised`], [`LogId::end_of`] its last term if only that
    /// is known, or zero if there was no predecessor.
    pub fn set_predecessor(&mut self, predecessor: LogId) {
        self.predecessor = predecessor;
    }

    /// Returns the value to pass to a successor's [`RaftCore::set_predecessor`]: an upper bound on
    /// the entries this replica and its predecessors acknowledged. For a stopped replica, which may
    /// have lost entries, this is the end of its current term.
    #[must_use]
    pub fn promised(&self) -> LogId {
        match self.predecessor {
            _ if self.stopped || self.is_log_maybe_lost() => LogId::end_of(self.term),
            BOOTSTRAPPED => self.log.last(),
            predecessor => predecessor.max(self.log.last()),
        }
    }

    /// Records that an earlier replica on this node may have been lost with its disk. Call it right
    /// after creating the replica. Does nothing if the log has entries, no voters are known or a
    /// predecessor is set.
    ///
    /// Until it receives entries, the replica takes part only in elections among empty logs, as in
    /// a new group. Voting in one clears the mark. Otherwise the leader that sends the first
    /// entries was elected without it, and it assumes a predecessor up to the term before that
    /// leader's. [`Event::Succeeds`] reports either outcome when the log does not record it.
    pub fn mark_log_maybe_lost(&mut self) {
        let is_blank = self.log.last() == LogId::default() && !self.conf.newest().voters.is_empty();
        if is_blank && self.predecessor == LogId::default() {
            let has_bootstrapped = self.vote.is_some_and(|vote| self.is_bootstrap_vote(vote));
            self.predecessor = if has_bootstrapped { BOOTSTRAPPED } else { UNKNOWN };
        }
    }

    /// Whether a vote in an election among empty logs shows that the group is new. A self-vote does
    /// only if a quorum granted a pre-vote first.
    fn is_bootstrap_vote(&self, vote: NodeId) -> bool {
        vote != self.config.id || self.config.pre_vote
    }

    /// Returns whether it is unknown if this replica has a predecessor, so that it votes only for
    /// empty logs. See [`RaftCore::mark_log_maybe_lost`].
    #[must_use]
    pub fn is_log_maybe_lost(&self) -> bool {
        self.predecessor == UNKNOWN
    }

    /// Whether a log that ends at `last` is up to date enough for this replica's vote.
    pub(crate) fn may_vote_for(&self, last: LogId) -> bool {
        let promised = match self.predecessor {
            BOOTSTRAPPED => true,
            UNKNOWN => last.index == Index(0),
            predecessor => last >= predecessor,
        };
        promised && last >= self.log.last()
    }

    /// Resolves an unknown predecessor if this vote shows that the group is new.
    pub(crate) fn note_vote(&mut self, vote: NodeId) {
        if self.is_log_maybe_lost() && self.is_bootstrap_vote(vote) {
            self.predecessor = BOOTSTRAPPED;
        }
    }

    /// Resolves an unknown predecessor when the leader sends the first entries or a snapshot.
    /// `first` is the term of the first entry, or of the snapshot.
    pub(crate) fn infer_predecessor(&mut self, first: Term) {
        if !self.is_log_maybe_lost() {
            return;
        }
        // If the log starts in this leader's term, there was no predecessor.
        self.predecessor = LogId::default();
        if first != self.term {
            let predecessor = Term(self.term.0.saturating_sub(1));
            self.predecessor = LogId::end_of(predecessor);
            self.events.push(Event::Succeeds { predecessor });
        }
    }

    /// Called on entering a new term. Lifts the voting restriction once the log is as up to date as
    /// the predecessor's, since it then has every entry that the predecessor helped commit. With an
    /// empty log, only the vote records a bootstrap; it is about to be cleared, so the host is
    /// told.
    pub(crate) fn expire_predecessor(&mut self) {
        let last = self.log.last();
        if self.predecessor == BOOTSTRAPPED && last.index == Index(0) {
            self.events.push(Event::Succeeds { predecessor: Term(0) });
        }
        if self.predecessor == BOOTSTRAPPED || last >= self.predecessor {
            self.predecessor = LogId::default();
        }
    }
}
