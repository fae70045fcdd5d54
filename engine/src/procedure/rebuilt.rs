//! State machines that are rebuilt from a snapshot and a log, outside a shard.

use raft_core::Entry;

use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::{DiskStateMachine, MachineResult};
use crate::api::state_machine::StateMachine;

/// The operations that both kinds of state machine have.
pub trait Rebuilt {
    /// Whether it can fail for a local reason. Otherwise, an error means invalid data.
    const DOES_IO: bool = false;

    /// Restores the next chunk of the snapshot.
    fn load_chunk(&mut self, chunk: &[u8]) -> MachineResult;

    /// Follows the last chunk. It is not called if there is no snapshot.
    fn end_restore(&mut self) -> MachineResult;

    /// Returns the version of a command, or `u8::MAX` if it is unknown.
    fn version_of(&self, command: &[u8]) -> u8;

    /// Applies at least one entry of the batch.
    fn apply_batch(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult;

    /// Follows the last entry, if the state was read from any replica of a cut.
    fn make_durable(&mut self) -> MachineResult {
        Ok(())
    }

    /// Applies all of `commands`.
    fn apply_all(&mut self, mut commands: &[Entry]) -> MachineResult {
        let mut replies = Replies::default();
        while !commands.is_empty() {
            let mut batch = ApplyBatch::new(commands, &mut replies);
            self.apply_batch(&mut batch)?;
            commands = &commands[batch.taken()..];
        }
        Ok(())
    }
}

impl<M: StateMachine> Rebuilt for M {
    fn load_chunk(&mut self, chunk: &[u8]) -> MachineResult {
        Ok(self.restore_chunk(chunk)?)
    }

    fn end_restore(&mut self) -> MachineResult {
        self.installed();
        Ok(())
    }

    fn version_of(&self, command: &[u8]) -> u8 {
        self.command_version(command)
    }

    fn apply_batch(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        self.apply(batch);
        Ok(())
    }
}

pub(crate) struct OnDisk<M>(pub(crate) M);

impl<M: DiskStateMachine> Rebuilt for OnDisk<M> {
    const DOES_IO: bool = true;

    fn load_chunk(&mut self, chunk: &[u8]) -> MachineResult {
        self.0.restore(chunk)
    }

    fn end_restore(&mut self) -> MachineResult {
        self.0.finish_restore()
    }

    fn version_of(&self, command: &[u8]) -> u8 {
        M::command_version(command)
    }

    fn apply_batch(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        self.0.apply(batch)
    }

    fn make_durable(&mut self) -> MachineResult {
        self.0.sync()
    }
}
