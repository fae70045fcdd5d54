//! Runs evaluations on a thread pool of their own, so that a slow one delays no read and no entry.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::pool::{Pool, Spawner};
use super::{POLL_INTERVAL, Reports};
use crate::api::evaluator::Evaluator;
use crate::shard::disk::EvaluationRound;

/// A state machine that closes waits this long for its evaluation, which may never end.
const WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) type EvaluatorPool = Pool<(Evaluator, Box<EvaluationRound>, Arc<()>)>;

/// Starts no thread until the first evaluation.
pub(super) fn new_pool(
    spawner: Spawner,
    finished: Arc<Reports<Box<EvaluationRound>>>,
) -> EvaluatorPool {
    Pool::without_threads(
        spawner,
        move |(evaluator, mut round, token): (_, Box<EvaluationRound>, _)| {
            round.run(evaluator);
            drop(token);
            finished.add(|all| all.push(round));
            None
        },
    )
}

/// The evaluations of one replica. Each holds a clone of the token until its evaluator is dropped.
#[derive(Default)]
pub(super) struct RunningEvaluations(Option<Arc<()>>);

impl RunningEvaluations {
    pub(super) fn start(
        &mut self,
        pool: &EvaluatorPool,
        evaluator: Evaluator,
        round: Box<EvaluationRound>,
    ) {
        pool.push((evaluator, round, Arc::clone(self.0.get_or_insert_default())));
    }

    pub(super) fn give_up(&mut self) {
        self.0 = None;
    }

    /// Blocks until they have ended, or gives them up.
    pub(super) fn wait(&mut self) {
        let (Some(token), started) = (self.0.take(), Instant::now()) else { return };
        while Arc::strong_count(&token) > 1 && started.elapsed() < WAIT_MAX {
            thread::sleep(POLL_INTERVAL);
        }
    }
}
