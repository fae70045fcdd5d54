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
    const fn add(&mut self, bytes: u64) {
        self.entries += 1;
        self.bytes += bytes;
    }

    const fn remove(&mut self, bytes: u64) {
        self.entries -= 1;
        self.bytes -= bytes;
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

    #[inline]
    pub(super) fn add(&mut self, place: Place) {
        let slot = usize::from(place.slot());
        if self.slots.len() <= slot {
            self.grow(slot);
        }
        self.slots[slot].add(bytes(place));
        self.total.add(bytes(place));
    }

    #[cold]
    fn grow(&mut self, slot: usize) {
        self.slots.resize(slot + 1, Live::default());
    }

    pub(super) fn remove(&mut self, place: Place) {
        if let Some(live) = self.slots.get_mut(usize::from(place.slot())) {
            live.remove(bytes(place));
            self.total.remove(bytes(place));
        }
    }
}

fn bytes(place: Place) -> u64 {
    record_bytes(place.data_len_min() as usize) as u64
}
