//! A snapshot file that is being read by a peer or an operator.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use raft_core::{GroupId, Index, NodeId};
use wal::snapshot::{FileError, FileReader};

use super::dir::SnapshotDir;
use crate::api::state_machine::CHUNK_BYTES;
use crate::shard::OPERATOR;

/// A file that an operator does not read for this long counts as abandoned.
pub(super) const READ_PAUSE_MAX: Duration = Duration::from_secs(600);
/// The same for a peer, whose transfer has timed out by then.
pub(super) const PEER_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A file being sent. It stays open, so it remains readable after it is retired.
pub(super) struct Outgoing {
    group: GroupId,
    index: Index,
    file: File,
    file_bytes: u64,
    /// When it was read last.
    pub(super) read: Instant,
    /// Verifies the file as it is read, so that its sender learns of corruption. `None` before the
    /// first chunk.
    check: Option<FileReader<VecDeque<u8>>>,
    checked_bytes: u64,
}

impl Outgoing {
    pub(super) fn open(dir: &SnapshotDir, group: GroupId, index: Index) -> Result<Self, FileError> {
        let file = dir.raw(group, index)?;
        let (file_bytes, read) = (file.metadata()?.len(), Instant::now());
        Ok(Self { group, index, file, file_bytes, read, check: None, checked_bytes: 0 })
    }

    pub(super) const fn snapshot(&self) -> (GroupId, Index) {
        (self.group, self.index)
    }

    pub(super) const fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Returns the time until `reader` has abandoned the file.
    pub(super) fn abandoned_in(&self, reader: NodeId) -> Duration {
        let pause_max = if reader == OPERATOR { READ_PAUSE_MAX } else { PEER_PAUSE_MAX };
        pause_max.saturating_sub(self.read.elapsed())
    }

    /// Reads the chunk at `offset`, and verifies it if all earlier chunks were read. Otherwise only
    /// the recipient does; after a failure, it starts again at offset 0.
    pub(super) fn read(&mut self, offset: u64) -> Result<Vec<u8>, FileError> {
        self.read = Instant::now();
        let length = self.file_bytes.saturating_sub(offset).min(CHUNK_BYTES as u64);
        let mut data = vec![0; length as usize];
        self.file.read_exact_at(&mut data, offset)?;
        if offset == 0 {
            (self.check, self.checked_bytes) = (None, 0);
        }
        if offset == self.checked_bytes {
            self.checked_bytes += length;
            self.verify(&data)?;
        }
        Ok(data)
    }

    fn verify(&mut self, data: &[u8]) -> Result<(), FileError> {
        let (check, rest) = match &mut self.check {
            Some(check) => (check, data),
            // The first chunk contains the header.
            None => (self.check.insert(FileReader::new(data.to_vec().into())?), &[][..]),
        };
        if (check.group(), check.meta().last.index) != (self.group, self.index) {
            return Err(FileError::Damaged("the header does not match the file name"));
        }
        check.feed(rest)?;
        if self.checked_bytes == self.file_bytes && !check.is_over() {
            return Err(FileError::Damaged("the file is truncated"));
        }
        Ok(())
    }
}
