//! Evaluates a scan of a set of slots.
//!
//! A page comes from the partition of the first slot. If it holds all of that partition's keys in
//! the set, the partitions of the next slots join it while they fit whole. So the number of pages
//! depends on the number of keys, not on the number of handoffs that brought them.

use std::collections::BTreeSet;

use super::Kv;
use super::routing::{put_covered, put_moved};
use crate::database::Database;
use crate::kv::format::answer::{ArrayWriter, behind, error};
use crate::kv::format::glob::TOO_HARD;
use crate::kv::format::query::{Only, Query};
use crate::kv::partition::Partition;
use crate::kv::partition::read::{PAGE_BYTES, SCAN_COUNT_MAX, passes};
use crate::kv::partition::search::Search;
use crate::slots::{SlotSet, slot_of};

/// A page under construction, and the work that it may still take.
struct Page<'a> {
    database: Database,
    only: Only,
    search: Search<'a>,
    keys: Vec<&'a [u8]>,
    bytes: usize,
    /// What is left of `COUNT`. Only the keys of the requested slots and database use it up.
    count: usize,
    /// How many more records of any slot may be examined.
    visits: usize,
}

impl<'a> Page<'a> {
    fn has_room(&self) -> bool {
        self.count > 0
            && self.visits > 0
            && self.search.go_on(self.bytes < PAGE_BYTES).is_continue()
    }

    /// Adds the keys of some slots of a partition. Returns the place at which they continue.
    fn add(&mut self, part: &'a Partition, slots: &SlotSet, time: u64, from: u64) -> Option<u64> {
        let is_whole = part.unowned == 0 && *slots == part.descriptor.slots;
        let size = part.database_size(self.database);
        if size == 0 || !is_whole && slots.iter().all(|slot| part.slot_size(slot) == 0) {
            return None;
        }
        let counts_all = is_whole && size == part.table.len();
        let visits = if counts_all { self.count.min(self.visits) } else { self.visits };
        part.table.page(from, visits, |record| {
            self.visits = self.visits.saturating_sub(1);
            let name = self.database.name_of(record.key());
            if let Some(key) = name.filter(|key| is_whole || slots.contains(slot_of(key))) {
                self.count = self.count.saturating_sub(1);
                if self.search.finds(key) && passes(record, self.only) && part.is_live(record, time)
                {
                    self.keys.push(key);
                    self.bytes += key.len();
                }
            }
            self.search.go_on(self.has_room())
        })
    }
}

impl Kv {
    /// The indexes of the partitions that serve `slots`, up to the first slot that none serves.
    pub(super) fn partitions_of(&self, slots: &SlotSet) -> impl Iterator<Item = usize> {
        let (mut from, mut seen) = (0, BTreeSet::new());
        let next = move || {
            let slot = slots.range_from(from)?.first;
            let index = self.owner(slot)?;
            from = self.partitions[index].descriptor.slots.range_from(slot)?.last + 1;
            Some(index)
        };
        std::iter::from_fn(next).filter(move |index| seen.insert(*index))
    }

    /// Appends the reply to `data`, which is a [`Query::Scan`] for `slots`. Without a `stamp`, it
    /// is evaluated at the group clock.
    pub(super) fn scan_slots(
        &self,
        slots: &SlotSet,
        query: Query<'_>,
        data: &[u8],
        stamp: Option<u64>,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let Query::Scan { from, count, only, pattern } = query else { return None };
        let count = usize::try_from(count).unwrap_or(usize::MAX).clamp(1, SCAN_COUNT_MAX);
        let (database, pattern) = Database::split(pattern);
        let (search, visits) = (Search::new(pattern), SCAN_COUNT_MAX);
        let mut page = Page { database, only, search, keys: Vec::new(), bytes: 0, count, visits };
        let (mut covered, mut next, mut is_behind) = (Vec::new(), None, false);
        for index in self.partitions_of(slots) {
            let (part, is_first) = (&self.partitions[index], covered.is_empty());
            let own = part.descriptor.slots.intersection(slots);
            if !is_first && part.database_size_in(database, &own) > page.count {
                break;
            }
            let (time, lags) = stamp.map_or((part.clock.now, false), |stamp| part.time_for(stamp));
            let earlier_keys = page.keys.len();
            let place = page.add(part, &own, time, from);
            // A cursor is valid in one partition only.
            if !is_first && place.is_some() {
                page.keys.truncate(earlier_keys);
                break;
            }
            covered.extend(own.ranges());
            (next, is_behind) = (place, is_behind || lags);
            if from > 0 || next.is_some() || !page.has_room() {
                break;
            }
        }
        if covered.is_empty() {
            put_moved(reply, data);
            return Some(());
        } else if is_behind {
            behind(reply, data);
        }
        put_covered(reply, &SlotSet::from_iter(covered));
        if page.search.end().is_none() {
            error(reply, TOO_HARD);
            return Some(());
        }
        let mut array = ArrayWriter::page(reply);
        page.keys.iter().for_each(|key| array.item(Some(key)));
        array.finish_page(next);
        Some(())
    }
}
