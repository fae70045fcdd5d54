//! Writes commands that may be divided among transactions anywhere, such as those of a snapshot.
//!
//! The first batch commits with the checkpoint. Later commands go to the worker of their key's
//! slot, which keeps their order. The checkpoint advances only when every worker has committed.

use std::mem::take;

use super::checkpoint::{Stage, worker_of};
use super::commands::{Commands, describe, first_key};
use super::commit::{Committer, Outcome, Store};
use super::error::{ImportError, Result};

/// The workers' batches between two checkpoints, and so the most that a restart repeats.
const CHECKPOINT_BATCHES: usize = if cfg!(test) { 4 } else { 64 };

struct Worker<S> {
    committer: Committer<S>,
    queued: Commands,
    /// The commands of its transaction in flight.
    sent: Commands,
}

pub(super) struct Writer<'a, S> {
    committer: &'a mut Committer<S>,
    /// The queued commands while there are no workers.
    commands: Commands,
    workers: Vec<Worker<S>>,
    batches: usize,
    stage: Option<(usize, Stage)>,
    skipped: usize,
}

impl<'a, S: Store> Writer<'a, S> {
    pub(super) fn new(committer: &'a mut Committer<S>) -> Self {
        let (commands, workers) = Default::default();
        Self { committer, commands, workers, batches: 0, stage: None, skipped: 0 }
    }

    /// Sets the stage that the following checkpoints record for `shard`.
    pub(super) fn set_stage(&mut self, shard: usize, stage: Stage) {
        self.stage = Some((shard, stage));
    }

    /// Counts skipped keys in the next checkpoint.
    pub(super) fn add_skipped(&mut self, count: usize) {
        self.skipped += count;
    }

    /// Queues a command with one key, after sending the earlier ones if they fill a batch.
    pub(super) fn add(&mut self, words: &[&[u8]]) -> Result<()> {
        if self.commands.is_full_for(words) || self.batches == CHECKPOINT_BATCHES {
            self.flush()?;
            for committer in self.committer.create_workers()? {
                let (queued, sent) = Default::default();
                self.workers.push(Worker { committer, queued, sent });
            }
        }
        let Some(worker) = self.workers.get_mut(first_key(words).map_or(0, worker_of)) else {
            self.commands.add(words);
            return Ok(());
        };
        if worker.queued.is_full_for(words) {
            worker.send(self.committer)?;
            self.batches += 1;
        }
        worker.queued.add(words);
        Ok(())
    }

    /// Commits the queued commands and the checkpoint. Any error reply is fatal.
    pub(super) fn flush(&mut self) -> Result<()> {
        self.workers.iter_mut().try_for_each(|worker| worker.send(self.committer))?;
        self.workers.drain(..).try_for_each(|mut worker| worker.settle(self.committer))?;
        self.batches = 0;
        let (commands, stage) = (take(&mut self.commands), self.stage.clone());
        let outcome = self.committer.commit(&commands, |checkpoint| {
            checkpoint.add_skipped(take(&mut self.skipped));
            stage.into_iter().for_each(|(shard, stage)| checkpoint.set_stage(shard, stage));
        })?;
        check(self.committer, &commands, outcome)
    }
}

impl<S: Store> Worker<S> {
    /// Sends the queued commands, once the previous ones have committed.
    fn send(&mut self, main: &mut Committer<S>) -> Result<()> {
        self.settle(main)?;
        self.sent = take(&mut self.queued);
        if self.sent.count() == 0 { Ok(()) } else { self.committer.send_ahead(&self.sent) }
    }

    fn settle(&mut self, main: &mut Committer<S>) -> Result<()> {
        match take(&mut self.sent) {
            sent if sent.count() == 0 => Ok(()),
            sent => check(main, &sent, self.committer.commit(&sent, |_| ())?),
        }
    }
}

fn check(main: &mut Committer<impl Store>, commands: &Commands, outcome: Outcome) -> Result<()> {
    let (index, why) = match outcome {
        Outcome::Applied(errors) if errors.is_empty() => return Ok(()),
        Outcome::Applied(mut errors) => {
            main.update(|checkpoint| checkpoint.add_skipped(errors.len()))?;
            errors.swap_remove(0)
        }
        Outcome::Refused(why) => (0, why),
    };
    let command = commands.iter().nth(index).map(|words| describe(&words)).unwrap_or_default();
    Err(ImportError::Refused(format!("the batch with {command}: {why}")))
}
