//! Removes a range of ranks from a sorted set.
//!
//! The work is proportional to the removed or the remaining members, whichever are fewer. In the
//! second case the index is rebuilt.

use std::ops::Range;

use super::small::entries;
use super::storage::{ORDER, ScoreIndex, SortedSet, encode, split};
use crate::kv::partition::types::draft::{Draft, Removal, Step};
use crate::kv::partition::types::set::batch::Batch;
use crate::kv::partition::types::set::index::{Entry, ScanOrder, TREE as INDEX};
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::set::packed;
use crate::kv::partition::types::tree::Loader;
use crate::kv::partition::types::{
    Args, Collection, CollectionMut, Meter, PagesMut, Result, STEP_ELEMENTS,
};

/// Removes the members with these ranks. Fails without a change if that is too much work.
pub(super) fn remove_range(
    pages: &mut CollectionMut<'_>,
    ranks: Range<u64>,
    meter: &Meter,
) -> Result<()> {
    let set = SortedSet::new(pages.view());
    let (len, count) = (set.len(), ranks.end - ranks.start);
    if let SortedSet::Packed(page) = set {
        let offset = |rank| entries(page).take(rank as usize).last().map_or(0, |e| e.offsets.end);
        let offsets = offset(ranks.start)..offset(ranks.end);
        packed::remove(pages, offsets, count);
        return Ok(());
    }
    if let Some(mut removal) = BulkRemoval::new(pages.view(), len, ranks.clone(), meter)? {
        while removal.step(pages, meter)?.is_none() {}
    } else if count <= len - count {
        for (member, score) in Batch::copy(count, set.range(ranks.clone(), false), meter)?.iter() {
            ScoreIndex::remove(pages, member, encode(score));
        }
        ORDER.remove_range(pages, ranks);
    } else {
        let kept = set.range(0..ranks.start, false).chain(set.range(ranks.end..len, false));
        let kept = Batch::copy(len - count, kept, meter)?;
        ScoreIndex::remove_range(pages, 0..len);
        for (member, score) in kept.iter() {
            ScoreIndex::insert(pages, member, encode(score));
        }
        ORDER.remove_range(pages, ranks);
    }
    debug_assert_eq!(ScoreIndex::len(pages.view()), len - count);
    Ok(())
}

/// A removal that changes the index in scan order, so that each page is read from memory once.
#[derive(Debug)]
pub(super) struct BulkRemoval {
    ranks: Range<u64>,
    /// The ranks of the members that are still to be added to `batch`.
    uncopied: [Range<u64>; 2],
    /// The remaining members if there is a `loader`, and otherwise the removed ones.
    batch: Batch,
    order: ScanOrder,
    loader: Option<Loader<Entry>>,
}

impl BulkRemoval {
    /// Returns `None` if the members are changed one by one. The set has `len` members.
    pub(super) fn new(
        set: Collection<'_>,
        len: u64,
        ranks: Range<u64>,
        meter: &Meter,
    ) -> Result<Option<Self>> {
        let count = ranks.end - ranks.start;
        let (copied, rebuilds) = (count.min(len - count), count > len - count);
        meter.check_changes(copied, 0)?;
        Ok(meter.is_bulk(copied as usize).then(|| Self {
            uncopied: match rebuilds {
                true => [0..ranks.start, ranks.end..len],
                false => [ranks.clone(), 0..0],
            },
            ranks,
            batch: Batch::with_capacity(copied as usize),
            order: ScanOrder::new(set.seed(), copied as usize),
            loader: rebuilds.then(|| INDEX.loader()),
        }))
    }

    /// Runs one step. The last one returns the number of removed members. Only steps before the
    /// first change can fail.
    fn step(&mut self, pages: &mut impl PagesMut, meter: &Meter) -> Result<Option<u64>> {
        if let Some(ranks) = self.uncopied.iter_mut().find(|ranks| !ranks.is_empty()) {
            let end = ranks.end.min(ranks.start + STEP_ELEMENTS);
            for (member, score) in ORDER.range(pages.view(), ranks.start..end).map(split) {
                meter.check_changes(0, self.batch.bytes() + member.len())?;
                self.batch.push(&member, score);
                self.order.push(&member);
            }
            ranks.start = end;
            if self.uncopied.iter().all(Range::is_empty) {
                self.batch.charge(meter)?;
                if self.loader.is_some() {
                    INDEX.remove_range(pages, 0..u64::MAX);
                }
            }
        } else if let Some(entries) = self.order.next_bucket(&self.batch, encode) {
            for entry in entries {
                match &mut self.loader {
                    Some(loader) => loader.push(pages, entry),
                    None => _ = INDEX.remove(pages, &entry),
                }
            }
        } else if let Some(loader) = self.loader.take() {
            loader.finish(pages);
        } else {
            ORDER.remove_range(pages, self.ranks.clone());
            return Ok(Some(self.ranks.end - self.ranks.start));
        }
        Ok(None)
    }
}

impl Removal for BulkRemoval {
    fn prepare_step(&mut self, pages: &mut Draft<'_>, args: &Args<'_>) -> Step {
        match self.step(pages, args.meter()) {
            Ok(removed) => removed.map_or(Step::Continue, Step::Removed),
            Err(_) => Step::Abandon,
        }
    }
}
