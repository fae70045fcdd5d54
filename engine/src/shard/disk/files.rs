//! The storage that a [runner](super::runner) uses, real or simulated.

use raft_core::{GroupId, Index};

use crate::api::disk_machine::{DiskStateMachine, MachineResult, NO_ADOPTION};

/// The files of one replica. All changes are durable when a method returns.
pub trait ReplicaFiles {
    /// The state machine.
    type Machine: DiskStateMachine;

    /// Opens or creates the state machine.
    fn open(&mut self) -> MachineResult<Self::Machine>;

    /// Deletes the checkpoint and then the directory, if they exist. With `calls_hook`, calls
    /// [`DiskStore::destroy`](crate::DiskStore::destroy) in between.
    fn destroy(&mut self, calls_hook: bool) -> MachineResult;

    /// Returns the checkpoint, if there is one.
    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>>;

    /// Replaces the checkpoint atomically.
    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult;

    /// Passes each chunk of the snapshot file at `index` to [`DiskStateMachine::restore`].
    fn restore(&self, index: Index, machine: &mut Self::Machine) -> MachineResult;

    /// Checks that the whole snapshot file at `index` is readable.
    fn verify_snapshot(&self, index: Index) -> MachineResult {
        let _ = index;
        Ok(())
    }

    /// Returns false if the directory certainly does not exist.
    fn has_directory(&self) -> bool {
        true
    }

    /// See [`DiskStore::shares_database`](crate::DiskStore::shares_database).
    fn shares_database(&self) -> bool {
        false
    }

    /// Like [`DiskStore::commit_applied`](crate::DiskStore::commit_applied), for one group.
    fn commit_applied(&mut self, machine: &mut Self::Machine) -> MachineResult {
        let _ = machine;
        Ok(())
    }

    /// Calls [`DiskStore::adopt_part`](crate::DiskStore::adopt_part) for this replica. The next
    /// sync makes that durable.
    fn adopt_part(&mut self) -> MachineResult {
        Err(NO_ADOPTION.into())
    }

    /// See [`DiskStore::discard_part`](crate::DiskStore::discard_part).
    fn discard_part(&mut self, child: GroupId) -> MachineResult {
        let _ = child;
        Ok(())
    }

    /// Syncs the state machine, unless the sync of another group has made its state durable.
    fn sync_machine(&mut self, machine: &mut Self::Machine) -> MachineResult {
        machine.sync()
    }
}
