//! Applies commands exactly once, by replacing the checkpoint in the same transaction.
//!
//! A transaction watches the checkpoint, so of all attempts that start from one checkpoint, at
//! most one commits. After a lost reply, the stored checkpoint tells which.
//! All I/O is in [`Store`].
//!
//! A *worker* is a committer with a key of its own in place of the checkpoint, so that its
//! transactions run beside those of the others. One transaction of the checkpoint creates the
//! workers' keys. The next one, of whichever run, deletes them, which fences the workers.

use std::borrow::Cow;
use std::mem::take;

use super::checkpoint::{Checkpoint, WORKER_KEYS};
use super::commands::Commands;
use super::error::{ImportError, Result};
use crate::resp::reply::Reply;

/// A killed import can still commit its last transaction. A running one keeps committing.
const CLAIM_ATTEMPTS: u32 = 3;

/// Why a request has failed. A transaction may have been applied in either case, or may be later.
#[derive(Debug)]
pub(super) enum Failure {
    Transient(String),
    /// The same request would fail again.
    Refused(String),
}

/// The index and the error reply of each command that failed in a committed transaction.
pub(super) type Errors = Vec<(usize, String)>;

/// The target cluster.
pub(super) trait Store {
    /// Returns another client, whose checkpoint is in `key`.
    fn with_key(&self, key: &'static [u8]) -> Self;
    /// Watches and reads the checkpoint, and opens a transaction.
    fn begin(&mut self) -> Result<Option<Vec<u8>>, Failure>;
    /// Sets or deletes the checkpoint and runs commands in the open transaction, unless the
    /// checkpoint has changed. Does not wait for the outcome.
    fn send(&mut self, next: Option<&[u8]>, commands: &Commands) -> Result<(), Failure>;
    /// Waits for the outcome of the transaction that has just been sent.
    fn receive(&mut self) -> Result<Errors, Failure>;
    fn execute(&mut self, next: Option<&[u8]>, commands: &Commands) -> Result<Errors, Failure> {
        self.send(next, commands).and_then(|()| self.receive())
    }
    /// Returns the reply to each of these reads.
    fn query(&mut self, commands: &Commands) -> Result<Vec<Reply>, Failure>;
    /// Returns the next cursor and a page of keys, as `SCAN` does for a whole cluster.
    fn scan(&mut self, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>), Failure>;
    /// Waits after a transient failure, which has followed `retries` others. Fails at a timeout.
    fn back_off(&mut self, retries: u32, why: &str) -> Result<()>;
}

/// The certain outcome of a transaction.
pub(super) enum Outcome {
    /// It was applied once. If its reply was lost, the errors are unknown and none are listed.
    Applied(Errors),
    /// It was not applied, and never will be.
    Refused(String),
}

pub(super) struct Committer<S> {
    store: S,
    owner: u64,
    /// The last checkpoint that is known to be stored, and its encoding.
    checkpoint: Checkpoint,
    stored: Option<Vec<u8>>,
    /// Whether the first attempt of the next commit is in flight.
    is_sent: bool,
    lost_replies: u64,
}

impl<S: Store> Committer<S> {
    /// `owner` must differ between runs.
    pub(super) fn new(store: S, owner: u64) -> Self {
        Self {
            store,
            owner,
            checkpoint: Checkpoint::default(),
            stored: None,
            is_sent: false,
            lost_replies: 0,
        }
    }

    pub(super) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(super) fn owner(&self) -> u64 {
        self.owner
    }

    /// Returns the number of applied transactions whose errors are unknown.
    pub(super) fn lost_replies(&self) -> u64 {
        self.lost_replies
    }

    /// Returns the workers, which can commit until the checkpoint next changes.
    pub(super) fn create_workers(&mut self) -> Result<Vec<Self>> {
        assert!(!self.checkpoint.has_workers(), "the previous workers are fenced first");
        let (first, mut commands) = (self.checkpoint.for_worker(), Commands::default());
        let encoded = serde_json::to_vec(&first)?;
        WORKER_KEYS.iter().for_each(|key| commands.add(&[b"set", key, &encoded]));
        require_applied(self.commit(&commands, |checkpoint| checkpoint.set_workers(true))?)?;
        let worker = |key| Self {
            checkpoint: first.clone(),
            stored: Some(encoded.clone()),
            ..Self::new(self.store.with_key(key), self.owner)
        };
        Ok(WORKER_KEYS.map(worker).into())
    }

    /// Sends a worker's first attempt. The next call must commit these commands, with no change.
    pub(super) fn send_ahead(&mut self, commands: &Commands) -> Result<()> {
        let next = serde_json::to_vec(&self.checkpoint.successor(self.owner, 1))?;
        self.is_sent =
            self.retry(S::begin)? == self.stored && self.store.send(Some(&next), commands).is_ok();
        Ok(())
    }

    /// Reads the stored checkpoint.
    pub(super) fn read(&mut self) -> Result<Option<Checkpoint>> {
        self.stored = self.retry(S::begin)?;
        let checkpoint = self.stored.as_deref().map(serde_json::from_slice).transpose()?;
        self.checkpoint = checkpoint.clone().unwrap_or_default();
        Ok(checkpoint)
    }

    /// Takes over the checkpoint that was read, which fences all earlier runs. Fails if one of
    /// them keeps committing, or has begun to finish the import meanwhile.
    pub(super) fn claim(&mut self, change: impl Fn(&mut Checkpoint) -> Result<()>) -> Result<()> {
        let (existed, was_finishing) = (self.stored.is_some(), self.checkpoint.is_finishing());
        for _ in 0..CLAIM_ATTEMPTS {
            let mut changed = self.checkpoint.clone();
            change(&mut changed)?;
            match self.update(|checkpoint| *checkpoint = changed) {
                Err(ImportError::Fenced) => {}
                result => return result,
            }
            if self.read()?.map_or(existed, |now| now.is_finishing() != was_finishing) {
                break;
            }
        }
        Err(ImportError::Fenced)
    }

    /// Applies `commands` and changes the checkpoint, atomically.
    pub(super) fn commit(
        &mut self,
        commands: &Commands,
        change: impl FnOnce(&mut Checkpoint),
    ) -> Result<Outcome> {
        let mut next = self.checkpoint.clone();
        change(&mut next);
        self.replace(commands, Some(next.successor(self.owner, 1)))
    }

    /// Changes only the checkpoint.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Checkpoint)) -> Result<()> {
        require_applied(self.commit(&Commands::default(), change)?)
    }

    /// Deletes the checkpoint.
    pub(super) fn remove(&mut self) -> Result<()> {
        require_applied(self.replace(&Commands::default(), None)?)
    }

    pub(super) fn scan(&mut self, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
        self.retry(|store| store.scan(cursor))
    }

    pub(super) fn query(&mut self, commands: &Commands) -> Result<Vec<Reply>> {
        self.retry(|store| store.query(commands))
    }

    fn replace(&mut self, commands: &Commands, mut next: Option<Checkpoint>) -> Result<Outcome> {
        let mut commands = Cow::Borrowed(commands);
        if self.checkpoint.has_workers() {
            WORKER_KEYS.iter().for_each(|key| commands.to_mut().add(&[b"del", key]));
            next.iter_mut().for_each(|next| next.set_workers(false));
        }
        let encoded = next.as_ref().map(serde_json::to_vec).transpose()?;
        // An earlier attempt may be in flight when a later one is refused. A fence settles both.
        let fence = self.checkpoint.successor(self.owner, 2);
        let encoded_fence = Some(serde_json::to_vec(&fence)?);
        let (previous, mut refusal) = (self.stored.clone(), None);
        let (mut is_sent, mut is_reply_lost) = (take(&mut self.is_sent), false);
        let outcome = self.retry(|store| {
            if let Some(Ok(errors)) = take(&mut is_sent).then(|| store.receive()) {
                return Ok(Some(Outcome::Applied(errors)));
            }
            let mut stored = store.begin()?;
            if stored == previous && refusal.is_none() {
                match store.execute(encoded.as_deref(), &commands) {
                    Ok(errors) => return Ok(Some(Outcome::Applied(errors))),
                    Err(Failure::Refused(why)) => refusal = Some(why),
                    Err(transient) => return Err(transient),
                }
                stored = store.begin()?;
            }
            if stored == previous {
                store.execute(encoded_fence.as_deref(), &Commands::default())?;
            } else if stored == encoded {
                is_reply_lost = true;
                return Ok(Some(Outcome::Applied(Errors::new())));
            } else if stored != encoded_fence {
                return Ok(None);
            }
            Ok(refusal.take().map(Outcome::Refused))
        })?;
        self.lost_replies += u64::from(is_reply_lost);
        let outcome = outcome.ok_or(ImportError::Fenced)?;
        (self.checkpoint, self.stored) = match outcome {
            Outcome::Applied(_) => (next.unwrap_or_default(), encoded),
            Outcome::Refused(_) => (fence, encoded_fence),
        };
        Ok(outcome)
    }

    fn retry<T>(&mut self, mut attempt: impl FnMut(&mut S) -> Result<T, Failure>) -> Result<T> {
        let mut retries = 0;
        loop {
            match attempt(&mut self.store) {
                Ok(value) => return Ok(value),
                Err(Failure::Transient(why)) => self.store.back_off(retries, &why)?,
                Err(Failure::Refused(why)) => {
                    return Err(ImportError::Refused(format!("a request: {why}")));
                }
            }
            retries += 1;
        }
    }
}

fn require_applied(outcome: Outcome) -> Result<()> {
    let Outcome::Refused(why) = outcome else { return Ok(()) };
    Err(ImportError::Refused(format!("the checkpoint: {why}")))
}
