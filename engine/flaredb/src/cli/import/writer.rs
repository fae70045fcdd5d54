//! Writes commands that may be divided among transactions anywhere, such as those of a snapshot.

use super::checkpoint::Stage;
use super::commands::{Commands, describe};
use super::commit::{Committer, Outcome, Store};
use super::error::{ImportError, Result};

pub(super) struct Writer<'a, S> {
    committer: &'a mut Committer<S>,
    commands: Commands,
    stage: Option<(usize, Stage)>,
    skipped: usize,
}

impl<'a, S: Store> Writer<'a, S> {
    pub(super) fn new(committer: &'a mut Committer<S>) -> Self {
        Self { committer, commands: Commands::default(), stage: None, skipped: 0 }
    }

    /// Sets the stage that the following transactions record for `shard`.
    pub(super) fn set_stage(&mut self, shard: usize, stage: Stage) {
        self.stage = Some((shard, stage));
    }

    /// Counts skipped keys in the next transaction.
    pub(super) fn add_skipped(&mut self, count: usize) {
        self.skipped += count;
    }

    /// Queues a command, after committing the earlier ones if they fill a batch.
    pub(super) fn add(&mut self, words: &[&[u8]]) -> Result<()> {
        if self.commands.is_full_for(words) {
            self.flush()?;
        }
        self.commands.add(words);
        Ok(())
    }

    /// Commits the queued commands. Any error reply is fatal.
    pub(super) fn flush(&mut self) -> Result<()> {
        let (commands, stage) = (std::mem::take(&mut self.commands), self.stage.clone());
        let outcome = self.committer.commit(&commands, |checkpoint| {
            checkpoint.add_skipped(std::mem::take(&mut self.skipped));
            stage.into_iter().for_each(|(shard, stage)| checkpoint.set_stage(shard, stage));
        })?;
        let (index, why) = match outcome {
            Outcome::Applied(errors) if errors.is_empty() => return Ok(()),
            Outcome::Applied(mut errors) => {
                self.committer.update(|checkpoint| checkpoint.add_skipped(errors.len()))?;
                errors.swap_remove(0)
            }
            Outcome::Refused(why) => (0, why),
        };
        let command = commands.iter().nth(index).map(|words| describe(&words)).unwrap_or_default();
        Err(ImportError::Refused(format!("the batch with {command}: {why}")))
    }
}
