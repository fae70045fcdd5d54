//! Writes and verifies the snapshot file of one range.
//!
//! A leader normally pins its state exactly at the cut, and its chunks go straight to the file.
//! A follower, or a leader that still has an earlier pin, serves an older state and the log after
//! it. Only then does the range pass through a scratch database, where that log is applied.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::{
    ApplyBatch, ConfState, CutGroup, DiskStateMachine, DiskStore as _, GroupId, Index,
    MachineResult, NodeId, SnapshotChunks,
};
use raft_core::SnapshotMeta;
use wal::snapshot::{FileReader, FileWriter};

use super::Admin;
use super::manifest::{SavedRange, range_path};
use crate::bounds::{Bounds, FIRST_RANGE};
use crate::machine::{Machine, Store};
use crate::registry::RangeInfo;
use crate::storage::{DiskStorage, MemoryStorage};

const SCRATCH_CACHE_BYTES: u64 = 16 << 20;
const WRITE_ONLY: &str = "a backup file is not readable while it is written";

/// Receives a range from a `CutReader`. Its file is complete after `sync`.
pub(super) struct RangeWriter {
    admin: Admin,
    at: CutGroup,
    path: PathBuf,
    file: Option<FileWriter<BufWriter<File>>>,
    scratch: Option<Scratch>,
}

/// The fields are dropped in this order.
struct Scratch {
    machine: Machine,
    store: Store,
    _dir: ScratchDir,
}

struct ScratchDir(PathBuf);

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(path = ?self.0, %error, "failed to delete a scratch database");
        }
    }
}

impl RangeWriter {
    pub(super) fn create(admin: &Admin, at: &CutGroup, dir: &Path) -> MachineResult<Self> {
        let path = range_path(dir, at.group.number());
        let file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        // The format needs a voter. A restore replaces it.
        let meta = SnapshotMeta { last: at.last, conf: ConfState::of_voters([NodeId(1)]) };
        let file = Some(FileWriter::new(BufWriter::new(file), at.group, &meta)?);
        Ok(Self { admin: admin.clone(), at: at.clone(), path, file, scratch: None })
    }

    /// Returns the scratch database, with the state that has been received so far.
    fn take_scratch(&mut self) -> MachineResult<Scratch> {
        if let Some(scratch) = self.scratch.take() {
            return Ok(scratch);
        }
        let dir = ScratchDir(self.path.with_extension("scratch"));
        fs::create_dir(&dir.0)?;
        let storage = DiskStorage::open(&dir.0, SCRATCH_CACHE_BYTES)?;
        let store = (self.admin.new_store)(Arc::new(storage))?;
        let mut machine = store.open(self.at.group, &dir.0)?;
        if self.has_snapshot() {
            read_chunks(&self.path, |chunk| machine.restore(chunk))?;
            machine.finish_restore()?;
        }
        Ok(Scratch { machine, store, _dir: dir })
    }

    /// Whether a snapshot has been received. A replica with its whole log may send only that.
    fn has_snapshot(&self) -> bool {
        self.file.is_none()
    }
}

impl DiskStateMachine for RangeWriter {
    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        Ok(self.file.as_mut().ok_or("a chunk follows the end of its snapshot")?.piece(chunk)?)
    }

    fn finish_restore(&mut self) -> MachineResult {
        if let Some(file) = self.file.take() {
            file.finish()?.into_inner()?;
        }
        Ok(())
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let scratch = self.take_scratch()?;
        let Scratch { machine, store, .. } = self.scratch.insert(scratch);
        machine.apply(batch)?;
        store.commit_applied(&mut [machine])
    }

    fn sync(&mut self) -> MachineResult {
        if self.has_snapshot() && self.scratch.is_none() {
            return Ok(File::open(&self.path)?.sync_all()?);
        }
        let mut scratch = self.take_scratch()?;
        self.at.save_on_disk(&scratch.store, &mut scratch.machine, &self.path)
    }

    fn command_version(command: &[u8]) -> u8 {
        Machine::command_version(command)
    }

    fn applied_index(&self) -> Index {
        self.scratch.as_ref().map_or(Index(0), |scratch| scratch.machine.applied_index())
    }

    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) -> MachineResult {
        Err(WRITE_ONLY.into())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Err(WRITE_ONLY.into())
    }
}

fn read_chunks(path: &Path, mut visit: impl FnMut(&[u8]) -> MachineResult) -> MachineResult {
    let (mut reader, mut chunk) = (FileReader::new(BufReader::new(File::open(path)?))?, Vec::new());
    while reader.next(&mut chunk)? {
        visit(&chunk)?;
    }
    Ok(())
}

/// Verifies the checksums of a range's file, and describes it. The first chunk has the bounds.
pub(super) fn inspect(
    admin: &Admin,
    dir: &Path,
    group: u64,
) -> MachineResult<(SavedRange, RangeInfo)> {
    let store = (admin.new_store)(Arc::new(MemoryStorage::default()))?;
    let mut machine = store.open(GroupId(group), dir)?;
    let mut saved = SavedRange { group, bytes: 0, crc32c: 0 };
    read_chunks(&range_path(dir, group), |chunk| {
        if saved.bytes == 0 {
            machine.restore(chunk)?;
        }
        saved.bytes += chunk.len() as u64;
        saved.crc32c = crc32c::crc32c_append(saved.crc32c, chunk);
        Ok(())
    })?;
    Ok((saved, machine.info()))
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
