//! The amount of live data in each segment, derived from the index alone.

use super::Place;
use crate::record::record_bytes;

/// The live data in a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Live {
    /// The number of indexed entries in the segment.
    pub entries: u64,
    /// Bytes of their records, with headers. A record of 16 MiB or more counts as 16 MiB.
    pub bytes: u64,
}

impl Live {
    /// The live data of one entry.
    #[inline]
    pub(super) const fn of(place: Place) -> Self {
        Self { entries: 1, bytes: record_bytes(place.data_len_min() as usize) as u64 }
    }

    #[inline]
    pub(super) const fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }

    const fn remove(&mut self, other: Self) {
        self.entries -= other.entries;
        self.bytes -= other.bytes;
    }
}

/// The live data of each segment by slot, and the total.
#[derive(Debug, Default)]
pub(super) struct Usage {
    slots: Vec<Live>,
    total: Live,
}

impl Usage {
    pub(super) fn of(&self, slot: u16) -> Live {
        self.slots.get(usize::from(slot)).copied().unwrap_or_default()
    }

    pub(super) const fn total(&self) -> Live {
        self.total
    }

    pub(super) fn add(&mut self, place: Place) {
        self.add_all(place.slot(), Live::of(place));
    }

    pub(super) fn add_all(&mut self, slot: u16, added: Live) {
        let slot = usize::from(slot);
        if self.slots.len() <= slot {
            self.slots.resize(slot + 1, Live::default());
        }
        self.slots[slot].add(added);
        self.total.add(added);
    }

    pub(super) fn remove(&mut self, place: Place) {
        if let Some(live) = self.slots.get_mut(usize::from(place.slot())) {
            live.remove(Live::of(place));
            self.total.remove(Live::of(place));
        }
    }
}
