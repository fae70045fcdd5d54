//! The metrics of local reads and read leases.

use super::{Counter, Declaration, Kind, MetricInfo, ShardMetrics, SnapshotMetrics};

metrics! {
    /// The metrics of one shard's local reads and read leases.
    #[non_exhaustive]
    pub LeaseMetrics {
        /// Linearizable reads of this node's callers that needed no message to another node.
        local_reads: Counter,
        /// Reads under a lease that waited for an unapplied entry.
        local_reads_delayed: Counter,
        /// Linearizable reads of this node's callers that needed a message to another node.
        remote_reads: Counter,
        /// Groups for which the shard holds a read lease.
        read_leases: Gauge,
        /// Times that the shard suspended the read leases of a peer for delaying writes.
        lease_refusals: Counter,
        /// Promises to a lease holder that expired because the holder was silent.
        lease_timeouts: Counter,
    } and {}
}

pub(super) const DECLARED: &[Declaration] = LeaseMetrics::DECLARED;

impl SnapshotMetrics {
    pub(super) fn leases(&self) -> &LeaseMetrics {
        &self.leases
    }
}

impl ShardMetrics {
    /// Returns the metrics of local reads and read leases.
    #[must_use]
    #[inline]
    pub fn leases(&self) -> &LeaseMetrics {
        self.snapshots().leases()
    }
}
