//! State shared by the client connections of a node: settings, statistics and the client list.

mod backups;
mod clients;
pub(crate) mod command_stats;
pub(crate) mod error_stats;
mod founders;
mod groups;
pub(crate) mod hot_keys;
pub(crate) mod loading;
pub(crate) mod local_reads;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod names;
mod node_messages;
mod notifications;
pub(crate) mod peers;
mod per_core;
pub(crate) mod permits;
mod port;
pub(crate) mod process;
pub(crate) mod pubsub;
pub(crate) mod scans;
mod scripts;
pub(crate) mod sentinel;
pub(crate) mod sequencing;
pub(crate) mod sessions;
pub(crate) mod slowlog;
pub(crate) mod topology;
pub(crate) mod totals;
pub(crate) mod users;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

pub(crate) use self::clients::{ClientActivity, ClientEntry};
pub(crate) use self::port::Port;
use engine::{Client, Counter, Durations, GroupId, NodeId, NodeView, TransactionStats};

use self::command_stats::CommandTimes;
use self::error_stats::ErrorCounts;
use self::groups::Groups;
use self::scans::Scans;
use self::slowlog::SlowLog;
use self::totals::{Rates, Totals};
use crate::config::settings::Settings;
use crate::config::tuning::{Tunable, Tuning};
use crate::kv::databases::DatabaseTotals;
use crate::kv::handoff::{NodeOwnership, Ownership};
use crate::kv::{Kv, KvGauges};
use crate::resp::Limits;
use crate::slots::{SlotMap, SlotTable};
use crate::sync::lock;

/// While commands come, totals are noted this often, for rates.
const SAMPLE_EVERY_MS: u64 = 1000;

/// Client statistics of one shard. Written only by the shard's thread.
#[derive(Debug, Default)]
pub(crate) struct ClientCounters {
    /// Commands received from clients.
    pub(crate) commands: Counter,
    /// Error replies sent.
    pub(crate) errors: ErrorCounts,
    /// Commands redirected to another node.
    pub(crate) redirects: Counter,
    /// Connections closed because of a protocol error.
    pub(crate) protocol_errors: Counter,
    /// Latency by command.
    pub(crate) times: CommandTimes,
    /// When a slow command was last recorded, in Unix milliseconds.
    pub(crate) slow_ms: Counter,
}

/// The counter values at the last CONFIG RESETSTAT.
#[derive(Debug, Default)]
struct Baseline {
    totals: Totals,
    times: Vec<Durations>,
    metrics: Vec<u64>,
}

/// State shared by all client connections of a node: settings, slot map, client list and
/// statistics.
///
/// It owns no sockets or threads. Use `node::Node` to run a server.
#[derive(Debug)]
pub struct Server {
    settings: Settings,
    slots: SlotMap,
    limits: Limits,
    /// Set if the engine's limit is known.
    entry_bytes_max: OnceLock<usize>,
    client_counters: Vec<ClientCounters>,
    counters: Vec<metrics::Counters>,
    cores: Vec<per_core::PerCore>,
    hints: sequencing::Hints,
    transaction_permits: permits::SharedQueues,
    has_fast_transactions: AtomicBool,
    groups: Groups,
    ownership: Arc<NodeOwnership>,
    clients: Mutex<BTreeMap<u64, ClientEntry>>,
    scans: Mutex<Scans>,
    scripts: scripts::ScriptCache,
    users: users::NodeUsers,
    rates: Mutex<Rates>,
    backups: backups::BackupStatus,
    tuning: Tuning,
    slow: Mutex<SlowLog>,
    baseline: Mutex<Baseline>,
    /// Reaches the shards that hold connections, once they run.
    client: OnceLock<Client>,
    messenger: engine::Messenger,
    pubsub: pubsub::PubSub,
    peers: peers::Peers,
    hot_keys: hot_keys::HotKeys,
    /// When totals were noted last, in milliseconds since 1970.
    sampled: AtomicU64,
    /// When this node last told its peers that it is full. `None` if they know that it has room.
    announced_full_ms: Mutex<Option<u64>>,
    /// How many sessions were opened here.
    sessions: AtomicU64,
    /// The local replicas may not have replayed their handoffs yet.
    is_starting: AtomicBool,
    shared_classes: Mutex<notifications::SharedClasses>,
    /// An engine will connect the peers to the messenger.
    expects_peers: AtomicBool,
    /// When a command first waited for the peers to connect, in Unix milliseconds.
    peers_awaited_ms: OnceLock<u64>,
}

impl Server {
    /// Creates the shared state of a node.
    #[must_use]
    pub fn new(settings: Settings) -> Arc<Self> {
        let slots = SlotMap::new(settings.groups);
        let messenger = engine::Messenger::default();
        let ownership = Arc::new(NodeOwnership::new(slots));
        ownership.waiters().connect(messenger.clone());
        ownership.events.connect(messenger.clone());
        let tuning = Tuning::new(settings.memory_bytes_max, &settings.tuning);
        ownership.events.set_classes(tuning.event_classes());
        ownership.memory.set_limit(tuning.get(Tunable::MemoryBytes).unsigned_abs());
        Arc::new(Self {
            slots,
            limits: Limits::for_values(settings.value_bytes_max),
            entry_bytes_max: OnceLock::new(),
            client_counters: (0..settings.shards.max(1))
                .map(|_| ClientCounters::default())
                .collect(),
            counters: (0..settings.shards.max(1)).map(|_| metrics::Counters::default()).collect(),
            hints: sequencing::Hints::default(),
            transaction_permits: Arc::default(),
            has_fast_transactions: true.into(),
            cores: (0..settings.shards.max(1)).map(|_| per_core::PerCore::default()).collect(),
            groups: Groups::new(slots.groups()),
            ownership,
            clients: Mutex::default(),
            scans: Mutex::default(),
            scripts: scripts::ScriptCache::default(),
            users: users::NodeUsers::new(settings.password.as_deref()),
            rates: Mutex::new(Rates::new(Instant::now())),
            backups: backups::BackupStatus::default(),
            tuning,
            slow: Mutex::default(),
            baseline: Mutex::default(),
            client: OnceLock::new(),
            pubsub: pubsub::PubSub::new(messenger.clone()),
            messenger,
            peers: Default::default(),
            hot_keys: Default::default(),
            sampled: AtomicU64::new(0),
            announced_full_ms: Mutex::default(),
            sessions: AtomicU64::new(0),
            is_starting: AtomicBool::new(true),
            shared_classes: Mutex::default(),
            expects_peers: AtomicBool::new(false),
            peers_awaited_ms: OnceLock::new(),
            settings,
        })
    }

    /// Lets the handoffs of an idle node use a wide window.
    pub(crate) fn set_idle(&self, is_idle: bool, view: &NodeView) {
        self.ownership.allow_wide_handoffs(is_idle.then_some(view.shards().len()));
    }

    /// The length to which a command may extend a string.
    pub(crate) fn string_bytes_max(&self) -> u64 {
        self.settings.value_bytes_max as u64
    }

    /// For the simulator: makes this node's transactions lock after their begin entry and reply
    /// after their commit, as large ones do.
    #[cfg(feature = "planted-bugs")]
    pub fn disable_fast_transactions(&self) {
        self.has_fast_transactions.store(false, Ordering::Relaxed);
    }

    pub(crate) fn has_fast_transactions(&self) -> bool {
        self.has_fast_transactions.load(Ordering::Relaxed)
    }

    /// Returns the settings that the node was started with.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the size of the largest log entry.
    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.entry_bytes_max.get().copied().unwrap_or(crate::kv::entry::UNSTAGED_BYTES_MAX)
    }

    pub(crate) fn set_entry_bytes_max(&self, bytes: usize) {
        self.entry_bytes_max.get_or_init(|| bytes);
    }

    /// Returns the initial mapping of slots to groups. See [`Server::slot_table`] for the current
    /// one.
    #[must_use]
    pub(crate) fn slots(&self) -> SlotMap {
        self.slots
    }

    /// Returns the owner of each slot, as far as this node knows.
    #[must_use]
    pub fn slot_table(&self) -> &SlotTable {
        self.ownership.table()
    }

    /// Returns the state of the local replicas that have a handoff, sweep or mail in progress, or
    /// are retired.
    #[must_use]
    pub fn active_handoffs(&self) -> Vec<Ownership> {
        self.ownership.active()
    }

    /// Sets the node's failure domain, which it reports to the autopilot. Only the first call has
    /// an effect.
    pub fn set_zone(&self, zone: &str) {
        let _ = self.exchange().zone.set(zone.to_owned());
    }

    pub(crate) fn waiters(&self) -> &Arc<crate::kv::blocking::Waiters> {
        self.ownership.waiters()
    }

    pub(crate) fn exchange(&self) -> &crate::register::Exchange {
        &self.ownership.exchange
    }

    /// Returns the sums of the transactions and locks of all local replicas.
    #[must_use]
    pub fn transaction_stats(&self) -> TransactionStats {
        self.ownership.transactions().stats()
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    pub(crate) fn end_startup(&self) {
        self.is_starting.store(false, Ordering::Relaxed);
    }

    /// Whether the slot table may lack slots that this node serves. The table is not stored, so
    /// after a restart it knows only the handoffs that the replicas have replayed.
    pub(crate) fn may_lack_local_slots(&self, view: &NodeView) -> bool {
        let is_replaying = view.shards().iter().any(|shard| shard.groups_replaying.read() > 0);
        (is_replaying || self.is_starting() && topology::has_unknown_owner(view, self.slot_table()))
            && view.groups().iter().any(|group| topology::serves_locally(view, group))
            || topology::leads_unknown_owner(view, self.slot_table())
    }

    /// Returns the request size limits for authenticated clients.
    #[must_use]
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the client statistics of one shard.
    #[must_use]
    pub(crate) fn client_counters(&self, shard: usize) -> &ClientCounters {
        let all = &self.client_counters;
        all.get(shard).unwrap_or_else(|| &all[shard % all.len()])
    }

    /// Returns the client statistics of all shards, indexed by shard.
    #[must_use]
    pub(crate) fn all_client_counters(&self) -> &[ClientCounters] {
        &self.client_counters
    }

    /// Returns the statistics of a group's state machine, or `None` for an unknown group.
    #[must_use]
    pub fn gauges(&self, group: GroupId) -> Option<&Arc<KvGauges>> {
        Some(&self.groups.get(group)?.gauges)
    }

    /// Whether the caller should advance a group clock that has been idle for `still_ms`. Returns
    /// true for one caller per interval.
    pub(crate) fn claim_clock_advance(&self, group: GroupId, unix_ms: u64, still_ms: u64) -> bool {
        self.groups.get(group).is_some_and(|stats| {
            let is_idle = stats.gauges.clock.read().saturating_add(still_ms) < unix_ms;
            still_ms > 0 && is_idle && is_due(&stats.clock_advanced_ms, unix_ms, still_ms)
        })
    }

    /// Creates a group's empty state machine. Call it from the engine builder's `state_machine`
    /// factory.
    #[must_use]
    pub fn state_machine(&self, group: GroupId, cluster_id: u128) -> Kv {
        let gauges = self.groups.register(group).map(|stats| Arc::clone(&stats.gauges));
        let node = Some(Arc::clone(&self.ownership));
        Kv::on_node(group, self.slots, cluster_id, gauges.unwrap_or_default(), node)
    }

    /// The groups that this node leads, as far as it knows, in ascending order.
    pub(crate) fn led<'v>(&self, view: &'v NodeView) -> impl Iterator<Item = GroupId> + 'v {
        let node: NodeId = view.node();
        let all: Vec<GroupId> = view.groups().iter().map(|g| g.id).collect();
        all.into_iter().filter(move |g| view.leader(*g) == Some(node))
    }

    /// The list of clients.
    pub(crate) fn clients(&self) -> MutexGuard<'_, BTreeMap<u64, ClientEntry>> {
        lock(&self.clients)
    }

    /// The scopes of recent scans.
    pub(crate) fn scans(&self) -> MutexGuard<'_, Scans> {
        lock(&self.scans)
    }

    /// The settings that are changed while the node runs.
    pub(crate) fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    /// Makes a changed setting count at once.
    pub(crate) fn tune(&self, tunable: Tunable, value: i64) {
        self.tuning.set(tunable, value);
        if tunable == Tunable::MemoryBytes {
            self.ownership.memory.set_limit(value.unsigned_abs());
            self.exchange_memory_state();
        }
        if tunable == Tunable::KeyspaceEvents {
            self.ownership.events.set_classes(self.tuning.event_classes());
        }
        if matches!(tunable, Tunable::ScrubBytes | Tunable::ScrubSeconds) {
            self.restart_scrub();
        }
    }

    /// Adds up the sizes of the databases other than 0 in some local replicas.
    pub(crate) fn database_totals(&self, groups: &[GroupId]) -> DatabaseTotals {
        let mut sums = DatabaseTotals::new();
        let of_group = |group: &GroupId| self.ownership.databases.lock(group.0).get(group).cloned();
        for (database, [keys, expiring]) in groups.iter().filter_map(of_group).flatten() {
            let sum = sums.entry(database).or_default();
            *sum = [sum[0] + keys, sum[1] + expiring];
        }
        sums
    }

    fn restart_scrub(&self) {
        if self.client.get().is_some_and(|client| !client.set_scrub(self.tuning.scrub())) {
            tracing::warn!("a busy or stopped core kept its scrub settings; repeat CONFIG SET");
        }
    }

    /// Locks the slow log.
    pub(crate) fn slow(&self) -> MutexGuard<'_, SlowLog> {
        lock(&self.slow)
    }

    /// Stores the engine client once the shards are running.
    pub(crate) fn set_client(&self, client: Client) {
        let _ = self.client.set(client);
        self.restart_scrub();
    }

    /// `None` unless the server runs on an engine.
    pub(crate) fn client(&self) -> Option<&Client> {
        self.client.get()
    }

    /// Ends the connection of a client.
    pub(crate) fn disconnect(&self, id: u64) {
        if let Some(client) = self.client.get() {
            client.disconnect(id);
        }
    }

    /// How long commands took since the statistics were reset, by their numbers in the table.
    pub(crate) fn times(&self) -> Vec<Durations> {
        let times =
            command_stats::of_all(self.client_counters.iter().map(|counters| &counters.times));
        let baseline = lock(&self.baseline);
        let mut before = baseline.times.iter();
        let since = |times: Durations| match before.next() {
            Some(before) => times.since(before),
            None => times,
        };
        times.into_iter().map(since).collect()
    }

    /// The totals since the statistics were reset.
    pub(crate) fn totals_since_reset(&self, view: &NodeView) -> Totals {
        self.totals(view).since(lock(&self.baseline).totals)
    }

    /// Counts from zero again, for people.
    pub(crate) fn reset_statistics(&self, view: &NodeView) {
        let times =
            command_stats::of_all(self.client_counters.iter().map(|counters| &counters.times));
        let metrics = self.metric_baselines();
        *lock(&self.baseline) = Baseline { totals: self.totals(view), times, metrics };
    }

    /// The totals of all shards and groups.
    pub(crate) fn totals(&self, view: &NodeView) -> Totals {
        let mut totals = self.shard_totals(view);
        for gauges in self.groups.iter().map(|stats| &stats.gauges) {
            totals.hits += gauges.hits.read();
            totals.misses += gauges.misses.read();
        }
        totals
    }

    /// The totals without hits and misses, which take a visit to every group.
    fn shard_totals(&self, view: &NodeView) -> Totals {
        let mut totals = Totals::default();
        for counters in &self.client_counters {
            totals.commands += counters.commands.read();
            counters.errors.add_to(&mut totals.errors);
            totals.redirects += counters.redirects.read();
        }
        for shard in view.shards() {
            totals.wal_writes += shard.wal_writes.read();
            totals.wal_entries += shard.wal_entries.read();
            totals.bytes_in += shard.client_bytes_in.read();
            totals.bytes_out += shard.client_bytes_out.read();
            totals.connections += shard.connections_accepted.read();
        }
        totals
    }

    /// The memory use of the keys of all groups with a local replica, in bytes.
    pub(crate) fn memory(&self, view: &NodeView) -> u64 {
        let groups = view.groups();
        let here = groups.iter().filter(|group| group.replicas.contains(&view.node()));
        here.filter_map(|group| self.gauges(group.id)).map(|gauges| gauges.bytes.read()).sum()
    }

    /// Notes the totals if that has not been done for a while. Called as commands come.
    pub(crate) fn sample(&self, view: &NodeView, unix_ms: u64) {
        if is_due(&self.sampled, unix_ms, SAMPLE_EVERY_MS) {
            let mut rates = lock(&self.rates);
            rates.note(self.shard_totals(view), Instant::now());
        }
    }

    /// The recent growth per second of the shards' totals.
    pub(crate) fn rates(&self, view: &NodeView) -> Totals {
        let rates = lock(&self.rates);
        rates.until(self.shard_totals(view), Instant::now())
    }
}

/// Whether at least `every_ms` has passed since an action last ran. If so, later callers see it as
/// having run now.
fn is_due(last_ms: &AtomicU64, unix_ms: u64, every_ms: u64) -> bool {
    let last = last_ms.load(Ordering::Relaxed);
    let (order, failed) = (Ordering::Relaxed, Ordering::Relaxed);
    unix_ms.abs_diff(last) >= every_ms
        && last_ms.compare_exchange(last, unix_ms, order, failed).is_ok()
}
