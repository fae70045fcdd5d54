//! Counts the [work](crate::kv::work) of one collection command, and limits that of sets.
//!
//! The limits apply before anything changes. They decide the outcome of log entries, so changing
//! one needs a new command version.

use std::cell::Cell;

use super::{Error, Result};
use crate::kv::partition::work;

/// The most bytes of the members that a union, intersection or difference visits.
const VISITED_BYTES_MAX: u64 = 256 << 20;

/// Fewer members are not changed in bulk. A set of this size has no small encoding.
const BULK_MEMBERS_MIN: usize = 1024;

/// The limits of a set or sorted-set command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The most members that a union, intersection or difference reads or looks up.
    visits: u64,
    /// The most members that a command stores, or removes one by one, without naming them.
    changes: u64,
    /// The most bytes of these members.
    changed_bytes: usize,
    /// Whether many members are changed in bulk, which gives a different page layout.
    has_bulk_changes: bool,
    too_many_visits: &'static str,
    too_many_changes: &'static str,
}

impl Limits {
    /// The limits of command version 5, which pops still have.
    pub(crate) const ORIGINAL: &'static Self = &Self {
        visits: 1_000_000,
        changes: 100_000,
        changed_bytes: 64 << 20,
        has_bulk_changes: false,
        too_many_visits: "ERR the command would read more than 1000000 members or 256 MiB; combine \
                          smaller keys",
        too_many_changes: "ERR the command would store or remove more than 100000 members or 64 \
                           MiB; nothing was changed; use several smaller commands",
    };

    /// The limits of command version 8.
    pub(crate) const RAISED: &'static Self = &Self {
        visits: 4_000_000,
        changes: 2_000_000,
        changed_bytes: 256 << 20,
        has_bulk_changes: false,
        too_many_visits: "ERR the command would read more than 4000000 members or 256 MiB; combine \
                          smaller keys",
        too_many_changes: "ERR the command would store or remove more than 2000000 members or 256 \
                           MiB; nothing was changed; use several smaller commands",
    };

    /// The limits of command version 9.
    pub(crate) const BULK: &'static Self = &Self { has_bulk_changes: true, ..*Self::RAISED };

    /// Whether no command version lets a command visit more than this many members.
    pub(super) const fn visit_at_most(members: u64) -> bool {
        Self::ORIGINAL.visits <= members
            && Self::RAISED.visits <= members
            && Self::BULK.visits <= members
    }
}

/// The work of a command so far, and its limits.
#[derive(Debug)]
pub(crate) struct Meter {
    limits: &'static Limits,
    work: Cell<u64>,
}

impl Meter {
    pub(crate) const fn new(limits: &'static Limits) -> Self {
        Self { limits, work: Cell::new(0) }
    }

    #[inline]
    pub(crate) fn charge(&self, work: u64) {
        self.work.set(self.work.get() + work);
    }

    pub(crate) fn work(&self) -> u64 {
        self.work.get()
    }

    /// Whether this many members are stored or removed in bulk, and not one by one.
    pub(super) fn is_bulk(&self, members: usize) -> bool {
        self.limits.has_bulk_changes && members >= BULK_MEMBERS_MIN
    }

    /// Fails if this number of visits, with this many bytes, is over the limit.
    pub(super) fn check_visits(&self, members: u64, bytes: u64) -> Result<()> {
        let is_within = members <= self.limits.visits && bytes <= VISITED_BYTES_MAX;
        if is_within { Ok(()) } else { Err(Error::new(self.limits.too_many_visits)) }
    }

    /// Fails if a command may not store or remove this many members and bytes.
    pub(super) fn check_changes(&self, members: u64, bytes: usize) -> Result<()> {
        let is_within = members <= self.limits.changes && bytes <= self.limits.changed_bytes;
        if is_within { Ok(()) } else { Err(Error::new(self.limits.too_many_changes)) }
    }

    /// Like [`Meter::check_changes`], for changes that will be made.
    pub(super) fn charge_changes(&self, members: u64, bytes: usize) -> Result<()> {
        self.check_changes(members, bytes)?;
        self.charge(work::CHANGE * members + work::of_bytes(bytes));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_inclusive() {
        let (meter, pop) = (Meter::new(Limits::BULK), Meter::new(Limits::ORIGINAL));
        for (members, bytes) in [(0, 0), (1, 0), (0, 1)] {
            let results = [
                meter.check_visits(4_000_000 + members, (256 << 20) + bytes as u64),
                meter.check_changes(2_000_000 + members, (256 << 20) + bytes),
                pop.check_visits(1_000_000 + members, (256 << 20) + bytes as u64),
                pop.check_changes(100_000 + members, (64 << 20) + bytes),
            ];
            assert_eq!(results.map(|it| it.is_ok()), [(members, bytes) == (0, 0); 4]);
        }
    }
}
