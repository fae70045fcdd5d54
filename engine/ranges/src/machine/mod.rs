//! The state machine of a range.
//!
//! The leader runs each batch in an `evaluation`, and logs its `write_set`. Both steps use the
//! `Applier`, which also applies the batches in the logs of earlier releases.
//!
//! # Invariants
//! - Rows, locks, receipts and outboxes are stored under keys, and go wherever their keys go.
//! - The log's time also goes with the keys. Only an operator lowers it.
//! - A key belongs to one range, or is in the page that a merging range has released.
//! - A receipt is deleted only with a rise of the horizon, which also goes with the keys. Only
//!   an operator lowers a horizon.
//! - Items leave a replica, in a page or a snapshot, only if they match their sums.

mod apply;
mod evaluation;
mod execute;
mod footprint;
mod immediate;
mod items;
pub(crate) mod loaded;
mod locking;
mod locks;
mod losses;
mod merge;
mod outbox;
mod pauses;
mod read;
mod read_batch;
mod receipts;
mod record;
mod reservations;
mod rewrite;
mod scan;
mod scrub;
mod snapshot;
mod store;
mod sums;
#[cfg(test)]
mod tests;
mod transactions;
mod write_set;

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use engine::{
    ApplyBatch, DiskStateMachine, Evaluator, Footprint, GroupId, ImmediateRead, Index,
    MachineResult, ReadFailure, ReadView, SnapshotChunks, Splits,
};
use serde::{Deserialize, Serialize};

use self::apply::Applier;
use self::evaluation::KeptDraft;
use self::items::Items;
use self::read::Reader;
use self::receipts::Expiry;
use self::reservations::Reservations;
pub use self::store::Store;
#[cfg(feature = "planted-bugs")]
pub use self::write_set::reply_of_write_set;
use crate::bounds::Bounds;
use crate::keys::{Layout, Space};
use crate::limits::BACKLOG_BYTES_MAX;
use crate::outbox::ITEMS_PER_TIMER;
use crate::registry::{Damage, Gauges, NewWrites, RangeInfo, Upkeep};
use crate::rows::RangeFacts;
use crate::storage::Snapshot;
use crate::wire::{
    self, Backlog, Claim, Class, Entry, MergePage, Mode, SPLIT_PREFIX, TrailingTime, Unnamed,
};

/// A batch ends once its replies have this size. Its other requests are sent again.
const BATCH_REPLY_BYTES: usize = 1 << 20;

/// The replicated state that rarely changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Descriptor {
    bounds: Option<Bounds>,
    /// The released keys of a merge, until they are known to be absorbed.
    in_transit: Option<MergePage>,
    is_retired: bool,
    /// The highest version of the service that has used these keys.
    version: u8,
    /// The encoded [`Splits`], once there has been one.
    splits: Option<Bytes>,
    /// In the home group: the autopilot's record.
    home: Bytes,
}

impl Descriptor {
    #[inline]
    fn owns(&self, key: &[u8]) -> bool {
        self.bounds.as_ref().is_some_and(|bounds| bounds.contains(key))
    }

    fn owns_all(&self, claims: &[Claim]) -> bool {
        self.bounds.as_ref().is_some_and(|bounds| are_within(claims, bounds))
    }

    fn end(&self) -> Option<&Bytes> {
        self.bounds.as_ref()?.end()
    }
}

/// The replicated state that is written with every commit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Progress {
    applied: u64,
    expiry: Expiry,
    reservations: Reservations,
    /// The log's time, or zero. It is stored as a [`TrailingTime`].
    #[serde(skip)]
    time_ms: u64,
}

/// All state of a replica except its items. Also the part that a split has detached.
#[derive(Debug, Serialize, Deserialize)]
struct Metadata {
    layout: Layout,
    descriptor: Descriptor,
    progress: Progress,
}

/// The local facts about a replica, which are stored after its progress or its part. Release 0.1.3
/// ignores them, and drops them with its first change.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Marks {
    /// Its buckets have their sums.
    has_sums: bool,
    /// See [`wire::Digest::is_copy`].
    is_copy: bool,
}

/// One replica of a range, or of the home group.
pub struct Machine {
    store: Store,
    group: GroupId,
    /// Shared with read views.
    descriptor: Arc<Descriptor>,
    /// The database has the current descriptor and layout.
    is_descriptor_stored: bool,
    progress: Progress,
    items: Items,
    recent: NewWrites,
    /// The courier has work for it once its changes are committed.
    has_news: bool,
    splits: Splits,
    /// The parts that the next commit stores, by child.
    detached: Vec<(GroupId, Metadata)>,
    gauges: Arc<Gauges>,
    damage: Damage,
    /// The generation of the store's database in which the replica was opened.
    generation: u64,
    /// The entries that it has applied since it was opened, except comparisons.
    changes: u64,
    /// A restore has read the first chunk.
    is_restoring: bool,
    kept_draft: KeptDraft,
    misplaced_entries: u64,
}

impl Machine {
    fn open(
        store: Store,
        group: GroupId,
        metadata: Metadata,
        marks: Marks,
        generation: u64,
    ) -> MachineResult<Self> {
        let Metadata { layout, descriptor, progress } = metadata;
        let (needed, own) = (descriptor.version, store.service().version());
        if needed > own {
            let cause = format!("its rows need version {needed} of the service, and this is {own}");
            return Err(format!("{cause}; upgrade this node").into());
        }
        let mut splits = Splits::new(SPLIT_PREFIX);
        if let Some(encoded) = &descriptor.splits {
            splits.restore(encoded)?;
        }
        let items = store
            .snapshot(generation)
            .and_then(|snapshot| {
                Items::open(&*snapshot, layout, store.bucket_bytes(), marks.has_sums)
            })
            .map_err(|error| store.failed_open(group, error))?;
        let mut machine = Self {
            group,
            descriptor: Arc::new(descriptor),
            is_descriptor_stored: false,
            recent: NewWrites::default(),
            has_news: false,
            progress,
            items,
            splits,
            detached: Vec::new(),
            gauges: store.registry().register(group),
            damage: Damage::new(Arc::clone(store.registry()), group),
            generation,
            changes: 0,
            is_restoring: false,
            kept_draft: KeptDraft::default(),
            misplaced_entries: 0,
            store,
        };
        machine.gauges.set_copy(marks.is_copy);
        machine.recent.add_all_keys(machine.progress.applied);
        machine.gauges.history().publish(&mut machine.recent);
        machine.publish();
        Ok(machine)
    }

    /// Returns the bounds, the size and the load of the replica.
    #[must_use]
    pub fn info(&self) -> RangeInfo {
        RangeInfo {
            bounds: self.descriptor.bounds.clone(),
            bytes: self.items.total().bytes(),
            operations: self.gauges.operations(),
            locks: self.items.locks().len() as u64,
            is_merging: self.descriptor.in_transit.is_some(),
            is_retired: self.descriptor.is_retired,
        }
    }

    /// Returns how many write sets it has skipped since it was opened, because they were computed
    /// for another place in the log. That takes a fault in the engine.
    #[must_use]
    pub fn misplaced_entries(&self) -> u64 {
        self.misplaced_entries
    }

    fn publish(&mut self) {
        // The few receipts of batches are not worth an entry.
        let total = self.items.total();
        let has_receipts = total.bytes_in(Space::Receipts) > self.store.bucket_bytes() / 8;
        let backlog = Backlog {
            timers: total.items_in(Space::Timers) / ITEMS_PER_TIMER,
            messages: total.items_in(Space::Messages),
            failed_commands: total.items_in(Space::Failures),
            overdue_ms: 0,
        };
        let sweep_retention_ms = self.progress.expiry.retention_ms().filter(|_| has_receipts);
        let (changes, time_ms) = (self.changes, self.progress.time_ms);
        let beside_named = |space, count: u64| count.saturating_sub(total.named_in(space));
        let unnamed = Unnamed {
            rows: beside_named(Space::Rows, total.items_in(Space::Rows)),
            timers: beside_named(Space::Timers, backlog.timers),
            messages: beside_named(Space::Messages, backlog.messages),
            failed_commands: beside_named(Space::Failures, backlog.failed_commands),
        };
        let upkeep = Upkeep { changes, sweep_retention_ms, backlog, unnamed, time_ms };
        if self.gauges.publish(self.info(), upkeep) {
            self.store.registry().note_bounds(self.group, self.descriptor.bounds.as_ref());
        }
        if std::mem::take(&mut self.has_news) {
            self.store.registry().mail().wake_courier(self.group);
        }
    }

    #[inline]
    fn facts(&self, time_ms: Option<u64>) -> RangeFacts {
        let total = self.items.total();
        RangeFacts {
            time_ms,
            has_timers: total.items_in(Space::Timers) > 0,
            has_backlog: total.bytes_in(Space::Messages) >= BACKLOG_BYTES_MAX / 2,
            is_unattended: false,
            is_draft: self.items.is_draft(),
        }
    }

    /// Returns the log's time, unless it is older than a reader accepts.
    fn time_since(&self, oldest_ms: u64) -> Option<u64> {
        Some(self.progress.time_ms).filter(|time_ms| *time_ms >= oldest_ms)
    }

    fn marks(&self) -> Marks {
        Marks { has_sums: true, is_copy: self.gauges.is_copy() }
    }

    fn pin(&self) -> io::Result<Box<dyn Snapshot>> {
        self.damage.check(self.store.snapshot(self.generation))
    }

    /// Returns a hash of all replicated state. It reads no item.
    fn state_digest(&self) -> u64 {
        let items = self.descriptor.bounds.as_ref().map(|_| self.items.total());
        let state = (items, &*self.descriptor, &self.progress, TrailingTime(self.progress.time_ms));
        xxhash_rust::xxh3::xxh3_64(&wire::encode(&state))
    }

    fn descriptor_mut(&mut self) -> &mut Descriptor {
        self.is_descriptor_stored = false;
        Arc::make_mut(&mut self.descriptor)
    }
}

impl DiskStateMachine for Machine {
    fn applied_index(&self) -> Index {
        Index(self.progress.applied)
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let snapshot: Arc<dyn Snapshot> = Arc::from(self.pin().map_err(ReadFailure::new)?);
        let gauges = Arc::clone(&self.gauges);
        let running = gauges.activity().begin();
        let applied = Applier::new(self, &*snapshot, Some(&snapshot), &running).apply_all(batch);
        self.kept_draft.release_if_applied(self.progress.applied);
        self.has_news |= self.gauges.history().publish(&mut self.recent);
        Ok(self.damage.check(applied).map_err(ReadFailure::new)?)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        Ok(Reader::pin(self)?.read(query, false, reply)?)
    }

    fn read_view(&mut self) -> MachineResult<Option<ReadView>> {
        Ok(Some(Reader::pin(self)?.into_view()))
    }

    fn read_immediately(&mut self, query: &[u8], reply: &mut Vec<u8>) -> ImmediateRead {
        immediate::read(self, query, reply)
    }

    fn expire_read(&mut self, query: &[u8]) -> Option<Vec<u8>> {
        read::expire(self, query)
    }

    fn is_evaluated(write: &[u8]) -> bool {
        Entry::is_evaluated(write)
    }

    fn evaluator(&mut self, may_block: bool) -> MachineResult<Option<Evaluator>> {
        match may_block {
            true => Ok(Some(self.evaluator_on(self.pin().map_err(ReadFailure::new)?))),
            false => Ok(self.store.try_with_snapshot(self.generation, |it| self.evaluator_on(it))),
        }
    }

    fn expire_evaluation(&mut self) -> bool {
        let supervisor = self.store.registry().supervisor();
        self.gauges.activity().expire_evaluation(supervisor)
    }

    fn sync(&mut self) -> MachineResult {
        Ok(self.store.sync()?)
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        self.damage.require_none()?;
        Ok(snapshot::export(self)?)
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        snapshot::restore(self, chunk)
    }

    fn digest(&mut self) -> MachineResult<Option<u64>> {
        let mut checksum = 0;
        for chunk in snapshot::export(self)? {
            checksum = crc32c::crc32c_append(checksum, &chunk?);
        }
        Ok(Some(checksum.into()))
    }

    fn command_version(command: &[u8]) -> u8 {
        match Class::of(command) {
            Some((class, _)) => class.version,
            None if command.is_empty() || command.starts_with(SPLIT_PREFIX) => 0,
            None => u8::MAX,
        }
    }

    fn command_footprint(command: &[u8], keys: &mut Footprint) {
        if footprint::add_entry(command, keys).is_none() {
            keys.add_everything();
        }
    }

    fn query_footprint(query: &[u8], keys: &mut Footprint) {
        if footprint::add_query(query, keys).is_none() {
            keys.add_everything();
        }
    }

    fn reserve_filter() -> Option<fn(&[u8]) -> bool> {
        Some(|command| Class::of(command).is_none_or(|(class, _)| class.may_use_reserve))
    }

    fn splits(&self) -> Option<&Splits> {
        Some(&self.splits)
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("group", &self.group).finish_non_exhaustive()
    }
}

/// Returns whether a range has all keys of these sorted claims.
fn are_within(claims: &[Claim], bounds: &Bounds) -> bool {
    let is_within = |claim: &Claim| match &claim.mode {
        Mode::Span(end) => bounds.contains(&claim.key) && bounds.reaches_end(end.as_ref()),
        Mode::Shared | Mode::Exclusive => bounds.contains(&claim.key),
    };
    claims.first().into_iter().chain(claims.last()).all(is_within)
}
