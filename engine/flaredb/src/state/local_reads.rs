//! The share of reads that a node answers without a message, for `INFO` and `flaredb status`.

use std::fmt;

use engine::{Counter, NodeView, ShardMetrics};
use serde::{Deserialize, Serialize};

/// Totals of a node since its start. Field names are JSON keys of `/v1/state`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct LocalReads {
    uses_leases: bool,
    local: u64,
    /// The local reads that waited for a write.
    delayed: u64,
    remote: u64,
    leases: u64,
    /// Why the node gets no leases.
    obstacle: Option<String>,
}

impl LocalReads {
    pub(crate) fn of(view: &NodeView) -> Self {
        let sum = |counter: fn(&ShardMetrics) -> &Counter| {
            view.shards().iter().map(|shard| counter(shard).read()).sum::<u64>()
        };
        Self {
            uses_leases: view.uses_read_leases(),
            local: sum(|it| &it.leases().local_reads),
            delayed: sum(|it| &it.leases().local_reads_delayed),
            remote: sum(|it| &it.leases().remote_reads),
            leases: sum(|it| &it.leases().read_leases),
            obstacle: view.lease_obstacle().map(|obstacle| obstacle.to_string()),
        }
    }

    /// Whether the node has neither the setting nor reads that it could speed up.
    pub(crate) fn is_empty(&self) -> bool {
        !self.uses_leases && self.remote == 0
    }

    pub(crate) fn info_fields(&self) -> [(&'static str, u64); 4] {
        [
            ("local_reads", self.local),
            ("local_reads_delayed", self.delayed),
            ("remote_reads", self.remote),
            ("read_leases", self.leases),
        ]
    }

    pub(crate) fn local_percent(&self) -> f64 {
        100.0 * self.local as f64 / (self.local as f64 + self.remote as f64).max(1.0)
    }
}

impl fmt::Display for LocalReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1}% of reads; leases held: {}", self.local_percent(), self.leases)?;
        self.obstacle.as_ref().map_or(Ok(()), |obstacle| write!(f, " ({obstacle})"))
    }
}
