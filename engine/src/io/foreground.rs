//! Tells background work whether it competes with clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::telemetry::metrics::ShardMetrics;

/// A node counts as busy for this long after a request. A few requests per second therefore leave
/// background work most of its speed.
const BUSY_TIME: Duration = Duration::from_millis(20);

/// Watches the counters of all shards, which share the node's disks and network.
#[derive(Debug, Default)]
pub(crate) struct Foreground {
    shards: Vec<Arc<ShardMetrics>>,
    operations: u64,
    busy_until: Option<Instant>,
}

impl Foreground {
    pub(crate) fn new(shards: &[Arc<ShardMetrics>]) -> Self {
        Self { shards: shards.to_vec(), ..Self::default() }
    }

    /// Whether the node has recently served reads or stored entries, as a leader or a follower.
    pub(crate) fn is_busy(&mut self, now: Instant) -> bool {
        let counts = self.shards.iter().map(|shard| shard.reads.read() + shard.wal_entries.read());
        if std::mem::replace(&mut self.operations, counts.sum()) != self.operations {
            self.busy_until = Some(now + BUSY_TIME);
        }
        self.busy_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_on_any_shard_makes_the_node_busy_for_a_while() {
        let (shards, now) = ([(); 2].map(|()| Arc::<ShardMetrics>::default()), Instant::now());
        let mut foreground = Foreground::new(&shards);
        assert!(!foreground.is_busy(now));
        shards[1].reads.add(1);
        let busy = [0, 1, 2].map(|halves| foreground.is_busy(now + BUSY_TIME / 2 * halves));
        assert_eq!(busy, [true, true, false]);
    }
}
