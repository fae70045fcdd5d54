//! Exactly-once client sessions (Raft thesis, section 6.3). `docs/internals/FORMATS.md` has the
//! formats.
//!
//! A session has one write in flight, so its record holds one sequence number and one reply.

pub(crate) mod client;
#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use raft_core::LogId;

use super::cut::{put_words, take_words};
use super::error::RestoreError;
use crate::plant::Plant;

/// The first byte of a request after the prefix, of a record, and of an encoded table.
const FORMAT: u8 = 1;
/// The size of a record without its reply.
const RECORD_HEADER_BYTES: usize = 1 + 3 * 8;
/// What a session counts towards the limit in addition to its record.
const OVERHEAD_BYTES: usize = 64;
/// Above this size, the least recently used sessions are evicted. A part of the format.
const BYTES_MAX: usize = 16 << 20;
const MALFORMED: RestoreError = RestoreError("malformed session record");

/// The kinds of request.
const OPEN: u8 = 1;
const WRITE: u8 = 2;
const CLOSE: u8 = 3;

/// The first byte of a reply after the prefix.
const ACCEPTED: u8 = 0;
const UNKNOWN_SESSION: u8 = 1;
const REJECTED: u8 = 2;

/// A log entry of a session.
#[derive(Clone, Copy, Debug)]
struct Request<'a> {
    kind: u8,
    /// Chosen by the client. It tells apart equal IDs in different generations of a group.
    nonce: u64,
    /// The index of the entry that opened the session.
    session: u64,
    sequence: u64,
    command: &'a [u8],
}

impl<'a> Request<'a> {
    fn encode(self, prefix: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(prefix.len() + 2 + 3 * 8 + self.command.len());
        out.put_slice(prefix);
        out.put_slice(&[FORMAT, self.kind]);
        put_words(&mut out, [self.nonce, self.session, self.sequence]);
        out.put_slice(self.command);
        out.into()
    }

    /// `bytes` follow the prefix.
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&[FORMAT, kind @ OPEN..=CLOSE], mut command) = bytes.split_first_chunk()? else {
            return None;
        };
        let [nonce, session, sequence] = take_words(&mut command)?;
        Some(Self { kind, nonce, session, sequence, command })
    }
}

/// Returns a record's nonce, the index of its last use and its last sequence number.
fn header_of(record: &[u8]) -> Option<[u64; 3]> {
    take_words(&mut record.strip_prefix(&[FORMAT])?)
}

/// The table of [client sessions](crate::Session), as a part of a state machine's replicated state.
/// It makes a write take effect once, however often it is sent.
///
/// Pass every command through [`Sessions::apply`]. In memory, include [`Sessions::encode`] in
/// snapshots; on disk, store [`Sessions::changes`] with the applied index.
#[derive(Clone, Debug)]
pub struct Sessions {
    prefix: &'static [u8],
    records: BTreeMap<u64, Vec<u8>>,
    /// The index of each session's last use, and its ID.
    by_use: BTreeMap<u64, u64>,
    bytes: usize,
    bytes_max: usize,
    /// The sessions that the latest entry has changed.
    changed: Vec<u64>,
}

impl Sessions {
    /// Creates an empty table. Every entry of a session starts with `prefix`, which must never
    /// change. No other command may start with it.
    ///
    /// # Panics
    /// If `prefix` is empty.
    #[must_use]
    pub fn new(prefix: &'static [u8]) -> Self {
        assert!(!prefix.is_empty(), "sessions need a prefix to recognize their entries");
        let (records, by_use, changed) = Default::default();
        Self { prefix, records, by_use, bytes: 0, bytes_max: BYTES_MAX, changed }
    }

    /// Applies an entry. Calls `run` with its command and the reply buffer, and returns the result,
    /// unless the entry repeats a write or only manages a session.
    ///
    /// The reply of `run` is final: a write of a session cannot be
    /// [deferred](crate::ApplyBatch::defer).
    pub fn apply<T>(
        &mut self,
        id: LogId,
        entry: &[u8],
        reply: &mut Vec<u8>,
        run: impl FnOnce(&[u8], &mut Vec<u8>) -> T,
    ) -> Option<T> {
        self.changed.clear();
        let Some(request) = entry.strip_prefix(self.prefix) else { return Some(run(entry, reply)) };
        reply.put_slice(self.prefix);
        let Some(Request { kind, nonce, session, sequence, command }) = Request::decode(request)
        else {
            reply.push(REJECTED);
            return None;
        };
        let last = self.records.get(&session).and_then(|record| header_of(record));
        let last = last.filter(|[known, ..]| *known == nonce).map(|[.., sequence]| sequence);
        let last = last.or(Plant::EvictedSessionResumes.is_enabled().then_some(0));
        match (kind, last) {
            (OPEN, _) => {
                reply.push(ACCEPTED);
                reply.put_u64_le(id.index.0);
                self.store(id.index.0, [nonce, id.index.0, 0], &[]);
            }
            (_, None) => reply.push(UNKNOWN_SESSION),
            (CLOSE, _) => {
                reply.push(ACCEPTED);
                self.remove(session);
                self.changed.push(session);
            }
            (_, Some(last)) if sequence == last => {
                reply.push(ACCEPTED);
                reply.extend(self.records.get(&session).map_or(&[][..], |it| reply_of(it)));
            }
            // The client has given up on this write, and a later one was applied.
            (_, Some(last)) if sequence < last && !Plant::OldSessionWriteRuns.is_enabled() => {
                reply.push(REJECTED);
            }
            (_, Some(_)) => {
                reply.push(ACCEPTED);
                let start = reply.len();
                let result = run(command, reply);
                self.store(session, [nonce, id.index.0, sequence], &reply[start..]);
                return Some(result);
            }
        }
        None
    }

    /// Returns the command that [`Sessions::apply`] would run, or `None` if the entry has none. Use
    /// it in `command_version` and `admit`.
    #[must_use]
    pub fn command<'a>(prefix: &[u8], entry: &'a [u8]) -> Option<&'a [u8]> {
        let Some(request) = entry.strip_prefix(prefix) else { return Some(entry) };
        Request::decode(request).filter(|it| it.kind == WRITE).map(|it| it.command)
    }

    /// Returns the table for the child of a [split](crate::Splits). With it, the child recognizes
    /// the retry of a write that the parent has applied. Its log continues the parent's indexes, so
    /// its new sessions get other IDs.
    #[must_use]
    pub fn for_child(&self) -> Self {
        let mut child = self.clone();
        if Plant::ChildForgetsWrites.is_enabled() {
            let sequence = RECORD_HEADER_BYTES - 8..RECORD_HEADER_BYTES;
            child.records.values_mut().for_each(|record| record[sequence.clone()].fill(0));
        }
        child.changed.clear();
        child
    }

    /// Replaces a session's record, and evicts others if the table is full.
    fn store(&mut self, session: u64, header: [u64; 3], reply: &[u8]) {
        let mut record = self.remove(session).unwrap_or_default();
        record.clear();
        record.push(FORMAT);
        put_words(&mut record, header);
        record.put_slice(reply);
        record.shrink_to(2 * record.len());
        while self.bytes + OVERHEAD_BYTES + record.len() > self.bytes_max {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.remove(oldest);
            self.changed.push(oldest);
        }
        self.insert(session, header[1], record);
        self.changed.push(session);
    }

    fn insert(&mut self, session: u64, used: u64, record: Vec<u8>) {
        self.bytes += OVERHEAD_BYTES + record.len();
        self.by_use.insert(used, session);
        self.records.insert(session, record);
    }

    fn remove(&mut self, session: u64) -> Option<Vec<u8>> {
        let record = self.records.remove(&session)?;
        self.bytes -= OVERHEAD_BYTES + record.len();
        self.by_use.remove(&header_of(&record)?[1]);
        Some(record)
    }

    /// Returns the records that the latest [`Sessions::apply`] has changed, by session ID. `None`
    /// means that the record is deleted.
    pub fn changes(&self) -> impl Iterator<Item = (u64, Option<&[u8]>)> {
        self.changed.iter().map(|id| (*id, self.records.get(id).map(Vec::as_slice)))
    }

    /// Returns all records, by session ID.
    pub fn records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.records.iter().map(|(id, record)| (*id, &record[..]))
    }

    /// Adds a record from [`Sessions::changes`] or [`Sessions::records`].
    ///
    /// # Errors
    /// If the record is malformed. The state is unchanged.
    pub fn load(&mut self, session: u64, record: &[u8]) -> Result<(), RestoreError> {
        let [_, used, _] = header_of(record).ok_or(MALFORMED)?;
        self.remove(session);
        self.insert(session, used, record.to_vec());
        Ok(())
    }

    /// Appends the whole table, for a snapshot.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.put_u64_le(self.records.len() as u64);
        for (session, record) in self.records() {
            put_words(out, [session, record.len() as u64]);
            out.put_slice(record);
        }
    }

    /// Replaces the table with the output of [`Sessions::encode`] at the start of `bytes`. Returns
    /// the bytes after it.
    ///
    /// # Errors
    /// If the encoding is malformed or truncated. The state is unchanged.
    pub fn restore<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], RestoreError> {
        let mut restored = Self { bytes_max: self.bytes_max, ..Self::new(self.prefix) };
        let mut rest = bytes.strip_prefix(&[FORMAT]).ok_or(MALFORMED)?;
        let [count] = take_words(&mut rest).ok_or(MALFORMED)?;
        for _ in 0..count {
            let [session, length] = take_words(&mut rest).ok_or(MALFORMED)?;
            let record;
            (record, rest) = rest.split_at_checked(length as usize).ok_or(MALFORMED)?;
            restored.load(session, record)?;
        }
        *self = restored;
        Ok(rest)
    }

    /// Returns a checksum of the whole table.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let add = |crc, (session, record): (u64, _)| {
            crc32c::crc32c_append(crc32c::crc32c_append(crc, &session.to_le_bytes()), record)
        };
        self.records().fold(0, add).into()
    }
}

fn reply_of(record: &[u8]) -> &[u8] {
    &record[RECORD_HEADER_BYTES..]
}
