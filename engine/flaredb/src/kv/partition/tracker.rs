//! Produces the batches of a handoff while clients keep writing.
//!
//! A cursor walks over the existing keys, their hash fields and the sessions. Whatever changes
//! behind the cursor is marked. A batch always carries the current state of what it names, so
//! sending something twice is harmless. Every replica produces the same bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use super::Partition;
use super::watches::HANDED_OFF_MAX;
use crate::kv::format::codec::{put_bytes, put_value};
use crate::kv::format::handoff_message::{Batch, Release, item};
use crate::kv::format::{PLACE_BITS, hash};
use crate::kv::storage::session::EncodedSession;
use crate::plant::Plant;
use crate::slots::{SlotSet, slot_of};

/// Examining a record counts as this many bytes of a batch, whether or not it is sent.
const VISIT_BYTES: usize = 32;

/// The progress of a copy, and the changes that it has yet to send. A part of the snapshot format.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::kv) struct Tracker {
    slots: SlotSet,
    /// The place of the next key to copy.
    next_key: Option<u64>,
    next_session: Option<u64>,
    /// The hashes whose fields are being copied, each with the place of its next field.
    hashes: BTreeMap<u64, u64>,
    /// The hashes that a rename has added to `hashes`. Each is added once, so the copy ends.
    renamed: BTreeSet<u64>,
    /// The changes: an item kind followed by a name.
    marks: BTreeSet<Vec<u8>>,
    mark_bytes: usize,
    /// Whether the keys of the entry being applied are in `slots`. Fields do not know their key.
    #[serde(skip)]
    entry_moves: bool,
}

/// A batch under construction.
struct BatchWriter {
    items: Vec<u8>,
    /// The bytes that the batch may still cost.
    budget: usize,
    /// The positions in the offer of the partitions of the last item and of the next one.
    last_partition: usize,
    partition: usize,
}

/// The items of a batch, and what is left after it.
pub(in crate::kv) struct NextBatch {
    pub(in crate::kv) items: Vec<u8>,
    pub(in crate::kv) header: Batch,
    /// Changes were left unsent.
    pub(in crate::kv) is_lagging: bool,
}

impl BatchWriter {
    fn put(&mut self, kind: u8, payload: &[u8]) -> ControlFlow<()> {
        if std::mem::replace(&mut self.last_partition, self.partition) != self.partition {
            self.put_value(item::PARTITION, &(self.partition as u64));
        }
        self.items.push(kind);
        put_bytes(&mut self.items, payload);
        self.spend(payload.len())
    }

    fn put_value(&mut self, kind: u8, value: &impl Serialize) {
        let mut payload = Vec::new();
        put_value(&mut payload, value);
        let _ = self.put(kind, &payload);
    }

    fn put_session(&mut self, session: &EncodedSession) -> ControlFlow<()> {
        let kind = if session.has_slots { item::SESSION_WITH_SLOTS } else { item::SESSION };
        self.put(kind, &session.bytes)
    }

    /// Breaks once the budget is spent.
    fn spend(&mut self, bytes: usize) -> ControlFlow<()> {
        self.budget = self.budget.saturating_sub(bytes.max(VISIT_BYTES));
        if self.budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

impl Tracker {
    pub(in crate::kv) fn new(slots: SlotSet) -> Self {
        Self {
            slots,
            next_key: Some(0),
            next_session: (!Plant::SessionsDropped.is_enabled()).then_some(0),
            hashes: BTreeMap::new(),
            renamed: BTreeSet::new(),
            marks: BTreeSet::new(),
            mark_bytes: 0,
            entry_moves: false,
        }
    }

    pub(in crate::kv) fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Whether only changes are left to send.
    pub(in crate::kv) fn has_copied_all(&self) -> bool {
        self.next_key.is_none() && self.next_session.is_none() && self.hashes.is_empty()
    }

    /// How much of the partition the cursor has passed.
    pub(in crate::kv) fn percent(&self) -> u8 {
        self.next_key.map_or(99, |place| ((place * 99) >> PLACE_BITS) as u8)
    }

    pub(in crate::kv) fn backlog_bytes(&self) -> usize {
        self.mark_bytes
    }

    pub(in crate::kv) fn begin_entry(&mut self, slot: u16) {
        self.entry_moves = self.slots.contains(slot);
    }

    pub(in crate::kv) fn key_changed(&mut self, place: u64, key: &[u8]) {
        if self.has_passed(place) && self.moves(key) {
            self.mark(&[&[item::KEY], key]);
        }
    }

    /// The current entry has set or deleted a field.
    pub(in crate::kv) fn field_written(&mut self, hash: u64, field: &[u8]) {
        if self.entry_moves {
            self.mark(&[&[item::FIELD], &hash.to_le_bytes(), field]);
        }
    }

    /// `name` is the key of the field's record.
    pub(in crate::kv) fn field_expired(&mut self, key: &[u8], name: &[u8]) {
        if self.moves(key) {
            self.mark(&[&[item::FIELD], name]);
        }
    }

    pub(in crate::kv) fn hash_deleted(&mut self, key: &[u8], hash: u64) {
        if self.moves(key) {
            self.mark(&[&[item::DELETE_HASH], &hash.to_le_bytes()]);
        }
    }

    /// The cursor will not find a hash that is renamed from ahead of it to behind it.
    pub(in crate::kv) fn hash_renamed(&mut self, hash: u64, from: u64, to: u64) {
        let escapes = self.entry_moves && !self.has_passed(from) && self.has_passed(to);
        if escapes && !Plant::RenameNotTracked.is_enabled() && self.renamed.insert(hash) {
            self.hashes.entry(hash).or_default();
        }
    }

    pub(in crate::kv) fn session_used(&mut self, session: u64, write: u64) {
        if self.entry_moves && !Plant::SessionsDropped.is_enabled() {
            self.mark_reply(session, write);
        }
    }

    pub(in crate::kv) fn session_closed(&mut self, session: u64) {
        self.mark(&[&[item::CLOSE_SESSION], &session.to_le_bytes()]);
    }

    /// All keys were removed. Existing marks now name deleted records, which is harmless.
    pub(in crate::kv) fn cleared(&mut self) {
        self.next_key = None;
        self.hashes.clear();
        self.mark(&[&[item::CLEAR]]);
    }

    fn has_passed(&self, place: u64) -> bool {
        self.next_key.is_none_or(|next| place < next)
    }

    fn moves(&self, key: &[u8]) -> bool {
        self.slots.contains(slot_of(key))
    }

    fn mark_reply(&mut self, session: u64, write: u64) {
        self.mark(&[&[item::SESSION], &session.to_le_bytes(), &write.to_le_bytes()]);
    }

    fn mark(&mut self, parts: &[&[u8]]) {
        let mark = parts.concat();
        let bytes = VISIT_BYTES + mark.len();
        if self.marks.insert(mark) {
            self.mark_bytes += bytes;
        }
    }

    /// Sends changes until none is left or the budget has fallen to `reserve`.
    fn send_changes(&mut self, source: &Partition, reserve: usize, batch: &mut BatchWriter) {
        while batch.budget > reserve {
            let Some(mark) = self.marks.pop_first() else { return };
            self.mark_bytes -= VISIT_BYTES + mark.len();
            let Some((&kind, name)) = mark.split_first() else { continue };
            let _ = match kind {
                item::KEY => match source.table.find(source.table.place(name), name) {
                    Some(record) => batch.put(item::KEY, record.packed()),
                    None => batch.put(item::DELETE_KEY, name),
                },
                item::FIELD => match source.fields.by_name(name) {
                    Some(record) => batch.put(item::FIELD, record.packed()),
                    None => batch.put(item::DELETE_FIELD, name),
                },
                item::SESSION => {
                    let word = |at| name.get(at..)?.first_chunk().copied().map(u64::from_le_bytes);
                    let found = word(0).zip(word(8));
                    match found.and_then(|(id, write)| source.sessions.excerpt(id, Some(write))) {
                        Some(excerpt) => batch.put_session(&excerpt),
                        None => batch.spend(0),
                    }
                }
                _ => batch.put(kind, name),
            };
        }
    }

    /// Advances the cursors until all is copied or the budget is spent.
    fn send_existing(&mut self, source: &Partition, batch: &mut BatchWriter) {
        while batch.budget > 0 {
            if let Some((hash, from)) = self.hashes.pop_first() {
                let next = source.fields.walk(hash, from, |f| batch.put(item::FIELD, f.packed()));
                self.hashes.extend(next.map(|place| (hash, place)));
            } else if let Some(from) = self.next_key {
                self.next_key = source.table.walk(from, |_, record| {
                    if !self.moves(record.key()) {
                        return batch.spend(0);
                    }
                    if let Some(head) = record.head() {
                        self.hashes.entry(head.hash).or_default();
                    }
                    batch.put(item::KEY, record.packed())
                });
            } else if let Some(from) = self.next_session {
                self.send_session(source, from, batch);
            } else {
                return;
            }
        }
    }

    fn send_session(&mut self, source: &Partition, from: u64, batch: &mut BatchWriter) {
        self.next_session = None;
        let Some((session, writes)) = source.sessions.first_from(from, &self.slots) else { return };
        self.next_session = session.checked_add(1);
        let Some(writes) = writes else {
            let _ = batch.spend(0);
            return;
        };
        // A session without cached replies is sent too.
        let none = writes.is_empty().then_some(None);
        for write in writes.into_iter().map(Some).chain(none) {
            if let Some(write) = write.filter(|_| batch.budget == 0) {
                self.mark_reply(session, write);
            } else if let Some(excerpt) = source.sessions.excerpt(session, write) {
                let _ = batch.put_session(&excerpt);
            }
        }
    }
}

impl Partition {
    /// `earlier` is the checksum of the preceding partitions of the handoff, or 0.
    pub(in crate::kv) fn checksum_of_counts(&self, earlier: u64, slots: &SlotSet) -> u64 {
        let counts = slots.iter().flat_map(|slot| self.slot_size(slot).to_le_bytes());
        hash(earlier, &counts.collect::<Vec<_>>())
    }

    fn release_state(&self) -> Release {
        Release {
            clock: self.clock.now,
            clock_ahead: self.clock.ahead,
            sessions_forgotten: self.sessions.forgotten,
            next_hash: self.fields.next_number(),
        }
    }
}

/// The partitions that are being copied, in the order of their offer.
pub(in crate::kv) fn tracked(
    partitions: &[Partition],
) -> impl Iterator<Item = (&Partition, &Tracker)> {
    partitions.iter().filter_map(|p| Some((p, p.descriptor.tracker.as_deref()?)))
}

fn fill_batch(
    partitions: &mut [Partition],
    batch: &mut BatchWriter,
    send: impl Fn(&mut Tracker, &Partition, &mut BatchWriter),
) {
    batch.partition = 0;
    for partition in partitions {
        let Some(mut tracker) = partition.descriptor.tracker.take() else { continue };
        if batch.partition > 0 && Plant::LaterPartitionsNotTracked.is_enabled() {
            tracker.marks.clear();
        }
        send(&mut tracker, partition, batch);
        partition.descriptor.tracker = Some(tracker);
        batch.partition += 1;
    }
}

/// Returns the next batch. If it completes the copy, it has the counts, and with `may_release`
/// it is the last one.
pub(in crate::kv) fn next_batch(
    partitions: &mut [Partition],
    bytes: u32,
    may_release: bool,
) -> NextBatch {
    let budget = bytes as usize;
    let items = Vec::with_capacity(budget + budget / 8);
    let mut batch = BatchWriter { items, budget, last_partition: 0, partition: 0 };
    // Changes go first, but leave room for the cursor to advance.
    fill_batch(partitions, &mut batch, |tracker, from, to| {
        tracker.send_changes(from, budget / 4, to)
    });
    fill_batch(partitions, &mut batch, Tracker::send_existing);
    fill_batch(partitions, &mut batch, |tracker, from, to| tracker.send_changes(from, 0, to));
    let is_lagging = tracked(partitions).any(|(_, tracker)| !tracker.marks.is_empty());
    let is_complete = !is_lagging && tracked(partitions).all(|(_, it)| it.has_copied_all());
    let mut header = Batch { counts: None, release: None };
    let mut watches_left = if may_release { HANDED_OFF_MAX } else { 0 };
    for (position, (partition, tracker)) in tracked(partitions).filter(|_| is_complete).enumerate()
    {
        let earlier = header.counts.unwrap_or(0);
        header.counts = Some(partition.checksum_of_counts(earlier, &tracker.slots));
        batch.partition = position;
        let watches = partition.watches_to_hand_off(&tracker.slots, watches_left);
        if !watches.is_empty() {
            watches_left -= watches.len();
            batch.put_value(item::WATCHES, &watches);
        }
        if may_release && position == 0 {
            header.release = Some(partition.release_state());
        } else if may_release {
            batch.put_value(item::RELEASE, &partition.release_state());
        }
    }
    NextBatch { items: batch.items, header, is_lagging }
}
