//! Detects groups that make no progress because disks are full. The leader refuses further writes
//! with that cause, and fails the requests in flight instead of leaving them without a reply.
//!
//! A peer with a full disk announces itself as draining. So does one that shuts down, but that one
//! still acknowledges entries.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, NodeId, Storage, Term, Tick};

use super::replica::Replica;
use super::{Effects, Shard};
use crate::api::busy::BusyCause;

/// The requests of a stalled group fail after this many election timeouts.
const STALL_TIMEOUTS: u64 = 2;

/// Empty while the disk has space and no peer is draining.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// When `draining` was last updated.
    updated: Tick,
    draining: Vec<NodeId>,
    /// The groups whose uncommitted entries need a draining peer: their commit index, and the time
    /// at which they count as stalled if it is still the same.
    waiting: BTreeMap<GroupId, (Index, Tick)>,
    next_check: Tick,
    /// The groups whose requests may be waiting for a full disk: their applied index, and the time
    /// at which the requests fail if it is still the same.
    watched: BTreeMap<GroupId, (Index, Tick)>,
}

impl<S: Storage> Shard<S> {
    /// Whether a group that this shard leads has waited for draining peers for an election timeout.
    #[inline]
    pub(super) fn waits_for_full_disks(&mut self, group: GroupId) -> bool {
        self.has_draining_peers() && self.is_stalled(group)
    }

    #[inline]
    fn has_draining_peers(&mut self) -> bool {
        if self.stalls.updated != self.now {
            self.update_draining_peers();
        }
        !self.stalls.draining.is_empty()
    }

    #[cold]
    fn update_draining_peers(&mut self) {
        self.stalls.updated = self.now;
        self.stalls.draining = self.balance.draining_peers().collect();
        if self.stalls.draining.is_empty() {
            self.stalls.waiting.clear();
        }
    }

    /// Returns the commit index of a group whose uncommitted entries need a draining peer.
    fn commit_awaiting_draining(&self, group: GroupId) -> Option<Index> {
        let core = self.raft.replica(group)?;
        let is_draining = |node: &NodeId| self.stalls.draining.contains(node);
        let is_silent = |node: &NodeId| core.peers().any(|peer| peer.id == *node && !peer.active);
        let is_blocked = |voters: &Vec<NodeId>| {
            let out = voters.iter().filter(|node| is_draining(node) || is_silent(node)).count();
            voters.iter().any(is_draining) && 2 * out >= voters.len()
        };
        let (conf, commit) = (core.conf(), core.commit());
        let needs_draining = is_blocked(&conf.voters) || is_blocked(&conf.voters_outgoing);
        (needs_draining && commit != core.status().last.index).then_some(commit)
    }

    #[cold]
    fn is_stalled(&mut self, group: GroupId) -> bool {
        let Some(commit) = self.commit_awaiting_draining(group) else {
            self.stalls.waiting.remove(&group);
            return false;
        };
        let fresh = (commit, self.after_timeouts(1));
        let waiting = self.stalls.waiting.entry(group).or_insert(fresh);
        if waiting.0 != commit {
            *waiting = fresh;
        }
        waiting.1 <= self.now
    }

    /// Returns when [`Shard::expire_stalled`] may have work.
    pub(super) fn next_stall_check(&self) -> Option<Tick> {
        let has_cause =
            || self.persistence.is_stuck() || self.balance.draining_peers().next().is_some();
        (self.requests > 0 && !self.failed && has_cause()).then_some(self.stalls.next_check)
    }

    /// Fails the requests of the groups that full disks have stalled. Checks once per election
    /// timeout, and visits the replicas only while a disk may be full.
    pub(super) fn expire_stalled(&mut self, io: &mut impl Effects) {
        if self.now < self.stalls.next_check {
            return;
        }
        self.stalls.next_check = self.after_timeouts(1);
        let before = std::mem::take(&mut self.stalls.watched);
        let is_full = self.persistence.is_full(self.now);
        if self.requests == 0 || !is_full && !self.has_draining_peers() {
            return;
        }
        let has_requests = |r: &&Replica| {
            !r.writes.is_empty() || !r.reads_asked.is_empty() || self.deferred.has_callers(r.id)
        };
        let may_be_stalled =
            |r: &&Replica| is_full || r.leading && self.commit_awaiting_draining(r.id).is_some();
        let watch = |r: &Replica| {
            let earlier = before.get(&r.id).filter(|(applied, _)| *applied == r.applied.index);
            let fresh = (r.applied.index, self.after_timeouts(STALL_TIMEOUTS));
            (r.id, earlier.copied().unwrap_or(fresh))
        };
        let watched = self.replicas().filter(has_requests).filter(may_be_stalled).map(watch);
        let watched = BTreeMap::from_iter(watched);
        for (group, (_, deadline)) in &watched {
            if *deadline <= self.now {
                self.fail_stalled(*group, io);
            }
        }
        self.stalls.watched = watched;
    }

    /// Fails the writes in the log with `Uncertain`, and refuses the reads that wait for them.
    fn fail_stalled(&mut self, group: GroupId, io: &mut impl Effects) {
        // A read that a logged write follows must not be retried, so it fails with that write.
        self.hold_pending_reads(group);
        self.give_up(group, Term(u64::MAX), io);
        self.fail_deferred(group, io);
        let Some(replica) = self.replica(group) else { return };
        // Other reads wait only for their confirmation, which needs no disk space.
        let is_established = replica.is_established();
        let waiting = replica.reads_asked.iter_mut().filter(|b| b.confirmed || !is_established);
        let reads = Vec::from_iter(waiting.flat_map(|batch| std::mem::take(&mut batch.reads)));
        replica.reads_asked.retain(|batch| !batch.reads.is_empty());
        for read in reads {
            self.refuse(group, read.reply_to, BusyCause::DiskFull.retry_after(), io);
        }
    }
}
