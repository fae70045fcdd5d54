//! The metrics that the server adds to the engine's. One declaration serves `INFO` and Prometheus.

use std::time::Duration;

use engine::internal::prometheus::{Kind, describe, sample};
use engine::{ClusterHealth, Counter, GroupHealth, GroupId, NodeId, NodeView};

use super::memory::MemoryBudget;
use super::process::resident_bytes;
use super::topology::Health;
use super::{ClientCounters, Server, lock};
use crate::kv::handoff::{OutgoingInfo, Ownership};

struct Metric {
    /// The Prometheus name, without the prefix and suffix.
    name: &'static str,
    help: &'static str,
    source: Source,
    /// The `INFO` field, and the field or heading that it follows.
    info: Option<(&'static str, &'static str)>,
}

/// The type of a metric, and how to read it.
enum Source {
    /// A counter in [`Counters`], summed over the cores.
    Stored(fn(&Counters) -> &Counter),
    /// A counter that is kept elsewhere.
    Total(fn(&Server) -> u64),
    /// A counter with a `core` label. `INFO` shows the sum since `CONFIG RESETSTAT`.
    PerCore(fn(&ClientCounters) -> u64),
    Gauge(fn(&Server, &NodeView) -> u64),
    /// A gauge of the groups that match, given this node's ID. It needs the health reports of all
    /// shards, so `INFO` cannot show it.
    Groups(fn(&GroupHealth, NodeId) -> bool),
}

/// Declares metrics. Each doc comment is the help text. `name: Counter` adds a field to
/// [`Counters`], and `name = Variant(read)` has any other [`Source`]. With `INFO "b" after "a"`,
/// `INFO` shows the metric as field `b`, after the field or heading `a`.
macro_rules! metrics {
    ($(
        $(#[doc = $doc:literal])+ $name:ident $(: $stored:ty)? $(= $source:ident($read:expr))?
        $(, INFO $field:literal after $previous:literal)?;
    )+) => {
        /// The counters of one shard, on cache lines of their own. Only its thread writes them.
        #[derive(Debug, Default)]
        #[repr(align(64))]
        pub(crate) struct Counters {
            $($(pub(crate) $name: $stored,)?)+
        }

        const METRICS: &[Metric] = &[$(Metric {
            name: stringify!($name),
            help: concat!($($doc),+),
            source: $(Source::Stored(|all| -> &$stored { &all.$name }))? $(Source::$source($read))?,
            info: [$(Some(($field, $previous)),)? None][0],
        }),+];
    };
}

metrics! {
    /// Commands received from clients.
    commands = PerCore(|counters| counters.commands.read()),
        INFO "total_commands_processed" after "total_connections_received";
    /// Error replies sent, excluding redirects and protocol errors.
    error_replies = PerCore(|counters| counters.errors.read()),
        INFO "total_error_replies" after "rejected_connections";
    /// Commands redirected to another node.
    redirects = PerCore(|counters| counters.redirects.read()),
        INFO "redirects" after "total_error_replies";
    /// Client connections closed because of a RESP protocol error.
    protocol_errors = PerCore(|counters| counters.protocol_errors.read()),
        INFO "protocol_errors" after "redirects";
    /// Entries sent to learn the outcome of a forwarded write after it was lost.
    write_fences: Counter, INFO "write_fences" after "locked_keys";
    /// Transactions that combined the commands of several client connections.
    shared_batches: Counter, INFO "shared_batches" after "write_fences";
    /// Commands that ran in a read, transaction or batch across groups. A MULTI block counts once.
    cross_group_commands: Counter, INFO "cross_group_commands" after "shared_batches";
    /// Transactions across groups that this node has begun. A batch counts once.
    cross_group_transactions: Counter,
        INFO "cross_group_transactions" after "cross_group_commands";
    /// Transactions across groups that had a lock conflict, and waited or yielded.
    lock_waits: Counter, INFO "lock_waits" after "cross_group_transactions";
    /// Time of those transactions from the start of the wait to the reply, in milliseconds.
    lock_wait_milliseconds: Counter, INFO "lock_wait_milliseconds" after "lock_waits";
    /// Commands of this node's clients that went to the sequencer of their contended keys.
    contended_commands: Counter, INFO "contended_commands" after "lock_wait_milliseconds";
    /// Runs of scripts across groups, including repetitions for missing keys and after conflicts.
    script_runs_on_copies: Counter, INFO "script_runs_on_copies" after "contended_commands";
    /// Runs of such scripts on a separate thread, because they are slow or must find many keys.
    script_runs_on_threads: Counter, INFO "script_runs_on_threads" after "script_runs_on_copies";
    /// Subscribers disconnected at a limit.
    pubsub_clients_evicted: Counter, INFO "pubsub_clients_evicted" after "pubsub_waiting_bytes";
    /// Pub/sub messages and wake-ups that the queue to a peer refused or discarded.
    node_messages_dropped = Total(|server| server.messenger().dropped()),
        INFO "node_messages_dropped" after "pubsub_clients_evicted";
    /// Groups of the cluster with a voter that is unreachable, missing, stopped, isolated, behind,
    /// out of disk space, or unable to vote or to take snapshots.
    groups_under_replicated = Groups(|group, _| !group.voter_faults.is_empty());
    /// Groups of the cluster whose working voters are not a majority.
    groups_without_quorum = Groups(|group, _| !group.has_quorum);
    /// Groups in which this node is a voter whose replica has a fault.
    replicas_unhealthy = Groups(|group, node| group.voter_faults.contains_key(&node));
    /// 1 if `read_leases` is on, but this node cannot get leases. `flaredb status` says why.
    read_leases_unavailable = Gauge(|_, view| {
        (view.uses_read_leases() && view.lease_obstacle().is_some()).into()
    });
    /// Slots whose leader this node can reach.
    slots_served = Gauge(|server, view| Health::of(view, server.slot_table()).reachable.into());
    /// Slots released by their source group and not yet known to be served by their target.
    slots_in_transit = Gauge(|server, _| {
        let assignments = server.slot_table().assignments();
        assignments.iter().filter(|a| a.in_transit).map(|a| a.slots.len() as u64).sum()
    }), INFO "slots_in_transit" after "handoffs";
    /// Groups in the cluster, as known here.
    cluster_groups = Gauge(|_, view| view.groups().len() as u64), INFO "groups" after "# Groups";
    /// Running slot handoffs from groups led by this node.
    handoffs = Gauge(|server, view| sum_handoffs(server, view, |_| 1));
    /// Running slot handoffs from groups led by this node that throttle writes.
    handoffs_throttled = Gauge(|server, view| sum_handoffs(server, view, |h| h.throttled.into()));
    /// Bytes copied so far by the running slot handoffs from groups led by this node.
    handoff_copied_bytes = Gauge(|server, view| sum_handoffs(server, view, |h| h.copied_bytes));
    /// Recent rate of the running slot handoffs from groups led by this node.
    handoff_bytes_per_second = Gauge(|server, view| {
        led_handoffs(server, view).iter().map(|(_, rate)| rate).sum()
    });
    /// Longest estimated time left of the advancing slot handoffs from groups led by this node.
    handoff_remaining_seconds = Gauge(|server, view| {
        let handoffs = led_handoffs(server, view).into_iter();
        handoffs.filter_map(|(job, rate)| job.remaining_seconds(rate)).max().unwrap_or(0)
    });
    /// Unfinished cross-slot transactions whose coordinator has a replica on this node.
    transactions_open = Gauge(|server, _| server.transaction_stats().open),
        INFO "transactions_open" after "protocol_errors";
    /// Cross-slot transactions without progress for over two election timeouts, for each replica
    /// on this node that takes part.
    transactions_blocked = Gauge(|server, _| server.transaction_stats().blocked),
        INFO "transactions_blocked" after "transactions_open";
    /// Keys of this node's replicas that transactions have locked or wait for.
    locked_keys = Gauge(|server, _| server.transaction_stats().locked_keys),
        INFO "locked_keys" after "transactions_blocked";
    /// Memory used by keys and values on this node, in bytes.
    memory_bytes = Gauge(Server::memory), INFO "used_memory_dataset" after "used_memory_human";
    /// Limit on the memory of keys and values on this node, or else that of its cgroup, in bytes;
    /// 0 if there is none.
    memory_limit_bytes = Gauge(|server, _| server.memory_budget().map_or(0, |budget| budget.limit)),
        INFO "maxmemory" after "used_memory_rss_human";
    /// Share in use of `memory_bytes_max` or of the cgroup's limit, whichever is higher, in
    /// percent. The whole process counts toward a cgroup's limit.
    memory_used_percent = Gauge(|server, _| {
        server.tightest_memory_budget().map_or(0, MemoryBudget::percent)
    });
    /// 1 if this node is over its memory limit, so that its groups refuse writes.
    memory_full = Gauge(|server, _| server.is_memory_full().into());
    /// Client connections with a subscription.
    pubsub_clients = Gauge(|server, _| server.pubsub().stats().clients as u64),
        INFO "pubsub_clients" after "cluster_connections";
    /// Memory of the messages that wait for subscribers, in bytes.
    pubsub_waiting_bytes = Gauge(|server, _| server.pubsub().stats().waiting_bytes as u64),
        INFO "pubsub_waiting_bytes" after "pubsubshard_channels";
    /// Time between this node's scheduled backups, in seconds; 0 if it takes none.
    backup_interval_seconds = Gauge(|server, _| server.backups().interval().as_secs());
    /// Age of this node's newest scheduled backup or, if it has none yet, its uptime, in seconds;
    /// 0 if it takes none.
    backup_age_seconds = Gauge(|server, view| server.backups().age(view.uptime()).as_secs());
    /// When this node took its newest scheduled backup, in Unix seconds; 0 if it has none.
    last_backup_timestamp_seconds = Gauge(|server, _| server.backups().newest().unwrap_or(0));
    /// Attempts at a scheduled backup that failed.
    backup_failures = Total(|server| server.backups().failures());
    /// Resident set size of the process, in bytes.
    resident_bytes = Gauge(|_, _| resident_bytes());
}

/// Only the source's leader reports a handoff, so that a sum over nodes counts it once.
fn sum_handoffs(server: &Server, view: &NodeView, value: fn(&OutgoingInfo) -> u64) -> u64 {
    led_handoffs(server, view).iter().map(|(job, _)| value(job)).sum()
}

/// Returns the handoffs from the groups that this node leads, each with its bytes per second.
fn led_handoffs(server: &Server, view: &NodeView) -> Vec<(OutgoingInfo, u64)> {
    let is_led = |state: &Ownership| view.leader(GroupId(state.group)) == Some(view.node());
    let led = server.active_handoffs().into_iter().filter(is_led);
    led.filter_map(|it| Some((it.outgoing?, server.handoff_rate(GroupId(it.group))))).collect()
}

impl Metric {
    /// Returns the value for the whole node, given the health of the cluster's groups.
    fn read(&self, server: &Server, view: &NodeView, health: &[GroupHealth]) -> u64 {
        match self.source {
            Source::Stored(field) => server.counter_total(field),
            Source::Total(read) => read(server),
            Source::PerCore(read) => server.client_counters.iter().map(read).sum(),
            Source::Gauge(read) => read(server, view),
            Source::Groups(is) => health.iter().filter(|g| is(g, view.node())).count() as u64,
        }
    }
}

impl Server {
    /// Call it a few times per second, with a monotonic time.
    pub(crate) fn measure_handoff_rates(&self, now_ms: u64) {
        self.ownership.measure_copy_rates(Duration::from_millis(now_ms));
    }

    /// Returns the recent bytes per second of the handoff from a local replica.
    pub(crate) fn handoff_rate(&self, group: GroupId) -> u64 {
        self.ownership.copy_rate(group)
    }

    /// Returns the counters of one shard.
    pub(crate) fn counters(&self, shard: usize) -> &Counters {
        &self.counters[shard % self.counters.len()]
    }

    /// Returns the sum of a counter over all shards.
    pub(crate) fn counter_total(&self, field: fn(&Counters) -> &Counter) -> u64 {
        self.counters.iter().map(|all| field(all).read()).sum()
    }

    /// Returns what `CONFIG RESETSTAT` subtracts from each metric in `INFO`.
    pub(super) fn metric_baselines(&self) -> Vec<u64> {
        let baseline = |metric: &Metric| match metric.source {
            Source::PerCore(read) => self.client_counters.iter().map(read).sum(),
            _ => 0,
        };
        METRICS.iter().map(baseline).collect()
    }

    /// Returns the `INFO` fields that follow the field or heading `previous`, with their values.
    pub(crate) fn info_after(&self, view: &NodeView, previous: &str) -> Vec<(&'static str, u64)> {
        let field = |(place, metric): (usize, &Metric)| {
            let (field, _) = metric.info.filter(|(_, after)| *after == previous)?;
            let baseline = lock(&self.baseline).metrics.get(place).copied().unwrap_or(0);
            Some((field, metric.read(self, view, &[]).saturating_sub(baseline)))
        };
        METRICS.iter().enumerate().filter_map(field).collect()
    }

    /// Appends the metrics in the Prometheus text format.
    pub(crate) fn write_metrics(&self, page: &mut String, view: &NodeView, health: &ClusterHealth) {
        for metric in METRICS {
            let (kind, suffix) = match metric.source {
                Source::Gauge(_) | Source::Groups(_) => (Kind::Gauge, ""),
                _ => (Kind::Counter, "_total"),
            };
            let name = format!("flaredb_{}{suffix}", metric.name);
            describe(page, &name, kind, metric.help);
            if let Source::PerCore(read) = metric.source {
                for (core, counters) in self.client_counters.iter().enumerate() {
                    sample(page, &name, &[("core", &core)], read(counters));
                }
            } else {
                sample(page, &name, &[], metric.read(self, view, &health.groups));
            }
        }
    }
}

/// Returns the `INFO` field of each metric that has one.
#[cfg(test)]
pub(crate) fn info_fields() -> impl Iterator<Item = &'static str> {
    METRICS.iter().filter_map(|metric| metric.info).map(|(field, _)| field)
}
