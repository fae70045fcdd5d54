//! Seeded replicas and shared databases, for this workspace's simulator. Not part of the API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_core::{GroupId, Storage, StorageError};

use super::{BareShard, DiskRunner, ReplicaFiles};
use crate::api::disk_machine::ReadView;
use crate::api::disk_space::is_shortage;
use crate::api::evaluator::Evaluator;
use crate::api::state_machine::StateMachine;
use crate::shard::InactiveReplica;
use crate::shard::disk::EvaluationRound;
use crate::shard::disk::RunnerHost;

impl<S: Storage> BareShard<S> {
    /// Adds a replica that [`BareShard::create`] has refused for lack of a snapshot.
    pub fn add_without_snapshot(
        &mut self,
        group: GroupId,
        log: &S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StorageError> {
        let (node, initial) = (self.shard.ctx.node, log.initial_state()?);
        let inactive = InactiveReplica::new(node, (initial.hard, initial.conf), log, false);
        self.shard.add_inactive(group, inactive, machine);
        Ok(())
    }

    /// Destroys the on-disk state that a destroyed replica has left behind at a crash.
    pub fn destroy_leftover_state(&mut self, group: GroupId) {
        self.shard.destroy_leftover_state(group);
    }

    /// Reports whether the shared database waits for all its state machines to close.
    pub fn set_must_reopen(&mut self, must_reopen: bool) {
        self.shard.set_database_state(false, must_reopen);
    }
}

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Creates a runner for a state machine without read views or evaluators. It sets `must_reopen`
    /// after a lack of space, and keeps the state machine closed until the caller clears it.
    pub fn on_shared_database(files: F, must_reopen: Arc<AtomicBool>) -> Self {
        Self::with_host(files, Box::new(SharedDatabase { must_reopen }))
    }
}

struct SharedDatabase {
    must_reopen: Arc<AtomicBool>,
}

impl RunnerHost for SharedDatabase {
    fn start_read(&mut self, _: Arc<ReadView>, _: u64, _: Bytes) {
        unreachable!("the state machine has no read views");
    }

    fn cancel_reads(&mut self) {}

    fn await_reads(&mut self) {}

    fn start_evaluation(&mut self, _: Evaluator, _: Box<EvaluationRound>) {
        unreachable!("the state machine evaluates no write");
    }

    fn give_up_evaluations(&mut self) {}

    fn acquire_database(&mut self) -> Result<(), String> {
        match self.must_reopen.load(Ordering::Relaxed) {
            true => Err("its database must be reopened".to_owned()),
            false => Ok(()),
        }
    }

    fn release_database(&mut self) {}

    fn note_failure(&mut self, cause: &str) -> bool {
        let lacks_space = is_shortage(cause);
        self.must_reopen.fetch_or(lacks_space, Ordering::Relaxed);
        lacks_space
    }

    fn is_disk_exhausted(&self) -> bool {
        false
    }
}
