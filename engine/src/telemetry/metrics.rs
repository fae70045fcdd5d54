//! Shard and peer metrics. One declaration serves `INFO`, Prometheus and tests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use raft_core::NodeId;

use super::counter::Counter;
use super::histogram::Histogram;

/// The name, type and description of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricInfo {
    /// The name, without the Prometheus prefix and suffix.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    kind: Kind,
}

impl MetricInfo {
    /// Returns whether the metric is a gauge rather than a counter.
    #[must_use]
    pub fn is_gauge(&self) -> bool {
        self.kind == Kind::Gauge
    }

    /// Returns the Prometheus name without its prefix. It is in seconds instead of microseconds,
    /// and that of a counter ends in `_total`.
    #[must_use]
    pub fn exported_name(&self) -> String {
        self.name.replace("_micros", "_seconds") + if self.is_gauge() { "" } else { "_total" }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
}

/// Declares a struct of metrics as `name: Kind`. Each doc comment is also the help text. The
/// metrics of the field after `then` are listed after its own.
macro_rules! metrics {
    (
        $(#[$outer:meta])* pub $type:ident
        { $(#[doc = $doc:literal] $name:ident: $kind:ident),+ $(,)? }
        and { $($(#[$more_doc:meta])* $vis:vis $more:ident: $more_type:ty),* $(,)? }
        $(then $field:ident: $nested:ident)?
    ) => {
        $(#[$outer])*
        #[derive(Debug, Default)]
        #[non_exhaustive]
        pub struct $type {
            $(#[doc = $doc] pub $name: Counter,)+
            $($(#[$more_doc])* $vis $more: $more_type,)*
        }

        impl $type {
            /// Returns the name and value of each metric, in declaration order.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
                [$((stringify!($name), self.$name.read()),)+].into_iter()
                    $(.chain(self.$field.each()))?
            }

            /// Returns the description of each metric, in declaration order.
            pub fn infos() -> impl Iterator<Item = MetricInfo> {
                [$(MetricInfo { name: stringify!($name), help: $doc, kind: Kind::$kind },)+]
                    .into_iter()
                    $(.chain($nested::infos()))?
            }
        }
    };
}

metrics! {
    /// The counters, gauges and timings of one shard.
    pub ShardMetrics {
        /// Iterations of the shard's event loop.
        loop_iterations: Counter,
        /// Requests received from client connections and the library API.
        requests: Counter,
        /// Entries proposed as leader.
        proposals: Counter,
        /// Reads served, both linearizable and stale.
        reads: Counter,
        /// Entries applied to state machines, as leader or follower.
        entries_applied: Counter,
        /// Durable WAL writes. One write may batch entries of many groups.
        wal_writes: Counter,
        /// Bytes written to the WAL, including headers and padding.
        wal_bytes: Counter,
        /// Bytes of records written to the WAL, excluding batch headers and padding.
        wal_payload_bytes: Counter,
        /// Log entries written to the WAL.
        wal_entries: Counter,
        /// WAL reads of a group's entries that were not in memory.
        wal_fetches: Counter,
        /// Separate WAL flushes. Zero with the dsync method.
        wal_flushes: Counter,
        /// WAL sync method: 0 for dsync, 1 for flush, 2 for blocking.
        wal_sync: Gauge,
        /// Bytes of WAL buffers registered with io_uring.
        wal_registered_bytes: Gauge,
        /// Total latency of WAL writes from submission to observed durability.
        wal_write_micros: Counter,
        /// Highest latency of a WAL write.
        wal_write_micros_max: Gauge,
        /// WAL segments in use, including the active one.
        wal_segments: Gauge,
        /// Preallocated spare WAL segments.
        wal_spares: Gauge,
        /// Live entries in the WAL. Each uses eight bytes of index memory.
        wal_live_entries: Gauge,
        /// Bytes of live entries in the WAL.
        wal_live_bytes: Gauge,
        /// WAL writes that waited because no spare segment was ready.
        wal_spare_misses: Counter,
        /// Failed WAL segment allocations, usually caused by a full disk.
        wal_allocation_failures: Counter,
        /// WAL appends refused because the disk was full. They are retried.
        wal_refused: Counter,
        /// Purges of a group's log prefix from the WAL.
        wal_purges: Counter,
        /// WAL checkpoints completed.
        wal_checkpoints: Counter,
        /// WAL segments freed.
        wal_segments_freed: Counter,
        /// Live entries rewritten by WAL compaction.
        wal_relocated: Counter,
        /// Bytes of live entries rewritten by WAL compaction.
        wal_relocated_bytes: Counter,
        /// Snapshots requested by WAL compaction to avoid rewriting a group's entries.
        wal_snapshot_requests: Counter,
        /// Raft messages sent to peers.
        messages_sent: Counter,
        /// Raft messages received from peers.
        messages_received: Counter,
        /// Coalesced heartbeats and heartbeat replies sent to peers.
        coalesced_heartbeats_sent: Counter,
        /// Coalesced heartbeats and heartbeat replies received from peers.
        coalesced_heartbeats_received: Counter,
        /// Frames sent to peers.
        frames_sent: Counter,
        /// Raft messages dropped because a peer connection was down or full. Raft retransmits.
        messages_dropped: Counter,
        /// AppendEntries messages dropped because of WAL backpressure. The leader resends them.
        appends_dropped: Counter,
        /// Peer connections, frames and messages rejected as invalid.
        peers_refused: Counter,
        /// Requests forwarded to another shard of this node.
        mesh_requests: Counter,
        /// Requests refused because of a resource limit or a full disk.
        requests_refused: Counter,
        /// Clients disconnected for exceeding an input or output buffer limit.
        clients_evicted: Counter,
        /// Pauses imposed on throttled clients.
        throttle_pauses: Counter,
        /// 1 while the WAL or the on-disk state machines are out of space, otherwise 0.
        disk_full: Gauge,
        /// Open client connections.
        connections: Gauge,
        /// Client connections accepted.
        connections_accepted: Counter,
        /// Client connections refused because of the connection limit.
        connections_refused: Counter,
        /// Groups with a replica on this shard.
        groups: Gauge,
        /// Replicas that stopped after a fault or could not start, except those rebuilt since.
        groups_faulted: Gauge,
        /// Groups still replaying their log after startup.
        groups_replaying: Gauge,
        /// Total bytes of log to replay after startup.
        replay_bytes: Gauge,
        /// Bytes of log replayed or skipped since startup.
        replayed_bytes: Gauge,
        /// Groups led by this shard.
        groups_led: Gauge,
        /// Elections won.
        elections_won: Counter,
        /// Snapshots created locally.
        snapshots_taken: Counter,
        /// Snapshots received from peers and installed.
        snapshots_installed: Counter,
        /// Bytes of snapshots sent to peers.
        snapshot_bytes_sent: Counter,
        /// Bytes received from clients.
        client_bytes_in: Counter,
        /// Bytes sent to clients.
        client_bytes_out: Counter,
        /// 1 if the shard has stopped: after an I/O failure or a panic, or to join its cluster.
        failed: Gauge,
        /// Requests forwarded to another node, including retries.
        forwarded_sent: Counter,
        /// Forwarded requests received from other nodes, including those that were refused.
        forwarded_served: Counter,
        /// Attempts to forward a request again after a refusal or a lost read.
        forwarding_retries: Counter,
        /// Inter-group message packets sent, including acknowledgements and retransmissions.
        mail_packets_sent: Counter,
        /// Bytes of inter-group message packets sent.
        mail_bytes_sent: Counter,
        /// Inter-group message packets that were not accepted. They are sent again.
        mail_failures: Counter,
        /// Async tasks of the embedding program that have started and not ended.
        tasks_active: Gauge,
        /// Async tasks of the embedding program that panicked.
        task_panics: Counter,
        /// Times the event loop paused so that the runtime could serve async tasks.
        task_pauses: Counter,
        /// Time slices spent on entries and reads that did not fit into an earlier one.
        backlog_slices: Counter,
        /// Iterations of the event loop that were seen to exceed an eighth of the election timeout.
        shard_stalls: Counter,
        /// Notices received that a shard of a peer is stalled.
        busy_notices_received: Counter,
        /// 1 while the shard has a slow or stalled disk, packet loss or an unapplied log.
        impaired: Gauge,
        /// Completed scrub passes over the shard's WAL segments and snapshot files.
        scrub_passes: Counter,
        /// Bytes read and verified by the scrub.
        scrub_bytes: Counter,
        /// Corrupt files found by the scrub. Each pass counts a file until it is replaced.
        scrub_corruptions: Counter,
        /// Corrupt or unreadable snapshots that were replaced by a new one.
        snapshots_replaced: Counter,
        /// Local snapshots that panicked or could not be written.
        snapshot_failures: Counter,
        /// Replicas whose latest snapshot has failed.
        snapshots_failing: Gauge,
    } and {
        /// Request latency by stage.
        pub stages: Stages,
        /// The metrics of each peer connection.
        pub peers: PeerMetricsTable,
        /// The Unix time of the last request from an interactive client, in microseconds.
        pub last_interactive_micros: Counter,
        leases: LeaseMetrics,
    } then leases: LeaseMetrics
}

impl ShardMetrics {
    /// Returns the metrics of local reads and read leases.
    #[must_use]
    #[inline]
    pub fn leases(&self) -> &LeaseMetrics {
        &self.leases
    }
}

metrics! {
    /// The metrics of one shard's local reads and read leases.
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

metrics! {
    /// The metrics of one shard's connection to a peer, exported as `flaredb_peer_*`.
    pub PeerMetrics {
        /// Times the peer connection was established.
        connects: Counter,
        /// 1 while the peer connection is established, otherwise 0.
        up: Gauge,
        /// Frames sent to the peer.
        frames_sent: Counter,
        /// Bytes of frames sent to the peer.
        bytes_sent: Counter,
        /// Bytes received from the peer.
        bytes_received: Counter,
        /// Raft messages received from the peer.
        messages_received: Counter,
        /// Messages dropped because the peer connection was down or full.
        messages_dropped: Counter,
        /// Peer connections closed because of invalid data or a rejected handshake.
        errors: Counter,
    } and {}
}

/// Request latency by stage. To keep the cost low, it is sampled per loop iteration, batch or peer
/// rather than per request.
#[derive(Debug, Default)]
pub struct Stages {
    /// The wait in a shard's queue, for requests from other shards and threads.
    pub queue: Histogram,
    /// From the start of a loop iteration until its entries are submitted to the WAL.
    pub batch: Histogram,
    /// From WAL submission until durability.
    pub wal: Histogram,
    /// From the first unacknowledged message to a peer until the next data from it.
    pub replicate: Histogram,
    /// From proposal until commit, sampled for one write per shard at a time.
    pub commit: Histogram,
    /// The time to apply a batch of committed entries.
    pub apply: Histogram,
    /// From the end of apply until the replies are submitted to the sockets.
    pub reply: Histogram,
}

impl Stages {
    /// Returns the name and histogram of each stage, in the order of a write's path.
    pub fn each(&self) -> impl Iterator<Item = (&'static str, &Histogram)> + '_ {
        let Self { queue, batch, wal, replicate, commit, apply, reply } = self;
        let named = [
            ("queue", queue),
            ("batch", batch),
            ("wal", wal),
            ("replicate", replicate),
            ("commit", commit),
            ("apply", apply),
            ("reply", reply),
        ];
        named.into_iter()
    }
}

/// The metrics of a shard's peer connections, by node.
#[derive(Debug, Default)]
pub struct PeerMetricsTable {
    peers: Mutex<BTreeMap<NodeId, Arc<PeerMetrics>>>,
}

impl PeerMetricsTable {
    /// Returns the metrics of a peer, creating them on first use.
    pub(crate) fn of(&self, node: NodeId) -> Arc<PeerMetrics> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(peers.entry(node).or_default())
    }

    /// Returns the metrics of all current and former peers, in ascending order of ID.
    #[must_use]
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerMetrics>)> {
        let peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        peers.iter().map(|(node, metrics)| (*node, Arc::clone(metrics))).collect()
    }
}
