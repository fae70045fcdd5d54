//! Counters of a shard. A metric exists once and feeds INFO, scrapes and tests alike.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use raft_core::NodeId;

use super::counter::Counter;
use super::histogram::Histogram;

/// What is known of a metric but its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricInfo {
    /// Its name, without prefix and ending.
    pub name: &'static str,
    /// What it means.
    pub help: &'static str,
}

impl MetricInfo {
    /// Whether it goes up and down; other metrics only grow.
    #[must_use]
    pub fn is_gauge(&self) -> bool {
        let mut declared = ShardMetrics::KINDS.iter().chain(PeerMetrics::KINDS);
        declared.any(|declared| *declared == (self.name, Kind::Gauge))
    }
}

/// The Prometheus type of a metric. The exported name of a counter ends in `_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
}

/// Declares a struct of metrics as `name: Kind`. Each doc comment is also the help text.
macro_rules! metrics {
    (
        $(#[$outer:meta])* $type:ident { $($(#[doc = $doc:literal])* $name:ident: $kind:ident),+ $(,)? }
        and { $($(#[$more_doc:meta])* $more:ident: $more_type:ty),* $(,)? }
    ) => {
        $(#[$outer])*
        #[derive(Debug, Default)]
        pub struct $type {
            $($(#[doc = $doc])* pub $name: Counter,)+
            $($(#[$more_doc])* pub $more: $more_type,)*
        }

        impl $type {
            const KINDS: &[(&str, Kind)] = &[$((stringify!($name), Kind::$kind),)+];

            /// Every metric with its name, in the order of declaration.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
                [$((stringify!($name), self.$name.read()),)+].into_iter()
            }

            /// What each metric means, in the same order.
            pub fn infos() -> impl Iterator<Item = MetricInfo> {
                [$(MetricInfo { name: stringify!($name), help: concat!($($doc),*) },)+].into_iter()
            }
        }
    };
}

metrics! {
    /// The counters, gauges and timings of one shard.
    ShardMetrics {
        /// Turns of the loop.
        turns: Counter,
        /// Requests that came in, reads and writes, from connections and from the library.
        requests: Counter,
        /// Writes proposed to a group led here.
        proposals: Counter,
        /// Linearizable reads answered here.
        reads: Counter,
        /// Entries applied to state machines, as leader or follower.
        entries_applied: Counter,
        /// Durable writes of the WAL: one may carry the entries of many groups and requests.
        wal_writes: Counter,
        /// Bytes of those writes, padding included.
        wal_bytes: Counter,
        /// Bytes of the records in them.
        wal_payload_bytes: Counter,
        /// Log entries in those writes.
        wal_entries: Counter,
        /// Reads of entries that were not in memory and were fetched, each for one group.
        wal_fetches: Counter,
        /// Flushes beside them: none where each write is durable by itself.
        wal_flushes: Counter,
        /// How the log becomes durable: 0 each write by itself, 1 one flush for several, 2 the
        /// shard writes through the page cache and waits.
        wal_sync: Gauge,
        /// Bytes of the memory it writes from that the ring knows beforehand.
        wal_registered_bytes: Gauge,
        /// Microseconds from the submission of a write to the turn that found it durable, summed
        /// up.
        wal_micros: Counter,
        /// The longest of them.
        wal_micros_max: Gauge,
        /// Segments of the log, the one in use among them.
        wal_segments: Gauge,
        /// Segments that are ready.
        wal_spares: Gauge,
        /// Entries in the log that are still wanted; each takes eight bytes of memory.
        wal_live_entries: Gauge,
        /// Bytes of their records: what else the segments hold is dead.
        wal_live_bytes: Gauge,
        /// How often a write had to wait because the next segment was not ready.
        wal_spare_misses: Counter,
        /// How often no segment could be made, for want of space as a rule.
        wal_full: Counter,
        /// Units refused because the disk is full; they are tried again.
        wal_refused: Counter,
        /// Logs of groups that gave up a prefix.
        wal_purges: Counter,
        /// Checkpoints of the log.
        wal_checkpoints: Counter,
        /// Segments that were freed.
        wal_freed: Counter,
        /// Living entries copied out of mostly dead segments.
        wal_relocated: Counter,
        /// Bytes of these.
        wal_relocated_bytes: Counter,
        /// Groups asked to take a snapshot because too much of them would have to be copied.
        wal_compactions: Counter,
        /// Raft messages sent to peers.
        messages_sent: Counter,
        /// Raft messages received from peers.
        messages_received: Counter,
        /// Beats, each for all idle groups shared with a node, and answers to them, sent.
        beats_sent: Counter,
        /// The same, received.
        beats_received: Counter,
        /// Frames sent to peers.
        frames_sent: Counter,
        /// Raft messages dropped because the lane was down or full; Raft repeats what matters.
        messages_dropped: Counter,
        /// Messages with entries of leaders dropped because the disk cannot keep up; they come
        /// again.
        entries_deferred: Counter,
        /// Connections and frames refused because they were not what they should be.
        peers_refused: Counter,
        /// Requests handed to another shard of this node.
        mesh_requests: Counter,
        /// Requests refused because too much was under way.
        requests_refused: Counter,
        /// Clients cut off because what they sent in part, or did not take, was too much.
        clients_cut_off: Counter,
        /// Times that a client who is far ahead of its answers had to wait for the sake of others.
        flood_pauses: Counter,
        /// 1 while the log has no room: writes are refused.
        disk_full: Gauge,
        /// Client connections now.
        connections: Gauge,
        /// Client connections since the start.
        connections_accepted: Counter,
        /// Clients turned away because there were as many as there may be.
        connections_refused: Counter,
        /// Groups with a replica here.
        groups: Gauge,
        /// Groups whose replica here has stopped for good, or never ran.
        groups_faulted: Gauge,
        /// Groups that have yet to apply what their log held at the start.
        groups_replaying: Gauge,
        /// Bytes of log that were to be applied again after the start.
        replay_bytes: Gauge,
        /// Bytes of these that have been, or need not be.
        replayed_bytes: Gauge,
        /// Groups led here.
        groups_led: Gauge,
        /// Elections won here.
        elections_won: Counter,
        /// Snapshots taken here.
        snapshots_taken: Counter,
        /// Snapshots of other nodes installed here.
        snapshots_installed: Counter,
        /// Bytes of snapshots sent to peers.
        snapshot_bytes_sent: Counter,
        /// Bytes received from clients.
        client_bytes_in: Counter,
        /// Bytes sent to clients.
        client_bytes_out: Counter,
        /// 1 once the shard has ended by itself: its log or its ring has failed.
        failed: Gauge,
    } and {
        /// How long requests stay in each stage.
        stages: Stages,
        /// The lane to each other node.
        lanes: PeerMetricsTable,
        /// When a client that asks for little has last asked here, in microseconds since 1970.
        modest_micros: Counter,
    }
}

metrics! {
    /// The counters of the lane between a shard and the same shard of another node.
    PeerMetrics {
        /// How often the lane came up.
        ups: Counter,
        /// 1 while the lane is up.
        up: Gauge,
        /// Frames sent.
        frames_sent: Counter,
        /// Bytes sent in frames.
        bytes_sent: Counter,
        /// Bytes received.
        bytes_received: Counter,
        /// Messages received.
        messages_received: Counter,
        /// Messages dropped because the lane was down or full.
        messages_dropped: Counter,
        /// Connections ended because of what came on them, or of who was at their other end.
        refused: Counter,
    } and {}
}

/// How long requests stay in each stage, sampled so that it costs little: by turn, batch and lane,
/// not by request.
#[derive(Debug, Default)]
pub struct Stages {
    /// From one shard to another: how long requests wait to be taken in.
    pub queue: Histogram,
    /// From the beginning of a turn until what it gathered goes to the log.
    pub batch: Histogram,
    /// From there until it is durable.
    pub wal: Histogram,
    /// From the first unanswered question to a peer until its next word.
    pub replicate: Histogram,
    /// From a proposal until it is committed and may be applied; one at a time per group.
    pub commit: Histogram,
    /// Applying what a turn has to apply.
    pub apply: Histogram,
    /// From having applied until the answers are handed to the sockets.
    pub reply: Histogram,
}

impl Stages {
    /// Every stage with its name, in the order in which a write passes them.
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

/// The counters of lanes, by node.
#[derive(Debug, Default)]
pub struct PeerMetricsTable(Mutex<BTreeMap<NodeId, Arc<PeerMetrics>>>);

impl PeerMetricsTable {
    /// The counters of the lane to a node; the same every time.
    pub(crate) fn of(&self, node: NodeId) -> Arc<PeerMetrics> {
        let mut lanes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(lanes.entry(node).or_default())
    }

    /// All lanes there have been, in ascending order of node.
    #[must_use]
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerMetrics>)> {
        let lanes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lanes.iter().map(|(node, lane)| (*node, Arc::clone(lane))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Also fails if a shard metric and a peer metric share a name but differ in type.
    #[test]
    fn the_type_of_a_metric_does_not_depend_on_its_help() {
        for &(name, kind) in ShardMetrics::KINDS.iter().chain(PeerMetrics::KINDS) {
            for help in ["", "A gauge."] {
                assert_eq!(MetricInfo { name, help }.is_gauge(), kind == Kind::Gauge, "{name}");
            }
        }
    }
}
