//! LREM.

use std::ops::Range;

use smallvec::SmallVec;

use super::positions::matches;
use super::{TREE, remove_ranges};
use crate::kv::partition::types::draft::{Draft, Removal, Step};
use crate::kv::partition::types::set::parse::signed_count;
use crate::kv::partition::types::{Args, Collection, DbMut, Kind, Reply, Result, STEP_ELEMENTS};
use crate::kv::partition::work;

/// The elements that one step compares.
const STEP_COMPARISONS: u64 = 8 * STEP_ELEMENTS;

/// The elements that an LREM has found so far.
#[derive(Debug, Default)]
struct Search {
    from_right: bool,
    limit: u64,
    compared: u64,
    found: u64,
    /// Adjacent ranks. In ascending order once the search is complete.
    runs: SmallVec<Range<u64>, 2>,
    is_complete: bool,
}

impl Search {
    fn new(args: &Args<'_>) -> Result<Self> {
        let count = signed_count(args.at(2))?;
        let limit = if count == 0 { u64::MAX } else { count.unsigned_abs() };
        Ok(Self { from_right: count < 0, limit, ..Self::default() })
    }

    /// Compares up to `count` more elements.
    fn advance(&mut self, list: Collection<'_>, args: &Args<'_>, count: u64) {
        let distances = self.compared..self.compared + count;
        self.compared = distances.end;
        let ranks = matches(list, args.at(3), self.from_right, distances, args.meter());
        for rank in ranks.take((self.limit - self.found) as usize) {
            self.found += 1;
            match self.runs.last_mut() {
                Some(run) if run.end == rank => run.end += 1,
                Some(run) if run.start == rank + 1 => run.start -= 1,
                _ => self.runs.push(rank..rank + 1),
            }
        }
        self.is_complete = self.found == self.limit || self.compared >= TREE.len(list);
        if self.is_complete {
            args.meter().charge(work::CHANGE * self.runs.len() as u64);
            if self.from_right {
                self.runs.reverse();
            }
        }
    }
}

pub(super) fn lrem(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let mut search = Search::new(args)?;
    if let Some(list) = db.view().get(args.at(1), Kind::List)? {
        search.advance(list, args, u64::MAX);
    }
    reply.integer(search.found as i64);
    remove_ranges(db, args.at(1), search.runs.into_iter().rev())
}

/// Returns the steps of [`lrem`], if it may take several.
pub(super) fn large_lrem(list: Collection<'_>, args: &Args<'_>) -> Option<Box<dyn Removal>> {
    Some(Box::new(Search::new(args).ok().filter(|_| TREE.len(list) > STEP_COMPARISONS)?))
}

impl Removal for Search {
    fn prepare_step(&mut self, pages: &mut Draft<'_>, args: &Args<'_>) -> Step {
        if !self.is_complete {
            self.advance(pages.original(), args, STEP_COMPARISONS);
            let deletes_key = self.found == TREE.len(pages.original());
            return if deletes_key { Step::Abandon } else { Step::Continue };
        }
        let runs = std::iter::from_fn(|| self.runs.pop()).take(STEP_ELEMENTS as usize);
        runs.for_each(|ranks| TREE.remove_range(pages, ranks));
        if self.runs.is_empty() { Step::Removed(self.found) } else { Step::Continue }
    }
}
