//! The key-value state machine of a Raft group: strings and hashes with optional expiry.
//!
//! # Time
//! Every entry carries its leader's timestamp, and the group clock follows these timestamps. A key
//! expires when the group clock passes its deadline, so it expires at the same log index on every
//! replica and apply never reads a local clock. Queries carry a timestamp too. If a key's deadline
//! lies between the group clock and that timestamp, the result is [`Answer::Behind`]: the
//! connection proposes an entry that advances the clock, then retries.
//!
//! # Invariants
//! - The deadline index contains exactly the keys that have a deadline.
//! - The result of apply depends only on the entries, not on how they are batched.
//!
//! # Error texts are replicated state
//! [`Write::Once`] caches the reply to a write or transaction, including the replies to its reads.
//! Cached replies are part of snapshots and the digest, and count towards size limits. Rewording
//! such an error would make replicas of different versions diverge.

mod answer;
mod apply;
mod codec;
mod cursor;
pub mod entry;
mod export;
mod fields;
mod float;
pub mod glob;
mod hash;
mod hashes;
mod increment;
pub mod number;
mod object_info;
pub mod query;
mod random;
mod read;
mod record;
mod rename;
mod search;
mod segment;
mod sessions;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;
mod time;
mod transaction;
mod ttl_index;
mod versions;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use engine::Counter;
use engine::{ApplyBatch, Op, RestoreError, StateMachine};

pub(crate) use answer::names_of;
pub use answer::{Answer, Items};
pub(crate) use apply::LONG_STRING;
pub use codec::List;
pub use entry::Write;
pub use export::Held;
pub(crate) use hash::hash;
pub(crate) use hash::{PLACE_BITS, SCAN_BUCKET_BITS};
pub use query::Query;
pub(crate) use read::{ANSWER_BYTES_MAX, too_long};
pub use sessions::session_number;
pub(crate) use time::later;
pub(crate) use transaction::{ABSENT, restored};
pub use versions::COMMAND_VERSION;

use crate::slots::{SlotRange, slot_of};
use apply::LOOK_AHEAD;
use fields::Fields;
use record::{Head, Record};
use segment::Segment;
use sessions::{Sessions, sum_of};
use snapshot::{RestoreState, SnapshotWriter};
use table::Table;
use time::GroupClock;
use ttl_index::TtlIndex;

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Maximum number of expired keys removed per entry.
const EXPIRED_PER_ENTRY: usize = 16;
/// Maximum number of expired keys removed by an entry that only advances the clock.
const EXPIRED_PER_ADVANCE: usize = 1024;
/// What a record costs in the table, on average, beyond its own bytes.
const SLOT_BYTES: usize = 32;

/// Statistics of one group's state machine, read by INFO. Sizes are updated once per applied batch.
#[derive(Debug, Default)]
pub struct KvGauges {
    /// Number of keys, including expired keys that have not been removed yet.
    pub keys: Counter,
    /// Number of keys with an expiry.
    pub keys_with_deadline: Counter,
    /// Bytes of keys, values and the table.
    pub bytes: Counter,
    /// Key lookups that found the key, since startup.
    pub hits: Counter,
    /// Key lookups that did not find the key, since startup.
    pub misses: Counter,
    /// Expired keys removed so far.
    pub keys_expired: Counter,
    /// The group clock, in Unix milliseconds.
    pub clock: Counter,
}

/// The key-value [`StateMachine`] of one Raft group.
///
/// It applies encoded [`Write`]s and evaluates encoded [`Query`]s. Both produce an [`Answer`].
#[derive(Debug)]
pub struct Kv {
    table: Table,
    /// The fields of the hashes among the keys.
    fields: Fields,
    /// What clients asked to take effect once.
    sessions: Sessions,
    deadlines: BTreeSet<(u64, u64)>,
    clock: GroupClock,
    range: SlotRange,
    slot_sizes: Vec<u32>,
    record_bytes: usize,
    /// Fields of hashes that were copied with the present entry.
    copied: u64,
    expired: u64,
    /// What CLEAR took out of the table, freed a segment per entry so that no entry takes long.
    garbage: Vec<Segment>,
    old_indexes: Vec<BTreeSet<(u64, u64)>>,
    old_ttl_indexes: Vec<TtlIndex>,
    snapshot_writer: Option<SnapshotWriter>,
    restoring: RestoreState,
    gauges: Arc<KvGauges>,
}

impl Kv {
    /// Creates an empty state machine for a slot range.
    ///
    /// `seed` keys the hash function, which determines the scan order. It must be the same on all
    /// replicas of a group, and hidden from untrusted clients, who could otherwise force
    /// collisions.
    #[must_use]
    pub fn new(range: SlotRange, seed: u64, gauges: Arc<KvGauges>) -> Self {
        Self {
            table: Table::new(seed),
            fields: Fields::new(seed),
            sessions: Sessions::default(),
            deadlines: BTreeSet::new(),
            clock: GroupClock::default(),
            range,
            slot_sizes: vec![0; range.len()],
            record_bytes: 0,
            copied: 0,
            expired: 0,
            garbage: Vec::new(),
            old_indexes: Vec::new(),
            old_ttl_indexes: Vec::new(),
            snapshot_writer: None,
            restoring: RestoreState::default(),
            gauges,
        }
    }

    /// Returns the group clock in Unix milliseconds: the highest timestamp applied. It runs ahead
    /// of the timestamps after they have jumped back by more than a minute.
    #[must_use]
    pub fn clock(&self) -> u64 {
        self.clock.now
    }

    /// Puts a string in place of whatever the key had.
    fn put(&mut self, place: u64, key: &[u8], value: &[u8], deadline: Option<u64>) {
        let Some(record) = self.table.find_mut(place, key) else {
            self.add(place, Record::new(key, value, b"", deadline));
            return;
        };
        if let Some(head) = record.head() {
            self.fields.abandon(head.hash);
        }
        let before = record.deadline();
        let size = record.packed().len();
        if !record.overwrite(value, deadline) {
            *record = Record::new(key, value, b"", deadline);
        }
        self.record_bytes = self.record_bytes - size + record.packed().len();
        self.index_deadline(place, before, deadline);
    }

    /// Adds a record whose key is not in the table.
    fn add(&mut self, place: u64, record: Record) {
        if let Some(deadline) = record.deadline() {
            self.deadlines.insert((deadline, place));
        }
        if let Some(head) = record.head().filter(|head| head.has_ttl) {
            self.fields.ttl_index.note_key(head.hash, place);
        }
        self.record_bytes += record.packed().len();
        self.count_in_slot(record.key(), true);
        self.table.insert(place, record);
    }

    /// Removes a key with all it has.
    fn take(&mut self, place: u64, key: &[u8]) -> Option<Record> {
        let record = self.detach(place, key)?;
        if let Some(head) = record.head() {
            self.fields.abandon(head.hash);
        }
        Some(record)
    }

    /// Takes a key out; if it is a hash its fields stay.
    fn detach(&mut self, place: u64, key: &[u8]) -> Option<Record> {
        let record = self.table.remove(place, key)?;
        self.record_bytes -= record.packed().len();
        self.count_in_slot(key, false);
        self.index_deadline(place, record.deadline(), None);
        Some(record)
    }

    /// Notes that a record's deadline, if it had one, gave way to another, if it has one now.
    fn index_deadline(&mut self, place: u64, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(deadline) = before {
            // A key at the same place may have the same deadline: then the index entry stands for
            // it still.
            if !self.table.at(place).any(|r| r.deadline() == before) {
                self.deadlines.remove(&(deadline, place));
            }
        }
        if let Some(deadline) = after {
            self.deadlines.insert((deadline, place));
        }
    }

    fn count_in_slot(&mut self, key: &[u8], up: bool) {
        let place = slot_of(key).checked_sub(self.range.first);
        if let Some(size) = place.and_then(|p| self.slot_sizes.get_mut(usize::from(p))) {
            *size = if up { size.saturating_add(1) } else { size.saturating_sub(1) };
        }
    }

    /// Removes up to `limit` dead keys, in the order they died.
    fn remove_expired(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(&(deadline, place)) = self.deadlines.first() else {
                return;
            };
            if deadline >= self.clock.now {
                return;
            }
            let key = self.table.at(place).find(|r| r.deadline() == Some(deadline));
            match key.map(|record| record.key().to_vec()) {
                Some(key) => {
                    self.take(place, &key);
                    self.expired += 1;
                }
                None => {
                    self.deadlines.remove(&(deadline, place));
                }
            }
        }
    }

    /// Removes up to `limit` expired hash fields.
    fn remove_expired_fields(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(hash) = self.fields.remove_expired(self.clock.now) else { return };
            let Some(place) = self.fields.ttl_index.key_of(hash) else { continue };
            let owns = |record: &&Record| record.head().is_some_and(|head| head.hash == hash);
            let owner = self.table.at(place).find(owns).map(|r| (r.key().to_vec(), r.head()));
            if let Some((key, Some(head))) = owner {
                self.put_head(place, &key, Head { fields: head.fields - 1, ..head });
            }
        }
    }

    fn publish(&self) {
        let table = self.table.overhead_bytes() + self.table.len() * SLOT_BYTES;
        self.gauges.keys.set(self.table.len() as u64);
        self.gauges.keys_with_deadline.set(self.deadlines.len() as u64);
        let bytes =
            self.record_bytes + table + self.fields.memory(SLOT_BYTES) + self.sessions.memory();
        self.gauges.bytes.set(bytes as u64);
        self.gauges.keys_expired.set(self.expired);
        self.gauges.clock.set(self.clock.date_of(self.clock.now));
    }
}

impl StateMachine for Kv {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        for nth in 0.. {
            if nth % LOOK_AHEAD == 0 {
                self.look_ahead(batch);
            }
            // It ends before the entries do when their replies are long.
            let Some((_, data, reply)) = batch.next_entry() else {
                break;
            };
            self.apply_entry(data, reply);
        }
        self.publish();
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        versions::of_entry(command)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        if let Some(shared) = self.answer(query, reply) {
            reply.extend_from_slice(&shared);
        }
    }

    fn read_shared(&mut self, query: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        self.answer(query, reply)
    }

    fn expect(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
        self.fetch(queries.filter_map(|query| match Query::decode(query) {
            Some((_, Query::Get(key))) => Some(key),
            _ => None,
        }));
    }

    fn is_final(&self, answer: &[u8]) -> bool {
        Answer::is_final(answer)
    }

    fn restamp(&self, op: Op, unix_ms: u64) -> Op {
        // Only the outermost stamp counts: nested entries and queries run at the group clock.
        match op {
            Op::Write(entry) => Op::Write(codec::with_stamp(entry, unix_ms)),
            // The stamp of `Recent` is a staleness bound, not a clock reading.
            Op::Read(query) if !matches!(Query::decode(&query), Some((_, Query::Recent(_)))) => {
                Op::Read(codec::with_stamp(query, unix_ms))
            }
            other => other,
        }
    }

    fn digest(&self) -> u64 {
        // A sum, because the order of records differs between tables that came to hold the same
        // ones.
        let all = self.table.iter().chain(self.fields.table.iter());
        let records = all.fold(0u64, |sum, record| sum.wrapping_add(hash(0, record.packed())));
        let others = self.sessions.sum().wrapping_add(sum_of(&self.times()));
        snapshot::digest(self.clock.now, records.wrapping_add(others))
    }

    fn begin_snapshot(&mut self) -> bool {
        self.start_snapshot();
        true
    }

    fn snapshot_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        self.write_chunk(bytes, piece)
    }

    fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.load_chunk(piece)
    }

    fn installed(&mut self) {
        self.publish();
    }

    fn free_piece(&mut self) -> bool {
        self.free_some()
    }
}
