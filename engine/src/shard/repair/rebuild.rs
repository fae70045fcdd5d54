//! Replaces a lost replica with an empty one, without a membership change.
//!
//! A node that has no working replica of a group, but hears from its leader, takes three steps:
//!
//! 1. It asks the leader for its term, confirmed by a quorum. Any leader of a later term is then
//!    known to have been elected after the loss.
//! 2. It asks for such a leader, which a leadership transfer provides. Once that leader has
//!    committed an entry without this node, the other members hold every committed entry, no vote
//!    of the lost replica can decide an election, and no leader counts its acknowledgements.
//! 3. It records a tombstone for all earlier terms, and creates the replica in the leader's term.
//!
//! Nothing is stored before the last step, so after a crash the node simply starts again.

use std::collections::{BTreeMap, BTreeSet};

use multi_raft::Tombstone;
use raft_core::{
    ConfState, GroupId, HardState, HeartbeatReply, Index, Message, NodeId, PeerStatus, RaftCore,
    ReadId, ReadOutcome, Storage, Term, Tick,
};

use super::Repair;
use super::wire::{AttemptId, Rebuild, RepairMessage};
use crate::api::admin::AdminError;
use crate::api::request::RequestError;
use crate::plant::Plant;
use crate::shard::leadership::Leadership;
use crate::shard::membership::Membership;
use crate::shard::membership::catalogue::{Mark, Record};
use crate::shard::part::remove_group;
use crate::shard::{Context, Effects, Shard};

/// Maximum requests per shard within [`WINDOW_TICKS`]. Each may cause an election.
const REQUESTS_MAX: u32 = 32;
const WINDOW_TICKS: u64 = 10;
/// Ticks before the first retry. The delay doubles up to [`DOUBLINGS_MAX`] times, because a
/// transfer that keeps failing blocks the group's writes each time.
const RETRY_TICKS: u64 = 10;
const DOUBLINGS_MAX: u32 = 5;
/// Election timeouts without a message from a leader after which an attempt is given up.
const EXPIRY_TIMEOUTS: u64 = 10;
/// Election timeouts after which a leader that cannot take a checkpoint lets its log be replayed.
const CHECKPOINT_TIMEOUTS: u64 = 10;
/// Maximum lag of a transfer target, in entries.
const LAG_MAX: u64 = 256;

/// An attempt to rebuild a local replica.
#[derive(Debug)]
struct Attempt {
    id: AttemptId,
    /// The result of the first step.
    confirmed: Option<Term>,
    leader: NodeId,
    /// The requests sent to `leader` for the current step.
    requests: u32,
    retry_at: Tick,
    expires_at: Tick,
}

/// The rebuilds in which a shard takes part.
#[derive(Debug, Default)]
pub(super) struct Rebuilds {
    attempts: BTreeMap<GroupId, Attempt>,
    /// Replicas that were stopped by a corrupt entry.
    corrupt: BTreeSet<GroupId>,
    next_serial: u64,
    /// The end of the current rate limit window, and the requests sent in it.
    window: (Tick, u32),
    next_expiry: Tick,
    /// As leader: the reads that confirm the term for a peer's attempt.
    confirming: BTreeMap<(GroupId, NodeId), (ReadId, AttemptId)>,
    /// As leader: until when the attempts of a group wait for its first checkpoint.
    checkpoint_deadlines: BTreeMap<GroupId, Tick>,
}

impl Rebuilds {
    pub(super) fn forget(&mut self, group: GroupId) {
        self.corrupt.remove(&group);
        self.checkpoint_deadlines.remove(&group);
        remove_group(&mut self.confirming, group);
    }
}

/// The side of the node that lost its replica.
impl Repair {
    /// Whether this node rebuilds its replica of the group, which is lost or missing.
    fn needs_rebuild(
        &self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
    ) -> bool {
        let is_permitted =
            self.is_automatic() || self.invitations.get(&group.number()) == Some(&group);
        if !is_permitted || ctx.failed || !ctx.may_hold(group) {
            return false;
        }
        match ctx.replicas.of_number(group) {
            Some(replica) => replica.id == group && self.is_lost(membership, group),
            None => {
                let is_destroyed = |t: Tombstone| t.group > group || t.group == group && t.gone;
                !ctx.raft.tombstone(group).is_some_and(is_destroyed)
                    && !membership.is_superseded(ctx, group)
            }
        }
    }

    fn is_lost(&self, membership: &Membership, group: GroupId) -> bool {
        membership.mark_of(group) == Some(Mark::Lost) || self.rebuilds.corrupt.contains(&group)
    }

    /// Reports that a replica was repaired. An alert on it ends.
    pub(in crate::shard) fn forget_loss(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
    ) {
        self.rebuilds.corrupt.remove(&group);
        ctx.clear_fault(group);
    }

    /// Whether an attempt to rebuild the replica is in progress.
    pub(in crate::shard) fn is_rebuilding(&self, group: GroupId) -> bool {
        self.rebuilds.attempts.contains_key(&group)
    }

    /// The groups whose leaders expect a replica here that does not exist yet, with each leader.
    pub(in crate::shard) fn missing_replicas(
        &self,
        ctx: &Context<impl Storage>,
    ) -> impl Iterator<Item = (GroupId, NodeId)> {
        let attempts = self.rebuilds.attempts.iter();
        let missing = attempts.filter(|(group, _)| ctx.replicas.of_number(**group).is_none());
        missing.map(|(group, attempt)| (*group, attempt.leader))
    }

    /// Handles a message from the leader of a group that has no running replica here. Returns
    /// whether the replica is being rebuilt.
    pub(in crate::shard) fn request_rebuild(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
        leader: NodeId,
    ) -> bool {
        let incarnation = self.incarnations.as_ref().map(|incarnations| incarnations.own());
        let Some(incarnation) = incarnation.filter(|_| self.needs_rebuild(ctx, membership, group))
        else {
            return false;
        };
        let (now, expires_at) = (ctx.now, ctx.after_timeouts(EXPIRY_TIMEOUTS));
        let Rebuilds { attempts, next_serial, window, .. } = &mut self.rebuilds;
        let attempt = attempts.entry(group).or_insert_with(|| {
            tracing::warn!(%group, %leader, "replica is lost; rebuilding it from its peers");
            *next_serial += 1;
            let id = AttemptId { incarnation, serial: *next_serial };
            Attempt { id, confirmed: None, leader, requests: 0, retry_at: now, expires_at }
        });
        attempt.expires_at = expires_at;
        if attempt.leader != leader {
            (attempt.leader, attempt.requests, attempt.retry_at) = (leader, 0, now);
        }
        if now >= window.0 {
            *window = (Tick(now.0 + WINDOW_TICKS), 0);
        }
        if now >= attempt.retry_at && window.1 < REQUESTS_MAX {
            window.1 += 1;
            self.send_rebuild_request(ctx, membership, group);
        }
        true
    }

    fn send_rebuild_request(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
    ) {
        let own_term = last_own_term(ctx, membership, group);
        let Some(attempt) = self.rebuilds.attempts.get_mut(&group) else { return };
        attempt.retry_at = Tick(ctx.now.0 + (RETRY_TICKS << attempt.requests.min(DOUBLINGS_MAX)));
        attempt.requests += 1;
        let step = match attempt.confirmed {
            None => Rebuild::AskTerm,
            Some(term) => Rebuild::AskLeaderAfter(term.max(own_term)),
        };
        let (leader, id) = (attempt.leader, attempt.id);
        self.send(leader, RepairMessage::Group(group, id, step));
    }

    /// Ends the attempt for a group. Its replies say nothing about a replica created since.
    pub(in crate::shard) fn cancel_rebuild(&mut self, group: GroupId) {
        self.rebuilds.attempts.remove(&group);
        if self.invitations.get(&group.number()).is_some_and(|invited| *invited <= group) {
            self.invitations.remove(&group.number());
        }
    }

    /// Gives up the attempts of groups that have removed this node or have no leader.
    pub(super) fn expire_rebuilds(&mut self, ctx: &Context<impl Storage>) {
        let rebuilds = &mut self.rebuilds;
        if !rebuilds.attempts.is_empty() && ctx.now >= rebuilds.next_expiry {
            rebuilds.attempts.retain(|_, attempt| ctx.now < attempt.expires_at);
            rebuilds.next_expiry = ctx.after_timeouts(1);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Makes a stopped replica eligible for a rebuild, unless its log conflicts with its group's.
    /// The caller finds the same fault again after a restart, so nothing is recorded.
    pub(crate) fn allow_rebuild(&mut self, group: GroupId) {
        if self.repair.is_automatic() && self.membership.mark_of(group) != Some(Mark::Stopped) {
            self.repair.rebuilds.corrupt.insert(group);
        }
    }

    /// Stops a replica whose state is wrong, and makes it eligible for a rebuild. One that its
    /// group needs for a quorum goes on, and avoids leading.
    pub(in crate::shard) fn stop_for_rebuild(
        &mut self,
        group: GroupId,
        cause: &str,
        io: &mut impl Effects,
    ) -> Result<(), RequestError> {
        let is_running = self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped);
        let refusal = match self.repair.is_automatic() {
            true if !is_running || others_are_quorum(&self.ctx, group) => None,
            true => Some(RequestError::NoLeader),
            false => Some(RequestError::Refused(AdminError::NotMade)),
        };
        if let Some(refusal) = refusal {
            if is_running && self.ctx.is_on_disk {
                self.disk.suspect_machine(&self.ctx, group, cause);
            }
            return Err(refusal);
        }
        if is_running {
            tracing::error!(%group, cause, "replica stopped; it is rebuilt from its peers");
            self.stop_faulted(group, cause, io);
        }
        self.allow_rebuild(group);
        Ok(())
    }

    /// Records a peer's report of a destroyed group. Repairing the nodes one after another would
    /// otherwise erase every tombstone, and the group's ID could be used again.
    pub(in crate::shard) fn restore_tombstone(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.repair.needs_rebuild(&self.ctx, &self.membership, group) {
            self.destroy_replica(group, true, Vec::new(), io);
        }
    }

    pub(super) fn receive_rebuild(
        &mut self,
        from: NodeId,
        group: GroupId,
        id: AttemptId,
        step: Rebuild,
        io: &mut impl Effects,
    ) {
        let attempts = &mut self.repair.rebuilds.attempts;
        let attempt = attempts.get_mut(&group).filter(|attempt| attempt.id == id);
        match (step, attempt) {
            (Rebuild::AskTerm, _) => self.repair.confirm_term(&mut self.ctx, from, group, id),
            (Rebuild::AskLeaderAfter(term), _) => {
                if self.awaits_checkpoint(group, term, io) {
                    return;
                }
                self.repair.grant_rebuild(&mut self.ctx, &self.leadership, from, group, id, term)
            }
            (Rebuild::Term(term), Some(attempt)) if attempt.confirmed.is_none() => {
                (attempt.confirmed, attempt.leader, attempt.requests) = (Some(term), from, 0);
                self.repair.send_rebuild_request(&self.ctx, &self.membership, group);
            }
            (Rebuild::Granted { term, initial_voters }, Some(attempt)) => {
                (attempt.requests, attempt.retry_at) = (0, self.ctx.now);
                let is_later = attempt.confirmed.is_some_and(|confirmed| confirmed < term);
                if is_later || Plant::RebuildInSameTerm.is_enabled() {
                    self.recreate(group, term, ConfState::of_voters(initial_voters), io);
                }
            }
            _ => {}
        }
    }

    /// Has the leader of a term after `after` drop the first entry of an on-disk group's log, so
    /// that a rebuilt replica gets a snapshot. Its program may have changed since the entries were
    /// applied, and a replay would then give another state. Returns true while that needs a
    /// checkpoint.
    fn awaits_checkpoint(&mut self, group: GroupId, after: Term, io: &mut impl Effects) -> bool {
        let (ctx, first) = (&mut self.ctx, Index(1));
        let has_whole_log = ctx.raft.replica(group).is_some_and(|core| {
            core.status().established
                && core.term() > after
                && core.storage().first_index() == first
        });
        let replica = ctx.replicas.get(group).filter(|_| ctx.is_on_disk && has_whole_log);
        let Some(replica) = replica else { return false };
        let deadlines = &mut self.repair.rebuilds.checkpoint_deadlines;
        if replica.snapshot >= first && !self.disk.lacks_checkpoint(group) {
            deadlines.remove(&group);
            io.compact(group, first);
            // Cannot fail: the group exists.
            let _ = ctx.raft.compacted(group, first);
            return false;
        }
        let deadline = *deadlines.entry(group).or_insert(ctx.after_timeouts(CHECKPOINT_TIMEOUTS));
        self.disk.request_checkpoint(ctx, &self.snapshots, group, io);
        ctx.now < deadline
    }

    /// Replaces the lost replica with an empty one in `term`.
    fn recreate(&mut self, group: GroupId, term: Term, conf: ConfState, io: &mut impl Effects) {
        if !self.repair.needs_rebuild(&self.ctx, &self.membership, group)
            || term <= last_own_term(&self.ctx, &self.membership, group)
        {
            return;
        }
        if self.ctx.replicas.get(group).is_some() {
            // The deletion takes a WAL write. The next request is granted at once.
            return self.destroy_replica(group, false, Vec::new(), io);
        }
        let tombstone = Tombstone::of_term(group, Term(term.0 - 1), false);
        if self.ctx.raft.tombstone(group) != Some(tombstone) {
            self.ctx.raft.add_tombstone(tombstone);
            self.record(&Record::Buried(tombstone), Vec::new(), io);
        }
        let record = Record::Rebuilt { group, term, voters: conf.voters.clone() };
        let hard = HardState { term, ..HardState::default() };
        if !self.ctx.failed
            && self.create_replica(group, &record, hard, conf, Vec::new(), io).is_ok()
        {
            tracing::info!(%group, %term, "lost replica recreated; catching up from the leader");
        }
    }
}

/// Whether the connected voters other than this node are a majority.
fn others_are_quorum(ctx: &Context<impl Storage>, group: GroupId) -> bool {
    let voters = ctx.voters(group);
    let others = voters.iter().filter(|node| **node != ctx.node && ctx.view.is_connected(**node));
    2 * others.count() > voters.len()
}

/// The latest term that this node remembers of its earlier replicas of the group.
fn last_own_term(ctx: &Context<impl Storage>, membership: &Membership, group: GroupId) -> Term {
    let tombstone = ctx.raft.tombstone(group).filter(|tombstone| tombstone.group == group);
    let stopped = ctx.raft.replica(group).map_or(membership.inactive_term(group), RaftCore::term);
    stopped.max(tombstone.map_or(Term(0), |tombstone| tombstone.term))
}

/// The side of the leader.
impl Repair {
    fn confirm_term(
        &mut self,
        ctx: &mut Context<impl Storage>,
        from: NodeId,
        group: GroupId,
        attempt: AttemptId,
    ) {
        if leader_of_member(ctx, group, from).is_none() {
            return;
        }
        let read = ctx.new_read();
        if ctx.raft.read_index(group, read).is_ok() {
            self.rebuilds.confirming.insert((group, from), (read, attempt));
        }
    }

    /// Replies to the attempt that waited for `read`, if any.
    pub(in crate::shard) fn finish_term_confirmation(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        read: ReadId,
        outcome: ReadOutcome,
    ) {
        let confirming = &mut self.rebuilds.confirming;
        let mut of_group = confirming.range((group, NodeId(0))..=(group, NodeId(u64::MAX)));
        let Some((&key, &(_, attempt))) = of_group.find(|(_, (id, _))| *id == read) else { return };
        confirming.remove(&key);
        // If the term has advanced since the read, the later term is a valid bound too.
        let term = ctx.raft.replica(group).map(RaftCore::term);
        if let (ReadOutcome::Ready { .. }, Some(term)) = (outcome, term) {
            let reply = RepairMessage::Group(group, attempt, Rebuild::Term(term));
            self.send(key.1, reply);
        }
    }

    fn grant_rebuild(
        &mut self,
        ctx: &mut Context<impl Storage>,
        leadership: &Leadership,
        from: NodeId,
        group: GroupId,
        attempt: AttemptId,
        after: Term,
    ) {
        let Some(core) = leader_of_member(ctx, group, from) else { return };
        let term = core.term();
        if term <= after && !Plant::RebuildInSameTerm.is_enabled() {
            return end_term(ctx, leadership, group, from);
        }
        // The log names the members only from their first change on.
        let Ok(initial) = core.storage().initial_state() else { return };
        let granted = Rebuild::Granted { term, initial_voters: initial.conf.voters };
        self.send(from, RepairMessage::Group(group, attempt, granted));
    }
}

/// Returns the local replica if it is the established leader of a group that includes `member`.
fn leader_of_member<S: Storage>(
    ctx: &Context<S>,
    group: GroupId,
    member: NodeId,
) -> Option<&RaftCore<S>> {
    let is_running = ctx.replicas.of_number(group).is_some_and(|replica| !replica.stopped);
    let core = ctx.raft.replica(group).filter(|_| is_running && member != ctx.node)?;
    (core.status().established && core.conf().contains(member)).then_some(core)
}

/// Causes an election in a group that this node leads, without the member `lost`.
fn end_term(
    ctx: &mut Context<impl Storage>,
    leadership: &Leadership,
    group: GroupId,
    lost: NodeId,
) {
    let Some(core) = ctx.raft.replica(group) else { return };
    let status = core.status();
    if status.transfer.is_some() {
        return;
    }
    // These calls fail only if leadership has changed, in which case the request is repeated.
    if core.conf().voters == [ctx.node] && !core.conf().is_joint() {
        // A sole voter steps down when it sees a later term, and then elects itself.
        let reply = HeartbeatReply { term: status.hard.term.next(), round: 0 };
        let _ = ctx.raft.step(group, lost, Message::HeartbeatReply(reply));
        let _ = ctx.raft.campaign(group);
        return;
    }
    let is_fit = |peer: &PeerStatus| {
        let is_close = peer.matched.0 + LAG_MAX >= status.hard.commit.0;
        peer.id != lost && peer.voter && peer.active && is_close
    };
    let rank = |peer: &PeerStatus| (!leadership.balance().is_draining(peer.id), peer.matched);
    if let Some(target) = core.peers().filter(is_fit).max_by_key(rank) {
        let _ = ctx.raft.transfer_leader(group, target.id);
    }
}
