//! A segment of the key table: a small open-addressed hash table with linear probing.

use engine::Prefetcher;

use crate::kv::format::hash::PLACE_BITS;
use crate::kv::format::record::Record;

const SLOTS_MIN: usize = 8;
const SLOTS_MAX: usize = 1024;

#[derive(Debug, Default)]
struct Slot {
    /// The place, and above it the number of the last snapshot that holds the record or did not
    /// find it.
    word: u64,
    record: Option<Record>,
}

impl Slot {
    const fn place(&self) -> u64 {
        self.word & ((1 << PLACE_BITS) - 1)
    }

    const fn mark(&self) -> u16 {
        (self.word >> PLACE_BITS) as u16
    }

    const fn set_mark(&mut self, snapshot: u16) {
        self.word = (snapshot as u64) << PLACE_BITS | self.place();
    }
}

/// The records whose places share their first `depth` bits.
#[derive(Debug)]
pub(crate) struct Segment {
    /// How many leading bits of the place all records share.
    pub(crate) depth: u32,
    slots: Box<[Slot]>,
    len: usize,
}

impl Segment {
    /// An empty segment.
    pub(crate) fn new(depth: u32) -> Self {
        Self { depth, slots: empty(SLOTS_MIN), len: 0 }
    }

    /// Whether the segment must split before it takes another record.
    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() >= SLOTS_MAX && self.is_crowded()
    }

    fn is_crowded(&self) -> bool {
        self.len >= self.slots.len() / 8 * 7
    }

    /// The record of this key.
    pub(crate) fn find(&self, place: u64, key: &[u8]) -> Option<&Record> {
        self.slots[self.locate(place, key)?].record.as_ref()
    }

    /// Reads the slot in which a search for this place begins, and one in the next line of the
    /// cache, where many end.
    pub(crate) fn touch(&self, place: u64) -> u64 {
        let word = |step: usize| self.slots[(place as usize + step) & (self.slots.len() - 1)].word;
        word(0) ^ word(2)
    }

    /// Starts loading the slots that [`Segment::touch`] reads.
    pub(crate) fn prefetch(&self, place: u64, cache: Prefetcher) {
        let home = place as usize & (self.slots.len() - 1);
        cache.load(&self.slots[home..self.slots.len().min(home + 3)]);
    }

    /// The record in this slot.
    #[inline]
    pub(crate) fn record(&self, slot: usize) -> Option<&Record> {
        self.slots[slot].record.as_ref()
    }

    /// The record in this slot, to be changed without changing its key.
    pub(crate) fn record_mut(&mut self, slot: usize) -> Option<&mut Record> {
        self.slots[slot].record.as_mut()
    }

    /// Adds a record whose key is not here and was not there when this snapshot began.
    pub(crate) fn insert(&mut self, place: u64, record: Record, snapshot: u16) {
        let mut slot = Slot { word: place, record: Some(record) };
        slot.set_mark(snapshot);
        if self.is_crowded() {
            self.resize(self.slots.len() * 2);
        }
        self.seat(slot);
    }

    /// Takes out the record in this slot.
    pub(crate) fn remove(&mut self, slot: usize) -> Option<Record> {
        let mut hole = slot;
        let removed = self.slots[hole].record.take();
        self.len -= 1;
        // Close the gap: move back whatever may stand nearer to its home.
        let mask = self.slots.len() - 1;
        let mut at = (hole + 1) & mask;
        while self.slots[at].record.is_some() {
            let home = self.slots[at].place() as usize & mask;
            if (at.wrapping_sub(home) & mask) >= (at.wrapping_sub(hole) & mask) {
                self.slots.swap(hole, at);
                hole = at;
            }
            at = (at + 1) & mask;
        }
        if self.slots.len() > SLOTS_MIN && self.len < self.slots.len() / 8 {
            self.resize(self.slots.len() / 2);
        }
        removed
    }

    /// The records at this very place.
    pub(crate) fn at(&self, place: u64) -> impl Iterator<Item = &Record> {
        let mask = self.slots.len() - 1;
        let home = place as usize & mask;
        (0..self.slots.len())
            .map(move |step| &self.slots[(home + step) & mask])
            .map_while(|slot| slot.record.as_ref().map(|record| (slot.place(), record)))
            .filter(move |(at, _)| *at == place)
            .map(|(_, record)| record)
    }

    /// Every record with its place.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Record)> {
        self.slots.iter().filter_map(|slot| Some((slot.place(), slot.record.as_ref()?)))
    }

    /// The first slot from this one on whose record has no mark of this snapshot.
    pub(crate) fn without_mark(&self, from: usize, snapshot: u16) -> Option<usize> {
        let due = |slot: &Slot| slot.record.is_some() && slot.mark() != snapshot;
        self.slots.iter().skip(from).position(due).map(|after| from + after)
    }

    /// Marks the record in this slot for a snapshot. Gives it if it had no such mark.
    pub(crate) fn mark(&mut self, slot: usize, snapshot: u16) -> Option<&Record> {
        let slot = &mut self.slots[slot];
        if slot.mark() == snapshot {
            return None;
        }
        slot.set_mark(snapshot);
        slot.record.as_ref()
    }

    /// Takes the marks of all snapshots away.
    pub(crate) fn forget_marks(&mut self) {
        self.slots.iter_mut().for_each(|slot| slot.set_mark(0));
    }

    /// The number of slots, including empty ones.
    pub(crate) fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Moves the slots to a new allocation, which is smaller if few are in use. Records may be in
    /// other slots afterwards.
    pub(crate) fn reallocate(&mut self) {
        self.resize(slots_for(self.len + self.len / 4 + 1).min(self.slots.len()));
    }

    /// Doubles the segment: for records that no split can part.
    pub(crate) fn grow(&mut self) {
        self.resize(self.slots.len() * 2);
    }

    /// Keeps the records whose next bit is 0 and gives a segment of those whose next bit is 1.
    pub(crate) fn split(&mut self) -> Self {
        self.depth += 1;
        let bit = PLACE_BITS - self.depth;
        let moved = self.iter().filter(|(place, _)| place >> bit & 1 == 1).count();
        let mut upper = Self { depth: self.depth, slots: empty(slots_for(moved)), len: 0 };
        let slots = std::mem::replace(&mut self.slots, empty(slots_for(self.len - moved)));
        self.len = 0;
        for slot in slots.into_vec().into_iter().filter(|slot| slot.record.is_some()) {
            let side = if slot.place() >> bit & 1 == 1 { &mut upper } else { &mut *self };
            side.seat(slot);
        }
        upper
    }

    /// The slot of this key.
    pub(crate) fn locate(&self, place: u64, key: &[u8]) -> Option<usize> {
        let mask = self.slots.len() - 1;
        let mut at = place as usize & mask;
        loop {
            let slot = &self.slots[at];
            let record = slot.record.as_ref()?;
            if slot.place() == place && record.key() == key {
                return Some(at);
            }
            at = (at + 1) & mask;
        }
    }

    fn resize(&mut self, slots: usize) {
        let old = std::mem::replace(&mut self.slots, empty(slots));
        self.len = 0;
        old.into_vec().into_iter().filter(|slot| slot.record.is_some()).for_each(|s| self.seat(s));
    }

    fn seat(&mut self, slot: Slot) {
        let mask = self.slots.len() - 1;
        let mut at = slot.place() as usize & mask;
        while self.slots[at].record.is_some() {
            at = (at + 1) & mask;
        }
        self.slots[at] = slot;
        self.len += 1;
    }
}

/// The fewest slots that hold this many records.
fn slots_for(records: usize) -> usize {
    (records * 8).div_ceil(7).next_power_of_two().max(SLOTS_MIN)
}

fn empty(slots: usize) -> Box<[Slot]> {
    let mut fresh = Vec::with_capacity(slots);
    fresh.resize_with(slots, Slot::default);
    fresh.into_boxed_slice()
}
