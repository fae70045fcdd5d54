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
        self.help.ends_with("A gauge.")
    }
}

macro_rules! metrics {
    (
        $(#[$outer:meta])* $type:ident { $($(#[doc = $doc:literal])* $name:ident),+ $(,)? }
        and { $($(#[$more_doc:meta])* $more:ident: $more_type:ty),* $(,)? }
    ) => {
        $(#[$outer])*
        #[derive(Debug, Default)]
        pub struct $type {
            $($(#[doc = $doc])* pub $name: Counter,)+
            $($(#[$more_doc])* pub $more: $more_type,)*
        }

        impl $type {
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
        turns,
        /// Requests that came in, reads and writes, from connections and from the library.
        requests,
        /// Writes proposed to a group led here.
        proposals,
        /// Linearizable reads answered here.
        reads,
        /// Entries applied to state machines, as leader or follower.
        entries_applied,
        /// Durable writes of the WAL: one may carry the entries of many groups and requests.
        wal_writes,
        /// Bytes of those writes, padding included.
        wal_bytes,
        /// Bytes of the records in them.
        wal_payload_bytes,
        /// Log entries in those writes.
        wal_entries,
        /// Reads of entries that were not in memory and were fetched, each for one group.
        wal_fetches,
        /// Flushes beside them: none where each write is durable by itself.
        wal_flushes,
        /// How the log becomes durable: 0 each write by itself, 1 one flush for several, 2 the
        /// shard writes through the page cache and waits. A gauge.
        wal_sync,
        /// Bytes of the memory it writes from that the ring knows beforehand. A gauge.
        wal_registered_bytes,
        /// Microseconds from the submission of a write to the turn that found it durable, summed
        /// up.
        wal_micros,
        /// The longest of them. A gauge.
        wal_micros_max,
        /// Segments of the log, the one in use among them. A gauge.
        wal_segments,
        /// Segments that are ready. A gauge.
        wal_spares,
        /// Entries in the log that are still wanted; each takes eight bytes of memory. A gauge.
        wal_live_entries,
        /// Bytes of their records: what else the segments hold is dead. A gauge.
        wal_live_bytes,
        /// How often a write had to wait because the next segment was not ready.
        wal_spare_misses,
        /// How often no segment could be made, for want of space as a rule.
        wal_full,
        /// Units refused because the disk is full; they are tried again.
        wal_refused,
        /// Logs of groups that gave up a prefix.
        wal_purges,
        /// Checkpoints of the log.
        wal_checkpoints,
        /// Segments that were freed.
        wal_freed,
        /// Living entries copied out of mostly dead segments.
        wal_relocated,
        /// Bytes of these.
        wal_relocated_bytes,
        /// Groups asked to take a snapshot because too much of them would have to be copied.
        wal_compactions,
        /// Raft messages sent to peers.
        messages_sent,
        /// Raft messages received from peers.
        messages_received,
        /// Beats, each for all idle groups shared with a node, and answers to them, sent.
        beats_sent,
        /// The same, received.
        beats_received,
        /// Frames sent to peers.
        frames_sent,
        /// Raft messages dropped because the lane was down or full; Raft repeats what matters.
        messages_dropped,
        /// Messages with entries of leaders dropped because the disk cannot keep up; they come
        /// again.
        entries_deferred,
        /// Connections and frames refused because they were not what they should be.
        peers_refused,
        /// Requests handed to another shard of this node.
        mesh_requests,
        /// Requests refused because too much was under way.
        requests_refused,
        /// Clients cut off because what they sent in part, or did not take, was too much.
        clients_cut_off,
        /// Times that a client who is far ahead of its answers had to wait for the sake of others.
        flood_pauses,
        /// 1 while the log has no room: writes are refused. A gauge.
        disk_full,
        /// Client connections now. A gauge.
        connections,
        /// Client connections since the start.
        connections_accepted,
        /// Clients turned away because there were as many as there may be.
        connections_refused,
        /// Groups with a replica here. A gauge.
        groups,
        /// Groups whose replica here has stopped for good, or never ran. A gauge.
        groups_faulted,
        /// Groups that have yet to apply what their log held at the start. A gauge.
        groups_replaying,
        /// Bytes of log that were to be applied again after the start. A gauge.
        replay_bytes,
        /// Bytes of these that have been, or need not be. A gauge.
        replayed_bytes,
        /// Groups led here. A gauge.
        groups_led,
        /// Elections won here.
        elections_won,
        /// Snapshots taken here.
        snapshots_taken,
        /// Snapshots of other nodes installed here.
        snapshots_installed,
        /// Bytes of snapshots sent to peers.
        snapshot_bytes_sent,
        /// Bytes received from clients.
        client_bytes_in,
        /// Bytes sent to clients.
        client_bytes_out,
        /// 1 once the shard has ended by itself: its log or its ring has failed. A gauge.
        failed,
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
        ups,
        /// 1 while the lane is up. A gauge.
        up,
        /// Frames sent.
        frames_sent,
        /// Bytes sent in frames.
        bytes_sent,
        /// Bytes received.
        bytes_received,
        /// Messages received.
        messages_received,
        /// Messages dropped because the lane was down or full.
        messages_dropped,
        /// Connections ended because of what came on them, or of who was at their other end.
        refused,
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
