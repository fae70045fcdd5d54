//! The rules that let any voter serve linearizable reads from its own state.
//!
//! A *holder* has a lease while a quorum, which includes itself and the leader, has promised it
//! two things: to cast no vote, and, in the leader's case, to commit nothing that the holder has
//! not received. No later leader can then exist, and the holder's log has every committed entry.
//!
//! The host exchanges and times the promises, because they must outlive a replica.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::ids::{Index, NodeId};
use crate::message::{Message, RequestVoteReply};
use crate::progress::ProgressState;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// The restrictions that leases put on a replica's votes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VoteRules {
    withholds_votes: bool,
    /// The vote of the current term has not been sent or counted.
    has_withheld_vote: bool,
}

impl VoteRules {
    /// Returns whether a vote may take effect now. Otherwise remembers that it is withheld.
    pub(crate) fn pass_vote(&mut self) -> bool {
        self.has_withheld_vote |= self.withholds_votes;
        !self.withholds_votes
    }

    pub(crate) fn enter_term(&mut self) {
        self.has_withheld_vote = false;
    }
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    node: NodeId,
    /// The last index that it has reported as received. It need not be durable.
    received: Index,
}

/// The followers without which a leader does not commit.
#[derive(Clone, Debug, Default)]
#[expect(clippy::box_collection, reason = "usually None; boxing keeps an idle leader small")]
pub(crate) struct Holders(Option<Box<Vec<Holder>>>);

impl Holders {
    pub(crate) const NONE: Self = Self(None);

    fn iter(&self) -> impl Iterator<Item = &Holder> {
        self.0.iter().flat_map(|holders| holders.iter())
    }
}

impl<S: Storage> RaftCore<S> {
    /// Returns the leader, if this replica may give or rely on a promise in its current term: it
    /// stays a voter, and it follows that leader or is the established leader itself.
    #[must_use]
    #[inline]
    pub fn lease_leader(&self) -> Option<NodeId> {
        let leader = self.leader?;
        let is_settled = self.is_established() || self.term_following(leader).is_some();
        (is_settled && self.conf.newest().voters.contains(&self.config.id)).then_some(leader)
    }

    /// Returns an index that no committed entry exceeds, or `None` without a lease. The entries up
    /// to it are in the local log. A sole voter needs no promise.
    ///
    /// `has_promised` says whether a node's promise for the current term is still running. On a
    /// follower, `floor` is the highest index that [`RaftCore::add_lease_holder`] has returned for
    /// it, or that it has reported as received.
    #[must_use]
    #[inline]
    pub fn lease_read_index(
        &self,
        floor: Index,
        has_promised: impl Fn(NodeId) -> bool,
    ) -> Option<Index> {
        let leader = self.lease_leader().filter(|_| self.is_quorum(&has_promised))?;
        if self.role == Role::Leader {
            return Some(self.log.commit);
        }
        // The leader commits only what this replica has acknowledged or reported.
        let index = floor.max(self.log.durable).max(self.log.commit);
        (has_promised(leader) && self.received_index()? >= index).then_some(index)
    }

    /// Returns the last index, if the log is known to be a prefix of the current leader's.
    #[must_use]
    #[inline]
    pub fn received_index(&self) -> Option<Index> {
        let last = self.log.last();
        (last.term == self.term && !self.is_installing()).then_some(last.index)
    }

    /// Returns the entries `from..=to`, or `None` unless they are all in memory. New entries stay
    /// there until they are applied.
    pub fn cached_entries(&self, from: Index, to: Index) -> Option<impl Iterator<Item = &Entry>> {
        self.log.cached(from, to)
    }

    /// Keeps this replica's votes, including one for itself, from taking effect until
    /// [`RaftCore::release_votes`]. It still enters new terms and chooses its candidate.
    ///
    /// The sole voter of a committed configuration still counts its own vote and becomes leader,
    /// because no other holder of a lease can exist.
    pub fn withhold_votes(&mut self) {
        self.vote_rules.withholds_votes = true;
    }

    /// Returns whether [`RaftCore::release_votes`] would send or count a vote.
    #[must_use]
    pub fn has_withheld_vote(&self) -> bool {
        self.vote_rules.has_withheld_vote
    }

    /// Ends [`RaftCore::withhold_votes`], and casts the vote of the current term if it is waiting.
    pub fn release_votes(&mut self) {
        self.vote_rules.withholds_votes = false;
        let is_waiting = core::mem::take(&mut self.vote_rules.has_withheld_vote);
        let Some(candidate) = self.vote.filter(|_| is_waiting && !self.stopped) else { return };
        if candidate == self.config.id {
            self.own_vote_durable(self.term);
        } else {
            let reply = RequestVoteReply { term: self.term, granted: true };
            self.send(candidate, Message::RequestVoteReply(reply));
        }
        self.finish_input();
    }

    /// Whether the committed configuration has no other voter, so that no holder can exist.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.conf.newest_index() <= self.log.commit && self.is_quorum(|_| false)
    }

    /// Makes this leader commit only entries that `node` has received, until its term ends or
    /// [`RaftCore::remove_lease_holder`] is called. Returns the holder's floor for
    /// [`RaftCore::lease_read_index`]. It may be called again for the same node.
    ///
    /// Returns `None`, and changes nothing, unless this replica is an established leader, and
    /// `node` stays a voter and is in steady replication.
    pub fn add_lease_holder(&mut self, node: NodeId) -> Option<Index> {
        let position = self.peer_position(node).ok().filter(|_| self.is_established())?;
        let progress = &self.lead.progress[position];
        let silence = self.timers.now().0.saturating_sub(progress.heard.0);
        let is_responsive = progress.matched >= self.log.commit
            || silence <= 2 * self.config.heartbeat_interval_ticks;
        let is_steady = progress.state == ProgressState::Replicate && is_responsive;
        if !is_steady || !self.conf.newest().voters.contains(&node) {
            return None;
        }
        if self.holder_index(node).is_none() {
            self.lead.holders.0.get_or_insert_default().push(Holder { node, received: Index(0) });
            self.lead.has_holders = true;
        }
        // An earlier run of the holder may have received entries that it no longer has.
        self.holder_index(node).max(Some(self.log.commit))
    }

    /// Lets this leader commit without `node` again. Does nothing if that is not a holder.
    pub fn remove_lease_holder(&mut self, node: NodeId) {
        if self.holder_index(node).is_none() {
            return;
        }
        let lead = &mut *self.lead;
        lead.holders.0.take_if(|holders| {
            holders.retain(|holder| holder.node != node);
            holders.is_empty()
        });
        lead.has_holders = lead.holders.0.is_some();
        self.maybe_commit();
        self.finish_input();
    }

    /// Records the [`RaftCore::received_index`] that a holder has reported in the current term, so
    /// that commits need not wait for its disk. It does not count toward the quorum.
    pub fn handle_holder_received(&mut self, node: NodeId, index: Index) {
        if self.holder_index(node).is_none() || index > self.log.last_index() {
            return;
        }
        let holders = self.lead.holders.0.iter_mut().flat_map(|holders| holders.iter_mut());
        for holder in holders.filter(|holder| holder.node == node) {
            holder.received = holder.received.max(index);
        }
        self.maybe_commit();
        self.finish_input();
    }

    /// Returns the last index that a holder is known to have, or `None` if `node` is not a holder.
    #[must_use]
    pub fn holder_index(&self, node: NodeId) -> Option<Index> {
        self.lead.holders.iter().find(|holder| holder.node == node).map(|it| self.index_of(it))
    }

    /// Returns the last index that is durable on a quorum, or `None` unless this is the leader.
    #[must_use]
    pub fn quorum_index(&self) -> Option<Index> {
        let index = || Index(self.quorum_value(self.log.durable.0, |it| it.matched.0));
        (self.role == Role::Leader).then(index)
    }

    /// A holder that is no longer a member has no progress, and so blocks further commits.
    fn index_of(&self, holder: &Holder) -> Index {
        let matched = self.members.position(holder.node).map(|p| self.lead.progress[p].matched);
        holder.received.max(matched.unwrap_or_default())
    }

    /// Limits an index that is durable on a quorum to the entries that every holder has.
    #[inline(never)]
    pub(crate) fn limit_to_holders(&mut self, index: Index) -> Index {
        let index = self.lead.holders.iter().map(|it| self.index_of(it)).fold(index, Index::min);
        if index > self.log.commit {
            // The holders' reads may be waiting for these entries.
            self.handle_commit_awaited();
        }
        index
    }
}
