//! Matches the database's keys with their owners, and reports the replicas that have lost some.

use std::io;

use engine::{GroupId, MachineResult};

use super::record::Record;
use super::store::Store;
use crate::keys::{Layout, Space};
use crate::registry::Kind;
use crate::spans::{Span, Spans};
use crate::storage::LostSpan;

fn intervals(layout: &Layout) -> impl Iterator<Item = Span> {
    Space::ALL.iter().flat_map(|space| layout.intervals(*space, &[], None))
}

impl Store {
    /// Returns the cause if the database has lost metadata, which all replicas depend on.
    pub(crate) fn lost_metadata(&self) -> Option<String> {
        let has_metadata = |span: &LostSpan| span.start[..] < [Space::Rows as u8][..];
        self.storage().lost_spans().into_iter().find(has_metadata).map(|span| span.cause)
    }

    /// Reports a replica if it has keys in a lost span, and returns whether it has.
    pub(super) fn report_if_lost(
        &self,
        group: GroupId,
        layout: &Layout,
        lost: &[LostSpan],
    ) -> bool {
        let overlapping =
            |(start, end): Span| lost.iter().find(|it| it.start < end && start < it.end);
        let Some(span) = intervals(layout).find_map(overlapping) else { return false };
        self.registry().incidents().report(group, Kind::Corrupt, span.cause.clone());
        true
    }

    /// Reports the replicas that have keys in a lost span. The database then forgets the parts that
    /// belong to none, because new replicas may need those keys.
    pub(crate) fn report_lost_keys(&self) -> io::Result<()> {
        let lost = self.storage().lost_spans();
        if lost.is_empty() {
            return Ok(());
        }
        // A replica that is destroyed meanwhile must not be reported afterwards, and one that is
        // created must not have its keys deleted.
        let guard = self.lock_layouts();
        let mut owned = Spans::new();
        for (key, layout) in self.records::<Layout>(Record::Descriptor)? {
            if self.report_if_lost(GroupId(Record::id_of(&key)), &layout, &lost) {
                intervals(&layout).for_each(|span| owned.insert(span));
            }
        }
        // A part is reported once its child has adopted it.
        for (_, layout) in self.records::<Layout>(Record::Part)? {
            intervals(&layout).for_each(|span| owned.insert(span));
        }
        let unused = Vec::from_iter(lost.into_iter().flat_map(|it| owned.gaps((it.start, it.end))));
        if unused.is_empty() {
            return Ok(());
        }
        // The bad blocks may have had the tombstones of older keys.
        unused.iter().try_for_each(|(start, end)| self.storage().delete_range(start, end))?;
        drop(guard);
        // A crash must not bring back a destroyed replica whose keys seem complete.
        self.sync()?;
        self.storage().forget_lost(unused)
    }

    /// Checks that each item in the database has exactly one owner. No other call may run.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn check_disjoint(&self) -> MachineResult {
        let mut owned = vec![(vec![u8::MAX], vec![u8::MAX])];
        for kind in [Record::Descriptor, Record::Part, Record::Garbage] {
            for (_, layout) in self.records::<Layout>(kind)? {
                owned.extend(intervals(&layout));
            }
        }
        owned.sort_unstable();
        let (snapshot, mut covered) = (self.storage().snapshot()?, vec![Space::Rows as u8]);
        for (start, end) in owned {
            if start < covered {
                return Err(format!("the items from {start:?} have two owners").into());
            }
            if covered < start && snapshot.range(&covered, &start).next().is_some() {
                return Err(format!("an item after {covered:?} has no owner").into());
            }
            covered = end;
        }
        Ok(())
    }
}
