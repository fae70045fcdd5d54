//! SCAN cursors, and the *scope* of each scan: the slots that the node served when it began.
//!
//! A cursor has 53 bits, because JavaScript clients parse it as a double. From the top:
//!
//! | bits | contents |
//! |---|---|
//! | 1 | always set |
//! | 16 | a checksum of the scope and the two fields below |
//! | 14 | the first slot of the run that is being scanned |
//! | 22 | the scan bucket in that run |
//!
//! A *run* is a range of consecutive slots in one partition. A handoff can only shorten it and
//! keeps the order of its keys, so a cursor stays valid wherever its slot moves.
//!
//! The node remembers recent scopes, and finds a cursor's scope by the checksum. On the standalone
//! port the scope is always all slots, so its cursors work on every node.

use std::collections::VecDeque;

use crate::kv::{PLACE_BITS, SCAN_BUCKET_BITS, hash};
use crate::slots::{SLOTS, SlotRange, SlotSet};

const MARKER: u64 = 1 << 52;
/// Selects the slot and the bucket.
const POSITION_MASK: u64 = ((SLOTS as u64) << SCAN_BUCKET_BITS) - 1;
/// The scopes that a node remembers. Scans that begin with the same slots share one.
const SCOPES_MAX: usize = 128;

fn cursor(fingerprint: u64, slot: u16, place: u64) -> u64 {
    let position = u64::from(slot) << SCAN_BUCKET_BITS | place >> (PLACE_BITS - SCAN_BUCKET_BITS);
    let checksum = hash(fingerprint, &position.to_le_bytes());
    MARKER | checksum & (MARKER - 1) & !POSITION_MASK | position
}

/// The slot and the place in its run that a cursor names.
fn position(cursor: u64) -> (u16, u64) {
    let slot = ((cursor & POSITION_MASK) >> SCAN_BUCKET_BITS) as u16;
    (slot, (cursor & ((1 << SCAN_BUCKET_BITS) - 1)) << (PLACE_BITS - SCAN_BUCKET_BITS))
}

/// The page that a cursor requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanPage {
    /// The run is a prefix of these slots.
    pub(crate) slots: SlotRange,
    /// The place in the run at which the page begins.
    pub(crate) from: u64,
    scope: SlotSet,
    fingerprint: u64,
}

impl ScanPage {
    /// The page that a cursor requests in a scan of all slots, or `None` for a foreign cursor.
    pub(crate) fn of_cluster(given: u64) -> Option<Self> {
        Self::within(SlotSet::all(), given)
    }

    /// Like [`ScanPage::of_cluster`], for any scope.
    pub(crate) fn within(slots: SlotSet, given: u64) -> Option<Self> {
        let (slot, from) = if given == 0 { (slots.first()?, 0) } else { position(given) };
        let scope = Scope::new(slots);
        let is_valid = given == 0 || cursor(scope.fingerprint, slot, from) == given;
        scope.page(slot, from).filter(|_| is_valid)
    }

    pub(crate) fn scope(&self) -> &SlotSet {
        &self.scope
    }

    /// The cursor of the following page, given the last slot of the run and the place at which the
    /// run continues, if it does.
    pub(crate) fn next_cursor(&self, last: u16, place: Option<u64>) -> u64 {
        let next = match place {
            Some(place) => Some((self.slots.first, place)),
            None => self.scope.range_from(last + 1).map(|slots| (slots.first, 0)),
        };
        next.map_or(0, |(slot, place)| cursor(self.fingerprint, slot, place))
    }

    /// Moves to the start of the run after slot `last`. Returns `false` if there is none.
    pub(crate) fn advance(&mut self, last: u16) -> bool {
        let Some(slots) = self.scope.range_from(last + 1) else { return false };
        (self.slots, self.from) = (slots, 0);
        true
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Scope {
    fingerprint: u64,
    slots: SlotSet,
}

impl Scope {
    fn new(slots: SlotSet) -> Self {
        let ends = slots.ranges().iter().flat_map(|range| [range.first, range.last]);
        let fingerprint = ends.fold(0, |seed, slot| hash(seed, &slot.to_le_bytes()));
        Self { fingerprint, slots }
    }

    /// Returns `None` if the slot is outside the scope.
    fn page(&self, slot: u16, from: u64) -> Option<ScanPage> {
        let slots = self.slots.range_from(slot).filter(|range| range.first == slot)?;
        Some(ScanPage { slots, from, scope: self.slots.clone(), fingerprint: self.fingerprint })
    }
}

/// The scopes of a node's recent scans. The most recently used one is first.
#[derive(Debug, Default)]
pub(crate) struct Scans(VecDeque<Scope>);

impl Scans {
    /// Remembers a scope. Returns its first page, unless it is empty.
    pub(crate) fn begin(&mut self, slots: SlotSet) -> Option<ScanPage> {
        let scope = self.intern(slots);
        scope.page(scope.slots.first()?, 0)
    }

    /// Returns the page that a cursor requests, or `None` if it belongs to no known scope.
    pub(crate) fn resume(&mut self, given: u64) -> Option<ScanPage> {
        let (slot, from) = position(given);
        let fits = |scope: &&Scope| {
            cursor(scope.fingerprint, slot, from) == given && scope.slots.contains(slot)
        };
        let first = self.0.iter().position(|scope| fits(&scope))?;
        let candidates = self.0.range(first..).filter(fits);
        if candidates.clone().count() == 1 {
            return self.touch(first).page(slot, from);
        }
        // The checksums of several scopes collide. Their union skips nothing.
        let union = SlotSet::union_of(candidates.map(|scope| &scope.slots));
        self.intern(union).page(slot, from)
    }

    fn intern(&mut self, slots: SlotSet) -> &Scope {
        let scope = Scope::new(slots);
        if let Some(index) = self.0.iter().position(|known| *known == scope) {
            return self.touch(index);
        }
        self.0.truncate(SCOPES_MAX - 1);
        self.0.push_front(scope);
        &self.0[0]
    }

    fn touch(&mut self, index: usize) -> &Scope {
        self.0.make_contiguous()[..=index].rotate_right(1);
        &self.0[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUCKET: u64 = 1 << (PLACE_BITS - SCAN_BUCKET_BITS);

    fn slots<const N: usize>(slots: [u16; N]) -> SlotSet {
        slots.into_iter().map(|slot| SlotRange { first: slot, last: slot }).collect()
    }

    #[test]
    fn the_last_cursor_of_every_slot_fits_a_double() {
        for slot in 0..SLOTS {
            let mut scans = Scans::default();
            let first = scans.begin(slots([slot])).unwrap();
            let cursor = first.next_cursor(slot, Some((1 << PLACE_BITS) - 1));
            assert!((1..1 << 53).contains(&cursor), "slot {slot}: {cursor}");
            let page = scans.resume(cursor).unwrap();
            assert_eq!((page.slots.first, page.from), (slot, (1 << PLACE_BITS) - BUCKET));
            assert_eq!(page.next_cursor(slot, None), 0);
        }
    }

    #[test]
    fn only_idle_scopes_are_evicted() {
        let mut scans = Scans::default();
        let [active, idle] =
            [1, 2].map(|slot| scans.begin(slots([slot])).unwrap().next_cursor(slot, Some(BUCKET)));
        for slot in 3..1000 {
            scans.begin(slots([slot]));
            assert!(scans.resume(active).is_some());
        }
        assert_eq!((scans.resume(idle), scans.0.len()), (None, SCOPES_MAX));
    }

    #[test]
    fn a_cursor_that_fits_two_scopes_scans_both() {
        let mut scans = Scans::default();
        let [a, b] = [2, 5].map(|slot| scans.begin(slots([1, slot])).unwrap());
        let mut places = (0..1 << SCAN_BUCKET_BITS).map(|bucket| Some(bucket * BUCKET));
        let place = places.find(|place| a.next_cursor(1, *place) == b.next_cursor(1, *place));
        let first = scans.resume(a.next_cursor(1, place.unwrap()));
        let next = |page: &ScanPage| scans.resume(page.next_cursor(page.slots.first, None));
        let pages = std::iter::successors(first, next);
        assert_eq!(pages.map(|page| page.slots.first).collect::<Vec<_>>(), [1, 2, 5]);
    }
}
