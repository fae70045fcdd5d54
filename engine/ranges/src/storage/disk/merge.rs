//! Writes the tables that replace others.

use std::io;
use std::ops::Bound::Included;
use std::sync::Arc;

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Slice};

use super::database::Database;
use super::errors::to_io;
use super::table::{Entries, Table, hash};
use super::version::{
    Clear, Run, Tables, Version, candidates, cleared_spans, is_garbage, overlapping,
};
use super::writer::TableWriter;

/// A compaction notices that the database has stopped after this many entries.
const STOP_CHECK_INTERVAL: u64 = 1024;

/// One compaction. The indexes of runs are those of the version for which it was planned.
pub(super) struct Step {
    /// The tables to replace, by run.
    pub(super) inputs: Vec<Run>,
    /// The run that gets the output. The inputs of other runs are newer.
    pub(super) target: usize,
    pub(super) kind: StepKind,
    pub(super) table_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StepKind {
    Merge,
    /// The target is the oldest run of level 0, and becomes a level.
    MergeIntoNewLevel,
    /// The only input changes its run without being rewritten.
    Move,
    /// The only input is rewritten without the entries that newer runs replace.
    Rewrite,
    /// The inputs have no key that is not cleared.
    Drop,
}

impl Step {
    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.inputs.iter().flatten()
    }

    fn replaces(&self, table: &Table) -> bool {
        self.tables().any(|input| input.id() == table.id())
    }

    /// Returns the durable tables that replace the inputs.
    pub(super) fn write(&self, database: &Database, version: &Version) -> io::Result<Run> {
        let (tables, is_rewrite) = (&version.tables, self.kind == StepKind::Rewrite);
        match self.kind {
            StepKind::Move => return Ok(self.tables().cloned().collect()),
            StepKind::Drop => return Ok(Run::new()),
            StepKind::Merge | StepKind::MergeIntoNewLevel | StepKind::Rewrite => {}
        }
        let (newer, older) = (&tables.runs[..self.target], &tables.runs[self.target + 1..]);
        // A crash could undo a later clear.
        let clears = version.clears.iter().filter(|clear| clear.seqno < tables.durable);
        let clears = Vec::from_iter(clears.cloned());
        let sources = self.inputs.iter().map(|run| run.iter().flat_map(|it| scan(it, &clears)));
        let mut shadows = Shadows::new(newer, self.tables().next().filter(|_| is_rewrite));
        let mut staying =
            tables.runs[self.target].iter().filter(|it| !self.replaces(it)).peekable();
        let mut writer = TableWriter::new(database.files(), tables.durable, self.table_bytes);
        let mut count = 0;
        write_newest(Merger::new(sources.collect()), older, |entry| {
            count += 1;
            if count % STOP_CHECK_INTERVAL == 0 && !database.is_writable() {
                return Err(io::Error::other("the database has stopped"));
            }
            while staying.next_if(|table| *table.last_key() < entry.key.user_key).is_some() {
                writer.end_table()?;
            }
            if shadows.replaces(&entry.key.user_key)? { Ok(()) } else { writer.add(entry) }
        })?;
        // What still looks like garbage is an error of a filter, and would cause endless rewrites.
        writer.finish(|table, sample| !is_rewrite || !is_garbage(table, sample, newer, older))
    }

    /// Replaces the inputs in `tables`, to which flushes have added runs since `planned`.
    pub(super) fn install(&self, output: Run, planned: &Tables, tables: &mut Tables) {
        tables.runs.iter_mut().for_each(|run| run.retain(|table| !self.replaces(table)));
        let target = self.target + tables.runs.len() - planned.runs.len();
        tables.runs[target].extend(output);
        tables.runs[target].sort_by(|a, b| a.first_key().cmp(b.first_key()));
        let is_disjoint = tables.runs[target].is_sorted_by(|a, b| a.last_key() < b.first_key());
        assert!(is_disjoint, "the tables of a run have disjoint keys");
        let level_0 = tables.level_0 - usize::from(self.kind == StepKind::MergeIntoNewLevel);
        tables.level_0 = tables.runs[..level_0].iter().filter(|run| !run.is_empty()).count();
        tables.runs.retain(|run| !run.is_empty());
    }
}

/// Returns the entries of a table that `clears` have not deleted.
fn scan<'a>(
    table: &'a Table,
    clears: &[Clear],
) -> impl Iterator<Item = lsm_tree::Result<InternalValue>> + use<'a> {
    let cleared = cleared_spans(clears, table.cleared_below());
    table.scan().filter(move |it| !it.as_ref().is_ok_and(|it| cleared.contains(&it.key.user_key)))
}

/// Passes the newest entry of each key to `write`, unless it is a tombstone that deletes nothing in
/// the `older` runs.
pub(super) fn write_newest(
    entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    older: &[Run],
    mut write: impl FnMut(InternalValue) -> io::Result<()>,
) -> io::Result<()> {
    let (mut previous, mut was_dropped) = (Slice::empty(), false);
    for entry in entries {
        let entry = entry.map_err(to_io)?;
        if entry.key.user_key == previous {
            continue;
        }
        previous = entry.key.user_key.clone();
        if entry.is_tombstone() {
            was_dropped = !may_have_value(older, &previous, was_dropped);
            if was_dropped {
                continue;
            }
        }
        write(entry)?;
    }
    Ok(())
}

/// Asks the filters. Among short-lived keys, as in a queue, a filter that accepts a key is probably
/// wrong, and its tombstone would slow scans down. So `needs_lookup` also reads the table.
fn may_have_value(runs: &[Run], key: &[u8], needs_lookup: bool) -> bool {
    let hash = hash(key);
    for table in candidates(runs, key).filter(|table| table.may_contain(hash)) {
        match needs_lookup.then(|| table.get(key, hash)) {
            Some(Ok(None)) => {}
            Some(Ok(Some(entry))) => return !entry.is_tombstone(),
            // A flush must not fail for another table's corruption.
            Some(Err(_)) | None => return true,
        }
    }
    false
}

/// The keys of the newer runs within one table's keys.
struct Shadows<'a> {
    entries: Merger<Entries<'a>>,
    current: Slice,
}

impl<'a> Shadows<'a> {
    fn new(newer: &'a [Run], table: Option<&'a Arc<Table>>) -> Self {
        let of_run = |run: &'a Run| -> Option<Entries<'a>> {
            let (first, last) = (table?.first_key(), table?.last_key());
            let read =
                |it: &'a Arc<Table>| it.range((Included(first.clone()), Included(last.clone())));
            Some(Box::new(overlapping(run, first, last).iter().flat_map(read)))
        };
        Self {
            entries: Merger::new(newer.iter().filter_map(of_run).collect()),
            current: Slice::empty(),
        }
    }

    /// Call it with ascending keys.
    fn replaces(&mut self, key: &Slice) -> io::Result<bool> {
        while self.current < *key {
            let Some(entry) = self.entries.next() else { break };
            self.current = entry.map_err(to_io)?.key.user_key;
        }
        Ok(self.current == *key)
    }
}
