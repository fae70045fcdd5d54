//! What a node knows about its replicas, for the autopilot, the repair and the metrics: their sizes
//! and load, their `activity`, their `incidents` of damage, the resulting `warnings`, their `pins`
//! for snapshots, their `history` of writes, and the `agenda` of each leader. It also has the
//! report on the node's scheduled `backups`, and the `supervisor` of the service's calls.

mod aborts;
mod activity;
mod agenda;
mod backups;
mod history;
mod incidents;
mod mail;
mod pins;
mod supervisor;
mod warnings;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use bytes::Bytes;
use engine::GroupId;
use engine::internal::ReadMostly;
use serde::{Deserialize, Serialize};

pub(crate) use self::activity::{Activity, Call, Pin, RunningGuard};
pub(crate) use self::agenda::{Agenda, AgendaHandle};
pub use self::backups::BackupReport;
pub(crate) use self::backups::LocalBackups;
pub(crate) use self::history::{History, NewWrites, key_hash};
pub(crate) use self::incidents::{Damage, Incidents, Kind};
use self::mail::Mail;
pub(crate) use self::pins::{PIN_LEASE_MS, PinLimit, PinnedRange, Pins};
use self::supervisor::Supervisor;
pub(crate) use self::warnings::{ClientPort, ClusterWarnings, local_warnings};
use crate::agreement::Agreement;
use crate::bounds::{Bounds, HOME, copy};
use crate::home::Home;
use crate::load::RecentKeys;
use crate::range_table::RangeTable;
use crate::request_id::unix_ms;
use crate::sync::lock;
use crate::wire::{self, Backlog, Query, Unnamed};

/// One operation in this many records its key. A prime, to sample periodic clients fairly.
const KEY_SAMPLE_INTERVAL: u64 = 13;
/// A replica keeps its digests of this many comparisons. Successive leaders may each run one.
const DIGESTS_MAX: usize = 4;
/// This many threads can look up the owners of keys without sharing a lock.
const CALLER_LOCKS: usize = 16;

/// The state of one replica of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeInfo {
    /// Its keys, unless it has none.
    pub bounds: Option<Bounds>,
    /// The size of its rows, locks, receipts, timers and messages.
    pub bytes: u64,
    /// The requests that it has run since it was opened. Only a leader runs writes.
    pub operations: u64,
    /// The number of locked keys.
    pub locks: u64,
    /// Some of its former keys may not have reached the preceding range.
    pub is_merging: bool,
    /// It has given up all its keys for good, and its group can be destroyed.
    pub is_retired: bool,
}

impl RangeInfo {
    /// Returns the query to which a range replies with its info.
    #[must_use]
    pub fn query() -> Bytes {
        Query::Describe.encode()
    }

    /// Returns `None` if the reply is malformed.
    #[must_use]
    pub fn decode(reply: &[u8]) -> Option<Self> {
        wire::decode(reply)
    }
}

/// What the leader of a range needs to schedule its [checks](crate::health::Checks).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Upkeep {
    /// The entries that the replica has applied since it was opened, except comparisons.
    pub(crate) changes: u64,
    /// The age at which receipts expire, if there are enough for a sweep.
    pub(crate) sweep_retention_ms: Option<u64>,
    pub(crate) backlog: Backlog,
    pub(crate) unnamed: Unnamed,
    /// The log's time.
    pub(crate) time_ms: u64,
}

/// The part of a replica that other threads read. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    info: Mutex<(RangeInfo, Upkeep)>,
    /// The index and the digest of the latest comparisons.
    digests: Mutex<VecDeque<(u64, u64)>>,
    /// See [`Digest::is_copy`](crate::wire::Digest::is_copy). The next commit stores it.
    is_copy: AtomicBool,
    activity: Activity,
    operations: AtomicU64,
    recent_keys: Mutex<RecentKeys>,
    history: History,
    agenda: Mutex<AgendaHandle>,
    overdue_ms: AtomicU64,
    time_ahead_ms: AtomicU64,
}

impl Gauges {
    /// Returns whether the bounds have changed.
    pub(crate) fn publish(&self, info: RangeInfo, upkeep: Upkeep) -> bool {
        let mut published = lock(&self.info);
        let has_new_bounds = published.0.bounds != info.bounds;
        *published = (info, upkeep);
        has_new_bounds
    }

    pub(crate) fn add_digest(&self, index: u64, digest: u64) {
        let mut digests = lock(&self.digests);
        digests.truncate(DIGESTS_MAX - 1);
        digests.push_front((index, digest));
    }

    pub(crate) fn digest(&self, index: u64) -> Option<u64> {
        lock(&self.digests).iter().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy.load(Relaxed)
    }

    pub(crate) fn set_copy(&self, is_copy: bool) {
        self.is_copy.store(is_copy, Relaxed);
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn agenda(&self) -> AgendaHandle {
        lock(&self.agenda).clone()
    }

    pub(crate) fn set_agenda(&self, agenda: AgendaHandle) {
        *lock(&self.agenda) = agenda;
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let backlog = lock(&self.info).1.backlog;
        let is_waiting = backlog.timers + backlog.messages > 0;
        Backlog {
            overdue_ms: if is_waiting { self.overdue_ms.load(Relaxed) } else { 0 },
            ..backlog
        }
    }

    pub(crate) fn unnamed(&self) -> Unnamed {
        lock(&self.info).1.unnamed
    }

    pub(crate) fn set_overdue_ms(&self, ms: u64) {
        self.overdue_ms.store(ms, Relaxed);
    }

    /// Returns how far the log's time was ahead of the clocks at the last comparison.
    pub(crate) fn time_ahead_ms(&self) -> u64 {
        self.time_ahead_ms.load(Relaxed)
    }

    /// `clock_ms` is the time that this node gives to log entries, if it has one.
    pub(crate) fn compare_time(&self, clock_ms: Option<u64>) {
        let time_ms = lock(&self.info).1.time_ms;
        self.time_ahead_ms.store(time_ms.saturating_sub(clock_ms.unwrap_or(time_ms)), Relaxed);
    }

    pub(crate) fn info(&self) -> RangeInfo {
        RangeInfo { operations: self.operations(), ..lock(&self.info).0.clone() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.info).0.bytes
    }

    pub(crate) fn operations(&self) -> u64 {
        self.operations.load(Relaxed)
    }

    pub(crate) fn tally(&self) -> Tally<'_> {
        let since_sample = self.operations() % KEY_SAMPLE_INTERVAL;
        let until_sample = (KEY_SAMPLE_INTERVAL - since_sample) % KEY_SAMPLE_INTERVAL;
        Tally { gauges: self, count: 0, until_sample }
    }

    pub(crate) fn split_key_by_load(&self, is_owned: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        lock(&self.recent_keys).split_key(is_owned)
    }
}

/// Counts the operations of one batch.
pub(crate) struct Tally<'a> {
    gauges: &'a Gauges,
    count: u64,
    /// The operations before the next one that records its key.
    until_sample: u64,
}

impl Tally<'_> {
    #[inline]
    pub(crate) fn count(&mut self, key: &[u8]) {
        if self.until_sample == 0 {
            lock(&self.gauges.recent_keys).add(copy(key));
            self.until_sample = KEY_SAMPLE_INTERVAL;
        }
        (self.count, self.until_sample) = (self.count + 1, self.until_sample - 1);
    }

    /// Adds the operations to those of the replica.
    pub(crate) fn finish(self) {
        self.gauges.operations.fetch_add(self.count, Relaxed);
    }
}

/// The owners of keys, as far as the replicas of this node know them.
#[derive(Debug)]
struct LocalRanges(ReadMostly<RangeTable>);

impl Default for LocalRanges {
    fn default() -> Self {
        Self(ReadMostly::new(RangeTable::default(), CALLER_LOCKS))
    }
}

/// The open replicas of a node, and the state that they share with its routers and its agent.
#[derive(Debug, Default)]
pub struct Registry {
    replicas: Mutex<BTreeMap<GroupId, Weak<Gauges>>>,
    local_ranges: LocalRanges,
    /// The table of the router that looks for new ranges on all nodes.
    scouted: Mutex<RangeTable>,
    home: Home,
    agreement: Agreement,
    incidents: Incidents,
    pins: Pins,
    mail: Mail,
    cluster_warnings: ClusterWarnings,
    client_port: OnceLock<ClientPort>,
    backups: LocalBackups,
    supervisor: Supervisor,
    /// Set by [`TestCluster`](crate::TestCluster).
    clock_ahead_ms: AtomicU64,
    /// Likewise, but it is added only to the log's time.
    skipped_ms: AtomicU64,
}

impl Registry {
    /// Lists a replica until its gauges are dropped.
    pub(crate) fn register(&self, group: GroupId) -> Arc<Gauges> {
        let gauges = Arc::default();
        if group.number() != HOME.number() {
            lock(&self.replicas).insert(group, Arc::downgrade(&gauges));
        }
        gauges
    }

    /// Forgets a destroyed replica, whose gauges a thread that was given up may keep.
    pub(crate) fn unregister(&self, group: GroupId) {
        lock(&self.replicas).remove(&group);
    }

    pub(crate) fn note_bounds(&self, group: GroupId, bounds: Option<&Bounds>) {
        self.local_ranges.0.update(|table| table.learn(GroupId(group.number()), bounds));
    }

    pub(crate) fn scouted(&self) -> MutexGuard<'_, RangeTable> {
        lock(&self.scouted)
    }

    /// Returns the owner of a key, if that has a replica on this node. Otherwise, any range.
    pub(crate) fn likely_owner(&self, key: &[u8]) -> GroupId {
        self.local_ranges.0.read().owner(key)
    }

    /// Returns the ranges as this node has applied them.
    pub fn ranges(&self) -> Vec<(GroupId, RangeInfo)> {
        self.gauges().into_iter().map(|(group, gauges)| (group, gauges.info())).collect()
    }

    /// Returns the ranges whose replicas on this node come from snapshots, and have not been
    /// confirmed by a comparison.
    pub fn copies(&self) -> Vec<GroupId> {
        self.gauges().into_iter().filter(|(_, it)| it.is_copy()).map(|(group, _)| group).collect()
    }

    /// Returns the groups whose replicas on this node are known to be corrupt or to have diverged.
    pub fn damaged(&self) -> Vec<GroupId> {
        self.incidents.damaged().into_iter().map(|(group, _)| group).collect()
    }

    pub(crate) fn upkeep(&self) -> Vec<(GroupId, Upkeep)> {
        self.gauges().into_iter().map(|(group, gauges)| (group, lock(&gauges.info).1)).collect()
    }

    pub(crate) fn gauges(&self) -> Vec<(GroupId, Arc<Gauges>)> {
        let mut replicas = lock(&self.replicas);
        replicas.retain(|_, gauges| gauges.strong_count() > 0);
        replicas.iter().filter_map(|(group, it)| Some((*group, it.upgrade()?))).collect()
    }

    pub(crate) fn gauges_of(&self, group: GroupId) -> Option<Arc<Gauges>> {
        lock(&self.replicas).get(&group)?.upgrade()
    }

    pub(crate) fn mail(&self) -> &Mail {
        &self.mail
    }

    pub(crate) fn incidents(&self) -> &Incidents {
        &self.incidents
    }

    pub(crate) fn pins(&self) -> &Pins {
        &self.pins
    }

    pub(crate) fn cluster_warnings(&self) -> &ClusterWarnings {
        &self.cluster_warnings
    }

    pub(crate) fn client_port(&self) -> Option<&ClientPort> {
        self.client_port.get()
    }

    pub(crate) fn set_client_port(&self, port: ClientPort) {
        self.client_port.get_or_init(|| port);
    }

    pub(crate) fn backups(&self) -> &LocalBackups {
        &self.backups
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    pub(crate) fn home(&self) -> &Home {
        &self.home
    }

    pub(crate) fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    /// Returns the node's wall clock, in milliseconds since 1970.
    pub(crate) fn unix_ms(&self) -> u64 {
        unix_ms().saturating_add(self.clock_ahead_ms.load(Relaxed))
    }

    /// Returns the time that this node gives to log entries, once the nodes have agreed on one.
    pub(crate) fn log_time(&self, now_ms: u64, unix_ms: u64) -> Option<u64> {
        let time_ms = self.agreement.majority_time(now_ms, unix_ms)?;
        Some(time_ms.saturating_add(self.skipped_ms.load(Relaxed)))
    }

    /// For tests: puts the log's time this far ahead of the clocks.
    pub fn set_skipped_time(&self, ms: u64) {
        self.skipped_ms.store(ms, Relaxed);
    }

    pub(crate) fn set_clock_ahead(&self, ms: u64) {
        self.clock_ahead_ms.store(ms, Relaxed);
    }
}
