//! Finds the UUID of a running cluster or takes part in choosing one.

use std::time::Duration;

use raft_core::NodeId;

use super::Verifier;
use super::polls::POLL_INTERVAL;
use crate::identity::agreement::{Ballot, Founding, Vote};
use crate::identity::credentials::Credentials;
use crate::identity::state::IdentityState;

/// How long a proposer waits for the first poll of each peer to end.
const FIRST_POLL_WAIT: Duration = Duration::from_secs(2);
/// How long a new founder waits for the polls of members that its configuration does not list.
pub(in crate::identity) const UNLISTED_WAIT: Duration = POLL_INTERVAL.saturating_mul(2);
/// How long a new node waits for a running peer to be verified, before it goes on without it.
const VERIFICATION_WAIT: Duration = Duration::from_secs(5);
/// The time without progress after which a node starts a ballot, per round and per lower node ID.
const BALLOT_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of rounds after which that timeout stops growing.
const BACKOFF_ROUNDS_MAX: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Timers {
    stored_at: Duration,
    /// When a peer with a UUID, which is not verified, first answered.
    unverified_at: Option<Duration>,
}

/// A running cluster that a new node has found at its configured addresses.
#[derive(Clone, Copy, Debug)]
pub(in crate::identity) struct Found<'a> {
    pub(in crate::identity) member: &'a Credentials,
    /// It answers at most of the addresses. Otherwise most of its own members answer, which is
    /// enough to found nothing, but not to take its UUID.
    pub(in crate::identity) is_certain: bool,
}

/// Looks for a cluster among the `answers` of `listed` nodes. One member of a larger cluster, at a
/// reused address, does not count.
pub(in crate::identity) fn find_cluster<'a>(
    answers: &[&'a Credentials],
    listed: usize,
) -> Option<Found<'a>> {
    let count = |uuid| answers.iter().filter(|answer| answer.uuid() == uuid).count() as u64;
    let running = answers.iter().copied().filter(|answer| answer.uuid().is_some());
    let majorities = running.filter(|it| 2 * count(it.uuid()) > it.members.min(listed as u64));
    let member = majorities.max_by_key(|answer| count(answer.uuid()))?;
    Some(Found { member, is_certain: 2 * count(member.uuid()) > listed as u64 })
}

impl Verifier {
    /// Returns the nodes that choose the UUID.
    pub(super) fn electors(&self) -> &[NodeId] {
        let is_founder = self.state.is_new && self.state.groups.is_some();
        if is_founder { &self.settings.founders } else { &self.members }
    }

    /// Whether the node still has to find or choose a UUID.
    pub(super) fn is_searching(&self) -> bool {
        self.state.uuid().is_none() && !self.state.needs_restart()
    }

    pub(in crate::identity) fn advance(&mut self, now: Duration) -> Option<IdentityState> {
        if !self.is_searching() {
            return None;
        }
        // A cluster does not dial a node that it has not added yet, so that cannot verify it.
        let found = find_cluster(&Vec::from_iter(self.answers()), self.members.len());
        let is_empty = self.state.is_new && !self.state.is_restored();
        let found = found.filter(|_| is_empty);
        let verified = self.verified().find(|it| it.uuid().is_some());
        let member = verified.or(found.filter(|found| found.is_certain).map(|found| found.member));
        let next = if let Some(member) = member {
            self.join(member)
        } else if !self.state.joins && (found.is_some() || self.finds_other_key_groups()) {
            self.without_founding()
        } else if is_empty && self.finds_cluster_without_uuid() {
            IdentityState { may_have_voted: true, ..self.state.with_data() }
        } else if self.is_rolled_back && !self.state.may_have_voted {
            IdentityState { may_have_voted: true, ..self.state }
        } else {
            let vote = self.next_vote(now);
            let state = IdentityState { vote, ..self.state };
            vote.decision().map_or(state, |founding| state.adopt(founding, false))
        };
        (next != self.state).then_some(next)
    }

    pub(in crate::identity) fn stored(&mut self, state: IdentityState, now: Duration) {
        (self.state, self.timers.stored_at) = (state, now);
        self.poll_members();
        self.update_lost_members();
    }

    pub(super) fn verified(&self) -> impl Iterator<Item = &Credentials> {
        self.peers.values().filter_map(|peer| peer.verified.as_ref())
    }

    pub(super) fn answers(&self) -> impl Iterator<Item = &Credentials> {
        self.peers.values().filter_map(|peer| peer.answer.as_ref())
    }

    fn has_replicas(&self) -> bool {
        self.state.groups.is_some() && self.settings.has_initial_replicas
    }

    pub(super) fn has_other_groups(&self, theirs: &Credentials) -> bool {
        theirs.groups.zip(self.state.groups).is_some_and(|(theirs, ours)| theirs != ours)
    }

    /// Whether a restore keeps this new node and a peer apart. Raft takes equal log positions for
    /// equal states, so founders must have the same backup at the same position. A running cluster
    /// may have it at a later position, because its leader then sends a snapshot. One that has met
    /// this node stems from an earlier restore of that backup.
    pub(super) fn has_other_backup(&self, theirs: &Credentials) -> bool {
        let (own_groups, own_position) = (self.state.groups, self.state.restored_at);
        match theirs.vote.decision() {
            Some(founding) => {
                let is_same = founding.groups == own_groups && theirs.restored_at >= own_position;
                let mut members = self.answers().filter(|it| it.uuid() == theirs.uuid());
                let has_met = theirs.remembers() || members.any(Credentials::remembers);
                self.state.is_restored() && (!is_same || has_met)
            }
            None if self.state.is_new && theirs.is_new && own_groups.is_some() => {
                own_position != theirs.restored_at && theirs.groups.is_some()
                    || own_position.is_some() && self.has_other_groups(theirs)
            }
            None => self.state.is_restored() && !theirs.is_new,
        }
    }

    /// Whether one of the two nodes stems from a restore, and the other has data and no UUID. They
    /// may find each other at their addresses, because a restored cluster takes those over.
    pub(super) fn is_across_restore(&self, theirs: &Credentials) -> bool {
        let has_unknown_data = |is_new: bool, uuid: Option<u128>| !is_new && uuid.is_none();
        self.state.restored_at.is_some() && has_unknown_data(theirs.is_new, theirs.uuid())
            || theirs.restored_at.is_some()
                && has_unknown_data(self.state.is_new, self.state.uuid())
    }

    /// Returns the peers that this new node cannot share a cluster with, because of a restore.
    pub(in crate::identity) fn restored_otherwise(&self) -> Vec<NodeId> {
        let answers = self.answers().filter(|it| self.state.is_new && self.has_other_backup(it));
        answers.map(|theirs| theirs.node).collect()
    }

    /// Returns the nodes that keep this new founder from founding a cluster: they have called and
    /// remember it, but its configuration does not list them. They were added to its cluster later.
    pub(in crate::identity) fn unlisted_members(&self) -> Vec<NodeId> {
        let is_founder = self.state.is_new && self.state.groups.is_some();
        let callers = self.peers.iter().filter(|(_, peer)| is_founder && peer.remembers);
        callers.map(|(node, _)| *node).filter(|node| !self.members.contains(node)).collect()
    }

    /// Whether this new node has signs of data that a cluster founded by it would lack.
    fn would_lose_data(&self) -> bool {
        let is_restored = |theirs: &Credentials| theirs.is_new && theirs.restored_at.is_some();
        let lacks_backup = self.state.restored_at.is_none() && self.verified().any(is_restored);
        self.state.is_new && (lacks_backup || !self.unlisted_members().is_empty())
    }

    fn has_key_groups(&self, count: u32) -> bool {
        let own = self.settings.own.key_groups;
        own == count || own == 0 || count == 0
    }

    /// Returns the state of a new node that must not use the groups of its configuration.
    fn without_founding(&self) -> IdentityState {
        let groups = self.state.groups.filter(|_| self.has_replicas());
        IdentityState { joins: true, groups, ..self.state }
    }

    /// Whether this node is new, and most members have recorded another number of key groups.
    fn finds_other_key_groups(&self) -> bool {
        let counts = self.peers.values().filter_map(|peer| peer.key_groups);
        let others = counts.filter(|count| !self.has_key_groups(*count)).count();
        self.state.is_new && 2 * others > self.members.len()
    }

    /// Returns the state after this node has found the cluster of `member`.
    fn join(&self, member: &Credentials) -> IdentityState {
        let Some(founding) = member.vote.decision() else { return self.state };
        let mut known = self.verified().chain(self.answers());
        let is_remembered = known.any(|it| it.uuid() == member.uuid() && it.seen > 0)
            || !self.unlisted_members().is_empty();
        let has_same_count = self.has_key_groups(member.key_groups);
        // An upgraded cluster does not know its initial groups, so it trusts a former member's.
        let has_same_groups =
            founding.groups.map_or(is_remembered, |it| Some(it) == self.state.groups);
        let keeps_replicas = has_same_groups && has_same_count && !self.could_fork(member);
        if self.state.is_new && self.has_replicas() && !keeps_replicas {
            self.without_founding()
        } else if self.state.is_new && !has_same_count {
            // The handshake reports the mismatch, and a restart can still correct the count.
            self.state
        } else {
            self.state.adopt(founding, is_remembered).with_origin_of(member)
        }
    }

    /// Whether a new node must connect without a UUID, because its cluster has data from a release
    /// without UUIDs.
    fn finds_cluster_without_uuid(&self) -> bool {
        let mut upgrading = self.verified().filter(|it| !it.is_new && it.uuid().is_none());
        upgrading.any(|theirs| self.has_key_groups(theirs.key_groups))
    }

    fn next_vote(&mut self, now: Duration) -> Vote {
        let (own, state) = (self.settings.own.node, self.state);
        let may_propose = self.may_propose(now);
        let electors = self.electors();
        if !electors.contains(&own) || state.is_new && state.joins || self.would_lose_data() {
            return state.vote;
        }
        // A copy would count its own vote, which its original has not cast.
        if self.abstains() {
            return state.vote;
        }
        // New nodes with different groups cannot found one cluster.
        let is_voter = |theirs: &&Credentials| {
            electors.contains(&theirs.node)
                && theirs.is_new == state.is_new
                && !(state.is_new && self.has_other_groups(theirs))
                && !self.has_other_backup(theirs)
        };
        let mut voters = Vec::from_iter(self.verified().filter(is_voter));
        // A forgotten vote may be part of a decision that only an absent member knows.
        if 1 + voters.len() < electors.len() {
            if state.may_have_voted {
                return state.vote;
            }
            voters.retain(|theirs| !theirs.may_have_voted);
        }
        let is_joining = state.is_new && state.groups.is_none();
        let needs_all = state.is_new && self.settings.needs_all_founders
            || is_joining
            || state.may_have_voted
            || voters.iter().any(|theirs| theirs.may_have_voted);
        // This node may not have heard of all members yet.
        let sizes =
            voters.iter().map(|theirs| usize::try_from(theirs.members).unwrap_or(usize::MAX));
        let size = sizes.fold(electors.len(), usize::max);
        let quorum = if needs_all { size } else { size / 2 + 1 };
        let votes = Vec::from_iter(voters.iter().map(|theirs| theirs.vote));
        let highest = votes.iter().map(|vote| vote.promised).fold(state.vote.promised, Ballot::max);
        let rank = voters.iter().filter(|theirs| theirs.node < own).count() as u64;
        let timeout = BALLOT_TIMEOUT * (highest.round.min(BACKOFF_ROUNDS_MAX) + rank) as u32;
        let is_stalled = highest == state.vote.promised && now >= self.timers.stored_at + timeout;
        // A node that is set to join proposes only if all are, so that there is no founder.
        let lacks_founder = !voters.is_empty() && voters.iter().all(|it| it.groups.is_none());
        let may_propose = may_propose && (!is_joining || lacks_founder);
        let starts_ballot = may_propose && is_stalled && 1 + votes.len() >= quorum;
        let fresh = Founding { uuid: self.settings.proposal, groups: state.groups };
        let next = state.vote.next(own, (&votes, quorum), false, fresh);
        match starts_ballot && next == state.vote {
            true => state.vote.next(own, (&votes, quorum), true, fresh),
            false => next,
        }
    }

    /// A new node first looks for a running cluster, whose other members may have lost their disks.
    fn may_propose(&mut self, now: Duration) -> bool {
        if !self.state.is_new {
            return true;
        }
        if self.answers().any(|answer| answer.uuid().is_some()) {
            return now >= *self.timers.unverified_at.get_or_insert(now) + VERIFICATION_WAIT;
        }
        if self.settings.checks_addresses && now < UNLISTED_WAIT {
            return false;
        }
        let is_polled = |node| self.peers.get(&node).is_some_and(|peer| peer.has_been_polled);
        now >= FIRST_POLL_WAIT || self.other_members().into_iter().all(is_polled)
    }
}
