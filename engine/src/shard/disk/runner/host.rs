//! What a runner needs from a real node beyond its files.

use std::sync::Arc;

use bytes::Bytes;

use crate::api::disk_machine::ReadView;
use crate::api::evaluator::Evaluator;
use crate::shard::disk::EvaluationRound;

/// The reader threads and the database of a node, as one replica uses them. A runner without a host
/// runs all reads and evaluations itself.
pub(crate) trait RunnerHost: Send {
    /// Runs a read on another thread, which reports the result to the shard.
    fn start_read(&mut self, view: Arc<ReadView>, serial: u64, query: Bytes);

    /// Drops the reads that have not begun. They get no result.
    fn cancel_reads(&mut self);

    /// Returns the serial number and the query of each read that is running.
    fn running_reads(&self) -> Vec<(u64, Bytes)> {
        Vec::new()
    }

    /// Blocks until all reads have ended, and their views are dropped. It waits briefly for the
    /// evaluations too.
    fn await_reads(&mut self);

    /// Runs an evaluation on another thread, which passes the round to the shard.
    fn start_evaluation(&mut self, evaluator: Evaluator, round: Box<EvaluationRound>);

    /// Keeps [`RunnerHost::await_reads`] from waiting for the running evaluations.
    fn give_up_evaluations(&mut self);

    /// Keeps the database from being reopened, until [`RunnerHost::release_database`].
    ///
    /// # Errors
    /// If it must be reopened first. The replica must then close its state machine.
    fn acquire_database(&mut self) -> Result<(), String>;

    fn release_database(&mut self);

    /// Reports a failed write to the acquired database. Returns whether it has lacked space.
    fn note_failure(&mut self, cause: &str) -> bool;

    /// Whether the store has a reserve, and has used that up too.
    fn is_disk_exhausted(&self) -> bool;
}
