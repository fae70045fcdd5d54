//! Connects the runner of a replica to the threads and the database of its node.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::GroupId;

use super::database::Database;
use super::evaluators::{EvaluatorPool, RunningEvaluations};
use super::readers::{ReadQueue, ReaderPool};
use crate::api::disk_machine::{DiskStateMachine, DiskStore, ReadView};
use crate::api::evaluator::Evaluator;
use crate::shard::disk::{EvaluationRound, RunnerHost};

pub(super) struct ReplicaHost<S: DiskStore> {
    group: GroupId,
    database: Arc<Database<S>>,
    has_acquired: bool,
    readers: Arc<ReaderPool>,
    /// `None` until the first read on a view.
    reads: Option<Arc<ReadQueue>>,
    evaluators: Arc<EvaluatorPool>,
    evaluations: RunningEvaluations,
}

impl<S: DiskStore> ReplicaHost<S> {
    pub(super) fn new(
        group: GroupId,
        database: Arc<Database<S>>,
        readers: Arc<ReaderPool>,
        evaluators: Arc<EvaluatorPool>,
    ) -> Self {
        let evaluations = RunningEvaluations::default();
        Self { group, database, has_acquired: false, readers, reads: None, evaluators, evaluations }
    }

    #[cold]
    #[inline(never)]
    fn acquire_or_fail(&mut self) -> Result<(), String> {
        match self.has_acquired {
            true => self.database.check_usable(),
            false => self.database.acquire().map(|()| self.has_acquired = true),
        }
    }
}

impl<S: DiskStore> RunnerHost for ReplicaHost<S> {
    fn start_read(&mut self, view: Arc<ReadView>, serial: u64, query: Bytes) {
        let reads = self.reads.get_or_insert_with(|| ReadQueue::new(self.group));
        reads.push((view, serial, query), &self.readers);
    }

    fn cancel_reads(&mut self) {
        self.reads.iter().for_each(|reads| reads.cancel());
    }

    fn running_reads(&self) -> Vec<(u64, Bytes)> {
        self.reads.as_ref().map(|reads| reads.running()).unwrap_or_default()
    }

    fn await_reads(&mut self) {
        self.reads.iter().for_each(|reads| reads.wait());
        self.evaluations.wait();
    }

    fn start_evaluation(&mut self, evaluator: Evaluator, round: Box<EvaluationRound>) {
        self.evaluations.start(&self.evaluators, evaluator, round);
    }

    fn give_up_evaluations(&mut self) {
        self.evaluations.give_up();
    }

    fn acquire_database(&mut self) -> Result<(), String> {
        if self.has_acquired && !self.database.must_reopen() {
            return Ok(());
        }
        self.acquire_or_fail()
    }

    fn release_database(&mut self) {
        if std::mem::take(&mut self.has_acquired) {
            self.database.release();
        }
    }

    fn note_failure(&mut self, cause: &str) -> bool {
        self.database.note_failure(cause)
    }

    fn is_disk_exhausted(&self) -> bool {
        S::Machine::reserve_filter().is_some() && self.database.is_exhausted()
    }
}

impl<S: DiskStore> Drop for ReplicaHost<S> {
    fn drop(&mut self) {
        self.release_database();
    }
}
