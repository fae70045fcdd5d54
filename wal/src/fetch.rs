//! Asynchronous reads of uncached entries, so that the thread never blocks on a page fault.
//!
//! Reads go through the page cache, because groups share the blocks of a segment. A long range that
//! holds little of other groups is read directly. Reads fill private buffers, so accessing an entry
//! neither blocks nor faults, whatever happens to the file.

mod files;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::fs::File;
use std::path::Path;
use std::rc::Rc;

use raft_core::{GroupId, Index};

use self::files::SegmentFiles;
use crate::arena::Blocks;
use crate::disk::Access;
use crate::file_system::lacks_descriptors;
use crate::index::Place;
use crate::log::Log;
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, record_bytes};

/// The largest gap between two entries that one read may span, in bytes.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// The maximum size of one read in bytes, unless a single entry is larger.
const READ_BYTES_MAX: u64 = 256 << 10;

/// The minimum size of a direct read, in bytes.
const DIRECT_BYTES_MIN: u64 = 16 << 10;

/// The maximum bytes fetched per request, unless a single entry is larger.
const FETCH_BYTES_MAX: u64 = 1 << 20;

/// The limit on cached plus pending bytes. A larger request is served when no other is pending.
const CACHE_BYTES_MAX: u64 = 8 << 20;

/// The maximum number of reads in flight, which leaves room in the ring for other operations.
const IN_FLIGHT_MAX: usize = 32;

/// A block-aligned range of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) segment: SegmentId,
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The bytes of the requested records in it.
    wanted: u64,
}

impl Range {
    fn of(segment: SegmentId, place: Place) -> Self {
        let block = BLOCK_BYTES as u64;
        let wanted = record_bytes(place.data_len_min() as usize) as u64;
        let start = place.offset() / block * block;
        Self { segment, start, end: (place.offset() + wanted).next_multiple_of(block), wanted }
    }

    /// Returns whether the page cache would keep little that another group needs.
    const fn is_dense(&self) -> bool {
        self.len() >= DIRECT_BYTES_MIN && self.wanted >= self.len() / 4 * 3
    }

    const fn len(&self) -> u64 {
        self.end - self.start
    }

    fn contains(&self, other: &Self) -> bool {
        self.segment == other.segment && self.start <= other.start && other.end <= self.end
    }

    const fn key(&self) -> Start {
        (self.segment, self.start)
    }

    /// Returns the merged range, if both are close and small enough for one read.
    fn joined(self, next: Self) -> Option<Self> {
        let end = self.end.max(next.end);
        let near = next.segment == self.segment
            && next.start >= self.start
            && next.start <= self.end + GAP_BYTES_MAX
            && (end == self.end || end - self.start <= READ_BYTES_MAX);
        near.then_some(Self { end, wanted: self.wanted + next.wanted, ..self })
    }
}

/// The segment and offset at which an extent starts.
type Start = (SegmentId, u64);

/// The cache of fetched extents. Those of the oldest completed fetch are evicted first; those of a
/// fetch in progress are never evicted.
#[derive(Default)]
pub(crate) struct FetchCache {
    extents: BTreeMap<Start, Extent>,
    /// The extents of each completed fetch, oldest first.
    completed: VecDeque<(u64, Vec<Start>)>,
    bytes: u64,
}

struct Extent {
    /// `None` if the read failed.
    bytes: Option<Blocks>,
    fetch: u64,
}

impl FetchCache {
    /// Returns the cached bytes from `place` on, which include the whole record. Returns
    /// `Some(None)` if the read failed.
    pub(crate) fn find(&self, segment: SegmentId, place: Place) -> Option<Option<&[u8]>> {
        let (offset, len) = (place.offset(), record_bytes(place.data_len_min() as usize));
        // The reads of different groups overlap, so a short one may start within a long one.
        let before = self.extents.range(..=(segment, offset)).rev();
        for (&(_, start), extent) in before.take_while(|((other, _), _)| *other == segment) {
            let at = (offset - start) as usize;
            let found = match &extent.bytes {
                Some(blocks) => blocks.bytes().get(at..).filter(|rest| rest.len() >= len).map(Some),
                None => (at < BLOCK_BYTES).then_some(None),
            };
            if found.is_some() || at as u64 >= READ_BYTES_MAX {
                return found;
            }
        }
        None
    }

    fn add(&mut self, fetch: u64, start: Start, bytes: Option<Blocks>) {
        self.bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let old = self.extents.insert(start, Extent { bytes, fetch });
        self.bytes -= old.map_or(0, |old| old.len());
    }

    /// Returns the number of cached bytes.
    #[cfg(test)]
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Evicts completed fetches until at most `bytes` are cached.
    fn shrink(&mut self, bytes: u64) {
        while self.bytes > bytes {
            let Some(completed) = self.completed.pop_front() else { return };
            self.remove(completed);
        }
    }

    /// Evicts the extents of one completed fetch.
    fn evict_fetch(&mut self, fetch: u64) {
        let place = self.completed.iter().rposition(|(number, _)| *number == fetch);
        if let Some(completed) = place.and_then(|place| self.completed.remove(place)) {
            self.remove(completed);
        }
    }

    fn remove(&mut self, (fetch, starts): (u64, Vec<Start>)) {
        for start in starts {
            if self.extents.get(&start).is_some_and(|extent| extent.fetch == fetch) {
                self.bytes -= self.extents.remove(&start).map_or(0, |extent| extent.len());
            }
        }
    }
}

impl Extent {
    fn len(&self) -> u64 {
        self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
    }
}

/// A read to submit. Its buffer and file stay valid until it completes.
pub(crate) struct Read<'a> {
    pub(crate) id: u64,
    pub(crate) file: &'a File,
    pub(crate) bytes: &'a mut [u8],
    pub(crate) offset: u64,
}

/// Submits a read. Returns false if the queue is full.
pub(crate) type ReadQueue<'a> = &'a mut dyn FnMut(Read<'_>) -> bool;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Request {
    group: GroupId,
    from: Index,
    to: Index,
    bytes_max: u64,
}

/// A request in progress.
struct Fetch {
    /// The group to notify; `None` for compaction.
    group: Option<GroupId>,
    todo: VecDeque<Range>,
    /// The total size of its reads, in bytes.
    bytes: u64,
    in_flight: usize,
    arrived: Vec<Start>,
}

struct InFlightRead {
    fetch: u64,
    range: Range,
    bytes: Blocks,
    file: Rc<File>,
}

/// Queued requests, fetches in progress and the groups whose fetch has completed.
pub(crate) struct Fetching {
    files: SegmentFiles,
    requests: VecDeque<Request>,
    fetches: BTreeMap<u64, Fetch>,
    flights: BTreeMap<u64, InFlightRead>,
    ready: VecDeque<GroupId>,
    next: u64,
    /// The latest fetch for compaction, until its entries have been consumed.
    compaction_fetch: Option<u64>,
    /// A fetch could not open its file at the last attempt.
    awaits_descriptor: bool,
}

impl fmt::Debug for Fetching {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fetching").field("in_flight", &self.flights.len()).finish_non_exhaustive()
    }
}

impl Fetching {
    pub(crate) fn new(dir: &Path, access: Access) -> Self {
        Self {
            files: SegmentFiles::new(dir, access),
            requests: VecDeque::new(),
            fetches: BTreeMap::new(),
            flights: BTreeMap::new(),
            ready: VecDeque::new(),
            next: 0,
            compaction_fetch: None,
            awaits_descriptor: false,
        }
    }

    /// Queues a request for a group's entries in `from..=to`, limited by `bytes_max` and
    /// [`FETCH_BYTES_MAX`].
    pub(crate) fn request(&mut self, group: GroupId, from: Index, to: Index, bytes_max: u64) {
        let request = Request { group, from, to, bytes_max: bytes_max.min(FETCH_BYTES_MAX) };
        if !self.requests.contains(&request) {
            self.requests.push_back(request);
        }
    }

    /// Starts fetching the records at `places` for compaction.
    pub(crate) fn places(&mut self, log: &Log, cache: &FetchCache, places: &[Place]) {
        let todo = plan(log, cache, places.iter().copied(), FETCH_BYTES_MAX);
        self.compaction_fetch = Some(self.next);
        self.begin(None, todo);
    }

    /// Evicts the latest fetch for compaction once it has been consumed. Otherwise only a group's
    /// request would evict it, and none may ever come.
    pub(crate) fn drop_places(&mut self, cache: &mut FetchCache) {
        if let Some(fetch) = self.compaction_fetch.take() {
            cache.evict_fetch(fetch);
        }
    }

    fn begin(&mut self, group: Option<GroupId>, todo: VecDeque<Range>) {
        let bytes = todo.iter().map(Range::len).sum();
        let fetch = Fetch { group, todo, bytes, in_flight: 0, arrived: Vec::new() };
        self.fetches.insert(self.next, fetch);
        self.next += 1;
    }

    /// Returns the number of reads in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Returns whether a fetch for compaction is in progress.
    pub(crate) fn is_fetching_places(&self) -> bool {
        !self.fetches.is_empty() && self.fetches.values().any(|fetch| fetch.group.is_none())
    }

    /// Whether any fetch is requested or in progress.
    pub(crate) fn has_work(&self) -> bool {
        !self.requests.is_empty() || !self.fetches.is_empty()
    }

    /// Returns the next group whose fetch has completed.
    pub(crate) fn take_ready(&mut self) -> Option<GroupId> {
        self.ready.pop_front()
    }

    /// Closes the file of a freed segment, so that its space can be released.
    pub(crate) fn forget(&mut self, segment: SegmentId) {
        self.files.close(segment);
    }

    /// Returns whether the next turn has work that does not wait for a completion.
    pub(crate) fn wants_turn(&self) -> bool {
        !self.ready.is_empty()
            || self.has_work() && self.flights.is_empty() && !self.awaits_descriptor
    }

    /// Returns whether a fetch must be tried again after a pause.
    pub(crate) const fn awaits_descriptor(&self) -> bool {
        self.awaits_descriptor
    }

    /// Starts the queued requests that fit within [`CACHE_BYTES_MAX`]. Evicts completed fetches to
    /// make room: their groups have been notified and have had a turn to read them.
    pub(crate) fn admit(&mut self, log: &Log, cache: &mut FetchCache) {
        while let Some(&Request { group, from, to, bytes_max }) = self.requests.front() {
            let entries = log.index().group(group);
            let places = (from.0..=to.0).map_while(|index| entries?.place(Index(index)));
            // Entries that are in memory count too, or each fetch could examine the whole cache.
            let places = places.scan(0, |bytes, place| {
                let fits = *bytes <= bytes_max;
                *bytes += record_bytes(place.data_len_min() as usize) as u64;
                fits.then_some(place)
            });
            let todo = plan(log, cache, places, bytes_max);
            let wanted: u64 = todo.iter().map(Range::len).sum();
            let pending: u64 = self.fetches.values().map(|fetch| fetch.bytes).sum();
            if pending > 0 && pending + wanted > CACHE_BYTES_MAX {
                return;
            }
            cache.shrink(CACHE_BYTES_MAX.saturating_sub(pending + wanted));
            self.requests.pop_front();
            self.begin(Some(group), todo);
        }
    }

    /// Submits reads until the queue is full, and returns their number.
    pub(crate) fn start(&mut self, cache: &mut FetchCache, queue: ReadQueue<'_>) -> usize {
        let before = self.flights.len();
        self.awaits_descriptor = false;
        'fetches: for (&number, fetch) in &mut self.fetches {
            while let Some(&range) = fetch.todo.front() {
                if self.flights.len() >= IN_FLIGHT_MAX {
                    break 'fetches;
                }
                let opened = self.files.open(range.segment, range.is_dense());
                if opened.as_ref().is_err_and(lacks_descriptors) {
                    self.awaits_descriptor = true;
                    continue 'fetches;
                }
                let Ok(file) = opened else {
                    cache.add(number, range.key(), None);
                    fetch.arrived.push(range.key());
                    fetch.todo.pop_front();
                    continue;
                };
                let mut bytes = Blocks::zeroed(range.len() as usize);
                let (id, offset) = (self.next, range.start);
                if !queue(Read { id, file: &file, bytes: bytes.bytes_mut(), offset }) {
                    break 'fetches;
                }
                self.next += 1;
                self.flights.insert(id, InFlightRead { fetch: number, range, bytes, file });
                fetch.todo.pop_front();
                fetch.in_flight += 1;
            }
        }
        self.finish_fetches(cache);
        self.flights.len() - before
    }

    /// Processes a read completion. `result` is the number of bytes or a negative errno.
    pub(crate) fn complete(&mut self, id: u64, result: i32, cache: &mut FetchCache) {
        let Some(InFlightRead { fetch: number, range, bytes, file }) = self.flights.remove(&id)
        else {
            return;
        };
        drop(file);
        let whole = usize::try_from(result).is_ok_and(|read| read == bytes.len());
        cache.add(number, range.key(), whole.then_some(bytes));
        if let Some(fetch) = self.fetches.get_mut(&number) {
            fetch.in_flight -= 1;
            fetch.arrived.push(range.key());
        }
        self.finish_fetches(cache);
    }

    /// Completes the fetches that have no reads left, and queues their groups for notification.
    fn finish_fetches(&mut self, cache: &mut FetchCache) {
        self.fetches.retain(|&number, fetch| {
            let over = fetch.todo.is_empty() && fetch.in_flight == 0;
            if over {
                cache.completed.push_back((number, std::mem::take(&mut fetch.arrived)));
                self.ready.extend(fetch.group);
            }
            !over
        });
    }
}

impl Drop for Fetching {
    fn drop(&mut self) {
        // Leak the buffers, because the kernel may still write to them.
        std::mem::take(&mut self.flights).into_values().for_each(std::mem::forget);
    }
}

/// Returns the ranges to read for `places`, skipping records that are already in memory.
fn plan(
    log: &Log,
    cache: &FetchCache,
    places: impl Iterator<Item = Place>,
    bytes_max: u64,
) -> VecDeque<Range> {
    let (mut todo, mut bytes): (VecDeque<Range>, u64) = (VecDeque::new(), 0);
    for place in places {
        let Some(segment) = log.segment(place.slot()) else { continue };
        let arena = log.writer().arena();
        let next = Range::of(segment, place);
        // Most records lie within the blocks of the previous one, and need no lookup.
        let is_planned = todo.back().is_some_and(|last| last.contains(&next));
        let is_there = || {
            arena.cached(segment, place.offset()).is_some() || cache.find(segment, place).is_some()
        };
        if place.data_len().is_none() || !is_planned && is_there() {
            continue;
        }
        match todo.back_mut().and_then(|last| Some((last.joined(next)?, last))) {
            Some((joined, last)) => {
                bytes += joined.len() - last.len();
                *last = joined;
            }
            None if bytes > 0 && bytes + next.len() > bytes_max => break,
            None => {
                bytes += next.len();
                todo.push_back(next);
            }
        }
        if bytes >= bytes_max {
            break;
        }
    }
    todo
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_read_does_not_hide_the_rest_of_a_long_one() {
        let (mut cache, segment, block) = (FetchCache::default(), SegmentId(1), BLOCK_BYTES as u64);
        cache.add(1, (segment, 0), Some(Blocks::zeroed(8 * BLOCK_BYTES)));
        cache.add(2, (segment, block), Some(Blocks::zeroed(BLOCK_BYTES)));
        let is_held = |blocks| cache.find(segment, Place::new(0, blocks * block, 10)).is_some();
        assert_eq!([0, 1, 2, 7, 8].map(is_held), [true, true, true, true, false]);
    }

    #[test]
    fn only_a_long_range_with_little_of_other_groups_is_dense() {
        let range = |records: u64, stride: u64| {
            let each =
                (0..records).map(|n| Range::of(SegmentId(1), Place::new(0, n * stride, 960)));
            each.reduce(|range, next| range.joined(next).unwrap()).unwrap()
        };
        assert!(range(64, 1024).is_dense());
        assert!(!range(64, 2048).is_dense());
        assert!(!range(4, 1024).is_dense());
    }
}
