//! Balances the request rates of the shards, where a few groups get most of the requests.
//!
//! A *hot* group moves only if that brings the two shards' rates closer together, whether for its
//! rate or for the leader count. The two goals therefore cannot undo each other's transfers.

use std::collections::BTreeMap;
use std::time::Duration;

use multi_raft::PeerShard;
use net::health::Monitor;
use raft_core::{GroupId, Storage};

use super::Leadership;
use crate::shard::Context;

/// One request in this many is counted. It is prime, so that it falls on each group of a cycle.
const SAMPLE_INTERVAL: u8 = 61;
/// The time over which rates are measured.
const WINDOW: Duration = Duration::from_secs(5);
/// The requests per second from which a group is hot. It moves for its rate only at twice that.
const HOT_RATE: u64 = 500;
/// The consecutive windows in which the same peer must be the better place for a hot group.
const UNEVEN_WINDOWS: u8 = 4;

/// The request rates of the groups that a shard leads. Idle groups have no entry.
#[derive(Debug, Default)]
pub(in crate::shard) struct RequestRates {
    unsampled: u8,
    samples: BTreeMap<GroupId, u64>,
    /// The samples of replicas that were destroyed in this window. They count toward the total.
    samples_of_destroyed: u64,
    window_start: Duration,
    /// Those of the hot groups in the last window, per second.
    rates: BTreeMap<GroupId, u64>,
    total: u64,
    /// The group of the last election won, whose rate may not be known yet.
    newest: Option<GroupId>,
    /// The consecutive windows in which each peer could have taken a hot group.
    uneven: BTreeMap<PeerShard, u8>,
}

impl RequestRates {
    #[inline]
    pub(in crate::shard) fn count(&mut self, group: GroupId) {
        self.unsampled += 1;
        if self.unsampled == SAMPLE_INTERVAL {
            self.sample(group);
        }
    }

    #[cold]
    fn sample(&mut self, group: GroupId) {
        self.unsampled = 0;
        *self.samples.entry(group).or_default() += 1;
    }

    pub(in crate::shard) fn note_leader(&mut self, group: GroupId) {
        self.newest = Some(group);
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns whether a window has ended.
    fn advance(&mut self, now: Duration) -> bool {
        let length = now.saturating_sub(self.window_start);
        if length < WINDOW {
            return false;
        }
        (self.window_start, self.rates) = (now, std::mem::take(&mut self.samples));
        let per_second = |n: u64| n * u64::from(SAMPLE_INTERVAL) * 1000 / length.as_millis() as u64;
        let destroyed = std::mem::take(&mut self.samples_of_destroyed);
        self.total = per_second(destroyed + self.rates.values().sum::<u64>());
        self.rates.values_mut().for_each(|count| *count = per_second(*count));
        self.rates.retain(|_, rate| *rate >= HOT_RATE);
        true
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.samples_of_destroyed += self.samples.remove(&group).unwrap_or(0);
        self.rates.remove(&group);
        self.newest.take_if(|newest| *newest == group);
    }
}

impl Leadership {
    /// How many more requests per second this shard serves than `peer`. Unlimited if unknown.
    pub(super) fn rate_excess(&self, monitor: &Monitor, peer: PeerShard) -> u64 {
        let load = monitor.load_of((peer.node(), peer.shard()));
        load.map_or(u64::MAX, |load| self.rates.total.saturating_sub(load))
    }

    /// Whether `peer` may just have transferred this group for its rate.
    pub(super) fn may_be_hot(&self, monitor: &Monitor, group: GroupId, peer: PeerShard) -> bool {
        let load = || monitor.load_of((peer.node(), peer.shard()));
        self.rates.newest == Some(group) && load().is_some_and(|load| load >= HOT_RATE)
    }

    /// The request rate of a group that is hot, and otherwise zero.
    pub(super) fn hot_rate(&self, group: GroupId) -> u64 {
        self.rates.rates.get(&group).copied().unwrap_or(0)
    }

    /// At the end of a window, transfers at most one hot group to a much less busy peer.
    pub(in crate::shard) fn balance_request_rates(
        &mut self,
        ctx: &mut Context<impl Storage>,
        monitor: &Monitor,
        now: Duration,
    ) {
        if !self.rates.advance(now) {
            return;
        }
        let earlier = std::mem::take(&mut self.rates.uneven);
        let mut peers = self.balancing_targets(monitor);
        peers.sort_by_key(|peer| std::cmp::Reverse(self.rate_excess(monitor, *peer)));
        for peer in peers {
            let Some(group) = self.hot_group_for(ctx, monitor, peer) else { continue };
            let windows = earlier.get(&peer).unwrap_or(&0) + 1;
            if windows < UNEVEN_WINDOWS {
                self.rates.uneven.insert(peer, windows);
            } else if ctx.raft.transfer_leader(group, peer.node()).is_ok() {
                tracing::info!(%group, to = %peer.node(), "transferring the leader of a hot group");
                return self.rates.uneven.clear();
            }
        }
    }

    /// The hottest group whose transfer would clearly help, if `peer` has at most half the load.
    fn hot_group_for(
        &self,
        ctx: &Context<impl Storage>,
        monitor: &Monitor,
        peer: PeerShard,
    ) -> Option<GroupId> {
        let (total, excess) = (self.rates.total, self.rate_excess(monitor, peer));
        if !(total / 2..=total).contains(&excess) {
            return None;
        }
        let helps = |rate: u64| (2 * HOT_RATE..=excess * 3 / 5).contains(&rate);
        let hot = self.rates.rates.iter();
        let movable =
            hot.filter(|(group, rate)| helps(**rate) && self.can_move(ctx, **group, peer));
        movable.max_by_key(|(_, rate)| **rate).map(|(group, _)| *group)
    }
}
