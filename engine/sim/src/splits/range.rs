//! The replicated state of a group: a range of keys, each with the list of its writes.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use engine::{
    ApplyBatch, GroupId, Index, LogId, RestoreError, Sessions, Splits, StateMachine, Term,
};

use super::clients::CLIENTS;
use super::ledger::{Effect, SharedLedger};
use crate::plant::Plant;

pub(super) type Key = u8;
pub(super) type Bounds = std::ops::Range<Key>;
pub(super) type WriteId = u16;
pub(super) type Rows = BTreeMap<Key, Vec<WriteId>>;

pub(super) const KEYS: Key = 16;
/// The group that starts with all keys.
pub(super) const FIRST_GROUP: GroupId = GroupId(1);

const SPLIT_PREFIX: &[u8] = b"P";
const SESSION_PREFIX: &[u8] = b"S";
/// The starts of session entries and of their replies, as in `FORMATS.md`.
const SESSION_OPEN: &[u8] = b"S\x01\x01";
const SESSION_WRITE: &[u8] = b"S\x01\x02";
pub(super) const SESSION_ACCEPTED: &[u8] = b"S\0";

/// Appends its ID to a key, and replies like a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) id: WriteId,
    /// It only opens a transaction, which the group's next write commits.
    pub(super) is_transaction: bool,
}

impl Write {
    pub(super) fn in_session(self, client: usize) -> Bytes {
        let mut entry = session_entry(SESSION_WRITE, client, self.id);
        self.put(&mut entry);
        entry.into()
    }

    fn put(self, out: &mut Vec<u8>) {
        out.put_u8(self.key);
        out.put_u16(self.id);
        out.put_u8(self.is_transaction.into());
    }

    fn take(rest: &mut &[u8]) -> Self {
        Self { key: rest.get_u8(), id: rest.get_u16(), is_transaction: rest.get_u8() == 1 }
    }
}

fn session_entry(start: &[u8], client: usize, sequence: WriteId) -> Vec<u8> {
    let (mut entry, nonce) = (start.to_vec(), 0);
    [nonce, client as u64, sequence.into()].into_iter().for_each(|word| entry.put_u64_le(word));
    entry
}

fn put_list(list: &[WriteId], out: &mut Vec<u8>) {
    out.put_u16(list.len() as u16);
    list.iter().for_each(|id| out.put_u16(*id));
}

pub(super) fn take_list(rest: &mut &[u8]) -> Vec<WriteId> {
    (0..rest.get_u16()).map(|_| rest.get_u16()).collect()
}

/// The state of a replica, or the part of a split.
#[derive(Clone, Debug)]
pub(super) struct Range {
    pub(super) bounds: Bounds,
    pub(super) rows: Rows,
    /// The last command.
    pub(super) applied: Index,
    pub(super) splits: Splits,
    sessions: Sessions,
    transaction: Option<Write>,
}

impl Range {
    /// Returns the state before any entry or snapshot. It has a session for each client.
    pub(super) fn new(group: GroupId) -> Self {
        let mut sessions = Sessions::new(SESSION_PREFIX);
        for client in 0..CLIENTS {
            let id = LogId::new(Term(0), Index(client as u64));
            sessions.apply(id, &session_entry(SESSION_OPEN, client, 0), &mut Vec::new(), |_, _| ());
        }
        Self::of_keys(if group == FIRST_GROUP { 0..KEYS } else { 0..0 }, sessions)
    }

    fn of_keys(bounds: Bounds, sessions: Sessions) -> Self {
        let splits = Splits::new(SPLIT_PREFIX);
        Self { bounds, rows: Rows::new(), applied: Index(0), splits, sessions, transaction: None }
    }

    fn apply(
        &mut self,
        (id, entry): (LogId, &[u8]),
        reply: &mut Vec<u8>,
        plant: Option<Plant>,
    ) -> Vec<Effect> {
        let Self { bounds, rows, applied, splits, sessions, transaction } = self;
        let mut effects = Vec::new();
        *applied = id.index;
        let is_split = splits.apply(id, entry, reply, |child, argument| {
            let at = argument[0];
            if at <= bounds.start || at >= bounds.end {
                return false;
            }
            if transaction.is_some() && plant != Some(Plant::SplitIgnoresTransaction) {
                effects.push(Effect::RefusedForTransaction);
                return false;
            }
            let mut part = Self::of_keys(at..bounds.end, sessions.for_child());
            (part.rows, part.applied, bounds.end) = (rows.split_off(&at), id.index, at);
            effects.push(Effect::Detached(child, Box::new(part)));
            true
        });
        if is_split {
            return effects;
        }
        sessions.apply(id, entry, reply, |mut command, reply| {
            let write = Write::take(&mut command);
            if !bounds.contains(&write.key) {
                return;
            }
            let committed = std::mem::replace(transaction, write.is_transaction.then_some(write));
            for write in committed.into_iter().chain((!write.is_transaction).then_some(write)) {
                rows.entry(write.key).or_default().push(write.id);
                effects.push(Effect::Appended(write));
            }
            put_list(rows.get(&write.key).map_or(&[], Vec::as_slice), reply);
        });
        effects
    }

    /// Replies with the list of a key, or with nothing if the key has moved.
    pub(super) fn read(&self, key: Key, reply: &mut Vec<u8>) {
        if self.bounds.contains(&key) {
            put_list(self.rows.get(&key).map_or(&[], Vec::as_slice), reply);
        }
    }

    pub(super) fn digest(&self) -> u64 {
        crate::hash(&self.encode())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(512);
        self.splits.encode(&mut out);
        self.sessions.encode(&mut out);
        out.put_u64(self.applied.0);
        out.extend([self.bounds.start, self.bounds.end, self.transaction.is_some().into()]);
        self.transaction.iter().for_each(|write| write.put(&mut out));
        for (key, list) in &self.rows {
            out.put_u8(*key);
            put_list(list, &mut out);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, RestoreError> {
        let mut range = Self::of_keys(0..0, Sessions::new(SESSION_PREFIX));
        let mut rest = range.sessions.restore(range.splits.restore(bytes)?)?;
        range.applied = Index(rest.get_u64());
        range.bounds = rest.get_u8()..rest.get_u8();
        range.transaction = (rest.get_u8() == 1).then(|| Write::take(&mut rest));
        while !rest.is_empty() {
            range.rows.insert(rest.get_u8(), take_list(&mut rest));
        }
        Ok(range)
    }
}

/// Changes the state of one replica, and reports each change to the ledger.
#[derive(Clone)]
pub(super) struct Applier {
    pub(super) node: usize,
    pub(super) group: GroupId,
    pub(super) ledger: SharedLedger,
    pub(super) plant: Option<Plant>,
}

impl Applier {
    pub(super) fn of(&self, group: GroupId) -> Self {
        Self { group, ..self.clone() }
    }

    /// Returns the parts that the entries have detached.
    pub(super) fn apply(
        &self,
        range: &mut Range,
        batch: &mut ApplyBatch<'_>,
    ) -> Vec<(GroupId, Range)> {
        let mut parts = Vec::new();
        while let Some((id, entry, reply)) = batch.next_entry() {
            let effects = range.apply((id, entry), reply, self.plant);
            self.ledger.lock().note_applied((self.node, self.group), id, range, &effects);
            for effect in effects {
                if let Effect::Detached(child, part) = effect {
                    parts.push((child, *part));
                }
            }
        }
        parts
    }

    pub(super) fn restore(&self, chunk: &[u8]) -> Result<Range, RestoreError> {
        let range = Range::decode(chunk)?;
        self.ledger.lock().note_restored((self.node, self.group), &range);
        Ok(range)
    }
}

/// A range in memory.
pub(super) struct MemoryRange {
    applier: Applier,
    range: Range,
    parts: BTreeMap<GroupId, Range>,
    snapshot: Vec<u8>,
}

impl MemoryRange {
    pub(super) fn new(applier: Applier, range: Range) -> Self {
        Self { applier, range, parts: BTreeMap::new(), snapshot: Vec::new() }
    }
}

impl StateMachine for MemoryRange {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        self.parts.extend(self.applier.apply(&mut self.range, batch));
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.range.read(query[0], reply);
    }

    fn digest(&self) -> u64 {
        self.range.digest()
    }

    fn splits(&self) -> Option<&Splits> {
        Some(&self.range.splits)
    }

    fn take_part(&mut self, child: GroupId) -> Option<Box<dyn StateMachine + Send>> {
        Some(Box::new(Self::new(self.applier.of(child), self.parts.remove(&child)?)))
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot = self.range.encode();
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.range = self.applier.restore(chunk)?;
        Ok(())
    }
}
