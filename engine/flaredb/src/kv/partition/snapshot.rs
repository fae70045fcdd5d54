//! Serializes a partition into snapshot chunks and restores it from them.
//!
//! | tag | chunk | contents (bytes) |
//! |---|---|---|
//! | 1 | header | group clock (8), expired keys (8), first slot (2), last slot (2), hash IDs |
//! | 6 | times | group clock offset (8), highest expired session ID (8) |
//! | 7 | field TTL marker | empty; makes versions without field TTLs reject the snapshot |
//! | 11 | collection marker | empty; the partition holds or has held a collection |
//! | 20 | fingerprint marker | empty; long strings have summed fingerprints |
//! | 16 | watches | the number of tokens issued and the registrations, in the postcard format |
//! | 2 | keys | per record: length (4), the record in its in-memory layout |
//! | 4 | hash fields | records, as for keys |
//! | 5 | session | ID, last use, first unacknowledged write, cached replies |
//! | 12 | session with slots | the same, with the slots of its writes; see `session.rs` |
//! | 3 | end | record count (8), digest (8) |
//!
//! The header comes first and the end chunk last. The markers and watches are written only if they
//! apply. Integers are little-endian. The hash IDs (8 bytes each) are the next ID to assign, then
//! those of deleted hashes whose fields have not been freed yet.
//!
//! This is the whole snapshot of a group that has not taken part in a handoff. See
//! `handoff/snapshot.rs` for the others.

use bytes::Buf;
use engine::RestoreError;

use super::Partition;
use super::fingerprints::Fingerprints;
use super::sessions::sum_of;
use super::watches::Watches;
use crate::kv::format::hash::hash;
use crate::kv::format::record::Record;
use crate::kv::storage::cursor::next_record;
use crate::kv::storage::session::EncodedSession;
use crate::slots::slot_of;

const HEAD: u8 = 1;
const KEYS: u8 = 2;
const END: u8 = 3;
const FIELDS: u8 = 4;
const SESSION: u8 = 5;
const TIMES: u8 = 6;
const FIELD_TTLS: u8 = 7;
const COLLECTIONS: u8 = 11;
const SESSION_WITH_SLOTS: u8 = 12;
const WATCHES: u8 = 16;
const SUMMED_FINGERPRINTS: u8 = 20;

/// Bytes of a head that all have.
const HEAD_BYTES: usize = 28;

/// A snapshot being taken.
#[derive(Debug)]
pub(in crate::kv) struct SnapshotWriter {
    clock: u64,
    /// How many records there were at the beginning, fields of hashes and sessions included.
    records: u64,
    /// The sessions that remain to be written, as of the start of the snapshot.
    sessions: Vec<EncodedSession>,
    /// The sum that the digest takes of all sessions, the times and the watches.
    sessions_sum: u64,
    /// Whether there were fields: a piece without records would not be missed.
    fields: bool,
    next: Part,
}

/// The next section of the snapshot.
#[derive(Debug)]
enum Part {
    /// The head and the times, as they were at the beginning.
    First(std::vec::IntoIter<Vec<u8>>),
    Keys,
    Fields,
    /// Then the end.
    Sessions,
}

/// Progress of a snapshot restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) enum RestoreState {
    #[default]
    Head,
    Records {
        sum: u64,
    },
    Over,
}

impl Partition {
    pub(in crate::kv) fn start_snapshot(&mut self) {
        self.table.begin_cursor();
        self.fields.table.begin_cursor();
        let mut head = vec![HEAD];
        head.extend_from_slice(&self.clock.now.to_le_bytes());
        head.extend_from_slice(&self.expired.to_le_bytes());
        head.extend_from_slice(&self.descriptor.range.first.to_le_bytes());
        head.extend_from_slice(&self.descriptor.range.last.to_le_bytes());
        head.extend(self.fields.numbers().iter().flat_map(|number| number.to_le_bytes()));
        let sessions: Vec<_> = self.sessions.encoded().collect();
        let records = (self.table.len() + self.fields.table.len() + sessions.len()) as u64;
        let times = self.times();
        let mut sessions_sum =
            sessions.iter().fold(sum_of(&times), |sum, one| sum.wrapping_add(sum_of(&one.bytes)));
        let (clock, fields) = (self.clock.now, self.fields.table.len() > 0);
        let mut first = vec![head, [&[TIMES][..], &times].concat()];
        if !self.fields.ttl_index.is_empty() {
            first.push(vec![FIELD_TTLS]);
        }
        if self.had_collections {
            first.push(vec![COLLECTIONS]);
        }
        if self.fingerprints.is_summed() {
            sessions_sum = sessions_sum.wrapping_add(1);
            first.push(vec![SUMMED_FINGERPRINTS]);
        }
        if let Some(watches) = self.watches.encode() {
            sessions_sum = sessions_sum.wrapping_add(sum_of(&watches));
            first.push([&[WATCHES][..], &watches].concat());
        }
        let next = Part::First(first.into_iter());
        self.snapshot_writer =
            Some(SnapshotWriter { clock, records, sessions, sessions_sum, fields, next });
    }

    /// Encodes the time-related state other than the clock's current time.
    pub(in crate::kv) fn times(&self) -> Vec<u8> {
        [self.clock.ahead, self.sessions.forgotten].map(u64::to_le_bytes).concat()
    }

    pub(in crate::kv) fn write_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        let Some(snapshot_writer) = &mut self.snapshot_writer else {
            return false;
        };
        match &mut snapshot_writer.next {
            Part::First(pieces) => {
                chunk.extend(pieces.next().into_iter().flatten());
                if pieces.len() == 0 {
                    snapshot_writer.next = Part::Keys;
                }
            }
            Part::Keys => {
                chunk.push(KEYS);
                if !self.table.copy_next(bytes, chunk) {
                    snapshot_writer.next =
                        if snapshot_writer.fields { Part::Fields } else { Part::Sessions };
                }
            }
            Part::Fields => {
                chunk.push(FIELDS);
                if !self.fields.table.copy_next(bytes, chunk) {
                    snapshot_writer.next = Part::Sessions;
                }
            }
            Part::Sessions => {
                if let Some(EncodedSession { has_slots, bytes }) = snapshot_writer.sessions.pop() {
                    chunk.push(if has_slots { SESSION_WITH_SLOTS } else { SESSION });
                    chunk.extend_from_slice(&bytes);
                    return true;
                }
                let records = self.table.end_cursor().wrapping_add(self.fields.table.end_cursor());
                let sum = records.wrapping_add(snapshot_writer.sessions_sum);
                chunk.push(END);
                chunk.extend_from_slice(&snapshot_writer.records.to_le_bytes());
                chunk.extend_from_slice(&digest(snapshot_writer.clock, sum).to_le_bytes());
                self.snapshot_writer = None;
                return false;
            }
        }
        true
    }

    pub(in crate::kv) fn load_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let Some((&kind, mut rest)) = chunk.split_first() else {
            return Err(RestoreError("empty chunk"));
        };
        match (kind, self.restoring) {
            (HEAD, RestoreState::Head) if rest.len() >= HEAD_BYTES && rest.len() % 8 == 4 => {
                self.clock.now = rest.get_u64_le();
                self.sessions.assume_forgotten(self.clock.now);
                self.expired = rest.get_u64_le();
                if (rest.get_u16_le(), rest.get_u16_le())
                    != (self.descriptor.range.first, self.descriptor.range.last)
                {
                    return Err(RestoreError("slot range does not match this group"));
                }
                self.fields.resume(rest.as_chunks().0.iter().copied().map(u64::from_le_bytes));
                self.restoring = RestoreState::Records { sum: 0 };
            }
            (TIMES, RestoreState::Records { sum }) if rest.len() == 16 => {
                self.restoring = RestoreState::Records { sum: sum.wrapping_add(sum_of(rest)) };
                self.clock.ahead = rest.get_u64_le();
                self.sessions.forgotten = rest.get_u64_le();
            }
            (FIELD_TTLS, RestoreState::Records { .. }) if rest.is_empty() => {}
            (COLLECTIONS, RestoreState::Records { .. }) if rest.is_empty() => {
                self.had_collections = true;
            }
            (SUMMED_FINGERPRINTS, RestoreState::Records { sum }) if rest.is_empty() => {
                self.fingerprints = Fingerprints::summed();
                self.restoring = RestoreState::Records { sum: sum.wrapping_add(1) };
            }
            (WATCHES, RestoreState::Records { sum }) => {
                self.watches = Watches::decode(rest).ok_or(RestoreError("malformed watches"))?;
                self.restoring = RestoreState::Records { sum: sum.wrapping_add(sum_of(rest)) };
            }
            (KEYS | FIELDS, RestoreState::Records { mut sum }) => {
                // Restored records are not writes.
                let watches = std::mem::take(&mut self.watches);
                while !rest.is_empty() {
                    let Some((record, next)) = next_record(rest) else {
                        return Err(RestoreError("malformed record"));
                    };
                    rest = next;
                    sum = sum.wrapping_add(hash(0, record.packed()));
                    let new = match kind {
                        KEYS => self.restore_key(record),
                        _ => self.fields.restore(record),
                    };
                    if !new {
                        return Err(RestoreError(
                            "duplicate key, or key outside this group's slots",
                        ));
                    }
                }
                (self.watches, self.restoring) = (watches, RestoreState::Records { sum });
            }
            (SESSION | SESSION_WITH_SLOTS, RestoreState::Records { sum }) => {
                if !self.sessions.restore(rest, kind == SESSION_WITH_SLOTS) {
                    return Err(RestoreError("malformed or duplicate session"));
                }
                self.restoring = RestoreState::Records { sum: sum.wrapping_add(sum_of(rest)) };
            }
            (END, RestoreState::Records { sum }) if rest.len() == 16 => {
                let (records, found) = (rest.get_u64_le(), rest.get_u64_le());
                let restored = self.table.len() + self.fields.table.len() + self.sessions.len();
                if records != restored as u64 || found != digest(self.clock.now, sum) {
                    return Err(RestoreError("record count or digest mismatch"));
                }
                self.restoring = RestoreState::Over;
            }
            _ => return Err(RestoreError("unexpected chunk type or length")),
        }
        Ok(())
    }

    /// Takes a key out of a snapshot; whether it is of this group and was not there.
    pub(in crate::kv) fn restore_key(&mut self, record: Record) -> bool {
        let (place, slot) = (self.table.place(record.key()), slot_of(record.key()));
        let new = (self.descriptor.range.first..=self.descriptor.range.last).contains(&slot)
            && self.table.find(place, record.key()).is_none();
        if new {
            self.add(place, record);
        }
        new
    }
}

/// The digest of a state machine with this clock, whose records have this sum.
pub(in crate::kv) fn digest(clock: u64, sum: u64) -> u64 {
    hash(clock, &sum.to_le_bytes())
}
