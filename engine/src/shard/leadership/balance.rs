//! Leader placement. A leader belongs on a voter with the lowest [penalty](net::health), so a shard
//! transfers all the groups that have such a voter. One that is draining or has a full disk
//! transfers all its groups.
//!
//! Among equal penalties, it transfers a few groups at a time to a peer whose leader count is lower
//! by at least 2 and by at least 1/64. The larger the difference, the sooner the next batch.
//!
//! The counts are those that peers report. Peers that connected recently, lag or are draining
//! receive no groups. The thresholds prevent oscillation and elections of little benefit.
//!
//! Shards are compared, not nodes, so a node with more shards leads more groups.

use std::collections::BTreeMap;

use multi_raft::PeerShard;
use net::health::{Monitor, Penalty};
use raft_core::{GroupId, NodeId, RaftCore, Storage, Tick};

use super::Leadership;
use crate::plant::Plant;
use crate::shard::health::monitor::penalty_of;
use crate::shard::membership::control::ControlMessage;
use crate::shard::replication::persist::Persistence;
use crate::shard::{Context, Shard};

/// Maximum lag of a transfer target, in entries. It catches up before it takes over.
const LAG_MAX: u64 = 256;
/// Transfers per round when balancing (or 1/128 of the groups led, if more) and when draining.
const TRANSFERS_MAX: u64 = 16;
const DRAIN_TRANSFERS_MAX: u64 = 512;
/// Ticks between rounds while draining and between load reports, and the minimum when balancing.
const SHORT_TICKS: u64 = 5;
/// The pauses after aborted transfers, in intervals. From the second on, they are too long to look
/// like a leader that insists, which even a replica with a failing state machine obeys.
const BACKOFF_INTERVALS: [u64; 4] = [1, 8, 16, 32];

/// The load reported by a shard of a peer.
#[derive(Clone, Copy, Debug)]
struct Load {
    /// Its reported leader count plus `unreported`.
    led: u64,
    /// The transfers to it that have begun since its last report, and were not aborted.
    unreported: u64,
    backoff: Backoff,
    draining: bool,
    /// When the peer became available.
    since: Tick,
}

/// The pause in the transfers to a peer after some were aborted. Each attempt holds up writes.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    aborted_at: Tick,
    until: Tick,
    /// The index of the next pause in [`BACKOFF_INTERVALS`].
    step: usize,
}

/// The state of the leader balancer.
#[derive(Debug)]
pub(crate) struct Balance {
    peers: BTreeMap<PeerShard, Load>,
    now: Tick,
    /// The time of the next round.
    next: Tick,
    /// The leader count and draining flag last sent to peers.
    reported: (u64, bool),
    reported_at: Tick,
    interval: u64,
}

/// Returns the smallest imbalance worth correcting for a shard that leads `led` groups.
fn uneven_from(led: u64) -> u64 {
    (led / 64).max(2)
}

/// Returns the most balancing transfers in flight for a shard that leads `led` groups.
fn batch_max(led: u64) -> u64 {
    TRANSFERS_MAX.max(led / 128)
}

impl Balance {
    /// Creates a balancer that runs at least every `interval` ticks.
    pub(crate) fn new(interval: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            now: Tick(0),
            next: Tick(interval),
            reported: (0, false),
            reported_at: Tick(0),
            interval: interval.max(1),
        }
    }

    pub(in crate::shard) fn heard(&mut self, from: impl Into<PeerShard>, led: u64, draining: bool) {
        let from = from.into();
        // A peer that stops draining counts as newly connected.
        let known = self.peers.get(&from).filter(|load| draining || !load.draining);
        let since = known.map_or(self.now, |load| load.since);
        // A peer that has gained leaders accepts them again.
        let unchanged = known.filter(|load| led <= load.led - load.unreported);
        let backoff = unchanged.map(|load| load.backoff).unwrap_or_default();
        self.peers.insert(from, Load { led, unreported: 0, backoff, draining, since });
    }

    /// Estimates a peer's load until its next report.
    fn note_transfers(&mut self, to: PeerShard, count: u64) {
        if let Some(load) = self.peers.get_mut(&to) {
            load.led += count;
            load.unreported += count;
        }
    }

    /// Corrects that estimate, which no report would, and pauses the transfers to the peer.
    pub(in crate::shard) fn note_aborted(&mut self, to: NodeId, group: GroupId) {
        if let Some((peer, mut load)) = self.load_of(to, group) {
            let count = load.unreported.min(1);
            load.led -= count;
            load.unreported -= count;
            let backoff = &mut load.backoff;
            backoff.aborted_at = self.now;
            if backoff.until <= self.now {
                backoff.until = Tick(self.now.0 + self.interval * BACKOFF_INTERVALS[backoff.step]);
                backoff.step = (backoff.step + 1).min(BACKOFF_INTERVALS.len() - 1);
            }
            self.peers.insert(peer, load);
        }
    }

    /// Orders the targets of a drain: by load, but last those whose transfers have just failed.
    fn drain_rank(&self, load: &Load) -> (Option<Tick>, u64) {
        ((self.now < load.backoff.until).then_some(load.backoff.aborted_at), load.led)
    }

    /// Whether the node's last report said that it is draining.
    pub(in crate::shard) fn is_draining(&self, node: NodeId) -> bool {
        self.peers.iter().any(|(peer, load)| peer.node() == node && load.draining)
    }

    /// Returns the connected shard of `node` that holds `group`, with its load.
    fn load_of(&self, node: NodeId, group: GroupId) -> Option<(PeerShard, Load)> {
        let from_node = self.peers.range(PeerShard::from(node)..);
        let mut of_node = from_node.take_while(|(peer, _)| peer.node() == node);
        of_node.find(|(peer, _)| peer.holds(group)).map(|(peer, load)| (*peer, *load))
    }

    /// The peers whose last report said that they are draining.
    pub(in crate::shard) fn draining_peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let draining = self.peers.iter().filter(|(_, load)| load.draining);
        let mut previous = None;
        draining.map(|(peer, _)| peer.node()).filter(move |n| previous.replace(*n) != Some(*n))
    }

    /// Forgets the load of a disconnected peer.
    pub(crate) fn lost(&mut self, peer: impl Into<PeerShard>) {
        self.peers.remove(&peer.into());
    }

    /// Whether a peer has been available long enough to receive groups.
    fn is_settled(&self, load: &Load) -> bool {
        self.now.0 >= load.since.0 + 4 * self.interval && self.now >= load.backoff.until
    }

    /// Returns the one of `targets` that should receive groups, and how many.
    fn least_loaded(&self, led: u64, targets: &[PeerShard]) -> Option<(PeerShard, u64)> {
        let takers = self.peers.iter().filter(|(peer, _)| targets.contains(peer));
        let (node, load) = takers.min_by_key(|(node, load)| (load.led, **node))?;
        let more = led.checked_sub(load.led).filter(|more| *more >= uneven_from(led))?;
        Some((*node, more / 2))
    }

    fn settled_peers(&self) -> impl Iterator<Item = PeerShard> {
        let settled = self.peers.iter().filter(|(_, load)| !load.draining && self.is_settled(load));
        settled.map(|(peer, _)| *peer)
    }

    /// Returns the ticks between batches at which `count` groups move in one interval.
    fn pause(&self, led: u64, count: u64) -> u64 {
        (self.interval * batch_max(led) / count).max(SHORT_TICKS).min(self.interval)
    }

    /// Returns the time of the next load report or round, if one is needed.
    fn next_check(&self, led: u64, draining: bool) -> Option<Tick> {
        let untold = (led, draining) != self.reported;
        let uneven = self.peers.values().any(|l| !l.draining && led >= l.led + uneven_from(led));
        let telling = untold.then_some(Tick(self.reported_at.0 + SHORT_TICKS));
        let giving = (draining && led > 0 || uneven).then_some(self.next);
        telling.into_iter().chain(giving).min()
    }
}

impl Leadership {
    /// Whether this shard leads groups although it has a penalty.
    fn has_misplaced_leaders(&self, ctx: &Context<impl Storage>, monitor: &Monitor) -> bool {
        monitor.penalty() != Penalty::default()
            && ctx.led > 0
            && self.preferences.allows_balancing()
    }

    /// Whether `node` may receive `group`, whatever its load.
    pub(super) fn accepts(&self, monitor: &Monitor, node: NodeId, group: GroupId) -> bool {
        let target = self.balance.load_of(node, group);
        target.is_some_and(|(peer, load)| {
            self.balance.is_settled(&load) && is_no_worse(monitor, peer)
        })
    }

    /// The peers that may receive groups to even out the load.
    pub(super) fn balancing_targets(&self, monitor: &Monitor) -> Vec<PeerShard> {
        let peers = self.balance.settled_peers().filter(|_| self.preferences.allows_balancing());
        peers.filter(|peer| is_no_worse(monitor, *peer)).collect()
    }

    /// Whether a group that this shard leads may go to `peer` to even out the load.
    pub(super) fn can_move(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        peer: PeerShard,
    ) -> bool {
        peer.holds(group)
            && !ctx.is_transferring(group)
            && !ctx.is_sending_snapshot(group)
            && self.preferences.of(group).is_none()
            && self.successors(ctx, group).any(|id| id == peer.node())
    }

    /// Transfers the leadership of up to `count` groups to `peer`. Earlier transfers that have not
    /// ended count toward the batch, so a slow peer sets the pace. Returns the size of the batch.
    fn transfer_to(
        &mut self,
        ctx: &mut Context<impl Storage>,
        monitor: &Monitor,
        peer: PeerShard,
        count: u64,
    ) -> u64 {
        let node = peer.node();
        let mut led: Vec<GroupId> =
            ctx.replicas.iter().filter(|r| r.leading).map(|r| r.id).collect();
        led.sort_by_key(|group| self.may_be_hot(monitor, *group, peer));
        let (mut transferred, mut pending, mut excess) = (0, 0, self.rate_excess(monitor, peer));
        for group in led.into_iter().filter(|group| peer.holds(*group)) {
            if transferred == count || transferred + pending == batch_max(ctx.led) {
                break;
            }
            if ctx.is_transferring(group) {
                pending += 1;
            } else if self.hot_rate(group) <= excess && self.can_move(ctx, group, peer) {
                excess = excess.saturating_sub(2 * self.hot_rate(group));
                transferred += u64::from(ctx.raft.transfer_leader(group, node).is_ok());
            }
        }
        if transferred > 0 {
            tracing::debug!(%node, transferred, "transferring leaders to balance the load");
        }
        self.balance.note_transfers(peer, transferred);
        transferred + pending
    }

    /// Transfers each group to the eligible voter with the lowest penalty, and then load. With a
    /// `limit`, that penalty must be lower. Returns the number of transfers.
    fn transfer_all(
        &mut self,
        ctx: &mut Context<impl Storage>,
        monitor: &Monitor,
        persistence: &Persistence,
        limit: Option<Penalty>,
    ) -> u64 {
        let led: Vec<GroupId> = ctx.replicas.iter().filter(|r| r.leading).map(|r| r.id).collect();
        let is_stalled = monitor.impairment() == Some(net::Impairment::StalledDisk);
        let has_working_wal = !is_stalled && !persistence.is_full(ctx.now);
        let can_vote = self.is_draining || has_working_wal;
        let mut transferred = 0;
        for group in led {
            if transferred == DRAIN_TRANSFERS_MAX {
                break;
            }
            if ctx.is_transferring(group) || !can_vote && !self.can_elect_alone(ctx, group) {
                continue;
            }
            let loads =
                self.successors(ctx, group).filter_map(|id| self.balance.load_of(id, group));
            let targets = loads.filter(|(peer, load)| {
                limit.is_none_or(|it| {
                    penalty_of(monitor, *peer) < it && ctx.now >= load.backoff.until
                })
            });
            let rank = |(peer, load): &(PeerShard, Load)| {
                let (failed_at, led) = self.balance.drain_rank(load);
                (failed_at, penalty_of(monitor, *peer), led)
            };
            let Some((peer, _)) = targets.min_by_key(rank) else { continue };
            if ctx.raft.transfer_leader(group, peer.node()).is_ok() {
                transferred += 1;
                self.balance.note_transfers(peer, 1);
            }
        }
        transferred
    }

    /// Returns the eligible transfer targets of a group that this node leads.
    pub(in crate::shard) fn successors(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> impl Iterator<Item = NodeId> {
        let core = ctx.raft.replica(group).filter(|core| core.status().established);
        let last = core.map_or(0, |core| core.status().last.index.0);
        let peers = core.into_iter().flat_map(RaftCore::peers);
        let fit = peers.filter(move |p| p.voter && p.active && p.matched.0 + LAG_MAX >= last);
        let ids = fit.map(|p| p.id).filter(|id| ctx.view.is_connected(*id));
        ids.filter(move |id| {
            self.balance.load_of(*id, group).is_some_and(|(_, load)| !load.draining)
        })
    }

    /// Whether the peers can elect a leader without this node, which cannot persist a vote on a
    /// full disk. If not, it stays leader and can still serve reads.
    fn can_elect_alone(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        self.successors(ctx, group).count() > ctx.voters(group).len() / 2
    }
}

impl<S: Storage> Shard<S> {
    /// Returns the balancer's next deadline.
    pub(in crate::shard) fn next_balance(&self) -> Option<Tick> {
        let next = self.leadership.balance.next_check(self.ctx.led, self.avoids_leading());
        next.into_iter()
            .chain(
                self.leadership
                    .has_misplaced_leaders(&self.ctx, &self.monitor)
                    .then_some(self.leadership.balance.next),
            )
            .min()
    }

    /// Whether this shard is draining, its disk is full, or its state machine threads are blocked.
    pub(in crate::shard) fn avoids_leading(&self) -> bool {
        self.leadership.is_draining
            || self.persistence.is_full(self.ctx.now)
            || self.disk.lacks_space()
            || self.disk.is_exhausted()
    }

    /// Reports this shard's load to peers, and transfers groups if it leads too many.
    pub(in crate::shard) fn balance_leaders(&mut self) {
        let now = self.ctx.now;
        self.leadership.balance.now = now;
        let state = (self.ctx.led, self.avoids_leading());
        if state != self.leadership.balance.reported
            && now.0 >= self.leadership.balance.reported_at.0 + SHORT_TICKS
        {
            (self.leadership.balance.reported, self.leadership.balance.reported_at) = (state, now);
            let (led, draining) = state;
            for node in self.ctx.view.nodes().iter().map(|n| n.id).filter(|id| *id != self.ctx.node)
            {
                self.membership.send(node, ControlMessage::Load { led, draining });
            }
        }
        self.leadership.transfer_to_preferred(&mut self.ctx, &self.monitor);
        if now < self.leadership.balance.next {
            return;
        }
        let pause = if state.1 { SHORT_TICKS } else { self.leadership.balance.interval };
        self.leadership.balance.next = Tick(now.0 + pause);
        if state.1 {
            self.leadership.transfer_all(&mut self.ctx, &self.monitor, &self.persistence, None);
            return;
        }
        if self.leadership.has_misplaced_leaders(&self.ctx, &self.monitor)
            && self.leadership.transfer_all(
                &mut self.ctx,
                &self.monitor,
                &self.persistence,
                Some(self.monitor.penalty()),
            ) > 0
        {
            self.leadership.balance.next = Tick(now.0 + SHORT_TICKS);
            return;
        }
        // The least loaded peer may have a replica of none of these groups.
        let mut targets = self.leadership.balancing_targets(&self.monitor);
        while let Some((peer, count)) = self.leadership.balance.least_loaded(state.0, &targets) {
            if self.leadership.transfer_to(&mut self.ctx, &self.monitor, peer, count) > 0 {
                self.leadership.balance.next =
                    Tick(now.0 + self.leadership.balance.pause(state.0, count));
                break;
            }
            targets.retain(|target| *target != peer);
        }
    }

    /// Whether any group that this shard leads has an eligible transfer target.
    pub(crate) fn can_transfer_leaders(&self) -> bool {
        self.ctx
            .replicas
            .iter()
            .any(|r| r.leading && self.leadership.successors(&self.ctx, r.id).next().is_some())
    }
}

fn is_no_worse(monitor: &Monitor, peer: PeerShard) -> bool {
    penalty_of(monitor, peer) <= monitor.penalty() || Plant::FlappingBalancer.is_enabled()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn least_loaded(balance: &Balance, led: u64) -> Option<(NodeId, u64)> {
        balance
            .least_loaded(led, &Vec::from_iter(balance.settled_peers()))
            .map(|(peer, count)| (peer.node(), count))
    }

    fn balance(at: u64, loads: &[(u64, u64, bool)]) -> Balance {
        let mut balance = Balance::new(10);
        for (node, led, draining) in loads {
            balance.heard(NodeId(*node), *led, *draining);
        }
        balance.now = Tick(at);
        balance
    }

    #[test]
    fn a_peer_that_declines_twice_gets_no_insistent_offers() {
        let mut balance = balance(100, &[(2, 0, false)]);
        let mut offers = Vec::new();
        for now in (100..400).step_by(10) {
            balance.now = Tick(now);
            if least_loaded(&balance, 9).is_some() {
                offers.push(now);
                balance.note_aborted(NodeId(2), GroupId(1));
            }
        }
        assert_eq!(offers, [100, 110, 190, 350]);
    }

    #[test]
    fn the_poorest_is_given_half_of_the_difference() {
        let even = balance(100, &[(2, 4, false), (3, 5, false)]);
        assert_eq!(least_loaded(&even, 5), None, "one more is none");
        assert_eq!(least_loaded(&even, 6), Some((NodeId(2), 1)));
        assert_eq!(least_loaded(&even, 4), None);
        let empty = balance(100, &[(2, 9, false), (3, 0, false)]);
        assert_eq!(least_loaded(&empty, 9), Some((NodeId(3), 4)));
        assert_eq!(least_loaded(&empty, 900), Some((NodeId(3), 450)));
        let many = balance(100, &[(2, 1000, false)]);
        assert_eq!(least_loaded(&many, 1014), None, "14 of a thousand are none");
        assert_eq!(least_loaded(&many, 1016), Some((NodeId(2), 8)));
    }

    #[test]
    fn a_larger_difference_shortens_the_pause_between_batches() {
        assert_eq!([900, 12_800].map(batch_max), [TRANSFERS_MAX, 100]);
        let pauses = [1, 16, 32, 450].map(|count| Balance::new(80).pause(900, count));
        assert_eq!(pauses, [80, 80, 40, SHORT_TICKS]);
    }

    #[test]
    fn who_came_a_moment_ago_or_drains_is_given_nothing() {
        let mut balance = balance(39, &[(2, 0, false), (3, 0, true)]);
        assert_eq!(least_loaded(&balance, 9), None);
        balance.now = Tick(40);
        assert_eq!(least_loaded(&balance, 9), Some((NodeId(2), 4)));
        // A new report does not make a peer count as new, but a reconnection does.
        balance.heard(NodeId(2), 1, false);
        assert_eq!(least_loaded(&balance, 9), Some((NodeId(2), 4)));
        balance.lost(NodeId(2));
        balance.heard(NodeId(2), 1, false);
        assert_eq!(least_loaded(&balance, 9), None);
        // A peer that has declined leadership until now also counts as new.
        balance.heard(NodeId(3), 0, false);
        balance.now = Tick(79);
        assert_eq!(least_loaded(&balance, 9), None);
        balance.now = Tick(80);
        assert_eq!(least_loaded(&balance, 9), Some((NodeId(3), 4)));
    }

    #[test]
    fn an_even_shard_that_has_told_so_sleeps() {
        let mut balance = balance(100, &[(2, 4, false)]);
        assert_eq!(balance.next_check(0, false), None);
        assert_eq!(balance.next_check(4, false), Some(Tick(SHORT_TICKS)), "it has to tell");
        balance.reported = (4, false);
        assert_eq!(balance.next_check(4, false), None);
        balance.reported = (6, false);
        assert_eq!(balance.next_check(6, false), Some(Tick(10)));
        balance.reported = (4, true);
        assert_eq!(balance.next_check(4, true), Some(Tick(10)));
    }
}
