//! The state machine of `--on-disk`: an array of equally long values in one file.
//!
//! `bench/dragonboat/file_store.go` does the same disk work.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use engine::{
    ApplyBatch, DiskStateMachine, GroupId, Index, MachineResult, SnapshotChunks, SnapshotFiles,
};

const FILE_NAME: &str = "values";
/// The first page of the file holds the index of the last sync. The values follow it.
const HEADER_BYTES: u64 = 4096;

/// The values of one group.
///
/// The engine asks for the index to be stored atomically with the changes, so that no entry takes
/// effect twice. Here a crash can leave values ahead of the stored index, but never behind it. An
/// entry only overwrites one value, so replay from that index yields the same state. Only a read
/// during the replay could observe the difference, and this store serves none.
#[derive(Debug)]
pub(super) struct FileStore {
    dir: PathBuf,
    file: File,
    applied: Index,
}

impl FileStore {
    /// Opens or creates the file in `dir`.
    pub(super) fn open(_group: GroupId, dir: &Path) -> MachineResult<Self> {
        let path = dir.join(FILE_NAME);
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        File::open(dir)?.sync_all()?;
        let mut index = [0; 8];
        let applied = match file.read_exact_at(&mut index, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            read => read.map(|()| u64::from_le_bytes(index))?,
        };
        Ok(Self { dir: dir.to_owned(), file, applied: Index(applied) })
    }
}

impl DiskStateMachine for FileStore {
    fn applied_index(&self) -> Index {
        self.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, command, _)) = batch.next_entry() {
            if let Some((index, value)) = command.split_first_chunk() {
                let start = u128::from_le_bytes(*index) as u64 * value.len() as u64;
                self.file.write_all_at(value, HEADER_BYTES + start)?;
            }
            self.applied = id.index;
        }
        Ok(())
    }

    fn read(&mut self, _query: &[u8], _reply: &mut Vec<u8>) -> MachineResult {
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        // The index must not reach the disk before the values.
        self.file.sync_data()?;
        self.file.write_all_at(&self.applied.0.to_le_bytes(), 0)?;
        Ok(self.file.sync_data()?)
    }

    /// Pins the state in an unlinked copy of the file. Log compaction calls only `sync`.
    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        let copy = self.dir.join("snapshot");
        fs::create_dir_all(&copy)?;
        fs::copy(self.dir.join(FILE_NAME), copy.join(FILE_NAME))?;
        let chunks = SnapshotFiles::open(&copy)?;
        fs::remove_dir_all(&copy)?;
        Ok(Box::new(chunks))
    }

    /// The applied index stays zero. The engine's next `sync` replaces the sender's index with it.
    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        Ok(SnapshotFiles::restore(&self.dir, chunk)?)
    }
}

#[cfg(test)]
mod tests {
    use engine::{Entry, LogId, Replies, Term};

    use super::super::store::command;
    use super::*;
    use crate::process::Scratch;

    fn scratch(name: &str) -> Scratch {
        Scratch::new(&std::env::temp_dir(), name).unwrap()
    }

    fn open(dir: &Scratch) -> FileStore {
        FileStore::open(GroupId(1), dir.path()).unwrap()
    }

    fn set(store: &mut FileStore, index: u64, value: &[u8]) {
        let id = LogId { term: Term(1), index: Index(store.applied_index().0 + 1) };
        let entries = [Entry::command(id, command(index, value).into())];
        store.apply(&mut ApplyBatch::new(&entries, &mut Replies::default())).unwrap();
    }

    fn values(dir: &Scratch) -> Vec<u8> {
        fs::read(dir.path().join(FILE_NAME)).unwrap().split_off(HEADER_BYTES as usize)
    }

    #[test]
    fn a_reopened_store_resumes_at_the_last_sync() {
        let dir = scratch("reopen");
        let mut store = open(&dir);
        set(&mut store, 2, b"aa");
        assert_eq!(open(&dir).applied_index(), Index(0));
        store.sync().unwrap();
        set(&mut store, 0, b"bb");
        assert_eq!(store.applied_index(), Index(2));
        store = open(&dir);
        assert_eq!(store.applied_index(), Index(1));
        set(&mut store, 0, b"bb");
        assert_eq!(values(&dir), b"bb\0\0aa");
    }

    #[test]
    fn a_snapshot_excludes_later_writes() {
        let (source, target) = (scratch("source"), scratch("target"));
        let (mut store, mut copy) = (open(&source), open(&target));
        set(&mut store, 0, b"aa");
        store.sync().unwrap();
        // This value is not synced, and lies in the second chunk.
        set(&mut store, 600_000, b"bb");
        let pinned = values(&source);
        for chunk in store.snapshot().unwrap() {
            set(&mut store, 600_000, b"cc");
            copy.restore(&chunk.unwrap()).unwrap();
        }
        copy.sync().unwrap();
        assert!(values(&target) == pinned);
        assert!(values(&source) != pinned);
        assert_eq!(open(&target).applied_index(), Index(0));
    }
}
