//! The driver for a host that finishes each output before it passes in the next input.

use raft_core::{Applied, Bytes, GroupId, LogId, Message, NodeId, Storage};

use crate::error::{ProposeError, StepError};
use crate::multi::MultiRaft;
use crate::ready::MultiReady;
use crate::receipts::Receipt;

/// The groups of a shard for a synchronous host, which repeats five steps:
///
/// 1. Get a [`MultiReady`] from [`tick`](Self::tick), [`step`](Self::step) or
///    [`propose`](Self::propose).
/// 2. Persist its [`writes`](MultiReady::writes).
/// 3. Send its messages.
/// 4. Apply its committed entries.
/// 5. Call [`advance`](Self::advance). There is no need to return the receipt.
///
/// Output that `advance` releases is part of the next `MultiReady`. To get it without waiting for
/// the next input, call [`poll`](Self::poll). `engine/docs/GUIDE.md` has an example.
///
/// # Panics
/// `tick`, `step`, `propose` and `poll` panic unless `advance` has followed the previous
/// `MultiReady`, as those of [`raft_core::SyncRaft`] do.
#[derive(Debug)]
pub struct SyncMultiRaft<S: Storage> {
    multi: MultiRaft<S>,
    /// Whether a `MultiReady` awaits `advance`.
    in_progress: bool,
    /// A copy of its receipt. The original stays in it, because [`MultiReady::is_empty`] needs it.
    receipt: Option<Receipt>,
}

impl<S: Storage> SyncMultiRaft<S> {
    /// Wraps a shard that has no batch in flight.
    #[must_use]
    pub fn new(multi: MultiRaft<S>) -> Self {
        Self { multi, in_progress: false, receipt: None }
    }

    /// Advances the clock by one tick and returns the pending output of all groups.
    #[track_caller]
    pub fn tick(&mut self) -> MultiReady {
        self.assert_advanced();
        self.multi.tick();
        self.begin()
    }

    /// Processes a message from node `from` for `group`, and returns the pending output of all
    /// groups.
    ///
    /// # Errors
    /// See [`MultiRaft::step`]. There is then nothing to advance.
    #[track_caller]
    pub fn step(
        &mut self,
        group: GroupId,
        from: NodeId,
        message: Message,
    ) -> Result<MultiReady, StepError> {
        self.assert_advanced();
        self.multi.step(group, from, message).map(|()| self.begin())
    }

    /// Proposes a command, and returns its entry's ID and the pending output of all groups.
    ///
    /// # Errors
    /// See [`MultiRaft::propose`]. There is then nothing to advance.
    #[track_caller]
    pub fn propose(
        &mut self,
        group: GroupId,
        data: Bytes,
    ) -> Result<(LogId, MultiReady), ProposeError> {
        self.assert_advanced();
        self.multi.propose(group, data).map(|id| (id, self.begin()))
    }

    /// Returns the pending output, if there is any.
    #[must_use = "the output is handed out once: persist, send and apply it"]
    #[track_caller]
    pub fn poll(&mut self) -> Option<MultiReady> {
        self.assert_advanced();
        let ready = self.begin();
        self.in_progress = !ready.is_empty();
        self.in_progress.then_some(ready)
    }

    /// Reports that the last [`MultiReady`] is durable and readable from the storages, and how far
    /// the listed groups have applied their entries. Groups destroyed meanwhile are ignored.
    pub fn advance(&mut self, applied: impl IntoIterator<Item = (GroupId, Applied)>) {
        self.in_progress = false;
        if let Some(receipt) = self.receipt.take() {
            self.multi.persisted(receipt);
        }
        for (group, applied) in applied {
            // Applying an entry may have destroyed the group.
            let _ = self.multi.applied(group, applied);
        }
    }

    /// Returns the shard, for the leaders and status of its groups.
    #[must_use]
    pub fn multi(&self) -> &MultiRaft<S> {
        &self.multi
    }

    /// Returns the shard, for its other inputs: creating groups, reads, membership changes or a
    /// batch of messages. Collect their output with [`SyncMultiRaft::poll`], not from the shard.
    #[must_use]
    pub fn multi_mut(&mut self) -> &mut MultiRaft<S> {
        &mut self.multi
    }

    /// Returns the storage of `group` for writing; see [`MultiRaft::storage_mut`].
    #[must_use]
    pub fn storage_mut(&mut self, group: GroupId) -> Option<&mut S> {
        self.multi.storage_mut(group)
    }

    #[track_caller]
    fn assert_advanced(&self) {
        assert!(
            !self.in_progress,
            "call SyncMultiRaft::advance after each MultiReady, before the next"
        );
    }

    fn begin(&mut self) -> MultiReady {
        let mut ready = MultiReady::default();
        self.multi.poll_ready(&mut ready);
        self.in_progress = true;
        self.receipt = ready.receipt.as_ref().map(|receipt| Receipt(receipt.seq()));
        ready
    }
}
