//! The driver for a host that finishes each output before it passes in the next input.

use bytes::Bytes;

use crate::config::Config;
use crate::error::{BootError, ProposeError, StepError};
use crate::ids::{LogId, NodeId};
use crate::message::Message;
use crate::raft::RaftCore;
use crate::ready::{Applied, PersistSeq, Ready, Receipt};
use crate::storage::Storage;

/// A replica for a synchronous host, which repeats five steps:
///
/// 1. Get a [`Ready`] from [`tick`](Self::tick), [`step`](Self::step) or
///    [`propose`](Self::propose).
/// 2. Persist its snapshot, hard state and entries.
/// 3. Send its messages.
/// 4. Apply its committed entries.
/// 5. Call [`advance`](Self::advance). There is no need to return the receipt.
///
/// Output that `advance` releases, such as a vote or an acknowledgement, is part of the next
/// `Ready`. To get it without waiting for the next input, call [`poll`](Self::poll).
///
/// [`simple::RaftCore`](crate::simple::RaftCore) offers this loop with plainer types. Use
/// `SyncRaft` for a fallible [`Storage`], for events, or to avoid copying commands.
///
/// # Panics
/// `tick`, `step`, `propose` and `poll` panic unless `advance` has followed the previous `Ready`,
/// even an empty one. A later `advance` would otherwise declare a batch durable that may not be.
#[derive(Debug)]
pub struct SyncRaft<S: Storage> {
    core: RaftCore<S>,
    /// Whether a `Ready` awaits `advance`.
    in_progress: bool,
    /// The latest batch that awaits `advance`.
    batch: Option<PersistSeq>,
}

impl<S: Storage> SyncRaft<S> {
    /// Starts or restarts a replica from `storage`.
    ///
    /// # Errors
    /// See [`RaftCore::new`].
    pub fn new(config: Config, storage: S) -> Result<Self, BootError> {
        Ok(Self { core: RaftCore::new(config, storage)?, in_progress: false, batch: None })
    }

    /// Advances the clock by one tick and returns the pending output.
    #[track_caller]
    pub fn tick(&mut self) -> Ready {
        self.assert_advanced();
        let ready = self.core.tick();
        self.begin(ready)
    }

    /// Processes a message and returns the pending output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_message`]. There is then nothing to advance.
    #[track_caller]
    pub fn step(&mut self, from: NodeId, message: Message) -> Result<Ready, StepError> {
        self.assert_advanced();
        self.core.step(from, message).map(|ready| self.begin(ready))
    }

    /// Proposes a command and returns its entry's ID and the pending output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_proposal`]. There is then nothing to advance.
    #[track_caller]
    pub fn propose(&mut self, data: Bytes) -> Result<(LogId, Ready), ProposeError> {
        self.assert_advanced();
        self.core.propose(data).map(|(id, ready)| (id, self.begin(ready)))
    }

    /// Returns the pending output, if there is any.
    #[must_use = "the output is handed out once: persist, send and apply it"]
    #[track_caller]
    pub fn poll(&mut self) -> Option<Ready> {
        self.assert_advanced();
        let ready = self.core.has_ready().then(|| self.core.polled())?;
        Some(self.begin(ready))
    }

    /// Reports that the last [`Ready`] is durable and readable from the storage, and that the state
    /// machine has applied all entries up to `applied`.
    ///
    /// `applied` may lag behind the delivered entries; see [`RaftCore::handle_applied`].
    pub fn advance(&mut self, applied: Applied) {
        self.in_progress = false;
        if let Some(batch) = self.batch.take() {
            self.core.handle_persisted_through(batch);
        }
        self.core.handle_applied(applied);
    }

    /// Returns the replica, for its role, leader and status.
    #[must_use]
    pub fn core(&self) -> &RaftCore<S> {
        &self.core
    }

    /// Returns the replica, for its `handle_*` inputs: reads, membership changes, compaction or
    /// a batch of messages. Collect their output with [`SyncRaft::poll`], not from the replica.
    #[must_use]
    pub fn core_mut(&mut self) -> &mut RaftCore<S> {
        &mut self.core
    }

    /// Returns the storage for writing; see [`RaftCore::storage_mut`].
    #[must_use]
    pub fn storage_mut(&mut self) -> &mut S {
        self.core.storage_mut()
    }

    /// Returns the pending output, even if an earlier `Ready` awaits `advance`. The next `advance`
    /// covers both, so the caller must check that both are stored.
    pub(crate) fn poll_more(&mut self) -> Ready {
        let ready = self.core.polled();
        self.begin(ready)
    }

    /// Whether the next `advance` declares any write durable.
    pub(crate) fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    #[track_caller]
    fn assert_advanced(&self) {
        assert!(!self.in_progress, "call SyncRaft::advance after each Ready, before the next");
    }

    fn begin(&mut self, ready: Ready) -> Ready {
        self.in_progress = true;
        self.batch = ready.receipt.as_ref().map(Receipt::seq).or(self.batch);
        ready
    }
}
