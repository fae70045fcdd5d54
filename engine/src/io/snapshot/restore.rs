//! Restores a state machine from its snapshot file at startup.

use raft_core::{GroupId, Index, SnapshotMeta};
use wal::snapshot::FileError;

use super::dir::SnapshotDir;
use crate::api::error::RestoreError;
use crate::api::state_machine::{MachineFactory, StateMachine};

/// Restores the latest usable snapshot in `known`, which is sorted newest first. Falling back is
/// possible because the log reaches back to the previous snapshot.
///
/// A corrupt file is quarantined. A file that fails because of an I/O error, the version or the
/// settings is kept, since it may be the only copy of the state.
pub(crate) fn restore(
    dir: &SnapshotDir,
    group: GroupId,
    known: &[Index],
    machines: &MachineFactory,
) -> Option<(Box<dyn StateMachine>, SnapshotMeta)> {
    for index in known {
        let error = match restore_one(dir, group, *index, || machines(group)) {
            Ok(restored) => return Some(restored),
            Err(error) => error,
        };
        if !matches!(error, RestoreFileError::File(FileError::Damaged(_))) {
            tracing::error!(%group, %index, %error, "failed to restore a snapshot; skipping it");
            continue;
        }
        tracing::error!(%group, %index, %error, "snapshot is corrupt; quarantining it");
        if let Err(error) = dir.quarantine(group, *index) {
            tracing::error!(%group, %index, %error, "failed to quarantine the snapshot");
        }
    }
    None
}

/// Restores one snapshot file into a new state machine.
pub(crate) fn restore_one<M: StateMachine + ?Sized>(
    dir: &SnapshotDir,
    group: GroupId,
    index: Index,
    machine: impl FnOnce() -> Box<M>,
) -> Result<(Box<M>, SnapshotMeta), RestoreFileError> {
    let mut reader = dir.read(group, index)?;
    let (mut machine, mut piece) = (machine(), Vec::new());
    while reader.next(&mut piece)? {
        machine.restore_chunk(&piece)?;
    }
    machine.installed();
    Ok((machine, reader.meta().clone()))
}

/// The reason a snapshot file could not be restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreFileError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Machine(#[from] RestoreError),
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::api::apply_batch::ApplyBatch;
    use crate::io::snapshot::dir::Unfinished;
    use raft_core::{ConfState, LogId, NodeId, Term};
    use wal::snapshot::FileWriter;

    const GROUP: GroupId = GroupId(1);

    /// Takes only pieces that are this.
    struct Picky(&'static [u8]);

    impl StateMachine for Picky {
        fn apply(&mut self, _: &mut ApplyBatch<'_>) {}
        fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
        fn digest(&self) -> u64 {
            0
        }
        fn restore_chunk(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
            if piece == self.0 { Ok(()) } else { Err(RestoreError("it is another")) }
        }
    }

    fn take(dir: &SnapshotDir, index: Index, piece: &[u8]) {
        let file = dir.create(GROUP, index, Unfinished::Creating).unwrap();
        let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
        let meta = SnapshotMeta { last: LogId::new(Term(1), index), conf };
        let mut writer = FileWriter::new(&file, GROUP, &meta).unwrap();
        writer.piece(piece).unwrap();
        writer.finish().unwrap();
        dir.publish(&file, GROUP, index, Unfinished::Creating).unwrap();
    }

    fn restored(dir: &SnapshotDir, machine: &'static [u8]) -> Option<Index> {
        let known = dir.list().unwrap().remove(&GROUP).unwrap_or_default();
        let restored = restore(dir, GROUP, &known, &move |_| Box::new(Picky(machine)));
        restored.map(|(_, meta)| meta.last.index)
    }

    #[test]
    fn only_damage_takes_the_name_of_a_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(temp.path().to_owned()).unwrap();
        let newest = temp.path().join("0000000000000001-0000000000000009.snap");
        take(&dir, Index(5), b"old");
        take(&dir, Index(9), b"new");
        // Other settings: nothing fits, and nothing is lost.
        assert_eq!(restored(&dir, b"other"), None);
        assert_eq!(restored(&dir, b"old"), Some(Index(5)));
        assert_eq!(restored(&dir, b"new"), Some(Index(9)));
        // A later version wrote it.
        let good = fs::read(&newest).unwrap();
        let mut later = good.clone();
        later[8] += 1;
        fs::write(&newest, later).unwrap();
        assert_eq!(restored(&dir, b"old"), Some(Index(5)));
        fs::write(&newest, &good).unwrap();
        assert_eq!(restored(&dir, b"new"), Some(Index(9)));
        fs::write(&newest, &good[..20]).unwrap();
        assert_eq!(restored(&dir, b"old"), Some(Index(5)));
        assert!(!newest.exists() && newest.with_extension("damaged").exists());
    }
}
