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

/// Nobody knows whether there was a predecessor, nor until when.
const UNKNOWN: LogId = LogId::end_of(Term(u64::MAX));
/// There was none, and only the vote of this term says so.
const FOUNDER: LogId = LogId::end_of(Term(u64::MAX - 1));

impl<S: Storage> RaftCore<S> {
    /// Records the last log ID of an earlier replica of this group on this node. This replica then
    /// votes only for logs at least that up to date. Call it right after creating the replica.
    ///
    /// Pass the predecessor's [`RaftCore::promised`], [`LogId::end_of`] its last term if only that
    /// is known, or zero if there was no predecessor.
    pub fn set_predecessor(&mut self, predecessor: LogId) {
        self.predecessor = predecessor;
    }

    /// Alias of [`Self::set_predecessor`].
    pub fn succeed(&mut self, predecessor: LogId) {
        self.set_predecessor(predecessor);
    }

    /// Returns the value to pass to a successor's [`RaftCore::set_predecessor`]: an upper bound on
    /// the entries this replica and its predecessors acknowledged. For a stopped replica, which may
    /// have lost entries, this is the end of its current term.
    #[must_use]
    pub fn promised(&self) -> LogId {
        match self.predecessor {
            _ if self.stopped || self.is_doubted() => LogId::end_of(self.term),
            FOUNDER => self.log.last(),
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
            let has_founded = self.vote.is_some_and(|vote| self.is_founding(vote));
            self.predecessor = if has_founded { FOUNDER } else { UNKNOWN };
        }
    }

    /// Alias of [`Self::mark_log_maybe_lost`].
    pub fn doubt(&mut self) {
        self.mark_log_maybe_lost();
    }

    /// Whether a vote among empty logs says that the group is new. One for itself does if a quorum
    /// was asked before.
    fn is_founding(&self, vote: NodeId) -> bool {
        vote != self.config.id || self.config.pre_vote
    }

    /// Whether nobody knows if this replica has a predecessor.
    pub(crate) fn is_doubted(&self) -> bool {
        self.predecessor == UNKNOWN
    }

    /// Whether a log that ends like this may win with the vote of this replica.
    pub(crate) fn may_win(&self, last: LogId) -> bool {
        let promised = match self.predecessor {
            FOUNDER => true,
            UNKNOWN => last.index == Index(0),
            predecessor => last >= predecessor,
        };
        promised && last >= self.log.last()
    }

    /// This replica has voted.
    pub(crate) fn note_vote(&mut self, vote: NodeId) {
        if self.is_doubted() && self.is_founding(vote) {
            self.predecessor = FOUNDER;
        }
    }

    /// The leader sends what this log does not have, from an entry of this term on.
    pub(crate) fn learn_of_past(&mut self, first: Term) {
        if !self.is_doubted() {
            return;
        }
        // A group that begins with this leader has no past.
        self.predecessor = LogId::default();
        if first != self.term {
            let predecessor = Term(self.term.0.saturating_sub(1));
            self.predecessor = LogId::end_of(predecessor);
            self.events.push(Event::Succeeds { predecessor });
        }
    }

    /// Another term begins. A log that goes as far as the predecessor's has all that this one had
    /// helped to commit, and needs no more care than any. A founder without entries is known
    /// by its vote, which goes now.
    pub(crate) fn outgrow_predecessor(&mut self) {
        let last = self.log.last();
        if self.predecessor == FOUNDER && last.index == Index(0) {
            self.events.push(Event::Succeeds { predecessor: Term(0) });
        }
        if self.predecessor == FOUNDER || last >= self.predecessor {
            self.predecessor = LogId::default();
        }
    }
}
