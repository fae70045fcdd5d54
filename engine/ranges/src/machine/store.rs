//! The metadata of a node's replicas in its database: commits, parts of splits, and deletions.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard};
use std::{fmt, io};

use engine::{DiskStore, GroupId, MachineResult, ReadFailure};
use serde::de::DeserializeOwned;

use super::record::Record;
use super::{Descriptor, Machine, Marks, Metadata, Progress, snapshot};
use crate::bounds::{Bounds, FIRST_RANGE};
use crate::keys::{Layout, Space};
use crate::registry::{Kind, Registry};
use crate::service::{EncodedService, Service};
use crate::spans::Span;
use crate::storage::{Change, Snapshot, Storage};
use crate::sync::{lock, read_lock, write_lock};
use crate::wire::{
    self, BATCH_FORMAT, FORMAT, TrailingTime, WRITE_SET_FORMAT, decode_stored, take_stored,
};

/// A range of the split size has at least this many buckets. A split reads one of them.
const BUCKETS_PER_RANGE: u64 = 512;
const BUCKET_BYTES_MAX: u64 = 1 << 20;

/// Opens the replicas of a node. Cheap to clone.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    service: Arc<dyn EncodedService>,
    storage: Arc<dyn Storage>,
    registry: Arc<Registry>,
    bucket_bytes: u64,
    /// Rises when the database is replaced, after which the older replicas must not use it.
    generation: RwLock<u64>,
    /// The engine trusts no sync after a failed one, until it has reopened the database.
    has_failed_sync: AtomicBool,
    /// The directory for the rows of diverged replicas.
    quarantine: OnceLock<PathBuf>,
    last_namespace: AtomicU64,
    /// The newest format of an applied entry, but at least that of batches, and the stored one.
    entry_format: AtomicU8,
    stored_entry_format: AtomicU8,
    /// Held from reading a record with a layout until the write that changes it.
    layouts: Mutex<()>,
    /// The metadata has been read. Otherwise, the database is corrupt.
    is_recovered: AtomicBool,
    /// The replicas that have opened since the start, and were not destroyed.
    started: Mutex<BTreeSet<GroupId>>,
}

impl Store {
    /// Opens the store in `storage`. `split_bytes` sets the size of the buckets.
    ///
    /// # Errors
    /// If the database fails, or needs a newer version of this crate or of the service.
    pub fn new<S: Service>(
        service: Arc<S>,
        storage: Arc<dyn Storage>,
        split_bytes: u64,
    ) -> io::Result<Self> {
        let store = Self::unopened(service, storage, split_bytes);
        store.recover()?;
        store.check_service_version()?;
        Ok(store)
    }

    /// Returns a store for a corrupt database, which must be [replaced](Self::replace_database).
    pub(crate) fn unopened<S: Service>(
        service: Arc<S>,
        storage: Arc<dyn Storage>,
        split_bytes: u64,
    ) -> Self {
        let bucket_bytes = match split_bytes {
            0 => BUCKET_BYTES_MAX,
            bytes => (bytes / BUCKETS_PER_RANGE).clamp(1, BUCKET_BYTES_MAX),
        };
        Self(Arc::new(Shared {
            service,
            storage,
            registry: Arc::default(),
            bucket_bytes,
            generation: RwLock::default(),
            has_failed_sync: AtomicBool::default(),
            quarantine: OnceLock::new(),
            last_namespace: AtomicU64::default(),
            entry_format: AtomicU8::new(BATCH_FORMAT),
            stored_entry_format: AtomicU8::default(),
            layouts: Mutex::default(),
            is_recovered: AtomicBool::default(),
            started: Mutex::default(),
        }))
    }

    pub(super) fn quarantine(&self) -> Option<&Path> {
        self.0.quarantine.get().map(PathBuf::as_path)
    }

    pub(crate) fn set_quarantine(&self, dir: PathBuf) {
        self.0.quarantine.get_or_init(|| dir);
    }

    /// Calls `replace`, which empties the database. The replicas that are open then fail.
    pub(crate) fn replace_database(
        &self,
        replace: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut generation = write_lock(&self.0.generation);
        if self.0.has_failed_sync.load(Relaxed) {
            return Err(io::Error::other("a sync has failed before; restart the node"));
        }
        *generation += 1;
        self.registry().pins().discard(|_| true);
        replace()?;
        self.recover()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let _generation = self.generation();
        self.storage().sync().inspect_err(|_| self.0.has_failed_sync.store(true, Relaxed))
    }

    /// Keeps the database from being replaced.
    fn generation(&self) -> RwLockReadGuard<'_, u64> {
        read_lock(&self.0.generation)
    }

    /// Pins the database for a replica that was opened in this generation.
    pub(super) fn snapshot(&self, generation: u64) -> io::Result<Box<dyn Snapshot>> {
        let current = self.generation();
        require_current(generation, *current)?;
        self.storage().snapshot()
    }

    /// Like [`Store::snapshot`], but returns `None` instead of waiting or failing. The database is
    /// not replaced during `read`, so dropping the snapshot there does not close it.
    pub(super) fn try_with_snapshot<T>(
        &self,
        generation: u64,
        read: impl FnOnce(Box<dyn Snapshot>) -> T,
    ) -> Option<T> {
        let _current = self.0.generation.try_read().ok().filter(|it| **it == generation)?;
        self.storage().try_snapshot().map(read)
    }

    /// A downgraded node must not start, or a rolling rollback would go on to stop every replica.
    fn check_service_version(&self) -> io::Result<()> {
        let ranges = self.records::<(Layout, Descriptor)>(Record::Descriptor)?;
        let needed = ranges.iter().map(|(_, (_, it))| it.version).max().unwrap_or(0);
        let own = self.service().version();
        if needed > own {
            let message = format!(
                "its ranges need `Service::VERSION` {needed}, but this program has {own}; run \
                 version {needed} or later"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(())
    }

    fn recover(&self) -> io::Result<()> {
        if let Some(cause) = self.lost_metadata() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
        }
        let (format, last_namespace) = self.get(Record::Node, 0)?.unwrap_or((FORMAT, 0));
        if !(FORMAT..=WRITE_SET_FORMAT).contains(&format) {
            let message = format!("the database has format {format}; upgrade this program");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.0.last_namespace.fetch_max(last_namespace, Relaxed);
        self.0.entry_format.fetch_max(format, Relaxed);
        self.0.stored_entry_format.store(format, Relaxed);
        // A node must start on a full disk.
        if let Err(error) = self.delete_garbage(self.records(Record::Garbage)?) {
            tracing::warn!(%error, "failed to delete a removed replica; the next start retries");
        }
        self.0.is_recovered.store(true, Relaxed);
        Ok(())
    }

    /// Returns the open replicas.
    #[must_use]
    pub fn registry(&self) -> &Arc<Registry> {
        &self.0.registry
    }

    /// Returns the database.
    #[must_use]
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.0.storage
    }

    pub(super) fn service(&self) -> &dyn EncodedService {
        &*self.0.service
    }

    pub(super) fn bucket_bytes(&self) -> u64 {
        self.0.bucket_bytes
    }

    /// The counter is stored with the layout that has the result.
    pub(super) fn new_namespace(&self) -> u64 {
        self.0.last_namespace.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn in_new_namespace(&self, descriptor: Descriptor, progress: Progress) -> Metadata {
        let layout = descriptor.bounds.as_ref().map(|it| Layout::new(it, self.new_namespace()));
        Metadata { layout: layout.unwrap_or_default(), descriptor, progress }
    }

    pub(super) fn lock_layouts(&self) -> MutexGuard<'_, ()> {
        lock(&self.0.layouts)
    }

    /// Returns the error for a replica whose state cannot be read at its opening. One that has run
    /// must keep voting until the others can do without it. The engine replaces one that is corrupt
    /// from its start.
    pub(super) fn failed_open(
        &self,
        group: GroupId,
        error: io::Error,
    ) -> Box<dyn Error + Send + Sync> {
        if error.kind() == io::ErrorKind::InvalidData {
            if !lock(&self.0.started).contains(&group) {
                return error.into();
            }
            self.registry().incidents().report(group, Kind::Corrupt, error.to_string());
        }
        ReadFailure::new(error).into()
    }

    /// Decodes the start of a record.
    fn get<T: DeserializeOwned>(&self, kind: Record, id: u64) -> io::Result<Option<T>> {
        self.storage().snapshot()?.get(&kind.key(id))?.map(|it| decode_stored(&it)).transpose()
    }

    /// Like [`Store::get`], for a record that may end with marks and the log's time.
    fn get_marked<T: DeserializeOwned>(
        &self,
        kind: Record,
        id: u64,
    ) -> io::Result<Option<(T, Marks, u64)>> {
        let Some(stored) = self.storage().snapshot()?.get(&kind.key(id))? else { return Ok(None) };
        let mut rest = &stored[..];
        let (value, marks) = (take_stored(&mut rest)?, wire::take(&mut rest).unwrap_or_default());
        Ok(Some((value, marks, TrailingTime::decode(rest))))
    }

    /// Returns the keys of all records of a kind, each with the decoded start of its value.
    pub(super) fn records<T: DeserializeOwned>(
        &self,
        kind: Record,
    ) -> io::Result<Vec<(Vec<u8>, T)>> {
        let snapshot = self.storage().snapshot()?;
        let records = snapshot.range(&kind.key(0), &kind.key(u64::MAX));
        records.map(|it| it.and_then(|(key, value)| Ok((key, decode_stored(&value)?)))).collect()
    }

    /// Writes changes that include layouts. The items of the `replaced` records are deleted, also
    /// if the node crashes meanwhile.
    fn write_layouts(
        &self,
        spans: Vec<Span>,
        mut changes: Vec<Change>,
        replaced: &[(Record, u64)],
    ) -> MachineResult {
        let guard = self.lock_layouts();
        let mut garbage = Vec::new();
        for (kind, id) in replaced {
            if let Some(layout) = self.get::<Layout>(*kind, *id).map_err(ReadFailure::new)? {
                let id = self.new_namespace();
                changes.push(Record::Garbage.put(id, &layout));
                garbage.push((Record::Garbage.key(id), layout));
            }
        }
        changes.push(self.node_record());
        self.write(spans, changes)?;
        drop(guard);
        Ok(self.delete_garbage(garbage)?)
    }

    fn write(&self, spans: Vec<Span>, changes: Vec<Change>) -> io::Result<()> {
        match spans.is_empty() {
            true => self.storage().write(changes),
            false => self.storage().clear_and_write(spans, changes),
        }
    }

    /// Has the next commit store that the logs have write sets.
    #[inline]
    pub(super) fn note_write_set(&self) {
        if !self.has_write_sets() {
            self.0.entry_format.store(WRITE_SET_FORMAT, Relaxed);
        }
    }

    /// Returns whether a replica has applied a write set, which release 0.1.4 could not.
    #[must_use]
    pub fn has_write_sets(&self) -> bool {
        self.0.entry_format.load(Relaxed) >= WRITE_SET_FORMAT
    }

    /// The record has the entry format, so that a release that lacks it does not start. Call this
    /// with the lock on the layouts.
    fn node_record(&self) -> Change {
        let format = self.0.entry_format.load(Relaxed);
        Record::Node.put(0, &(format, self.0.last_namespace.load(Relaxed)))
    }

    fn delete_garbage(&self, garbage: Vec<(Vec<u8>, Layout)>) -> io::Result<()> {
        for (record, layout) in garbage {
            for (start, end) in Space::ALL.iter().flat_map(|it| layout.intervals(*it, &[], None)) {
                self.storage().delete_range(&start, &end)?;
            }
            self.storage().write(vec![(record, None)])?;
        }
        Ok(())
    }
}

impl DiskStore for Store {
    type Machine = Machine;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Machine> {
        let generation = *self.generation();
        if !self.0.is_recovered.load(Relaxed) {
            return Err("the database is corrupt".into());
        }
        let failed = |error| self.failed_open(group, error);
        let progress = self.get_marked(Record::Progress, group.0).map_err(failed)?;
        let descriptor = self.get(Record::Descriptor, group.0).map_err(failed)?;
        let (metadata, marks) = match (descriptor, progress) {
            (Some((layout, descriptor)), Some((progress, marks, time_ms))) => {
                (Metadata { layout, descriptor, progress: Progress { time_ms, ..progress } }, marks)
            }
            (None, None) => {
                let bounds = (group == FIRST_RANGE).then(Bounds::default);
                let descriptor = Descriptor { bounds, ..Descriptor::default() };
                let marks = Marks { has_sums: true, is_copy: false };
                (self.in_new_namespace(descriptor, Progress::default()), marks)
            }
            _ => return Err("the database has only a part of the range's metadata".into()),
        };
        let mut machine = Machine::open(self.clone(), group, metadata, marks, generation)?;
        if !marks.has_sums {
            self.commit_applied(&mut [&mut machine])?;
        }
        lock(&self.0.started).insert(group);
        Ok(machine)
    }

    fn commit_applied(&self, machines: &mut [&mut Machine]) -> MachineResult {
        let generation = self.generation();
        machines.iter().try_for_each(|machine| require_current(machine.generation, *generation))?;
        let (mut spans, mut changes) = (Vec::new(), Vec::new());
        let (mut parts, mut has_layouts) = (Vec::new(), false);
        for machine in machines.iter_mut() {
            let (GroupId(group), marks) = (machine.group, machine.marks());
            let (cleared, values) = machine.items.take_staged().into_parts();
            spans.extend(cleared);
            match changes.is_empty() {
                true => changes = values,
                false => changes.extend(values),
            }
            let time = TrailingTime(machine.progress.time_ms);
            changes.push(Record::Progress.put(group, &(&machine.progress, marks, time)));
            if !std::mem::replace(&mut machine.is_descriptor_stored, true) {
                let record = (&**machine.items.layout(), &*machine.descriptor);
                changes.push(Record::Descriptor.put(group, &record));
                has_layouts = true;
            }
            for (GroupId(child), part) in machine.detached.drain(..) {
                let time = TrailingTime(part.progress.time_ms);
                changes.push(Record::Part.put(child, &(part, marks, time)));
                parts.push((Record::Part, child));
            }
        }
        let format = self.0.entry_format.load(Relaxed);
        let has_new_format = format > self.0.stored_entry_format.load(Relaxed);
        match has_layouts || has_new_format {
            true => self.write_layouts(spans, changes, &parts)?,
            false => self.write(spans, changes)?,
        }
        self.0.stored_entry_format.store(format, Relaxed);
        machines.iter_mut().for_each(|machine| machine.publish());
        Ok(())
    }

    fn destroy(&self, id @ GroupId(group): GroupId) -> MachineResult {
        let damage = self.registry().incidents().damage_of(id);
        self.registry().pins().discard(|range| damage.is_some() && range == id.number());
        let has_diverged = damage == Some(Kind::Diverged);
        if let Some(dir) = self.quarantine().filter(|_| has_diverged)
            && let Err(error) =
                self.open(id, dir).and_then(|machine| snapshot::save_diverged(&machine, dir))
        {
            tracing::warn!(range = id.number(), %error, "failed to save a diverged replica");
        }
        let _generation = self.generation();
        let changes = vec![Record::Descriptor.delete(group), Record::Progress.delete(group)];
        self.write_layouts(Vec::new(), changes, &[(Record::Descriptor, group)])?;
        self.registry().incidents().note_destroyed(id);
        self.registry().unregister(id);
        lock(&self.0.started).remove(&id);
        Ok(self.storage().sync()?)
    }

    fn adopt_part(&self, GroupId(child): GroupId, _: &Path) -> MachineResult {
        let (_generation, _guard) = (self.generation(), self.lock_layouts());
        let stored = self.get_marked(Record::Part, child).map_err(ReadFailure::new)?;
        if let Some((part, marks, time_ms)) = stored {
            let Metadata { layout, descriptor, progress } = part;
            let mut changes = vec![
                Record::Descriptor.put(child, &(layout, descriptor)),
                Record::Progress.put(child, &(progress, marks, TrailingTime(time_ms))),
                Record::Part.delete(child),
            ];
            // An interrupted restore of the child has left items, which the next start deletes.
            let left = self.get::<Layout>(Record::Descriptor, child).map_err(ReadFailure::new)?;
            if let Some(layout) = left {
                let id = self.new_namespace();
                changes.extend([Record::Garbage.put(id, &layout), self.node_record()]);
            }
            self.storage().write(changes)?;
            // The child may have opened its empty state. If this one is corrupt, it has never run.
            lock(&self.0.started).remove(&GroupId(child));
        }
        Ok(())
    }

    fn discard_part(&self, GroupId(child): GroupId) -> MachineResult {
        let (_generation, changes) = (self.generation(), vec![Record::Part.delete(child)]);
        self.write_layouts(Vec::new(), changes, &[(Record::Part, child)])
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn needs_reopen(&self) -> bool {
        self.storage().needs_reopen()
    }

    fn reopen(&self) -> MachineResult {
        self.registry().pins().discard(|_| true);
        self.storage().reopen()?;
        self.0.has_failed_sync.store(false, Relaxed);
        Ok(self.recover()?)
    }
}

fn require_current(generation: u64, current: u64) -> io::Result<()> {
    match generation == current {
        true => Ok(()),
        false => Err(io::Error::other("the database was corrupt, and was set aside")),
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}
