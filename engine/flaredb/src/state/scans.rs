//! SCAN cursors, and the *scope* of each scan: the groups that the node served when it began.
//!
//! A cursor has 53 bits, because JavaScript clients parse it as a double. From the top:
//!
//! | bits | contents |
//! |---|---|
//! | 1 | always set |
//! | 16 to 30 | a checksum of the scope and the two fields below |
//! | 14 to 0, as the number of groups requires | the group number minus one |
//! | 22 | the scan bucket in that group |
//!
//! The node remembers recent scopes, and finds a cursor's scope by the checksum.

use std::collections::VecDeque;

use engine::GroupId;

use crate::kv::{PLACE_BITS, SCAN_BUCKET_BITS, hash};
use crate::slots::SlotMap;

const MARKER: u64 = 1 << 52;
/// The scopes that a node remembers. Scans that begin with the same groups share one.
const SCOPES_MAX: usize = 128;

/// Encodes the cursors of one scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Encoder {
    fingerprint: u64,
    /// Selects the group and the bucket.
    position_mask: u64,
}

impl Encoder {
    fn cursor(self, group: GroupId, place: u64) -> u64 {
        let bucket = place >> (PLACE_BITS - SCAN_BUCKET_BITS);
        let position = (group.number() - 1) << SCAN_BUCKET_BITS | bucket;
        let checksum = hash(self.fingerprint, &position.to_le_bytes());
        MARKER | checksum & (MARKER - 1) & !self.position_mask | position
    }
}

/// The page that a cursor requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScanPage {
    pub(crate) group: GroupId,
    /// The place in the group at which the page begins.
    pub(crate) from: u64,
    next_group: Option<GroupId>,
    encoder: Encoder,
}

impl ScanPage {
    /// The cursor of the following page, given the place at which the group continues, if it does.
    pub(crate) fn next_cursor(&self, place: Option<u64>) -> u64 {
        match place {
            Some(place) => self.encoder.cursor(self.group, place),
            None => self.next_group.map_or(0, |group| self.encoder.cursor(group, 0)),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Scope {
    encoder: Encoder,
    /// Group numbers, ascending.
    groups: Vec<u16>,
}

impl Scope {
    /// Returns `None` if the group is outside the scope.
    fn page(&self, group: u16, from: u64) -> Option<ScanPage> {
        let index = self.groups.binary_search(&group).ok()?;
        let next_group = self.groups.get(index + 1).map(|next| GroupId(u64::from(*next)));
        Some(ScanPage { group: GroupId(group.into()), from, next_group, encoder: self.encoder })
    }
}

/// The scopes of a node's recent scans.
#[derive(Debug)]
pub(crate) struct Scans {
    position_mask: u64,
    /// The most recently used scope is first.
    scopes: VecDeque<Scope>,
}

impl Scans {
    pub(crate) fn new(slots: SlotMap) -> Self {
        let positions = (slots.groups().next_power_of_two() as u64) << SCAN_BUCKET_BITS;
        Self { position_mask: positions - 1, scopes: VecDeque::new() }
    }

    /// Remembers a scope of groups that own slots. Returns its first page, unless it is empty.
    pub(crate) fn begin(&mut self, groups: &[GroupId]) -> Option<ScanPage> {
        let scope = self.intern(groups.iter().map(|group| group.number() as u16).collect());
        scope.page(*scope.groups.first()?, 0)
    }

    /// Returns the page that a cursor requests, or `None` if it belongs to no known scope.
    pub(crate) fn resume(&mut self, cursor: u64) -> Option<ScanPage> {
        let group = ((cursor & self.position_mask) >> SCAN_BUCKET_BITS) as u16 + 1;
        let from = (cursor & ((1 << SCAN_BUCKET_BITS) - 1)) << (PLACE_BITS - SCAN_BUCKET_BITS);
        let fits = |scope: &&Scope| scope.encoder.cursor(GroupId(group.into()), from) == cursor;
        let first = self.scopes.iter().position(|scope| fits(&scope))?;
        let candidates = self.scopes.range(first..).filter(fits);
        if candidates.clone().count() == 1 {
            return self.touch(first).page(group, from);
        }
        // The checksums of several scopes collide. Their union skips nothing.
        let union = candidates.flat_map(|scope| &scope.groups).copied().collect();
        self.intern(union).page(group, from)
    }

    fn intern(&mut self, mut groups: Vec<u16>) -> &Scope {
        groups.sort_unstable();
        groups.dedup();
        let fingerprint = groups.iter().fold(0, |seed, group| hash(seed, &group.to_le_bytes()));
        let encoder = Encoder { fingerprint, position_mask: self.position_mask };
        let scope = Scope { encoder, groups };
        if let Some(index) = self.scopes.iter().position(|known| *known == scope) {
            return self.touch(index);
        }
        self.scopes.truncate(SCOPES_MAX - 1);
        self.scopes.push_front(scope);
        &self.scopes[0]
    }

    fn touch(&mut self, index: usize) -> &Scope {
        self.scopes.make_contiguous()[..=index].rotate_right(1);
        &self.scopes[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUCKET: u64 = 1 << (PLACE_BITS - SCAN_BUCKET_BITS);

    #[test]
    fn the_last_cursor_fits_a_double_for_every_number_of_groups() {
        for groups in 1..=16_384 {
            let mut scans = Scans::new(SlotMap::new(groups));
            let last = GroupId(groups as u64);
            let cursor = scans.begin(&[last]).unwrap().next_cursor(Some((1 << PLACE_BITS) - 1));
            assert!((1..1 << 53).contains(&cursor), "{groups} groups: {cursor}");
            let page = scans.resume(cursor).unwrap();
            assert_eq!((page.group, page.from), (last, (1 << PLACE_BITS) - BUCKET));
            assert_eq!(page.next_cursor(None), 0);
        }
    }

    #[test]
    fn only_idle_scopes_are_evicted() {
        let mut scans = Scans::new(SlotMap::new(1000));
        let [active, idle] =
            [1, 2].map(|group| scans.begin(&[GroupId(group)]).unwrap().next_cursor(Some(BUCKET)));
        for group in 3..1000 {
            scans.begin(&[GroupId(group)]);
            assert!(scans.resume(active).is_some());
        }
        assert_eq!((scans.resume(idle), scans.scopes.len()), (None, SCOPES_MAX));
    }

    #[test]
    fn a_cursor_that_fits_two_scopes_scans_both() {
        let mut scans = Scans::new(SlotMap::new(16_384));
        let [a, b] = [2, 3].map(|group| scans.begin(&[GroupId(1), GroupId(group)]).unwrap());
        let mut places = (0..1 << SCAN_BUCKET_BITS).map(|bucket| Some(bucket * BUCKET));
        let place = places.find(|place| a.next_cursor(*place) == b.next_cursor(*place)).unwrap();
        let first = scans.resume(a.next_cursor(place));
        let pages = std::iter::successors(first, |page| scans.resume(page.next_cursor(None)));
        assert_eq!(pages.map(|page| page.group.0).collect::<Vec<_>>(), [1, 2, 3]);
    }
}
