//! One client session: its cached replies, the slots that they belong to, and its encoding.
//!
//! The encoding is the ID, the last use and the first unacknowledged write as varints, then each
//! write's number and length-prefixed reply. A session that has had a checked write has *slots*: a
//! slot range precedes the writes, and an optional slot each reply, both in the postcard format.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use smallvec::SmallVec;

use crate::kv::format::codec::{Reader, put_bytes, put_value, put_varint, take_value};
use crate::slots::{SlotRange, SlotSet};

/// The approximate memory of a session or a reply beyond the reply's own bytes.
pub(in crate::kv) const OVERHEAD_BYTES: usize = 64;

/// A client's numbered writes.
#[derive(Debug, Default)]
pub(in crate::kv) struct Session {
    /// When it was used last.
    pub(in crate::kv) used: u64,
    /// Its place in the order of use: a time at or shortly before `used`. Not replicated.
    pub(in crate::kv) listed: u64,
    /// The client has the answers to all writes before this one.
    first: u64,
    /// Contains the slot of every write so far. `None` until one has recorded its slot.
    slots: Option<SlotRange>,
    answers: Answers,
    answer_bytes: usize,
}

#[derive(Debug)]
struct CachedReply {
    /// `None` if the write has not recorded it.
    slot: Option<u16>,
    answer: SmallVec<u8, 16>,
}

/// Cached replies by write. Most sessions have one at a time, which needs no tree.
#[derive(Debug, Default)]
struct Answers {
    older: BTreeMap<u64, CachedReply>,
    /// Its write is above those of `older`.
    newest: Option<(u64, CachedReply)>,
}

impl Answers {
    fn get(&self, write: u64) -> Option<&CachedReply> {
        let newest = self.newest.as_ref().filter(|(newest, _)| *newest == write);
        newest.map(|(_, cached)| cached).or_else(|| self.older.get(&write))
    }

    fn insert(&mut self, write: u64, cached: CachedReply) {
        if let Some((newest, cached)) = self.newest.take() {
            self.older.insert(newest, cached);
        }
        if self.older.last_key_value().is_none_or(|(last, _)| *last < write) {
            self.newest = Some((write, cached));
        } else {
            self.older.insert(write, cached);
        }
    }

    /// Removes the oldest reply, if its write is below `first`.
    fn pop_before(&mut self, first: u64) -> Option<CachedReply> {
        match self.older.first_entry() {
            Some(oldest) => (*oldest.key() < first).then(|| oldest.remove()),
            None => self.newest.take_if(|(write, _)| *write < first).map(|(_, cached)| cached),
        }
    }

    fn range(&self, writes: impl RangeBounds<u64>) -> impl Iterator<Item = (&u64, &CachedReply)> {
        let newest = self.newest.as_ref().filter(|(write, _)| writes.contains(write));
        self.older.range(writes).chain(newest.map(|(write, cached)| (write, cached)))
    }
}

/// A session as a snapshot chunk or a handoff item. Their tag says whether it has slots.
#[derive(Debug)]
pub(in crate::kv) struct EncodedSession {
    pub(in crate::kv) has_slots: bool,
    pub(in crate::kv) bytes: Vec<u8>,
}

impl CachedReply {
    fn may_be_in(&self, slots: &SlotSet) -> bool {
        self.slot.is_none_or(|slot| slots.contains(slot))
    }
}

impl Session {
    /// `slot` is that of its first write.
    pub(in crate::kv) fn new(slot: Option<u16>) -> Self {
        Self { slots: slot.map(|slot| SlotRange { first: slot, last: slot }), ..Self::default() }
    }

    pub(in crate::kv) fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::kv) fn answer(&self, write: u64) -> Option<&[u8]> {
        self.answers.get(write).map(|cached| &cached.answer[..])
    }

    /// Its approximate memory, with its replies.
    pub(in crate::kv) fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.answer_bytes
    }

    pub(in crate::kv) fn note_slot(&mut self, slot: Option<u16>) {
        self.widen(slot.map(|slot| SlotRange { first: slot, last: slot }));
    }

    fn widen(&mut self, other: Option<SlotRange>) {
        self.slots = match (self.slots, other) {
            (None, None) => None,
            (Some(a), Some(b)) => {
                Some(SlotRange { first: a.first.min(b.first), last: a.last.max(b.last) })
            }
            _ => Some(SlotRange::ALL),
        };
    }

    pub(in crate::kv) fn keep(&mut self, write: u64, slot: Option<u16>, answer: &[u8]) {
        self.note_slot(slot);
        self.insert(write, CachedReply { slot, answer: SmallVec::from(answer) });
    }

    fn insert(&mut self, write: u64, cached: CachedReply) {
        self.answer_bytes += OVERHEAD_BYTES + cached.answer.len();
        self.answers.insert(write, cached);
    }

    /// The client has the answers to all writes before this one.
    pub(in crate::kv) fn acknowledge(&mut self, first: u64) {
        while let Some(oldest) = self.answers.pop_before(first) {
            self.answer_bytes -= OVERHEAD_BYTES + oldest.answer.len();
        }
        self.first = self.first.max(first);
    }

    pub(in crate::kv) fn may_have_written(&self, slots: &SlotSet) -> bool {
        self.slots.is_none_or(|own| slots.ranges().iter().any(|it| it.overlap(own).is_some()))
    }

    /// The writes whose cached replies may belong to `slots`.
    pub(in crate::kv) fn writes_in(&self, slots: &SlotSet) -> impl Iterator<Item = u64> {
        self.answers
            .range(..)
            .filter(|(_, cached)| cached.may_be_in(slots))
            .map(|(write, _)| *write)
    }

    /// Frees the other replies.
    pub(in crate::kv) fn retain(&mut self, slots: &SlotSet) {
        self.answers.newest.take_if(|(_, cached)| !cached.may_be_in(slots));
        self.answers.older.retain(|_, cached| cached.may_be_in(slots));
        self.answer_bytes =
            self.answers.range(..).map(|(_, it)| OVERHEAD_BYTES + it.answer.len()).sum();
    }

    /// Adds a later excerpt of the same session.
    pub(in crate::kv) fn updated(mut self, new: Self) -> Self {
        self.used = new.used;
        self.widen(new.slots);
        self.acknowledge(new.first);
        for (write, cached) in new.answers.older.into_iter().chain(new.answers.newest) {
            if self.answers.get(write).is_none() {
                self.insert(write, cached);
            }
        }
        self
    }

    /// Encodes the session with the replies to a range of writes.
    pub(in crate::kv) fn encode(
        &self,
        number: u64,
        writes: impl RangeBounds<u64>,
    ) -> EncodedSession {
        let (has_slots, mut bytes) = (self.slots.is_some(), Vec::new());
        for word in [number, self.used, self.first] {
            put_varint(&mut bytes, word);
        }
        self.slots.iter().for_each(|slots| put_value(&mut bytes, slots));
        for (write, CachedReply { slot, answer }) in self.answers.range(writes) {
            put_varint(&mut bytes, *write);
            if has_slots {
                put_value(&mut bytes, slot);
            }
            put_bytes(&mut bytes, answer);
        }
        EncodedSession { has_slots, bytes }
    }

    /// Returns the session's ID too.
    pub(in crate::kv) fn decode(bytes: &[u8], has_slots: bool) -> Option<(u64, Self)> {
        let mut reader = Reader(bytes);
        let number = reader.varint()?;
        let (used, first) = (reader.varint()?, reader.varint()?);
        let mut session = Self { used, first, ..Self::default() };
        if has_slots {
            let (slots, rest) = take_value(reader.0)?;
            (session.slots, reader.0) = (Some(slots), rest);
        }
        while !reader.is_empty() {
            let (write, mut slot) = (reader.varint()?, None);
            if has_slots {
                (slot, reader.0) = take_value(reader.0)?;
            }
            let answer = reader.bytes().filter(|_| session.answers.get(write).is_none())?;
            session.insert(write, CachedReply { slot, answer: SmallVec::from(answer) });
        }
        Some((number, session))
    }
}
