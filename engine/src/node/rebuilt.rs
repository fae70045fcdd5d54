//! State machines that are rebuilt from a snapshot and a log, outside a shard.

use raft_core::Entry;

use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::{DiskStateMachine, MachineResult};
use crate::api::state_machine::StateMachine;

/// The operations that both kinds of state machine have.
pub(super) trait Rebuilt {
    /// Whether it can fail for a local reason. Otherwise, an error means invalid data.
    const DOES_IO: bool = false;

    fn load_chunk(&mut self, chunk: &[u8]) -> MachineResult;
    fn end_restore(&mut self) -> MachineResult;
    fn version_of(&self, command: &[u8]) -> u8;
    fn apply_batch(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult;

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

pub(super) struct OnDisk<M>(pub(super) M);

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
}
