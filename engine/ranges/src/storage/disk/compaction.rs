//! Leveled compaction that fills the levels from the last one upwards.
//!
//! Level 0 has the flushed segments, which may overlap. Each other level has disjoint segments, and
//! about a quarter of the next level's size. Tombstones disappear in the last level.

use std::sync::{Arc, PoisonError};
use std::time::Duration;
use std::{fs, io, slice};

use lsm_tree::compaction::{Choice, CompactionStrategy, Input};
use lsm_tree::level_manifest::LevelManifest;
use lsm_tree::{AbstractTree, Config, KeyRange, Segment, SegmentId, SeqNo};

use super::checksums::{is_corruption, verify_segment};
use super::database::Database;
use super::directory::segment_files;
use super::to_io;

const LEVEL_RATIO: u64 = 4;

/// Level 0 is compacted at this many segments, or at the size of this many memtables.
const LEVEL_0_SEGMENTS: u64 = 6;

/// Level 1 stays empty, because the library keeps its whole index in memory.
const FIRST_LEVEL: usize = 2;

/// Segments grow with their level, because the library needs quadratic time to change a level.
const SEGMENTS_PER_LEVEL: u64 = 128;

/// The interval at which to notice that a snapshot has ended or that the disk has space again.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// This many failures in a row, with enough space and descriptors, stop the database.
const FAILURES_MAX: u32 = 5;

/// For one input of the target level, the output and the list of segments, with a margin.
const STEP_DESCRIPTORS: usize = 8;

/// Compacts until the database stops.
pub(super) fn run(database: &Database) -> io::Result<()> {
    let mut failures = 0;
    while database.is_writable() {
        database.update_backlog();
        let Some(step) = Planner::new(database)?.choose() else {
            database.wait_for_flush(IDLE_INTERVAL);
            continue;
        };
        if !database.directory().can_open(step.descriptors()) {
            tracing::warn!("compaction waits for file descriptors; raise the limit on open files");
            database.pause(RETRY_INTERVAL);
            continue;
        }
        let (tree, step) = (database.tree(), Arc::new(step));
        let first_output = tree.get_next_segment_id();
        match step.verify_inputs() {
            Ok(()) => {
                let threshold = database.discard_threshold(step.newest());
                tree.compact(step.clone(), threshold).map_err(to_io)?;
            }
            Err(error) if is_corruption(&error) => return Err(error),
            Err(error) => tracing::warn!(%error, "failed to read a segment"),
        }
        // The library reports success even if it could not read or write a segment. Rarely, it also
        // declines a step because a flush has just put a segment between the inputs.
        if step.is_done(&levels(database)) {
            failures = 0;
            continue;
        }
        let has_space = database.directory().free_bytes()? > bytes(&step.inputs);
        let has_descriptors = database.directory().can_open(step.descriptors());
        let dir = database.directory().path().display();
        tracing::warn!(%dir, has_space, has_descriptors, "compaction failed");
        remove_outputs(database, first_output)?;
        failures = if has_descriptors { failures + u32::from(has_space) } else { 0 };
        if failures == FAILURES_MAX {
            return Err(io::Error::other(
                "segments cannot be read or written; check the disk and the limit on open files",
            ));
        }
        database.pause(RETRY_INTERVAL);
    }
    Ok(())
}

fn levels(database: &Database) -> Vec<Vec<Segment>> {
    let manifest = database.tree().levels.read().unwrap_or_else(PoisonError::into_inner);
    manifest.levels.iter().map(|level| level.segments.clone()).collect()
}

/// Deletes the files that a failed step has left behind.
fn remove_outputs(database: &Database, first_output: SegmentId) -> io::Result<()> {
    // In this order, a listed file of a flush is either the latest or in level 0.
    let files = segment_files(database.directory().path())?;
    let last_flush = database.last_flush();
    let flushed: Vec<SegmentId> = levels(database)[0].iter().map(Segment::id).collect();
    for (id, path) in files {
        if id >= first_output && Some(id) != last_flush && !flushed.contains(&id) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn bytes(segments: &[Segment]) -> u64 {
    segments.iter().map(|segment| segment.metadata.file_size).sum()
}

fn entries(segments: &[Segment]) -> u64 {
    segments.iter().map(|segment| segment.metadata.item_count).sum()
}

fn tombstones(segments: &[Segment]) -> u64 {
    segments.iter().map(Segment::tombstone_count).sum()
}

fn ratio(dividend: u64, divisor: u64) -> f64 {
    dividend as f64 / divisor.max(1) as f64
}

/// One compaction.
struct Step {
    /// Segments of the source level, and then those of the target level that they overlap.
    inputs: Vec<Segment>,
    source_inputs: usize,
    source: usize,
    target: usize,
    /// Whether the only input changes its level without being rewritten.
    is_move: bool,
    segment_bytes: u64,
}

impl Step {
    fn newest(&self) -> SeqNo {
        self.inputs.iter().map(Segment::get_highest_seqno).max().unwrap_or(0)
    }

    /// Estimates the size of the output, assuming that each tombstone deletes a value.
    fn output_bytes(&self) -> u64 {
        let deleted = tombstones(&self.inputs);
        let values = entries(&self.inputs) - deleted;
        (bytes(&self.inputs) as f64 * ratio(values.saturating_sub(deleted), values)) as u64
    }

    /// Returns the files that it opens at once. Those of the source level may overlap.
    fn descriptors(&self) -> usize {
        STEP_DESCRIPTORS + self.source_inputs
    }

    /// Rewriting would give corrupt blocks valid checksums.
    fn verify_inputs(&self) -> io::Result<()> {
        if self.is_move { Ok(()) } else { self.inputs.iter().try_for_each(verify_segment) }
    }

    fn is_done(&self, levels: &[Vec<Segment>]) -> bool {
        levels[self.source].iter().all(|segment| segment.id() != self.inputs[0].id())
    }
}

impl CompactionStrategy for Step {
    fn get_name(&self) -> &'static str {
        "ranges"
    }

    fn choose(&self, _: &LevelManifest, _: &Config) -> Choice {
        let input = Input {
            segment_ids: self.inputs.iter().map(Segment::id).collect(),
            dest_level: self.target as u8,
            target_size: self.segment_bytes,
        };
        if self.is_move { Choice::Move(input) } else { Choice::Merge(input) }
    }
}

/// Chooses the next step. Until that runs, the levels change only by newer segments in level 0.
struct Planner {
    levels: Vec<Vec<Segment>>,
    last: usize,
    watermark: SeqNo,
    free_bytes: u64,
    level_0_bytes: u64,
    mean_value_bytes: u64,
}

impl Planner {
    fn new(database: &Database) -> io::Result<Self> {
        let free_bytes = database.directory().free_bytes()?;
        let levels = levels(database);
        let total: u64 = levels.iter().map(|level| bytes(level)).sum();
        let values: u64 = levels.iter().map(|level| entries(level) - tombstones(level)).sum();
        Ok(Self {
            last: levels.len() - 1,
            levels,
            watermark: database.watermark(),
            free_bytes,
            level_0_bytes: LEVEL_0_SEGMENTS * database.memtable_bytes_max(),
            mean_value_bytes: total / values.max(1),
        })
    }

    fn choose(&self) -> Option<Step> {
        let mut due: Vec<usize> = (0..self.last).filter(|&it| self.fullness(it) >= 1.0).collect();
        due.sort_by(|&a, &b| self.fullness(b).total_cmp(&self.fullness(a)));
        due.into_iter().find_map(|level| match level {
            0 => self.empty_level_0().or_else(|| self.merge_within_level_0()),
            _ => self.push_down(level),
        })
    }

    /// Returns the size of segments plus that of the values that they probably delete, so that
    /// deletions cause compaction as writes do.
    fn weight(&self, segments: &[Segment]) -> u64 {
        bytes(segments).saturating_add(tombstones(segments).saturating_mul(self.mean_value_bytes))
    }

    /// Returns 1 or more if a level needs compaction.
    fn fullness(&self, level: usize) -> f64 {
        let segments = &self.levels[level];
        if level == 0 {
            let by_count = ratio(segments.len() as u64, LEVEL_0_SEGMENTS);
            by_count.max(ratio(self.weight(segments), self.level_0_bytes))
        } else {
            ratio(self.weight(segments), bytes(&self.levels[level + 1]) / LEVEL_RATIO)
        }
    }

    /// Merges level 0 into the highest level in use, or starts a level above that.
    fn empty_level_0(&self) -> Option<Step> {
        let segments = &self.levels[0];
        let is_used = |&level: &usize| !self.levels[level].is_empty();
        let top = (FIRST_LEVEL..self.last).find(is_used).unwrap_or(self.last);
        let top_bytes = bytes(&self.levels[top]);
        // Frequent syncs produce tiny segments, which do not justify rewriting a level.
        if self.weight(segments) < top_bytes.min(self.level_0_bytes) / 2 {
            return None;
        }
        let above = (top - 1).max(FIRST_LEVEL);
        let target = if top_bytes > LEVEL_RATIO * self.level_0_bytes { above } else { top };
        self.step(segments, 0, target).or_else(|| self.step(segments, 0, above))
    }

    fn merge_within_level_0(&self) -> Option<Step> {
        let inputs = self.levels[0].clone();
        let step = Step {
            source_inputs: inputs.len(),
            inputs,
            source: 0,
            target: 0,
            is_move: false,
            segment_bytes: u64::MAX,
        };
        (step.inputs.len() > 1 && self.can_run(&step)).then_some(step)
    }

    /// Takes the segment that causes the least rewriting for its weight to the next level.
    fn push_down(&self, level: usize) -> Option<Step> {
        let cost = |step: &Step| ratio(bytes(&step.inputs[1..]), self.weight(&step.inputs[..1]));
        self.levels[level]
            .iter()
            .filter_map(|segment| self.step(slice::from_ref(segment), level, level + 1))
            .min_by(|a, b| cost(a).total_cmp(&cost(b)))
    }

    fn step(&self, segments: &[Segment], source: usize, target: usize) -> Option<Step> {
        let keys = KeyRange::aggregate(segments.iter().map(|it| &it.metadata.key_range));
        let overlapped = self.levels[target]
            .iter()
            .filter(|it| it.metadata.key_range.overlaps_with_key_range(&keys));
        let inputs: Vec<Segment> = segments.iter().chain(overlapped).cloned().collect();
        let has_garbage = |it: &Segment| {
            it.tombstone_count() > 0 || it.metadata.item_count > it.metadata.key_count
        };
        let is_move = source > 0 && inputs.len() == 1 && !has_garbage(&inputs[0]);
        let segment_bytes =
            (bytes(&self.levels[target]) / SEGMENTS_PER_LEVEL).max(self.level_0_bytes / 2);
        Some(Step { inputs, source_inputs: segments.len(), source, target, is_move, segment_bytes })
            .filter(|it| self.can_run(it))
    }

    fn can_run(&self, step: &Step) -> bool {
        let keeps_versions = step.newest() >= self.watermark;
        // In the last level, the library drops a tombstone even if it keeps the deleted value.
        let may_revive_keys = step.target == self.last && keeps_versions;
        let output_bytes = if keeps_versions { bytes(&step.inputs) } else { step.output_bytes() };
        // Half stays free for the WAL and for flushes. A fixed margin would also hold back the
        // small steps that free a nearly full disk.
        let has_space = step.is_move || output_bytes < self.free_bytes / 2;
        !may_revive_keys && has_space
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{DiskStorage, Storage};

    #[test]
    fn a_merge_leaves_half_of_the_free_space_and_a_move_needs_none() {
        let dir = test_support::temp_dir();
        let storage = DiskStorage::open(&dir, 0).unwrap();
        storage.write(vec![(vec![1], Some(vec![1; 1000]))]).unwrap();
        storage.sync().unwrap();
        let database = storage.database().unwrap();
        let inputs = levels(&database).remove(0);
        let planner = |free_bytes| Planner { free_bytes, ..Planner::new(&database).unwrap() };
        assert!(planner(3 * bytes(&inputs)).step(&inputs, 0, 2).is_some());
        assert!(planner(2 * bytes(&inputs)).step(&inputs, 0, 2).is_none());
        assert!(planner(0).step(&inputs, 2, 3).unwrap().is_move);
    }
}
