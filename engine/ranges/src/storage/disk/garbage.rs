//! Chooses the tables to rewrite in place, so that deleted data frees its space and slows no scan.
//!
//! Such a step needs room for one table only. A table's *garbage* is estimated by asking the
//! filters of the other tables for its samples, which are evenly spread over its bytes.

use std::ops::Bound::Included;
use std::sync::{Arc, Weak};

use lsm_tree::Slice;

use super::directory::DiskSpace;
use super::merge::{Step, StepKind};
use super::table::Table;
use super::version::{Version, cleared_spans, is_garbage, overlapping};
use crate::bounds::successor;

/// A table with this share of garbage is rewritten.
const TABLE_GARBAGE_MAX: f64 = 0.75;
/// While all tables together have this share, so is each one that has it.
const TOTAL_GARBAGE_MAX: f64 = 0.25;
/// Less garbage than this in a table is not worth a step.
const GARBAGE_BYTES_MIN: f64 = (128 << 10) as f64;
/// Any garbage is removed once less than this or a sixth of the disk is free. Both are somewhat
/// above the engine's reserve.
const LOW_FREE_BYTES: u64 = 3 << 29;

/// Scans cause a purge once they have passed over this many dead entries, in about 50 ms.
const SKIPPED_MAX: u64 = 500_000;
/// A table is purged for a scan if it has at least this many of the dead entries.
const SKIPPED_IN_TABLE_MIN: usize = 256;
/// Rewriting an entry is worth passing over this many.
const REWRITE_COST: u64 = 20;

/// A request to remove garbage that is not due by its size.
pub(super) enum Purge {
    All,
    /// Scans have passed over this many dead entries, lately from the first key to the last.
    Span {
        first: Slice,
        last: Slice,
        skipped: u64,
    },
}

impl Purge {
    pub(super) fn merge_into(self, earlier: &mut Option<Self>) {
        if !matches!(earlier, Some(Self::All)) {
            *earlier = Some(self);
        }
    }
}

/// The dead entries that scans have passed over since the last purge.
#[derive(Default)]
pub(super) struct Skipped(pub(super) u64);

impl Skipped {
    /// The span that reaches the limit gets the purge, so the most costly one is the most likely.
    pub(super) fn add(&mut self, first: &Slice, last: &Slice, entries: u64) -> Option<Purge> {
        self.0 += entries;
        let skipped = (self.0 >= SKIPPED_MAX).then(|| std::mem::take(&mut self.0))?;
        Some(Purge::Span { first: first.clone(), last: last.clone(), skipped })
    }
}

#[derive(Default)]
pub(super) struct Collector {
    /// The IDs of the tables that a purge has yet to rewrite. The oldest is last, because a
    /// tombstone must stay while the value that it deletes exists.
    purged: Vec<u64>,
    /// The dead entries of scans that have not paid for a rewrite yet.
    skipped: u64,
    /// The replaced tables, which snapshots may keep on disk.
    obsolete: Vec<Weak<Table>>,
}

impl Collector {
    pub(super) fn note_obsolete(&mut self, table: &Arc<Table>) {
        self.obsolete.retain(|table| table.strong_count() > 0);
        self.obsolete.push(Arc::downgrade(table));
    }

    /// Returns whether a snapshot has kept a replaced table until now, or until the last call.
    pub(super) fn has_obsolete(&mut self) -> bool {
        let had_any = !self.obsolete.is_empty();
        self.obsolete.retain(|table| table.strong_count() > 0);
        had_any
    }

    pub(super) fn add_purge(&mut self, purge: Purge, version: &Version) {
        let tables = match purge {
            Purge::All => Vec::from_iter(version.tables.all()),
            Purge::Span { .. } if !self.purged.is_empty() => return,
            Purge::Span { first, last, skipped } => {
                let has_many = |table: &&Arc<Table>| {
                    let mut entries =
                        table.range((Included(first.clone()), Included(last.clone())));
                    entries.nth(SKIPPED_IN_TABLE_MIN).is_some()
                };
                let tables =
                    version.tables.runs.iter().flat_map(|it| overlapping(it, &first, &last));
                let tables = Vec::from_iter(tables.filter(has_many));
                self.skipped += skipped;
                if self.skipped < tables.iter().map(|it| REWRITE_COST * it.entries()).sum() {
                    return;
                }
                self.skipped = 0;
                tables
            }
        };
        self.purged = tables.iter().map(|table| table.id()).collect();
    }

    /// Returns the step that a clear or a purge needs. Takes no time if there is none.
    pub(super) fn requested_step(&mut self, version: &Version, space: DiskSpace) -> Option<Step> {
        let is_cleared = |table: &Table| {
            version.clears.iter().any(|it| it.seqno < version.tables.durable && it.affects(table))
        };
        let is_empty =
            |table: &&Arc<Table>| is_cleared(table) && !has_uncleared_keys(version, table);
        let empty = Vec::from_iter(version.tables.all().filter(is_empty).cloned());
        if !empty.is_empty() {
            return Some(Step {
                inputs: vec![empty],
                target: 0,
                kind: StepKind::Drop,
                table_bytes: 0,
            });
        }
        let room = self.room(space);
        while let Some(id) = self.purged.pop() {
            let found = indexed(version).find(|(_, it)| it.id() == id && it.bytes() < room);
            if let Some((run, table)) = found {
                return Some(rewrite(run, table));
            }
        }
        let (run, table) = indexed(version).find(|(_, it)| is_cleared(it) && it.bytes() < room)?;
        Some(rewrite(run, table))
    }

    /// Returns the rewrite of the table with the largest share of garbage, if that is due.
    pub(super) fn step_by_size(&self, version: &Version, space: DiskSpace) -> Option<Step> {
        let shares = indexed(version).map(|(run, it)| (garbage_share(version, run, it), run, it));
        let shares = Vec::from_iter(shares);
        let total: f64 = shares.iter().map(|(_, _, table)| table.bytes() as f64).sum();
        let garbage: f64 =
            shares.iter().map(|(share, _, table)| share * table.bytes() as f64).sum();
        let share_min = match garbage >= TOTAL_GARBAGE_MAX * total {
            _ if is_low(space) => 0.0,
            true => TOTAL_GARBAGE_MAX,
            false => TABLE_GARBAGE_MAX,
        };
        let room = self.room(space) as f64;
        let due = shares.into_iter().filter(|(share, _, table)| {
            let bytes = table.bytes() as f64;
            *share >= share_min
                && share * bytes >= GARBAGE_BYTES_MIN
                && (1.0 - share) * bytes <= room
        });
        due.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, run, table)| rewrite(run, table))
    }

    /// Returns the size that an output may have. Half of the free space stays for the WAL and for
    /// flushes. While a snapshot keeps the replaced tables, rewrites only use space up.
    fn room(&self, space: DiskSpace) -> u64 {
        let kept = self.obsolete.iter().filter_map(Weak::upgrade).map(|table| table.bytes());
        (space.free / 2).saturating_sub(kept.sum())
    }
}

pub(super) fn is_low(space: DiskSpace) -> bool {
    space.free < LOW_FREE_BYTES.min(space.total / 6)
}

/// Returns each table with the index of its run.
fn indexed(version: &Version) -> impl Iterator<Item = (usize, &Arc<Table>)> {
    let runs = version.tables.runs.iter().enumerate();
    runs.flat_map(|(index, run)| run.iter().map(move |table| (index, table)))
}

fn garbage_share(version: &Version, run: usize, table: &Table) -> f64 {
    let (newer, older) = (&version.tables.runs[..run], &version.tables.runs[run + 1..]);
    let dead = table.samples().iter().filter(|sample| is_garbage(table, **sample, newer, older));
    dead.count() as f64 / table.samples().len().max(1) as f64
}

fn has_uncleared_keys(version: &Version, table: &Table) -> bool {
    let durable = version.clears.iter().filter(|clear| clear.seqno < version.tables.durable);
    let cleared = cleared_spans(&Vec::from_iter(durable.cloned()), table.cleared_below());
    let keys = (table.first_key().to_vec(), successor(table.last_key()).to_vec());
    cleared.gaps(keys).next().is_some()
}

fn rewrite(run: usize, table: &Arc<Table>) -> Step {
    let inputs = vec![vec![Arc::clone(table)]];
    Step { inputs, target: run, kind: StepKind::Rewrite, table_bytes: u64::MAX }
}
