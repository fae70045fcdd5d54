//! Writes and verifies the snapshot file of one range.
//!
//! A leader normally pins its state exactly at the cut, and its chunks go straight to the file.
//! A follower, or a leader that still has an earlier pin, serves an older state and the log after
//! it. Only then does the range pass through a scratch database, where that log is applied.

use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};

use engine::internal::procedure::{File, Files, Io as _, Rebuilt, write_snapshot};
use engine::{
    ApplyBatch, ConfState, CutGroup, DiskStateMachine as _, DiskStore as _, GroupId, MachineResult,
    NodeId, Splits,
};
use raft_core::SnapshotMeta;
use wal::snapshot::{FileReader, FileWriter};

use super::AdminIo;
use super::manifest::{SavedRange, range_path};
use crate::bounds::{Bounds, FIRST_RANGE};
use crate::machine::{Machine, Store};
use crate::plant::Plant;
use crate::registry::RangeInfo;

/// Receives a range from a cut. Its file is complete after `make_durable`.
pub(super) struct RangeWriter<'a, I: AdminIo> {
    io: &'a I,
    at: &'a CutGroup,
    path: PathBuf,
    file: Option<FileWriter<BufWriter<Box<dyn File>>>>,
    scratch: Option<Scratch<I>>,
}

/// The fields are dropped in this order.
struct Scratch<I: AdminIo> {
    machine: Machine,
    store: Store,
    _dir: I::ScratchDir,
}

impl<'a, I: AdminIo> RangeWriter<'a, I> {
    pub(super) fn create(io: &'a I, at: &'a CutGroup, dir: &Path) -> MachineResult<Self> {
        let path = range_path(dir, at.group.number());
        let file = io.engine().files().create(&path, 0o600)?;
        // The format needs a voter. A restore replaces it.
        let meta = SnapshotMeta { last: at.last, conf: ConfState::of_voters([NodeId(1)]) };
        let file = Some(FileWriter::new(BufWriter::new(file), at.group, &meta)?);
        Ok(Self { io, at, path, file, scratch: None })
    }

    /// Returns the scratch database, with the state that has been received so far.
    fn take_scratch(&mut self) -> MachineResult<Scratch<I>> {
        if let Some(scratch) = self.scratch.take() {
            return Ok(scratch);
        }
        let path = self.path.with_extension("scratch");
        // If the rest fails, the store is dropped before its directory.
        let (dir, store) = self.io.scratch_store(&path)?;
        let mut machine = store.open(self.at.group, &path)?;
        if self.has_snapshot() {
            read_chunks(self.io.engine().files(), &self.path, |chunk| machine.restore(chunk))?;
            machine.finish_restore()?;
        }
        Ok(Scratch { machine, store, _dir: dir })
    }

    /// Whether a snapshot has been received. A replica with its whole log may send only that.
    fn has_snapshot(&self) -> bool {
        self.file.is_none()
    }
}

impl<I: AdminIo> Rebuilt for RangeWriter<'_, I> {
    const DOES_IO: bool = true;

    fn load_chunk(&mut self, chunk: &[u8]) -> MachineResult {
        Ok(self.file.as_mut().ok_or("a chunk follows the end of its snapshot")?.piece(chunk)?)
    }

    fn end_restore(&mut self) -> MachineResult {
        if let Some(file) = self.file.take() {
            file.finish()?.into_inner().map_err(|error| error.into_error())?;
        }
        Ok(())
    }

    fn version_of(&self, command: &[u8]) -> u8 {
        Machine::command_version(command)
    }

    fn apply_batch(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let scratch = self.take_scratch()?;
        let Scratch { machine, store, .. } = self.scratch.insert(scratch);
        machine.apply(batch)?;
        store.commit_applied(&mut [machine])
    }

    fn make_durable(&mut self) -> MachineResult {
        let files = self.io.engine().files();
        if self.has_snapshot() && self.scratch.is_none() {
            if !Plant::BackupFileNotSynced.is_enabled() {
                files.sync(&self.path)?;
            }
            return Ok(());
        }
        let mut scratch = self.take_scratch()?;
        scratch.store.commit_applied(&mut [&mut scratch.machine])?;
        write_snapshot(files, &self.path, self.at.group, self.at.last, scratch.machine.snapshot()?)
    }
}

fn read_chunks(
    files: &dyn Files,
    path: &Path,
    mut visit: impl FnMut(&[u8]) -> MachineResult,
) -> MachineResult {
    let (mut reader, mut chunk) = (FileReader::new(BufReader::new(files.open(path)?))?, Vec::new());
    while reader.next(&mut chunk)? {
        visit(&chunk)?;
    }
    Ok(())
}

/// Verifies the checksums of a range's file. Returns its description, and the groups that were
/// split off the range. The first chunk has those and the bounds.
pub(super) fn inspect(
    io: &impl AdminIo,
    dir: &Path,
    group: u64,
) -> MachineResult<(SavedRange, RangeInfo, Vec<GroupId>)> {
    let store = io.memory_store()?;
    let mut machine = store.open(GroupId(group), dir)?;
    let mut saved = SavedRange { group, bytes: 0, crc32c: 0 };
    read_chunks(io.engine().files(), &range_path(dir, group), |chunk| {
        if saved.bytes == 0 {
            machine.restore(chunk)?;
        }
        saved.add_chunk(chunk);
        Ok(())
    })?;
    let children = machine.splits().into_iter().flat_map(Splits::children).collect();
    Ok((saved, machine.info(), children))
}

/// Returns whether these ranges, given with their group numbers, own every key exactly once.
pub(super) fn covers_all_keys(mut ranges: Vec<(u64, Bounds)>) -> bool {
    ranges.sort_by(|(_, a), (_, b)| a.start().cmp(b.start()));
    let mut expected = Some((FIRST_RANGE.number(), &[][..]));
    for (group, bounds) in &ranges {
        if expected != Some((*group, &bounds.start()[..])) {
            return false;
        }
        expected = bounds.next().zip(bounds.end()).map(|(next, end)| (next.number(), &end[..]));
    }
    expected.is_none()
}
