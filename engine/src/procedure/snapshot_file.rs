//! Snapshot files outside a data directory: backups, and the input of a restore.

use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use raft_core::{ConfState, GroupId, Index, LogId, NodeId, SnapshotMeta, Term};
use wal::snapshot::{FileError, FileReader, FileWriter};

use super::files::{File, Files, LocalFiles};
use crate::api::cut::CutGroup;
use crate::api::disk_machine::{DiskStateMachine, DiskStore, MachineResult};
use crate::api::seeding::{Seed, UploadPart};
use crate::api::state_machine::{CHUNK_BYTES, StateMachine};
use crate::plant::Plant;

/// Writes a file for [`ClusterAdmin::restore_group`](crate::ClusterAdmin::restore_group) from
/// chunks that the state machine can restore. It replaces `path` once it is complete and durable.
///
/// The new group's log continues after `last`, which must be at least as high as any term and index
/// that the chunks contain. Pass the default if they contain none.
///
/// # Errors
/// Any error of a chunk or of the file. `path` is then unchanged.
pub fn write_snapshot_file(
    path: impl AsRef<Path>,
    group: GroupId,
    last: LogId,
    chunks: impl IntoIterator<Item = MachineResult<Vec<u8>>>,
) -> MachineResult {
    write_snapshot(&LocalFiles, path.as_ref(), group, last, chunks)
}

/// Like [`write_snapshot_file`], on any file system.
pub fn write_snapshot(
    files: &dyn Files,
    path: &Path,
    group: GroupId,
    last: LogId,
    chunks: impl IntoIterator<Item = MachineResult<Vec<u8>>>,
) -> MachineResult {
    let last = LogId::new(last.term.max(Term(1)), last.index.max(Index(1)));
    // The format needs a voter. A restore replaces it.
    let meta = SnapshotMeta { last, conf: ConfState::of_voters([NodeId(1)]) };
    let mut partial = PartialFile::create(files, path)?;
    let mut writer = FileWriter::new(BufWriter::new(&mut partial.file), group, &meta)?;
    for chunk in chunks {
        writer.piece(&chunk?)?;
    }
    writer.finish()?.flush()?;
    partial.publish()?;
    Ok(())
}

impl CutGroup {
    /// [Writes a snapshot file](write_snapshot_file) of the state that
    /// [`CutReader::read`](crate::CutReader::read) has returned for this group.
    ///
    /// # Errors
    /// If the state machine does not support snapshots, or the file cannot be written.
    pub fn save(&self, machine: &mut impl StateMachine, path: impl AsRef<Path>) -> MachineResult {
        if !machine.begin_snapshot() {
            return Err("cannot save the state: its state machine takes no snapshots".into());
        }
        let mut has_more = true;
        let chunks = std::iter::from_fn(|| {
            let mut chunk = has_more.then(Vec::new)?;
            has_more = machine.snapshot_chunk(CHUNK_BYTES, &mut chunk);
            Some(Ok(chunk))
        });
        write_snapshot_file(path, self.group, self.last, chunks)
    }

    /// Like [`CutGroup::save`], for [`CutReader::read_on_disk`](crate::CutReader::read_on_disk).
    /// `store` has opened `machine`, and first commits the changes that it has staged.
    ///
    /// # Errors
    /// If the commit or the snapshot fails, or the file cannot be written.
    pub fn save_on_disk<S: DiskStore>(
        &self,
        store: &S,
        machine: &mut S::Machine,
        path: impl AsRef<Path>,
    ) -> MachineResult {
        store.commit_applied(&mut [machine])?;
        write_snapshot_file(path, self.group, self.last, machine.snapshot()?)
    }
}

/// A snapshot file under a temporary name. Dropping it deletes the file, unless it was published.
pub(super) struct PartialFile<'a> {
    files: &'a dyn Files,
    file: Box<dyn File>,
    temporary: PathBuf,
    target: PathBuf,
}

impl<'a> PartialFile<'a> {
    pub(super) fn create(files: &'a dyn Files, target: &Path) -> io::Result<Self> {
        let target = std::path::absolute(target)?;
        let temporary = files.partial_path(&target);
        Ok(Self { files, file: files.create_new(&temporary, 0o600)?, temporary, target })
    }

    pub(super) fn append(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write_all(data)
    }

    /// Verifies the file, and durably renames it to its target.
    pub(super) fn publish(&self) -> Result<VerifiedFile, FileError> {
        self.file.sync()?;
        let verified = VerifiedFile::open(self.files, &self.temporary)?;
        self.files.rename(&self.temporary, &self.target)?;
        if let Some(dir) = self.target.parent().filter(|_| !Plant::ExportNotSynced.is_enabled()) {
            self.files.sync(dir)?;
        }
        Ok(verified)
    }
}

impl Drop for PartialFile<'_> {
    fn drop(&mut self) {
        // A published file no longer has this name.
        let _ = self.files.remove(&self.temporary);
    }
}

/// A snapshot file that has been read to its end.
pub(super) struct VerifiedFile {
    file: Box<dyn File>,
    group: GroupId,
    last: LogId,
    header_bytes: u64,
    body_bytes: u64,
    /// The checksum of all chunks and their lengths.
    checksum: u32,
}

impl VerifiedFile {
    pub(super) fn open(files: &dyn Files, path: &Path) -> Result<Self, FileError> {
        let mut file = files.open(path)?;
        let mut reader = FileReader::new(BufReader::new(&mut file))?;
        if !reader.meta().is_valid() {
            return Err(FileError::Damaged("invalid snapshot metadata"));
        }
        let (mut checksum, mut chunk) = (0, Vec::new());
        while reader.next(&mut chunk)? {
            checksum = crc32c::crc32c_append(checksum, &(chunk.len() as u64).to_le_bytes());
            checksum = crc32c::crc32c_append(checksum, &chunk);
        }
        let (group, last) = (reader.group(), reader.meta().last);
        let header_bytes = encode_header(group, reader.meta())?.len() as u64;
        let body_bytes = file.size()?.checked_sub(header_bytes);
        let body_bytes = body_bytes.ok_or(FileError::Damaged("it is not a regular file"))?;
        Ok(Self { file, group, last, header_bytes, body_bytes, checksum })
    }

    pub(super) fn group(&self) -> GroupId {
        self.group
    }

    pub(super) fn last(&self) -> LogId {
        self.last
    }

    /// Returns the seed of a group that starts from this file. `voters` must be sorted.
    pub(super) fn seed(&self, voters: &[NodeId]) -> Seed {
        let fingerprint = (self.body_bytes << 32) | u64::from(self.checksum);
        Seed { last: self.last, fingerprint, voters: voters.to_vec() }
    }

    /// Reads a part of the first snapshot of `group`, which is this file with another header.
    /// Returns `None` at its end.
    pub(super) fn part(
        &self,
        group: GroupId,
        seed: &Seed,
        offset: u64,
        part_bytes: usize,
    ) -> io::Result<Option<UploadPart>> {
        let header = encode_header(group, &seed.meta())?;
        let file_bytes = header.len() as u64 + self.body_bytes;
        if offset >= file_bytes {
            return Ok(None);
        }
        let mut data = header.get(offset as usize..).unwrap_or_default().to_vec();
        let (filled, in_body) = (data.len(), offset.saturating_sub(header.len() as u64));
        debug_assert!(filled <= part_bytes, "the first part has the whole header");
        data.resize((file_bytes - offset).min(part_bytes as u64) as usize, 0);
        self.file.read_exact_at(&mut data[filled..], self.header_bytes + in_body)?;
        let fingerprint = seed.fingerprint;
        Ok(Some(UploadPart { fingerprint, file_bytes, offset, data: data.into() }))
    }
}

fn encode_header(group: GroupId, meta: &SnapshotMeta) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    FileWriter::new(&mut header, group, meta)?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::seeding::UPLOAD_PART_BYTES;

    #[test]
    fn the_parts_form_a_snapshot_of_the_new_group() {
        let dir = tempfile::tempdir().unwrap();
        let (path, state) = (dir.path().join("state"), vec![7; UPLOAD_PART_BYTES]);
        write_snapshot_file(&path, GroupId(1), LogId::default(), [Ok(state.clone())]).unwrap();
        let file = VerifiedFile::open(&LocalFiles, &path).unwrap();
        let (seed, mut bytes) = (file.seed(&[NodeId(4), NodeId(5)]), Vec::new());
        while let Some(part) =
            file.part(GroupId(9), &seed, bytes.len() as u64, UPLOAD_PART_BYTES).unwrap()
        {
            bytes.extend_from_slice(&part.data);
        }
        let (mut reader, mut chunk) = (FileReader::new(&bytes[..]).unwrap(), Vec::new());
        assert_eq!((reader.group(), reader.meta()), (GroupId(9), &seed.meta()));
        assert!(reader.next(&mut chunk).unwrap() && chunk == state);
        assert!(!reader.next(&mut chunk).unwrap());
    }

    #[test]
    fn a_failed_write_leaves_only_the_earlier_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        write_snapshot_file(&path, GroupId(1), LogId::default(), [Ok(vec![1])]).unwrap();
        let chunks = [Ok(vec![2]), Err("failed".into())];
        assert!(write_snapshot_file(&path, GroupId(2), LogId::default(), chunks).is_err());
        assert_eq!(VerifiedFile::open(&LocalFiles, &path).unwrap().group(), GroupId(1));
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
