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

mod connections;
mod follower;
mod leader;
mod peer;
#[cfg(test)]
mod tests;

use raft_core::{
    Beat, BeatReply, ConfState, CoverChange, GroupId, NodeId, NodeMessage, RaftCore, Reach, Role,
    Seen, Storage, Term, Tick,
};

use crate::multi::{MultiRaft, Slot};
use crate::ready::MultiReady;
use follower::Meaning;
use leader::Answer;
use peer::Peer;

/// The maximum number of peer shards.
const PEERS_MAX: usize = 1024;
/// The multiplier that hashes a group and a node into an election rank.
const TURN_SPREAD: u64 = 0xD6E8_FEB8_6659_FD93;
/// Every tick may start at least `elections_max` divided by this many elections.
const ELECTIONS_SHARE: u64 = 32;
/// The minimum number of leaders unquiesced per tick for a peer that has returned.
const RETURNS_MIN: usize = 64;

/// A group's role in the heartbeat sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cover {
    /// Not in any set.
    #[default]
    None,
    /// A leader in the set of at least one peer. `conf` is the low half of the configuration's
    /// index, which is enough to detect a change.
    Leads { conf: u32, term: Term },
    /// A quiesced follower in the set of the peer with this index.
    Hangs { peer: u32, term: Term },
}

impl Cover {
    /// Whether a running replica still has this role. A term has one leader, so a follower that
    /// knows a leader in the same term still follows the same peer.
    #[inline(always)]
    pub(crate) fn fits<S: Storage>(self, core: &RaftCore<S>) -> bool {
        match self {
            Self::None => true,
            Self::Leads { conf, term } => {
                core.role() == Role::Leader
                    && core.term() == term
                    && core.conf_index().0 as u32 == conf
            }
            Self::Hangs { term, .. } => core.leader().is_some_and(|node| core.follows(node, term)),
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
    /// A few start on every tick regardless, so that groups unable to elect a leader do not block
    /// the others.
    pub elections_max: u64,
}

/// A shard's state for coalesced heartbeats.
#[derive(Debug)]
pub(crate) struct Covers {
    config: BeatConfig,
    peers: Vec<Peer>,
    next_beat: Tick,
    beats_due: bool,
}

impl Covers {
    fn is_alive(&self, peer: &Peer, now: Tick) -> bool {
        peer.leading.is_alive(now, self.config.patience_ticks)
    }

    fn seen(&self, slot: u32, node: NodeId) -> Option<Seen> {
        self.peers.iter().filter(|p| p.id.node() == node).find_map(|p| p.leading.seen(slot))
    }

    fn reach(&self, slot: u32, group: GroupId, node: NodeId, now: Tick) -> Reach {
        let Some(peer) = self.place(node, group).map(|p| &self.peers[p]) else {
            // The node has made no contact yet. When it does, its quiesced leaders are woken. That
            // cannot happen if the peer table is full.
            return if self.peers.len() < PEERS_MAX { Reach::Away } else { Reach::Awake };
        };
        // A connected but silent peer can be probed only if it supports coalesced heartbeats.
        // Otherwise it needs per-group heartbeats.
        let can_sleep_without = peer.speaks || !peer.up;
        if !self.is_alive(peer, now) && can_sleep_without {
            Reach::Away
        } else if peer.leading.seen(slot).is_some() {
            Reach::Hangs
        } else {
            Reach::Awake
        }
    }

    /// Whether this node and the connected nodes form a quorum.
    pub(crate) fn is_quorum_up(&self, own: NodeId, group: GroupId, conf: &ConfState) -> bool {
        let is_up = |node: &&NodeId| {
            **node == own || self.place(**node, group).is_some_and(|at| self.peers[at].up)
        };
        [&conf.voters, &conf.voters_outgoing].into_iter().all(|voters| {
            voters.is_empty() || 2 * voters.iter().filter(is_up).count() > voters.len()
        })
    }

    fn beats_wanted(&self) -> bool {
        self.peers.iter().any(Peer::wants_beats)
    }

    /// How many elections may start in this tick, given the number in flight.
    pub(crate) fn elections(&self, under_way: u64) -> u64 {
        let max = self.config.elections_max;
        max.saturating_sub(under_way).max(max / ELECTIONS_SHARE).max(1)
    }

    pub(crate) fn next_deadline(&self, now: Tick) -> Option<Tick> {
        let patience = self.config.patience_ticks;
        // `next_beat` is in the past after a period without heartbeats. Use the next tick then.
        let beat = self.beats_wanted().then(|| self.next_beat.max(Tick(now.0 + 1)));
        let peers = self.peers.iter().flat_map(|p| {
            let returns = (!p.returns.is_empty()).then(|| Tick(now.0 + 1));
            [p.leading.deadline(patience), p.following.deadline(patience), returns]
        });
        peers.chain([beat]).flatten().min()
    }

    pub(crate) fn has_output(&self) -> bool {
        self.beats_due || self.peers.iter().any(|p| p.following.has_answer())
    }

    /// Moves the pending heartbeats and replies to `out`.
    pub(crate) fn take_output(&mut self, now: Tick, out: &mut MultiReady) {
        let beats = std::mem::take(&mut self.beats_due);
        for peer in &mut self.peers {
            if let Some(reply) = peer.following.answer(self.config.incarnation) {
                out.push_beat(peer.id, NodeMessage::BeatReply(reply));
            }
            if beats && peer.wants_beats() {
                out.push_beat(peer.id, NodeMessage::Beat(peer.leading.beat(now)));
            }
        }
    }
}

/// Prepares a member of a heartbeat set for an input: updates a follower's last leader contact, or
/// unquiesces a leader.
pub(crate) fn before<S: Storage>(
    covers: Option<&Covers>,
    core: &mut RaftCore<S>,
    (slot, cover): (u32, Cover),
    now: Tick,
    nudge: bool,
) {
    let Some(covers) = covers else { return };
    match cover {
        Cover::None => {}
        Cover::Hangs { peer, .. } => {
            core.handle_heard(covers.peers[peer as usize].following.heard())
        }
        Cover::Leads { .. } if core.sleeps() => {
            core.handle_time(now);
            core.wake(nudge, |node| covers.seen(slot, node));
        }
        Cover::Leads { .. } => {}
    }
}

impl<S: Storage> MultiRaft<S> {
    /// Enables coalesced heartbeats with nodes reported by [`MultiRaft::peer_up`], so idle groups
    /// can quiesce. Call it before creating groups. Incompatible groups keep their own heartbeats.
    pub fn share_beats(&mut self, config: BeatConfig) {
        let covers = Covers { config, peers: Vec::new(), next_beat: Tick(0), beats_due: false };
        self.covers = Some(Box::new(covers));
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
    pub(crate) fn heartbeat_answered(&mut self, group: GroupId, from: NodeId) {
        let Some(slot) = self.router.slot(group) else { return };
        let place = |c: &mut Covers| c.place(from, group).or_else(|| c.place_or_new(from.into()));
        let Some(at) = self.covers.as_deref_mut().and_then(place) else { return };
        self.heard(at);
        let Some(covers) = &mut self.covers else { return };
        let Slot { core: Some(core), cover, .. } = &mut self.slots[slot as usize] else { return };
        let config = core.config();
        let fits = config.check_quorum
            && config.election_timeout_ticks >= covers.config.patience_ticks
            && covers.config.patience_ticks > 2 * covers.config.interval_ticks;
        let peer = &mut covers.peers[at];
        let wanted = peer.speaks && !peer.leading.is_member(slot) && fits;
        if wanted && core.has_told_all(from) {
            peer.leading.cover(slot, group, core.term());
            *cover = Cover::Leads { conf: core.conf_index().0 as u32, term: core.term() };
        }
        self.try_sleep(slot);
    }

    fn try_sleep(&mut self, slot: u32) {
        let now = self.now();
        let Some(covers) = &mut self.covers else { return };
        let Slot { group, core: Some(core), cover, .. } = &mut self.slots[slot as usize] else {
            return;
        };
        if matches!(cover, Cover::Leads { .. })
            && !core.sleeps()
            && core.try_sleep(|node| covers.reach(slot, *group, node, now))
        {
            core.share_conf(&mut self.confs);
            let patience = covers.config.patience_ticks;
            for peer in covers.peers.iter_mut().filter(|p| p.id.holds(*group)) {
                peer.missed |=
                    !peer.leading.is_alive(now, patience) && core.conf().contains(peer.id.node());
            }
            self.cancel_timer(slot);
        }
    }

    /// Records contact with a peer. If it was down, schedules the wakeup of the leaders that
    /// quiesced without it.
    fn heard(&mut self, at: usize) {
        let now = self.now();
        let Some(covers) = &mut self.covers else { return };
        let was_alive = covers.is_alive(&covers.peers[at], now);
        covers.peers[at].leading.hear(now);
        if !was_alive {
            let id = covers.peers[at].id;
            let leading = &covers.peers[at].leading;
            let needs = |slot: &u32| {
                let Slot { group, core: Some(core), .. } = &self.slots[*slot as usize] else {
                    return false;
                };
                let is_shared = id.holds(*group) && core.conf().contains(id.node());
                core.sleeps() && !leading.is_member(*slot) && is_shared
            };
            let returns: Vec<u32> = (0..self.slots.len() as u32).filter(needs).collect();
            let ticks = covers.config.patience_ticks.max(1) as usize;
            covers.peers[at].returns_at_once = returns.len().div_ceil(ticks).max(RETURNS_MIN);
            covers.peers[at].returns = returns;
            covers.peers[at].missed = false;
        }
    }

    fn on_beat(&mut self, at: usize, beat: &Beat) {
        let now = self.now();
        let superseded =
            self.covers.as_ref().is_some_and(|c| c.peers[at].following.is_superseded(beat));
        if superseded {
            self.let_go(at);
        }
        let Some(covers) = &mut self.covers else { return };
        let new_from = match covers.peers[at].following.beat(beat, now) {
            Meaning::Stale => return,
            Meaning::Unknown => return self.let_go(at),
            Meaning::Heard { new_from } => new_from,
        };
        for change in &beat.changes[new_from..] {
            match *change {
                CoverChange::Cover { group, term } => self.hang(at, group, term),
                CoverChange::Uncover { group } => self.uncovered(at, group),
            }
        }
        let Some(covers) = &self.covers else { return };
        if covers.peers[at].following.is_abandoned() {
            self.let_go(at);
        }
    }

    fn hang(&mut self, at: usize, group: GroupId, term: Term) {
        let slot = self.router.slot(group);
        let Some(covers) = &mut self.covers else { return };
        let Peer { id, following, .. } = &mut covers.peers[at];
        following.drop(group);
        let Some(slot) = slot.filter(|slot| !self.slots[*slot as usize].stopped) else {
            return following.leave(group);
        };
        let Slot { core: Some(core), cover, .. } = &mut self.slots[slot as usize] else { return };
        if *cover == Cover::None && core.can_hang(id.node(), term) {
            self.busy.excuse(core, self.now);
            core.handle_time(self.now);
            // Advancing the clock may have started an election.
            if core.can_hang(id.node(), term) {
                following.hanging += 1;
                core.hang();
                core.shrink_to_fit();
                core.share_conf(&mut self.confs);
                *cover = Cover::Hangs { peer: at as u32, term };
                self.cancel_timer(slot);
                return self.settle(slot);
            }
        }
        following.leave(group);
        self.touch_slot(slot, |_| ());
    }

    /// Handles the leader's removal of `group` from the set.
    fn uncovered(&mut self, at: usize, group: GroupId) {
        let slot = self.router.slot(group);
        let Some(covers) = &mut self.covers else { return };
        covers.peers[at].following.drop(group);
        let Some(slot) = slot else { return };
        let cover = self.slots[slot as usize].cover;
        if matches!(cover, Cover::Hangs { peer, .. } if peer as usize == at) {
            self.unhang(slot, (0, 1));
            // Unquiescing may have marked the group as left, but it is no longer in the set.
            if let Some(covers) = &mut self.covers {
                covers.peers[at].following.drop(group);
            }
        }
    }

    /// Unquiesces a follower, which restarts its election timer.
    fn unhang(&mut self, slot: u32, turn: (u64, u64)) {
        let Cover::Hangs { peer, .. } = self.slots[slot as usize].cover else { return };
        self.touch_slot(slot, |core| core.unhang(turn));
        // The touch may already have cleared the role, if the replica no longer follows.
        if self.slots[slot as usize].cover != Cover::None {
            self.slots[slot as usize].cover = Cover::None;
            if let Some(covers) = &mut self.covers {
                covers.peers[peer as usize].following.hanging -= 1;
            }
        }
    }

    /// Unquiesces all followers of a peer and forgets its set, after a timeout or a set mismatch.
    fn let_go(&mut self, at: usize) {
        let hangs = |slot: &u32| match self.slots[*slot as usize].cover {
            Cover::Hangs { peer, .. } => peer as usize == at,
            _ => false,
        };
        let slots: Vec<u32> = (0..self.slots.len() as u32).filter(hangs).collect();
        let Some(lost) = self.covers.as_ref().map(|c| c.peers[at].id.node()) else { return };
        for slot in slots {
            let turn = self.turn(slot, lost);
            self.unhang(slot, turn);
        }
        if let Some(covers) = &mut self.covers {
            covers.peers[at].following.forget();
        }
    }

    /// Returns this node's rank among the voters other than `lost`, and their number. They all
    /// unquiesce at once, and a different order per group spreads the new leaders over the nodes.
    fn turn(&self, slot: u32, lost: NodeId) -> (u64, u64) {
        let Slot { group, core: Some(core), .. } = &self.slots[slot as usize] else {
            return (0, 1);
        };
        let key = |node: NodeId| (group.0 ^ node.0.rotate_left(40)).wrapping_mul(TURN_SPREAD) >> 16;
        let own = key(self.node);
        let others = core.conf().voters.iter().filter(|v| **v != lost);
        let earlier = others.clone().filter(|v| key(**v) < own).count() as u64;
        (earlier, others.count() as u64)
    }

    fn on_beat_reply(&mut self, at: usize, reply: &BeatReply) {
        let now = self.now();
        self.heard(at);
        let Some(covers) = &mut self.covers else { return };
        let router = &self.router;
        match covers.peers[at].leading.answer(reply, now, |group| router.slot(group)) {
            Answer::Stale => {}
            Answer::Broken => {
                self.lose(at);
                self.heard(at);
            }
            Answer::Heard { agreed, left } => {
                for group in left {
                    if let Some(slot) = self.router.slot(group) {
                        self.wake(slot);
                    }
                }
                for group in agreed {
                    if let Some(slot) = self.router.slot(group) {
                        self.try_sleep(slot);
                    }
                }
            }
        }
    }

    /// Resets the set of a peer that is down or has lost it. Its leaders unquiesce, and quiesce
    /// again if they have a quorum without the peer.
    fn lose(&mut self, at: usize) {
        let Some(covers) = &mut self.covers else { return };
        covers.peers[at].returns.clear();
        let slots = covers.peers[at].leading.members();
        // Unquiesce before the reset: a leader needs the peer's last contact to stay in office.
        for slot in &slots {
            self.touch_slot(*slot, |_| ());
        }
        if let Some(covers) = &mut self.covers {
            covers.peers[at].leading.reset();
        }
        slots.into_iter().for_each(|slot| self.try_sleep(slot));
    }

    /// Unquiesces a leader and makes it send heartbeats immediately.
    fn wake(&mut self, slot: u32) {
        self.touch_or_nudge(slot, true, |_| ());
    }

    /// Takes a group out of the heartbeat sets if it is stopped or no longer has its role.
    pub(crate) fn check_cover(&mut self, slot: u32) {
        let Some(covers) = &mut self.covers else { return };
        let Slot { group, core: Some(core), stopped, cover, .. } = &mut self.slots[slot as usize]
        else {
            return;
        };
        if !*stopped && cover.fits(core) {
            return;
        }
        match std::mem::take(cover) {
            Cover::None => {}
            Cover::Leads { .. } => {
                covers.peers.iter_mut().for_each(|p| p.leading.uncover(slot, *group));
            }
            Cover::Hangs { peer, .. } => {
                let following = &mut covers.peers[peer as usize].following;
                following.hanging -= 1;
                following.leave(*group);
                core.unhang((0, 1));
            }
        }
    }

    /// Schedules due heartbeats, times out peers and wakes leaders for peers that have returned.
    pub(crate) fn advance_covers(&mut self) {
        let now = self.now();
        let Some(covers) = &mut self.covers else { return };
        let config = covers.config;
        if covers.beats_wanted() && now >= covers.next_beat {
            covers.beats_due = true;
            covers.next_beat = Tick(now.0 + config.interval_ticks);
        }
        let is_due = |deadline: Option<Tick>| deadline.is_some_and(|at| at <= now);
        for at in 0..covers.peers.len() {
            let Some(peer) = self.covers.as_mut().map(|c| &mut c.peers[at]) else { return };
            let lost = is_due(peer.leading.deadline(config.patience_ticks));
            let deaf = is_due(peer.following.deadline(config.patience_ticks));
            let kept = peer.returns.len().saturating_sub(peer.returns_at_once);
            let returns = peer.returns.split_off(kept);
            if lost || peer.leading.is_overfull() {
                self.lose(at);
            }
            if deaf {
                self.let_go(at);
            }
            returns.into_iter().for_each(|slot| self.wake(slot));
        }
    }
}
