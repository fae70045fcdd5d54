//! Leveled compaction that adds levels at the top as the data grows.
//!
//! Level 0 has the flushed runs, which overlap. Each other level is one run, with about a quarter
//! of the next level's size. [`garbage`](super::garbage) adds the steps that deletions need.

use std::io;
use std::ops::Bound::Included;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::database::Database;
use super::errors::{is_bad_read, lacks_descriptors};
use super::garbage::{Collector, is_low};
use super::merge::{Step, StepKind};
use super::repair::Examiner;
use super::table::Table;
use super::version::{Run, Tables, Version, overlapping};

const LEVEL_RATIO: u64 = 4;

/// Level 0 is compacted at this many runs, or at the size of this many memtables.
const LEVEL_0_RUNS: u64 = 6;

/// Tables grow with their level, because each change rewrites the list of all.
const TABLES_PER_LEVEL: u64 = 128;
const TABLE_BYTES_MAX: u64 = 128 << 20;

/// The interval at which to notice that a snapshot has ended or that the disk has space again.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after an estimate of the garbage that has found too little.
const ESTIMATE_INTERVAL: Duration = Duration::from_secs(1);

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// This many failed writes in a row, with enough space and descriptors, stop the database.
const FAILURES_MAX: u32 = 5;

/// Compacts, and replaces damaged tables, until the database stops.
pub(super) fn run(database: &Database) -> io::Result<()> {
    let (mut scheduler, mut examiner, mut failures) =
        (Scheduler::default(), Examiner::default(), 0);
    while database.is_writable() {
        examiner.run(database)?;
        let (version, _) = database.current();
        let Some(step) = scheduler.next_step(database, &version)? else {
            let durable = version.tables.durable;
            drop(version);
            database.wait_for_work(durable, IDLE_INTERVAL);
            continue;
        };
        let error = match step.write(database, &version) {
            Ok(output) => {
                database.change_tables(|tables| step.install(output, &version.tables, tables))?;
                for table in step.tables().filter(|_| step.kind != StepKind::Move) {
                    table.mark_obsolete();
                    scheduler.collector.note_obsolete(table);
                }
                failures = 0;
                continue;
            }
            Err(_) if !database.is_writable() => break,
            Err(error) => error,
        };
        drop((step, version));
        let is_shortage = lacks_descriptors(&error)
            || matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        failures = if is_shortage || is_bad_read(&error) { 0 } else { failures + 1 };
        if failures == FAILURES_MAX {
            return Err(error);
        }
        let error = database.describe("compact", &error);
        tracing::warn!(%error, "compaction failed; retrying");
        examiner.run(database)?;
        database.pause(RETRY_INTERVAL);
    }
    Ok(())
}

/// Takes turns between the steps of the levels and those that remove garbage.
#[derive(Default)]
struct Scheduler {
    collector: Collector,
    was_garbage: bool,
    next_estimate: Option<Instant>,
    /// What the last estimate without a result was made for: the flushed batches, and whether the
    /// disk was low on space.
    estimated: Option<(u64, bool)>,
}

impl Scheduler {
    fn next_step(&mut self, database: &Database, version: &Version) -> io::Result<Option<Step>> {
        let space = database.files().directory().space()?;
        database.take_purge().into_iter().for_each(|it| self.collector.add_purge(it, version));
        let level_0_bytes = LEVEL_0_RUNS * database.memtable_bytes_max();
        let planner = Planner { tables: &version.tables, free_bytes: space.free, level_0_bytes };
        if let Some(step) =
            std::mem::take(&mut self.was_garbage).then(|| planner.choose()).flatten()
        {
            return Ok(Some(step));
        }
        let mut step = self.collector.requested_step(version, space);
        let state = (version.tables.durable, is_low(space));
        // Free space, or the end of a snapshot, can make room for a step.
        let may_differ = self.estimated != Some(state) || state.1 || self.collector.has_obsolete();
        if step.is_none() && may_differ && self.next_estimate.is_none_or(|at| at <= Instant::now())
        {
            step = self.collector.step_by_size(version, space);
            self.estimated = step.is_none().then_some(state);
            self.next_estimate = step.is_none().then(|| Instant::now() + ESTIMATE_INTERVAL);
        }
        self.was_garbage = step.is_some();
        Ok(step.or_else(|| planner.choose().inspect(|_| self.estimated = None)))
    }
}

fn bytes<'a>(tables: impl IntoIterator<Item = &'a Arc<Table>>) -> u64 {
    tables.into_iter().map(|table| table.bytes()).sum()
}

fn ratio(dividend: u64, divisor: u64) -> f64 {
    dividend as f64 / divisor.max(1) as f64
}

/// Chooses the next step of the levels.
struct Planner<'a> {
    tables: &'a Tables,
    free_bytes: u64,
    level_0_bytes: u64,
}

impl Planner<'_> {
    fn level_0(&self) -> &[Run] {
        &self.tables.runs[..self.tables.level_0]
    }

    fn choose(&self) -> Option<Step> {
        let (runs, level_0) = (&self.tables.runs, self.level_0());
        let by_size = ratio(bytes(level_0.iter().flatten()), self.level_0_bytes);
        // The fullness of each level, and its run. At 1, it needs compaction.
        let mut levels = vec![(by_size.max(ratio(level_0.len() as u64, LEVEL_0_RUNS)), None)];
        for run in level_0.len()..runs.len().saturating_sub(1) {
            levels.push((ratio(bytes(&runs[run]), bytes(&runs[run + 1]) / LEVEL_RATIO), Some(run)));
        }
        levels.retain(|(fullness, _)| *fullness >= 1.0);
        levels.sort_by(|a, b| b.0.total_cmp(&a.0));
        levels.into_iter().find_map(|(_, run)| match run {
            None => self.empty_level_0().or_else(|| self.merge_level_0(StepKind::Merge)),
            Some(run) => self.push_down(run),
        })
    }

    /// Merges level 0 into the next level, or starts a level above that.
    fn empty_level_0(&self) -> Option<Step> {
        let top = self.tables.level_0;
        let top_bytes = self.tables.runs.get(top).map_or(0, bytes);
        // Frequent syncs produce tiny tables, which do not justify rewriting a level.
        if bytes(self.level_0().iter().flatten()) < top_bytes.min(self.level_0_bytes) / 2 {
            return None;
        }
        let has_room = (1..=LEVEL_RATIO * self.level_0_bytes).contains(&top_bytes);
        let merge = has_room.then(|| self.merge(self.level_0().to_vec(), top)).flatten();
        merge.or_else(|| self.merge_level_0(StepKind::MergeIntoNewLevel))
    }

    fn merge_level_0(&self, kind: StepKind) -> Option<Step> {
        let (inputs, target) = (self.level_0().to_vec(), self.tables.level_0.checked_sub(1)?);
        let is_useful = inputs.len() > 1 || kind == StepKind::MergeIntoNewLevel;
        let step = Step { inputs, target, kind, table_bytes: self.level_0_bytes / 2 };
        (is_useful && self.has_space(&step)).then_some(step)
    }

    /// Takes the table that causes the least rewriting for its size to the next level.
    fn push_down(&self, run: usize) -> Option<Step> {
        let below = |table: &Table| {
            overlapping(&self.tables.runs[run + 1], table.first_key(), table.last_key())
        };
        let cost = |table: &Table| ratio(bytes(below(table)), table.bytes());
        let table = self.tables.runs[run].iter().min_by(|a, b| cost(a).total_cmp(&cost(b)))?;
        let inputs = vec![vec![Arc::clone(table)]];
        match below(table) {
            [] => Some(Step { inputs, target: run + 1, kind: StepKind::Move, table_bytes: 0 }),
            _ => self.merge(inputs, run + 1),
        }
    }

    /// Every flush has the lowest and the highest keys, which are metadata. So a table of the
    /// target is rewritten only if an input has an entry within its keys, or if it is small.
    fn merge(&self, mut inputs: Vec<Run>, target: usize) -> Option<Step> {
        let run = &self.tables.runs[target];
        let table_bytes =
            (bytes(run) / TABLES_PER_LEVEL).clamp(self.level_0_bytes / 2, TABLE_BYTES_MAX);
        let first = inputs.iter().flatten().map(|table| table.first_key()).min()?;
        let last = inputs.iter().flatten().map(|table| table.last_key()).max()?;
        let is_touched = |table: &&Arc<Table>| {
            let keys = (Included(table.first_key().clone()), Included(table.last_key().clone()));
            table.bytes() < table_bytes / 16
                || inputs.iter().flatten().any(|input| input.range(keys.clone()).next().is_some())
        };
        let touched = overlapping(run, first, last).iter().filter(is_touched).cloned().collect();
        inputs.push(touched);
        Some(Step { inputs, target, kind: StepKind::Merge, table_bytes })
            .filter(|it| self.has_space(it))
    }

    /// Half stays free for the WAL and for flushes. A fixed margin would also hold back the small
    /// steps that free a nearly full disk.
    fn has_space(&self, step: &Step) -> bool {
        bytes(step.tables()) < self.free_bytes / 2
    }
}
