//! Random delays of WAL syncs, for [`TestCluster`](crate::TestCluster).
//!
//! The WAL is written as usual. Only the shard learns late that a write is durable, which it cannot
//! tell from a slow disk.

use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use foldhash::quality::FixedState;
use raft_core::NodeId;

use super::Host;

/// The seed and the longest delay, which all shards of a test cluster share.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncDelays(Arc<Mutex<(u64, Duration)>>);

impl SyncDelays {
    pub(crate) fn set(&self, seed: u64, longest: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = (seed, longest);
    }

    /// Returns the delays of one shard.
    pub(super) fn of_shard(self, node: NodeId, shard: usize) -> Box<DelayedSyncs> {
        Box::new(DelayedSyncs { delays: self, shard: (node, shard), syncs: 0, held: None })
    }
}

/// Holds back the durable position of one WAL. As on a disk, the writes that arrive during a sync
/// share the next one.
#[derive(Debug)]
pub(super) struct DelayedSyncs {
    delays: SyncDelays,
    shard: (NodeId, usize),
    /// The number of syncs that have been delayed.
    syncs: u64,
    /// The position of the sync that is held back, and when it ends.
    held: Option<(u64, Instant)>,
}

impl DelayedSyncs {
    /// Returns the position to report, given the one reported last and the one that is durable.
    #[cold]
    fn advance(&mut self, mut reported: u64, durable: u64, now: Instant) -> u64 {
        while reported != durable {
            let (position, due) = self.held.unwrap_or_else(|| (durable, now + self.next_delay()));
            self.held = (now < due).then_some((position, due));
            if self.held.is_some() {
                break;
            }
            reported = position;
        }
        reported
    }

    fn next_delay(&mut self) -> Duration {
        let (seed, longest) = *self.delays.0.lock().unwrap_or_else(PoisonError::into_inner);
        if longest.is_zero() {
            return longest;
        }
        self.syncs += 1;
        let random = FixedState::with_seed(seed).hash_one((self.shard, self.syncs));
        longest.mul_f64(random as f64 / u64::MAX as f64)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.held.map(|(_, due)| due)
    }
}

impl Host {
    /// Returns the position up to which the shard may treat the WAL as durable.
    #[inline]
    pub(super) fn durable_position(&mut self, now: Instant) -> u64 {
        let durable = self.wal.durable().0;
        match &mut self.delayed_syncs {
            None => durable,
            Some(delayed) => delayed.advance(self.work.durable, durable, now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_millis(50);

    #[test]
    fn a_sync_is_held_until_it_is_due_and_later_writes_share_the_next() {
        let (delays, now) = (SyncDelays::default(), Instant::now());
        let mut syncs = delays.clone().of_shard(NodeId(1), 0);
        assert_eq!((syncs.advance(0, 1, now), syncs.next_deadline()), (1, None));

        delays.set(7, LONGEST);
        assert_eq!(syncs.advance(1, 2, now), 1);
        let due = syncs.next_deadline().unwrap();
        assert_eq!((syncs.advance(1, 3, now), syncs.next_deadline()), (1, Some(due)));
        assert_eq!(syncs.advance(1, 4, due), 2);
        assert_eq!((syncs.advance(2, 4, due + LONGEST), syncs.next_deadline()), (4, None));
    }

    #[test]
    fn the_delays_depend_only_on_the_seed_and_the_shard() {
        let draw = |seed, node, shard| {
            let delays = SyncDelays::default();
            delays.set(seed, LONGEST);
            let mut syncs = delays.of_shard(NodeId(node), shard);
            Vec::from_iter((0..100).map(|_| syncs.next_delay()))
        };
        let delays = draw(7, 1, 0);
        assert_eq!(delays, draw(7, 1, 0));
        assert!([draw(8, 1, 0), draw(7, 2, 0), draw(7, 1, 1)].iter().all(|it| *it != delays));
        assert!(delays.iter().all(|delay| *delay <= LONGEST));
        let short = delays.iter().filter(|delay| **delay < LONGEST / 2).count();
        assert!((25..75).contains(&short), "{short}");
    }
}
