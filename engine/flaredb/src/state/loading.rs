//! Progress of WAL replay after startup, during which clients may get `LOADING`.

use std::time::Duration;

use engine::{Counter, NodeView, ShardMetrics};

/// A node's progress in replaying its log, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Loading {
    pub(crate) total: u64,
    pub(crate) loaded: u64,
}

impl Loading {
    /// None if the node has replayed everything.
    pub(crate) fn of(view: &NodeView) -> Option<Self> {
        let sum = |counter: fn(&ShardMetrics) -> &Counter| {
            view.shards().iter().map(|shard| counter(shard).read()).sum::<u64>()
        };
        (sum(|shard| &shard.groups_replaying) > 0).then(|| Self {
            total: sum(|shard| &shard.replay_bytes),
            loaded: sum(|shard| &shard.replayed_bytes),
        })
    }

    pub(crate) fn percent(self) -> f64 {
        self.loaded as f64 * 100.0 / self.total.max(1) as f64
    }

    /// Estimates the remaining time from the rate during `elapsed`. Returns at least a second,
    /// because clients wait that long before they ask again.
    pub(crate) fn seconds_left(self, elapsed: Duration) -> u64 {
        if self.loaded == 0 {
            return 1;
        }
        let left = self.total.saturating_sub(self.loaded) as f64;
        (elapsed.as_secs_f64() * left / self.loaded as f64).clamp(1.0, 1e9) as u64
    }
}

#[cfg(test)]
mod tests {
    use engine::NodeId;

    use super::*;

    #[test]
    fn a_node_loads_until_every_core_has_replayed_its_log() {
        let view = NodeView::new(NodeId(1), 0, Vec::new(), Vec::new(), 2, None);
        assert_eq!(Loading::of(&view), None);
        for shard in view.shards() {
            shard.groups_replaying.set(1);
            shard.replay_bytes.set(2000);
        }
        view.shards()[0].replayed_bytes.set(1000);
        let loading = Loading::of(&view).unwrap();
        assert_eq!((loading, loading.percent()), (Loading { total: 4000, loaded: 1000 }, 25.0));
        assert_eq!(loading.seconds_left(Duration::from_secs(2)), 6);
        assert_eq!(Loading { loaded: 4000, ..loading }.seconds_left(Duration::ZERO), 1);
        assert_eq!(Loading { loaded: 0, ..loading }.seconds_left(Duration::from_secs(2)), 1);
        view.shards()[0].groups_replaying.set(0);
        assert!(Loading::of(&view).is_some());
        view.shards()[1].groups_replaying.set(0);
        assert_eq!(Loading::of(&view), None);
    }
}
