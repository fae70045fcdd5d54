//! Compaction: selects the live entries to copy out of mostly dead segments, so that those can be
//! freed.
//!
//! An incremental sweep over the index finds the entries, so only the entries themselves are read
//! from disk.

use std::collections::BTreeSet;

use raft_core::{GroupId, Index, LogId};

use crate::index::{LogIndex, Place};
use crate::op::Mark;
use crate::record::record_bytes;

/// The bytes copied at once under light load, unless a single entry is larger. A chunk delays the
/// batch that carries it.
const CHUNK_BYTES_MAX: u64 = 16 << 10;

/// The maximum chunk size in bytes. Always used above the budget, where space outweighs latency.
const URGENT_BYTES_MAX: u64 = 512 << 10;

/// One byte is copied per this many bytes written, if that exceeds the minimum chunk. Under load,
/// compaction must empty old segments faster than new ones fill.
const GROWTH_DIVISOR: u64 = 4;

/// After this many bytes are written, the next chunk no longer waits for the previous one.
const GROWN_MIN: u64 = 1 << 20;

/// The maximum number of index entries examined per turn.
const PLACES_MAX: u64 = 4096;

/// A segment is compacted if at most one part in this many is live, which bounds write
/// amplification.
const LIVE_DIVISOR: u64 = 4;

/// The maximum number of segments compacted per round.
const VICTIMS_MAX: usize = 64;

/// A group with more entries than this in the selected segments is first asked to snapshot and
/// purge.
const ENTRIES_MAX: usize = 1024;

/// Selects the slots to compact from `sealed`, a list of live bytes and slots. Takes those with the
/// least live data, as long as the copies fit in `room`. If `urgent`, mostly live segments qualify
/// too. Selects nothing unless the net gain is at least half a segment.
pub(crate) fn victims(
    mut sealed: Vec<(u64, u16)>,
    segment_bytes: u64,
    room: u64,
    urgent: bool,
) -> Vec<u16> {
    let live_max = if urgent { segment_bytes } else { segment_bytes / LIVE_DIVISOR };
    let mut left = if urgent { room.min(segment_bytes) } else { room };
    // Ties go to the lower slot, which is usually the older segment.
    sealed.sort_unstable();
    let fits =
        |&(bytes, _): &(u64, u16)| match left.checked_sub(bytes).filter(|_| bytes <= live_max) {
            Some(rest) => {
                left = rest;
                true
            }
            None => false,
        };
    let worth = sealed.into_iter().take_while(fits).take(VICTIMS_MAX);
    let chosen: Vec<(u64, u16)> = worth.collect();
    let copied: u64 = chosen.iter().map(|(bytes, _)| bytes).sum();
    let gained = chosen.len() as u64 * segment_bytes;
    if gained < copied + segment_bytes / 2 {
        return Vec::new();
    }
    let mut slots: Vec<u16> = chosen.into_iter().map(|(_, slot)| slot).collect();
    slots.sort_unstable();
    slots
}

/// A live entry in a segment that is being compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    /// The group.
    pub group: GroupId,
    /// The entry.
    pub id: LogId,
    /// Its current location.
    pub place: Place,
}

/// One round of compaction: an incremental pass over the index.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// The slots of the segments to compact, in ascending order.
    victims: Vec<u16>,
    /// The groups left to scan. The last one resumes at `next`.
    groups: Vec<GroupId>,
    next: Index,
    /// Entries collected for the next chunk. Copied one by one, small entries would fill mostly
    /// dead segments again.
    found: Vec<Relocation>,
    bytes: u64,
    /// The mark of the latest copy.
    written: Mark,
    /// The minimum chunk size, in bytes.
    chunk_min: u64,
    /// Whether the current group is in its counting pass. `entries` is the count.
    counting: bool,
    entries: usize,
    large: Vec<GroupId>,
}

impl Sweep {
    /// Creates a sweep over `groups` for the entries in the slots `victims`.
    pub(crate) fn new(victims: Vec<u16>, groups: Vec<GroupId>, urgent: bool) -> Self {
        let chunk_min = if urgent { URGENT_BYTES_MAX } else { CHUNK_BYTES_MAX };
        let (next, found, bytes, written) = (Index(0), Vec::new(), 0, Mark(0));
        let (counting, entries, large) = (true, 0, Vec::new());
        Self { victims, groups, next, found, bytes, written, chunk_min, counting, entries, large }
    }

    /// Returns the groups that were skipped because they should snapshot and purge.
    pub(crate) fn take_large(&mut self) -> impl Iterator<Item = GroupId> + '_ {
        self.large.drain(..)
    }

    /// Returns whether all groups have been scanned and every copy is durable.
    pub(crate) fn is_done(&self, durable: Mark) -> bool {
        self.groups.is_empty() && self.found.is_empty() && self.written <= durable
    }

    /// Returns whether the next chunk may be copied: the previous one is durable, or the WAL has
    /// `grown` so much since that compaction would fall behind.
    pub(crate) fn is_due(&self, durable: Mark, grown: u64) -> bool {
        self.written <= durable || grown >= GROWN_MIN
    }

    pub(crate) fn wrote(&mut self, at: Mark) {
        self.written = at;
    }

    /// Continues the scan, and moves the entries found to `out` once they fill a chunk or the scan
    /// ends. The chunk is larger if the WAL has `grown` much since the previous one. A group with
    /// many entries to copy is skipped unless it is already in `reported`.
    pub(crate) fn advance(
        &mut self,
        index: &LogIndex,
        grown: u64,
        reported: &mut BTreeSet<GroupId>,
        out: &mut Vec<Relocation>,
    ) {
        let chunk = (grown / GROWTH_DIVISOR).clamp(self.chunk_min, URGENT_BYTES_MAX);
        let mut places = 0;
        while let Some(&group) = self.groups.last() {
            if places >= PLACES_MAX || self.bytes >= chunk {
                break;
            }
            places += 1;
            let Some(log) = index.group(group) else {
                reported.remove(&group);
                self.end_group();
                continue;
            };
            let mut at = self.next.max(log.first());
            while at <= log.last() && places < PLACES_MAX && self.bytes < chunk {
                let found = log.place(at).zip(log.term(at));
                let wanted =
                    |(place, _): &(Place, _)| self.victims.binary_search(&place.slot()).is_ok();
                if let Some((place, term)) = found.filter(wanted) {
                    if self.counting {
                        self.entries += 1;
                    } else {
                        self.found.push(Relocation { group, id: LogId::new(term, at), place });
                        self.bytes += record_bytes(place.data_len_min() as usize) as u64;
                    }
                }
                (at, places) = (at.next(), places + 1);
            }
            self.next = at;
            if at > log.last() {
                self.end_pass(group, reported);
            }
        }
        if self.bytes >= chunk || self.groups.is_empty() {
            out.append(&mut self.found);
            self.bytes = 0;
        }
    }

    /// Ends a pass over a group. The first pass counts its entries, and the second collects them.
    fn end_pass(&mut self, group: GroupId, reported: &mut BTreeSet<GroupId>) {
        let large = self.entries > ENTRIES_MAX;
        if self.counting && large && reported.insert(group) {
            self.large.push(group);
            return self.end_group();
        }
        if !large {
            reported.remove(&group);
        }
        if self.counting && self.entries > 0 {
            (self.counting, self.next) = (false, Index(0));
        } else {
            self.end_group();
        }
    }

    fn end_group(&mut self) {
        self.groups.pop();
        (self.next, self.entries, self.counting) = (Index(0), 0, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 1 << 20;

    /// A sweep starts only if it can finish within the free space.
    #[test]
    fn a_sweep_never_begins_that_cannot_be_finished() {
        let sealed = || vec![(100_000, 0), (50_000, 1), (900_000, 2), (60_000, 3)];
        let chosen = |room, urgent| victims(sealed(), SEGMENT, room, urgent);
        assert_eq!(chosen(u64::MAX, false), [0, 1, 3]);
        assert_eq!(chosen(120_000, false), [1, 3], "those of which least lives");
        assert_eq!(chosen(59_999, false), [1]);
        assert_eq!(chosen(49_999, false), [0; 0]);
        assert_eq!(chosen(49_999, true), [0; 0], "not even above the budget");
    }

    #[test]
    fn above_the_budget_fuller_segments_are_compacted() {
        let sealed = |bytes| vec![(bytes, 0), (bytes, 1), (bytes, 2)];
        let chosen = |bytes, urgent| victims(sealed(bytes), SEGMENT, u64::MAX, urgent);
        assert_eq!(chosen(SEGMENT / 2, false), [0; 0]);
        assert_eq!(chosen(SEGMENT / 2, true), [0, 1]);
        assert_eq!(chosen(SEGMENT / 3, true), [0, 1, 2]);
        assert_eq!(chosen(SEGMENT * 9 / 10, true), [0; 0], "one for one gains nothing");
    }
}
