//! The snapshot directory of a shard, `core-NNN/snapshots/`, with one file per snapshot.
//!
//! | Name (16 hex digits per number) | State |
//! |---|---|
//! | `<group>-<index>.snap` | complete and durable |
//! | `<group>-<index>.taking` | being created |
//! | `<group>-<index>.coming` | being received |
//! | `<group>-<index>.gone` | obsolete, being deleted incrementally |
//! | `<group>-<index>.damaged` | corrupt, kept for inspection |
//!
//! A snapshot is written under a temporary name, synced and renamed, and the directory is synced,
//! so every `.snap` file is complete. A group keeps its two latest snapshots, plus any newer
//! received ones. The log reaches back to the older of the two, so corruption of the latest loses
//! no data. An installed snapshot has no such fallback until the next one is taken.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use net::transfers::{Progress, TransferPhase, TransferTable};
use raft_core::{GroupId, Index};
use wal::snapshot::{FileError, FileReader};

use crate::io::sync;

/// How many snapshots of a group are kept.
const KEPT: usize = 2;
/// Bytes freed per deletion step. With the `discard` mount option, freeing blocks stalls the disk:
/// a step 100 times larger would delay WAL writes by about 100 ms.
const REMOVED_AT_ONCE: u64 = 4 << 20;

/// A snapshot directory. Cheap to clone. Any thread may read it, but only one writes.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    transfers: TransferTable,
}

/// The purpose of a temporary file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfinished {
    /// A snapshot of the local state machine.
    Creating,
    /// A snapshot from another node.
    Receiving,
}

impl Unfinished {
    const fn extension(self) -> &'static str {
        match self {
            Self::Creating => "taking",
            Self::Receiving => "coming",
        }
    }
}

impl SnapshotDir {
    /// Opens or creates the directory, and deletes temporary files left by earlier runs.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        wal::private::create_dir(&path)?;
        for entry in fs::read_dir(&path)? {
            let path = entry?.path();
            let extension = path.extension().and_then(|e| e.to_str());
            if extension.is_some_and(|e| ["taking", "coming", "gone"].contains(&e)) {
                fs::remove_file(&path)?;
            }
        }
        let dir = Self::at(path);
        dir.sync()?;
        if let Some(above) = dir.path.parent() {
            sync(above)?;
        }
        Ok(dir)
    }

    /// Refers to a directory without modifying it, for read-only use.
    pub(crate) fn at(path: PathBuf) -> Self {
        Self { path, transfers: TransferTable::default() }
    }

    /// Sets the table that lists the work on these files.
    pub(crate) fn listed_in(self, transfers: TransferTable) -> Self {
        Self { transfers, ..self }
    }

    pub(super) fn transfers(&self) -> &TransferTable {
        &self.transfers
    }

    /// Lists a pass over a local snapshot file.
    pub(crate) fn begin_pass(
        &self,
        group: GroupId,
        index: Index,
        phase: TransferPhase,
    ) -> Progress {
        let bytes = fs::metadata(self.named(group, index)).ok().map(|file| file.len());
        self.transfers.begin(group, phase, None, bytes)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the temporary file of a snapshot.
    pub(crate) fn create(
        &self,
        group: GroupId,
        index: Index,
        kind: Unfinished,
    ) -> io::Result<File> {
        let path = self.unfinished(group, index, kind);
        OpenOptions::new().create(true).truncate(true).read(true).write(true).mode(0o600).open(path)
    }

    /// Syncs a temporary file and renames it into place. For a local snapshot, also returns the
    /// result of [`SnapshotDir::prune`]; a received one prunes when it is installed.
    pub(crate) fn publish(
        &self,
        file: &File,
        group: GroupId,
        index: Index,
        kind: Unfinished,
    ) -> io::Result<Vec<Index>> {
        file.sync_all()?;
        fs::rename(self.unfinished(group, index, kind), self.named(group, index))?;
        self.sync()?;
        if kind == Unfinished::Creating { self.prune(group, index) } else { Ok(Vec::new()) }
    }

    /// Retires the snapshots that the one at `index` makes obsolete, and returns them for deletion
    /// with [`SnapshotDir::remove_part`].
    pub(crate) fn prune(&self, group: GroupId, index: Index) -> io::Result<Vec<Index>> {
        // Newer files do not count: they were received but not installed, or are currently
        // unusable.
        let all = self.list()?.remove(&group).unwrap_or_default();
        let old: Vec<Index> = all.into_iter().filter(|i| *i <= index).skip(KEPT).collect();
        old.iter().try_for_each(|old| self.retire(group, *old))?;
        Ok(old)
    }

    /// Renames a snapshot to mark it for deletion.
    pub(crate) fn retire(&self, group: GroupId, index: Index) -> io::Result<()> {
        fs::rename(self.named(group, index), self.gone(group, index))
    }

    /// Deletes part of a retired snapshot. Returns whether more remains.
    pub(crate) fn remove_part(&self, group: GroupId, index: Index) -> io::Result<bool> {
        let path = self.gone(group, index);
        let Ok(file) = OpenOptions::new().write(true).open(&path) else {
            // This needs no descriptor.
            return fs::remove_file(path).map(|()| false);
        };
        let rest = file.metadata()?.len().saturating_sub(REMOVED_AT_ONCE);
        if rest == 0 {
            fs::remove_file(path)?;
            return Ok(false);
        }
        file.set_len(rest)?;
        // Without a sync, the file system may batch the truncations and free all blocks at once.
        file.sync_all()?;
        Ok(true)
    }

    /// Returns the maximum size of a new file. An eighth of the free space is left for the WAL.
    pub(crate) fn room(&self) -> io::Result<u64> {
        let free = wal::free_bytes(&File::open(&self.path)?)?;
        Ok(free - free / 8)
    }

    /// Renames a corrupt snapshot so that it is no longer used.
    pub(crate) fn quarantine(&self, group: GroupId, index: Index) -> io::Result<()> {
        let named = self.named(group, index);
        fs::rename(&named, named.with_extension("damaged"))?;
        self.sync()
    }

    /// Deletes all snapshots of a group without throttling. Only for use during startup.
    pub(crate) fn remove_group(&self, group: GroupId) -> io::Result<()> {
        let all = self.retire_group(group)?;
        all.into_iter().try_for_each(|index| fs::remove_file(self.gone(group, index)))
    }

    /// Retires all snapshots of a group.
    pub(crate) fn retire_group(&self, group: GroupId) -> io::Result<Vec<Index>> {
        let all = self.list()?.remove(&group).unwrap_or_default();
        all.iter().try_for_each(|index| self.retire(group, *index))?;
        self.sync()?;
        Ok(all)
    }

    /// Deletes a temporary file.
    pub(crate) fn discard(&self, group: GroupId, index: Index, kind: Unfinished) {
        // If this fails, the next start deletes it.
        let _ = fs::remove_file(self.unfinished(group, index, kind));
    }

    /// The snapshots of every group, newest first.
    pub(crate) fn list(&self) -> io::Result<BTreeMap<GroupId, Vec<Index>>> {
        let mut found: BTreeMap<GroupId, Vec<Index>> = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            if let Some((group, index)) = entry?.file_name().to_str().and_then(parse_name) {
                found.entry(group).or_default().push(index);
            }
        }
        for indexes in found.values_mut() {
            indexes.sort_unstable_by(|a, b| b.cmp(a));
        }
        Ok(found)
    }

    /// Opens a snapshot file for sending as raw bytes.
    pub(crate) fn raw(&self, group: GroupId, index: Index) -> io::Result<File> {
        File::open(self.named(group, index))
    }

    /// Opens a snapshot for decoding in chunks.
    pub(crate) fn read(
        &self,
        group: GroupId,
        index: Index,
    ) -> Result<FileReader<BufReader<File>>, FileError> {
        let file = self.raw(group, index)?;
        let reader = FileReader::new(BufReader::with_capacity(1 << 20, file))?;
        if (reader.group(), reader.meta().last.index) != (group, index) {
            return Err(FileError::Damaged("the header does not match the file name"));
        }
        Ok(reader)
    }

    fn named(&self, group: GroupId, index: Index) -> PathBuf {
        self.path.join(format!("{:016x}-{:016x}.snap", group.0, index.0))
    }

    fn gone(&self, group: GroupId, index: Index) -> PathBuf {
        self.named(group, index).with_extension("gone")
    }

    fn unfinished(&self, group: GroupId, index: Index, kind: Unfinished) -> PathBuf {
        self.path.join(format!("{:016x}-{:016x}.{}", group.0, index.0, kind.extension()))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        sync(&self.path)
    }
}

impl std::fmt::Display for SnapshotDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.display().fmt(f)
    }
}

/// The group and the index in the name of a snapshot.
pub(crate) fn parse_name(name: &str) -> Option<(GroupId, Index)> {
    let (group, index) = name.strip_suffix(".snap")?.split_once('-')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    Some((GroupId(number(group)?), Index(number(index)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{ConfState, LogId, NodeId, SnapshotMeta, Term};
    use wal::snapshot::FileWriter;

    fn take(dir: &SnapshotDir, group: u64, index: u64) {
        let (group, index) = (GroupId(group), Index(index));
        let file = dir.create(group, index, Unfinished::Creating).unwrap();
        let conf = ConfState::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { last: LogId::new(Term(1), index), conf };
        let mut writer = FileWriter::new(&file, group, &meta).unwrap();
        writer.piece(b"state").unwrap();
        writer.finish().unwrap();
        dir.publish(&file, group, index, Unfinished::Creating).unwrap();
    }

    #[test]
    fn the_two_newest_are_kept_and_found_again() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("core-000").join("snapshots");
        let dir = SnapshotDir::open(path.clone()).unwrap();
        for index in [5, 9, 300] {
            take(&dir, 1, index);
        }
        take(&dir, 2, 7);
        dir.create(GroupId(1), Index(400), Unfinished::Receiving).unwrap();
        let dir = SnapshotDir::open(path.clone()).unwrap();
        let listed = dir.list().unwrap();
        assert_eq!(listed[&GroupId(1)], [Index(300), Index(9)]);
        assert_eq!(listed[&GroupId(2)], [Index(7)]);
        assert_eq!(fs::read_dir(path).unwrap().count(), 3, "nothing unfinished is left");
        let mut reader = dir.read(GroupId(1), Index(300)).unwrap();
        let mut piece = Vec::new();
        assert!(reader.next(&mut piece).unwrap());
        assert_eq!(piece, b"state");
        assert!(!reader.next(&mut piece).unwrap());
        dir.quarantine(GroupId(1), Index(300)).unwrap();
        assert_eq!(dir.list().unwrap()[&GroupId(1)], [Index(9)]);
    }

    #[test]
    fn what_is_newer_does_not_drive_out_what_was_just_taken() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
        let kept = || dir.list().unwrap().remove(&GroupId(1)).unwrap();
        for index in [5, 80, 90, 60] {
            take(&dir, 1, index);
        }
        assert_eq!(kept(), [Index(90), Index(80), Index(60)], "the log goes back to none below 60");
        take(&dir, 1, 70);
        assert_eq!(kept(), [Index(90), Index(80), Index(70), Index(60)]);
        take(&dir, 1, 100);
        assert_eq!(kept(), [Index(100), Index(90)]);
    }

    #[test]
    fn what_is_retired_is_removed_part_by_part() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
        take(&dir, 1, 5);
        let (group, index) = (GroupId(1), Index(5));
        let file = OpenOptions::new().write(true).open(dir.named(group, index)).unwrap();
        file.set_len(2 * REMOVED_AT_ONCE + 1).unwrap();
        dir.retire(group, index).unwrap();
        assert!(dir.list().unwrap().is_empty(), "nobody finds it any more");
        let more: Vec<bool> = (0..3).map(|_| dir.remove_part(group, index).unwrap()).collect();
        assert_eq!(more, [true, true, false]);
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_file_under_a_wrong_name_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
        take(&dir, 1, 5);
        fs::rename(dir.named(GroupId(1), Index(5)), dir.named(GroupId(2), Index(5))).unwrap();
        assert!(matches!(dir.read(GroupId(2), Index(5)), Err(FileError::Damaged(_))));
    }
}
