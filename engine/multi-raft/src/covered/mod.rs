//! Coalesced heartbeats: idle groups share one heartbeat per pair of shards.
//!
//! A leader adds its group to a peer's *heartbeat set* once that peer has the whole log and knows
//! that it is committed. The follower then quiesces: it stops its timer, and the coalesced
//! heartbeats stand in for its own. When all reachable followers are quiesced, so is the leader.
//! Changes to the set are numbered and resent until acknowledged, so both sides agree despite
//! message loss. Every reply lists the groups that have left the set on the follower's side. A
//! reply never carries a match or commit index.
//!
//! `leader.rs` and `follower.rs` hold the two sides of a set. This file applies them to the groups.

mod coalescer;
mod connections;
mod follower;
mod leader;
mod peer;
mod reads;
#[cfg(test)]
mod tests;

use raft_core::{
    Beat, BeatReply, CoverChange, GroupId, NodeId, RaftCore, Role, Storage, Term, Tick,
};

use crate::multi::{MultiRaft, Slot};
pub(crate) use coalescer::Coalescer;
use follower::BeatOutcome;
use leader::ReplyOutcome;
use peer::Peer;

/// The maximum number of peer shards.
const PEERS_MAX: usize = 1024;
/// The multiplier that hashes a group and a node into an election rank.
const RANK_MULTIPLIER: u64 = 0xD6E8_FEB8_6659_FD93;
/// The minimum number of leaders unquiesced per tick for a peer that has returned.
const WAKE_RATE_MIN: usize = 64;

/// A group's role in the heartbeat sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SetRole {
    /// Not in any set.
    #[default]
    None,
    /// A leader in the set of at least one peer. `conf` is the low half of the configuration's
    /// index, which is enough to detect a change.
    Leader { conf: u32, term: Term },
    /// A quiesced follower in the set of the peer with this index.
    Follower { peer: u32, term: Term },
}

impl SetRole {
    /// Whether a running replica still has this role. A term has one leader, so a follower that
    /// knows a leader in the same term still follows the same peer.
    #[inline(always)]
    pub(crate) fn fits<S: Storage>(self, core: &RaftCore<S>) -> bool {
        match self {
            Self::None => true,
            Self::Leader { conf, term } => {
                core.role() == Role::Leader
                    && core.term() == term
                    && core.conf_index().0 as u32 == conf
            }
            Self::Follower { term, .. } => {
                core.leader().is_some_and(|node| core.follows(node, term))
            }
        }
    }
}

/// Settings for coalesced heartbeats; see [`MultiRaft::share_beats`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeatConfig {
    /// This node's incarnation. Must increase on every start.
    pub incarnation: u64,
    /// Ticks between coalesced heartbeats.
    pub interval_ticks: u64,
    /// Ticks without contact before a node counts as down. Must not exceed the election timeout of
    /// any group.
    pub patience_ticks: u64,
    /// Soft limit on concurrent elections, so that they complete when all groups need one at once.
    /// A few start whenever the clock advances, so that groups unable to elect a leader do not
    /// block the others. The retry of an election that has timed out is limited in the same way.
    pub elections_max: u64,
}

impl BeatConfig {
    /// Returns the ticks without contact before a node counts as down.
    #[must_use]
    pub const fn timeout_ticks(&self) -> u64 {
        self.patience_ticks
    }
}

/// Prepares a member of a heartbeat set for an input: updates a follower's last leader contact, or
/// unquiesces a leader.
#[inline(always)]
pub(crate) fn prepare_input<S: Storage>(
    coalescer: Option<&Coalescer>,
    core: &mut RaftCore<S>,
    (slot, role): (u32, SetRole),
    now: Tick,
    nudge: bool,
) {
    let Some(coalescer) = coalescer else { return };
    match role {
        SetRole::None => {}
        SetRole::Follower { peer, .. } => {
            core.handle_heard(coalescer.peers[peer as usize].following.heard())
        }
        SetRole::Leader { .. } if core.sleeps() => unquiesce(coalescer, core, slot, now, nudge),
        SetRole::Leader { .. } => {}
    }
}

#[inline(never)]
fn unquiesce<S: Storage>(
    coalescer: &Coalescer,
    core: &mut RaftCore<S>,
    slot: u32,
    now: Tick,
    nudge: bool,
) {
    core.handle_time(now);
    core.wake(nudge, |node| coalescer.seen(slot, node));
}

impl<S: Storage> MultiRaft<S> {
    /// Enables coalesced heartbeats with nodes reported by [`MultiRaft::peer_up`], so idle groups
    /// can quiesce. Call it before creating groups. Incompatible groups keep their own heartbeats.
    pub fn share_beats(&mut self, config: BeatConfig) {
        let coalescer = Coalescer {
            config,
            peers: Vec::new(),
            next_beat: Tick(0),
            beats_due: false,
            has_output: false,
            seq: 0,
            asked_peers: Vec::new(),
        };
        self.coalescer = Some(Box::new(coalescer));
    }

    /// Returns the number of quiesced `(followers, leaders)`. Scans all groups.
    #[must_use]
    pub fn quiet_groups(&self) -> (usize, usize) {
        let count = |is: fn(&RaftCore<S>) -> bool| {
            self.slots.iter().filter_map(|s| s.core.as_ref()).filter(|c| is(c)).count()
        };
        (count(RaftCore::hangs), count(RaftCore::sleeps))
    }

    /// Handles a reply to a per-group heartbeat: adds the group to the peer's set if it qualifies.
    pub(crate) fn on_heartbeat_reply(&mut self, group: GroupId, from: NodeId) {
        let Some(slot) = self.router.slot(group) else { return };
        let find_peer =
            |c: &mut Coalescer| c.find_peer(from, group).or_else(|| c.ensure_peer(from.into()));
        let Some(at) = self.coalescer.as_deref_mut().and_then(find_peer) else { return };
        self.on_contact(at);
        let Some(coalescer) = &mut self.coalescer else { return };
        let Slot { core: Some(core), role, .. } = &mut self.slots[slot as usize] else { return };
        let config = core.config();
        let fits = config.check_quorum
            && config.election_timeout_ticks >= coalescer.config.timeout_ticks()
            && coalescer.config.timeout_ticks() > 2 * coalescer.config.interval_ticks;
        let peer = &mut coalescer.peers[at];
        let wanted = peer.has_connected && !peer.leading.is_member(slot) && fits;
        if wanted && core.has_told_all(from) {
            peer.leading.add(slot, group, core.term());
            *role = SetRole::Leader { conf: core.conf_index().0 as u32, term: core.term() };
        }
        self.try_quiesce_leader(slot);
    }

    fn try_quiesce_leader(&mut self, slot: u32) {
        let now = self.now();
        let Some(coalescer) = &mut self.coalescer else { return };
        let Slot { group, core: Some(core), role, .. } = &mut self.slots[slot as usize] else {
            return;
        };
        if matches!(role, SetRole::Leader { .. })
            && !core.sleeps()
            && core.try_sleep(|node| coalescer.reach(slot, *group, node, now))
        {
            core.share_conf(&mut self.confs);
            let timeout = coalescer.config.timeout_ticks();
            for peer in coalescer.peers.iter_mut().filter(|p| p.id.holds(*group)) {
                peer.needs_probe |=
                    !peer.leading.is_alive(now, timeout) && core.conf().contains(peer.id.node());
            }
            self.cancel_timer(slot);
        }
    }

    /// Records contact with a peer. If it was down, schedules the wakeup of the leaders that
    /// quiesced without it.
    fn on_contact(&mut self, at: usize) {
        let now = self.now();
        let Some(coalescer) = &mut self.coalescer else { return };
        let was_alive = coalescer.is_alive(&coalescer.peers[at], now);
        coalescer.peers[at].leading.record_contact(now);
        if !was_alive {
            let id = coalescer.peers[at].id;
            let leading = &coalescer.peers[at].leading;
            let needs = |slot: &u32| {
                let Slot { group, core: Some(core), .. } = &self.slots[*slot as usize] else {
                    return false;
                };
                let is_shared = id.holds(*group) && core.conf().contains(id.node());
                core.sleeps() && !leading.is_member(*slot) && is_shared
            };
            let to_wake: Vec<u32> = (0..self.slots.len() as u32).filter(needs).collect();
            let ticks = coalescer.config.timeout_ticks().max(1) as usize;
            coalescer.peers[at].wake_rate = to_wake.len().div_ceil(ticks).max(WAKE_RATE_MIN);
            coalescer.peers[at].to_wake = to_wake;
            coalescer.peers[at].needs_probe = false;
        }
    }

    fn on_beat(&mut self, at: usize, beat: &Beat) {
        let now = self.now();
        let superseded =
            self.coalescer.as_ref().is_some_and(|c| c.peers[at].following.is_superseded(beat));
        if superseded {
            self.drop_follower_set(at);
        }
        let Some(coalescer) = &mut self.coalescer else { return };
        let outcome = coalescer.peers[at].following.beat(beat, now);
        coalescer.has_output |= coalescer.peers[at].following.has_reply();
        let new_from = match outcome {
            BeatOutcome::Stale => return,
            BeatOutcome::Unknown => return self.drop_follower_set(at),
            BeatOutcome::Accepted { new_from } => new_from,
        };
        for change in &beat.changes[new_from..] {
            match *change {
                CoverChange::Cover { group, term } => self.quiesce_follower(at, group, term),
                CoverChange::Uncover { group } => self.on_group_removed(at, group),
            }
        }
        let Some(coalescer) = &self.coalescer else { return };
        if coalescer.peers[at].following.is_abandoned() {
            self.drop_follower_set(at);
        }
    }

    fn quiesce_follower(&mut self, at: usize, group: GroupId, term: Term) {
        let slot = self.router.slot(group);
        let Some(coalescer) = &mut self.coalescer else { return };
        let Peer { id, following, .. } = &mut coalescer.peers[at];
        following.drop(group);
        let Some(slot) = slot.filter(|slot| !self.slots[*slot as usize].stopped) else {
            return following.leave(group);
        };
        let Slot { core: Some(core), role, .. } = &mut self.slots[slot as usize] else { return };
        if *role == SetRole::None && core.can_hang(id.node(), term) {
            self.busy.postpone_timeouts(core, self.now);
            core.handle_time(self.now);
            // Advancing the clock may have started an election.
            if core.can_hang(id.node(), term) {
                following.quiesced += 1;
                core.hang();
                core.shrink_to_fit();
                core.share_conf(&mut self.confs);
                *role = SetRole::Follower { peer: at as u32, term };
                self.cancel_timer(slot);
                return self.settle(slot);
            }
        }
        following.leave(group);
        self.touch_slot(slot, |_| ());
    }

    /// Handles the leader's removal of `group` from the set.
    fn on_group_removed(&mut self, at: usize, group: GroupId) {
        let slot = self.router.slot(group);
        let Some(coalescer) = &mut self.coalescer else { return };
        coalescer.peers[at].following.drop(group);
        let Some(slot) = slot else { return };
        let role = self.slots[slot as usize].role;
        if matches!(role, SetRole::Follower { peer, .. } if peer as usize == at) {
            self.unquiesce_follower(slot, (0, 1));
            // Unquiescing may have marked the group as left, but it is no longer in the set.
            if let Some(coalescer) = &mut self.coalescer {
                coalescer.peers[at].following.drop(group);
            }
        }
    }

    /// Unquiesces a follower, which restarts its election timer.
    fn unquiesce_follower(&mut self, slot: u32, rank: (u64, u64)) {
        let SetRole::Follower { peer, .. } = self.slots[slot as usize].role else { return };
        self.touch_slot(slot, |core| core.unhang(rank));
        // The touch may already have cleared the role, if the replica no longer follows.
        if self.slots[slot as usize].role != SetRole::None {
            self.slots[slot as usize].role = SetRole::None;
            if let Some(coalescer) = &mut self.coalescer {
                coalescer.peers[peer as usize].following.quiesced -= 1;
            }
        }
    }

    /// Unquiesces all followers of a peer and forgets its set, after a timeout or a set mismatch.
    fn drop_follower_set(&mut self, at: usize) {
        let hangs = |slot: &u32| match self.slots[*slot as usize].role {
            SetRole::Follower { peer, .. } => peer as usize == at,
            _ => false,
        };
        let slots: Vec<u32> = (0..self.slots.len() as u32).filter(hangs).collect();
        let Some(lost) = self.coalescer.as_ref().map(|c| c.peers[at].id.node()) else { return };
        for slot in slots {
            let rank = self.election_rank(slot, lost);
            self.unquiesce_follower(slot, rank);
        }
        if let Some(coalescer) = &mut self.coalescer {
            coalescer.peers[at].following.forget();
        }
    }

    /// Returns this node's rank among the voters other than `lost`, and their number. They all
    /// unquiesce at once, and a different order per group spreads the new leaders over the nodes.
    fn election_rank(&self, slot: u32, lost: NodeId) -> (u64, u64) {
        let Slot { group, core: Some(core), .. } = &self.slots[slot as usize] else {
            return (0, 1);
        };
        let key =
            |node: NodeId| (group.0 ^ node.0.rotate_left(40)).wrapping_mul(RANK_MULTIPLIER) >> 16;
        let own = key(self.node);
        let others = core.conf().voters.iter().filter(|v| **v != lost);
        let earlier = others.clone().filter(|v| key(**v) < own).count() as u64;
        (earlier, others.count() as u64)
    }

    fn on_beat_reply(&mut self, at: usize, reply: &BeatReply) {
        let now = self.now();
        self.on_contact(at);
        let Some(coalescer) = &mut self.coalescer else { return };
        let router = &self.router;
        match coalescer.peers[at].leading.on_reply(reply, now, |group| router.slot(group)) {
            ReplyOutcome::Stale => {}
            ReplyOutcome::Broken => {
                self.reset_leader_set(at);
                self.on_contact(at);
            }
            ReplyOutcome::Accepted { agreed, left } => {
                self.confirm_reads(at);
                for group in left {
                    if let Some(slot) = self.router.slot(group) {
                        self.wake_leader(slot);
                    }
                }
                for group in agreed {
                    if let Some(slot) = self.router.slot(group) {
                        self.try_quiesce_leader(slot);
                    }
                }
            }
        }
    }

    /// Resets the set of a peer that is down or has lost it. Its leaders unquiesce, and quiesce
    /// again if they have a quorum without the peer.
    fn reset_leader_set(&mut self, at: usize) {
        let Some(coalescer) = &mut self.coalescer else { return };
        coalescer.peers[at].to_wake.clear();
        let slots = coalescer.peers[at].leading.members();
        // Unquiesce before the reset: a leader needs the peer's last contact to stay in office.
        for slot in &slots {
            self.touch_slot(*slot, RaftCore::handle_rounds_lost);
        }
        if let Some(coalescer) = &mut self.coalescer {
            coalescer.peers[at].leading.reset();
        }
        slots.into_iter().for_each(|slot| self.try_quiesce_leader(slot));
    }

    /// Unquiesces a leader and makes it send heartbeats immediately.
    fn wake_leader(&mut self, slot: u32) {
        self.touch_or_nudge(slot, true, RaftCore::handle_rounds_lost);
    }

    /// Takes a group out of the heartbeat sets if it is stopped or no longer has its role.
    pub(crate) fn check_set_role(&mut self, slot: u32) {
        let Some(coalescer) = &mut self.coalescer else { return };
        let Slot { group, core: Some(core), stopped, role, .. } = &mut self.slots[slot as usize]
        else {
            return;
        };
        if !*stopped && role.fits(core) {
            return;
        }
        match std::mem::take(role) {
            SetRole::None => {}
            SetRole::Leader { .. } => {
                coalescer.peers.iter_mut().for_each(|p| p.leading.remove(slot, *group));
            }
            SetRole::Follower { peer, .. } => {
                let following = &mut coalescer.peers[peer as usize].following;
                following.quiesced -= 1;
                following.leave(*group);
                core.unhang((0, 1));
            }
        }
    }

    /// Schedules due heartbeats, times out peers and wakes leaders for peers that have returned.
    pub(crate) fn advance_coalescer(&mut self) {
        let now = self.now();
        let Some(coalescer) = &mut self.coalescer else { return };
        let config = coalescer.config;
        if coalescer.beats_wanted() && now >= coalescer.next_beat {
            (coalescer.beats_due, coalescer.has_output) = (true, true);
            coalescer.next_beat = Tick(now.0 + config.interval_ticks);
        }
        let is_due = |deadline: Option<Tick>| deadline.is_some_and(|at| at <= now);
        for at in 0..coalescer.peers.len() {
            let Some(peer) = self.coalescer.as_mut().map(|c| &mut c.peers[at]) else { return };
            let lost = is_due(peer.leading.deadline(config.timeout_ticks()));
            let leader_lost = is_due(peer.following.deadline(config.timeout_ticks()));
            let kept = peer.to_wake.len().saturating_sub(peer.wake_rate);
            let to_wake = peer.to_wake.split_off(kept);
            if lost || peer.leading.is_overfull() {
                self.reset_leader_set(at);
            }
            if leader_lost {
                self.drop_follower_set(at);
            }
            to_wake.into_iter().for_each(|slot| self.wake_leader(slot));
        }
    }
}
