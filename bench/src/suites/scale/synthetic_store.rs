//! An on-disk state machine that costs nothing, so that a repair measures only the engine.

use std::path::Path;

use engine::{ApplyBatch, DiskStateMachine, GroupId, Index, MachineResult, SnapshotChunks};

use crate::random::incompressible;

const CHUNK_BYTES: u64 = 1 << 20;
/// A chunk repeats a block of this size. The engine does not compress snapshots.
const BLOCK_BYTES: usize = 4096;
/// The size of a command. With this as `snapshot_log_bytes`, each one causes a checkpoint.
pub(super) const COMMAND_BYTES: usize = 4096;

/// Returns the command that sets the size of the state, which is rounded up to whole chunks.
pub(super) fn resize_command(bytes: u64) -> Vec<u8> {
    let mut command = bytes.div_ceil(CHUNK_BYTES).to_le_bytes().to_vec();
    command.resize(COMMAND_BYTES, 0);
    command
}

/// A state that has only a size. It stores nothing, so its node cannot restart on its data.
#[derive(Debug, Default)]
pub(super) struct SyntheticStore {
    applied: u64,
    chunks: u64,
    restored_bytes: u64,
}

impl SyntheticStore {
    pub(super) fn open(_group: GroupId, _dir: &Path) -> MachineResult<Self> {
        Ok(Self::default())
    }
}

fn first_word(bytes: &[u8]) -> MachineResult<u64> {
    Ok(u64::from_le_bytes(*bytes.first_chunk().ok_or("expected at least 8 bytes")?))
}

impl DiskStateMachine for SyntheticStore {
    fn applied_index(&self) -> Index {
        Index(self.applied)
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, command, _)) = batch.next_entry() {
            (self.applied, self.chunks) = (id.index.0, first_word(command)?);
        }
        Ok(())
    }

    /// Replies with the number of bytes that it has restored, in decimal.
    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.extend_from_slice(self.restored_bytes.to_string().as_bytes());
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(())
    }

    /// Each chunk starts with the applied index.
    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        let mut chunk = incompressible(BLOCK_BYTES).repeat(CHUNK_BYTES as usize / BLOCK_BYTES);
        chunk[..8].copy_from_slice(&self.applied.to_le_bytes());
        Ok(Box::new(std::iter::repeat_n(chunk, self.chunks as usize).map(Ok)))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.applied = first_word(chunk)?;
        self.chunks += 1;
        self.restored_bytes += chunk.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::{Entry, LogId, Replies, Term};

    use super::*;

    #[test]
    fn a_snapshot_has_the_requested_size_and_the_applied_index() {
        let (mut store, mut copy) = (SyntheticStore::default(), SyntheticStore::default());
        let id = LogId { term: Term(1), index: Index(7) };
        let entries = [Entry::command(id, resize_command(3 << 20).into())];
        store.apply(&mut ApplyBatch::new(&entries, &mut Replies::default())).unwrap();
        for chunk in store.snapshot().unwrap() {
            copy.restore(&chunk.unwrap()).unwrap();
        }
        assert_eq!((copy.applied_index(), copy.restored_bytes), (Index(7), 3 << 20));
    }
}
