//! Ranges of integer keys in one redb file, which split by changing only their bounds.
//!
//! A row's key starts with a *namespace*. A child stays in that of its parent, and an empty or
//! restored state takes a new one. So no row ever belongs to two states.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use engine::{
    ApplyBatch, DiskStateMachine, DiskStore, GroupId, Index, MachineResult, SnapshotChunks, Splits,
};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    WriteTransaction,
};

/// By group.
type Headers = TableDefinition<'static, u64, &'static [u8]>;
const STATES: Headers = TableDefinition::new("states");
const PARTS: Headers = TableDefinition::new("parts");
/// By namespace and key.
const ROWS: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("rows");

const SPLIT_PREFIX: &[u8] = b"split";
/// The reply for a key of another range.
pub(super) const MOVED: &[u8] = b"moved";

/// Returns the command that stores a value. A query, and the argument of a split, is only a key.
pub(super) fn put(key: u64, value: &[u8]) -> Vec<u8> {
    [&key.to_be_bytes()[..], value].concat()
}

fn parse(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes.split_first_chunk().map(|(key, value)| (u64::from_be_bytes(*key), value))
}

struct Header {
    namespace: u64,
    keys: std::ops::Range<u64>,
    applied: u64,
    splits: Splits,
}

impl Header {
    fn new(namespace: u64, keys: std::ops::Range<u64>, applied: u64) -> Self {
        Self { namespace, keys, applied, splits: Splits::new(SPLIT_PREFIX) }
    }

    fn encode(&self) -> MachineResult<Vec<u8>> {
        let words = [self.namespace, self.keys.start, self.keys.end, self.applied];
        let mut bytes: Vec<u8> = postcard::to_extend(&words, Vec::new())?;
        self.splits.encode(&mut bytes);
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> MachineResult<Self> {
        let ([namespace, start, end, applied], rest) =
            postcard::take_from_bytes::<[u64; 4]>(bytes)?;
        let mut header = Self::new(namespace, start..end, applied);
        header.splits.restore(rest)?;
        Ok(header)
    }

    fn rows(&self) -> std::ops::Range<(u64, u64)> {
        (self.namespace, self.keys.start)..(self.namespace, self.keys.end)
    }

    fn store(&self, changes: &WriteTransaction, table: Headers, group: GroupId) -> MachineResult {
        changes.open_table(table)?.insert(group.0, &self.encode()?[..])?;
        Ok(())
    }
}

fn take(
    changes: &WriteTransaction,
    from: Headers,
    group: GroupId,
) -> MachineResult<Option<Header>> {
    let mut table = changes.open_table(from)?;
    let bytes = table.remove(group.0)?;
    bytes.map(|bytes| Header::decode(bytes.value())).transpose()
}

/// Deletes a header and the rows within its bounds.
fn delete(changes: &WriteTransaction, from: Headers, group: GroupId) -> MachineResult {
    if let Some(header) = take(changes, from, group)? {
        changes.open_table(ROWS)?.retain_in(header.rows(), |_, _| false)?;
    }
    Ok(())
}

/// The point at which an adoption fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    BeforeCommit,
    AfterCommit,
}

/// It outlives the restarts of its node, and so needs no durable counter of namespaces.
#[derive(Clone)]
pub(super) struct Store {
    database: Arc<Database>,
    next_namespace: Arc<AtomicU64>,
    fault: Arc<Mutex<Option<Fault>>>,
    adoptions: Arc<AtomicU64>,
    longest_sync_micros: Arc<AtomicU64>,
}

impl Store {
    pub(super) fn create(file: &Path) -> MachineResult<Self> {
        let database = Arc::new(Database::builder().set_cache_size(32 << 20).create(file)?);
        let (next_namespace, fault, adoptions, longest_sync_micros) = Default::default();
        let store = Self { database, next_namespace, fault, adoptions, longest_sync_micros };
        store.write(Durability::Immediate, |changes| {
            changes.open_table(STATES)?;
            changes.open_table(ROWS)?;
            Ok(())
        })?;
        Ok(store)
    }

    pub(super) fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock().unwrap() = fault;
    }

    pub(super) fn has_tried_adoption(&self) -> bool {
        self.adoptions.load(SeqCst) > 0
    }

    pub(super) fn count_rows(&self) -> u64 {
        self.database.begin_read().unwrap().open_table(ROWS).unwrap().len().unwrap()
    }

    /// Returns the duration of the slowest `sync` since the last call.
    pub(super) fn take_longest_sync(&self) -> Duration {
        Duration::from_micros(self.longest_sync_micros.swap(0, SeqCst))
    }

    fn fail_at(&self, point: Fault) -> MachineResult {
        let fails = *self.fault.lock().unwrap() == Some(point);
        if fails { Err("injected fault".into()) } else { Ok(()) }
    }

    fn write(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> MachineResult,
    ) -> MachineResult {
        let mut changes = self.database.begin_write()?;
        changes.set_durability(durability)?;
        change(&changes)?;
        Ok(changes.commit()?)
    }
}

impl DiskStore for Store {
    type Machine = Range;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Range> {
        let states = self.database.begin_read()?.open_table(STATES)?;
        let header = match states.get(group.0)? {
            Some(bytes) => Header::decode(bytes.value())?,
            None => Header::new(self.next_namespace.fetch_add(1, SeqCst), 0..u64::MAX, 0),
        };
        Ok(Range { store: self.clone(), group, header, rows: Vec::new(), parts: Vec::new() })
    }

    fn destroy(&self, group: GroupId) -> MachineResult {
        self.write(Durability::Immediate, |changes| delete(changes, STATES, group))
    }

    fn adopt_part(&self, child: GroupId, _: &Path) -> MachineResult {
        self.adoptions.fetch_add(1, SeqCst);
        self.fail_at(Fault::BeforeCommit)?;
        self.write(Durability::None, |changes| match take(changes, PARTS, child)? {
            Some(part) => part.store(changes, STATES, child),
            None => Ok(()),
        })?;
        self.fail_at(Fault::AfterCommit)
    }

    fn discard_part(&self, child: GroupId) -> MachineResult {
        self.write(Durability::None, |changes| delete(changes, PARTS, child))
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn commit_applied(&self, ranges: &mut [&mut Range]) -> MachineResult {
        self.write(Durability::None, |changes| {
            for range in ranges {
                for (key, value) in std::mem::take(&mut range.rows) {
                    changes.open_table(ROWS)?.insert((range.header.namespace, key), &value[..])?;
                }
                for (child, part) in std::mem::take(&mut range.parts) {
                    delete(changes, PARTS, child)?;
                    part.store(changes, PARTS, child)?;
                }
                range.header.store(changes, STATES, range.group)?;
            }
            Ok(())
        })
    }
}

pub(super) struct Range {
    store: Store,
    group: GroupId,
    header: Header,
    /// These two wait for the commit.
    rows: Vec<(u64, Vec<u8>)>,
    parts: Vec<(GroupId, Header)>,
}

impl DiskStateMachine for Range {
    fn applied_index(&self) -> Index {
        Index(self.header.applied)
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let Header { namespace, keys, applied, splits } = &mut self.header;
        while let Some((id, command, reply)) = batch.next_entry() {
            *applied = id.index.0;
            let is_split = splits.apply(id, command, reply, |child, argument| {
                let Some((at, _)) = parse(argument).filter(|(at, _)| keys.contains(at)) else {
                    return false;
                };
                self.parts.push((child, Header::new(*namespace, at..keys.end, id.index.0)));
                keys.end = at;
                true
            });
            if !is_split {
                match parse(command).filter(|(key, _)| keys.contains(key)) {
                    Some((key, value)) => self.rows.push((key, value.to_vec())),
                    None => reply.extend_from_slice(MOVED),
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        let (key, _) = parse(query).ok_or("the query is no key")?;
        let rows = self.store.database.begin_read()?.open_table(ROWS)?;
        if !self.header.keys.contains(&key) {
            reply.extend_from_slice(MOVED);
        } else if let Some(value) = rows.get((self.header.namespace, key))? {
            reply.extend_from_slice(value.value());
        }
        Ok(())
    }

    fn splits(&self) -> Option<&Splits> {
        Some(&self.header.splits)
    }

    fn sync(&mut self) -> MachineResult {
        let started = Instant::now();
        self.store.write(Durability::Immediate, |_| Ok(()))?;
        self.store.longest_sync_micros.fetch_max(started.elapsed().as_micros() as u64, SeqCst);
        Ok(())
    }

    /// The header comes first, so that `destroy` finds the rows of an interrupted restore.
    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        let rows =
            self.store.database.begin_read()?.open_table(ROWS)?.range_owned(self.header.rows())?;
        let rows = rows.map(|row| -> MachineResult<Vec<u8>> {
            let (key, value) = row?;
            Ok(put(key.value().1, value.value()))
        });
        Ok(Box::new(std::iter::once(self.header.encode()).chain(rows)))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        if self.header.applied == 0 {
            self.header = Header { namespace: self.header.namespace, ..Header::decode(chunk)? };
        } else {
            let (key, value) = parse(chunk).ok_or("the chunk is no row")?;
            self.rows.push((key, value.to_vec()));
        }
        let store = self.store.clone();
        store.commit_applied(&mut [self])
    }
}
