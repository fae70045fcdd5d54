//! What a state machine provides to take part in transactions.

use std::task::Poll;

use bytes::Bytes;
use raft_core::GroupId;

use crate::api::mailbox::Mailbox;

/// The data of a group, as its [`Transactions`](crate::Transactions) use it.
///
/// All methods are called during `apply` and must be deterministic. Keys, inputs, votes, work and
/// results are opaque to the engine.
pub trait Participant {
    /// Returns the group's mailbox.
    fn mailbox(&mut self) -> &mut Mailbox;

    /// A transaction holds the locks of its [`Part`] in this group. Returns the vote for
    /// [`Participant::decide`]. Must not change the data, and may be called again after an unlock.
    ///
    /// # Errors
    /// An error releases the locks, aborts the transaction and becomes its reply.
    fn prepare(&mut self, keys: &[&[u8]], input: &[u8]) -> Result<Bytes, Bytes>;

    /// Like [`Participant::prepare`], for a vote that takes long. `Pending`
    /// [pauses](crate::Transactions::is_paused) the transactions, whose next step repeats the call.
    fn prepare_step(&mut self, keys: &[&[u8]], input: &[u8]) -> Poll<Result<Bytes, Bytes>> {
        Poll::Ready(self.prepare(keys, input))
    }

    /// On the coordinator: the transaction waits for a lock in some group. May be called several
    /// times. Returns a replacement for `plan`, for example to report the wait in the reply.
    ///
    /// # Errors
    /// An error aborts the transaction and becomes its reply.
    fn waiting(&mut self, plan: &[u8]) -> Result<Option<Bytes>, Bytes> {
        let _ = plan;
        Ok(None)
    }

    /// On the coordinator: all locks are held. `votes` are in ascending order of group. A vote is
    /// `None` if it exceeds [`Transactions::PAYLOAD_BYTES_MAX`](crate::Transactions), or if the
    /// votes exceed 64 MiB together. An early or large transaction has 128 and 256 MiB.
    fn decide(&mut self, plan: &[u8], votes: &[Option<&[u8]>]) -> Decision;

    /// Does this group's work of a committed transaction, which cannot fail any more. It may touch
    /// only the locked keys. Returns the result for [`Participant::finish`].
    fn commit(&mut self, work: &[u8]) -> Bytes;

    /// Like [`Participant::prepare_step`], for [`Participant::commit`].
    fn commit_step(&mut self, work: &[u8]) -> Poll<Bytes> {
        Poll::Ready(self.commit(work))
    }

    /// On the coordinator: returns the reply of a committed transaction, unless its decision had
    /// one. A result is `None` if it is too large, as for votes, or if its group was destroyed.
    fn finish(&mut self, plan: &[u8], results: &[Option<&[u8]>]) -> Bytes {
        let _ = (plan, results);
        Bytes::new()
    }

    /// Runs a command from [`Transactions::enqueue`](crate::Transactions::enqueue), and returns
    /// its reply. Implement it if you enqueue commands.
    fn run(&mut self, command: &[u8]) -> Bytes {
        let _ = command;
        Bytes::new()
    }

    /// A transaction that was prepared here no longer holds `key`.
    fn unlocked(&mut self, key: &[u8]) {
        let _ = key;
    }
}

/// The keys that a transaction locks in one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Part {
    pub(super) group: GroupId,
    pub(super) keys: Vec<Bytes>,
    pub(super) input: Bytes,
}

impl Part {
    /// Locks `keys` in exactly this generation of `group`, then passes `input` to its
    /// [`Participant::prepare`]. The keys need not exist, and may repeat.
    #[must_use]
    pub fn new(group: GroupId, keys: Vec<Bytes>, input: Bytes) -> Self {
        Self { group, keys, input }
    }

    /// An upper bound on its encoding. A key's length takes at most four bytes.
    pub(super) fn bytes(&self) -> usize {
        self.keys.iter().map(|key| 4 + key.len()).sum::<usize>() + self.input.len()
    }
}

/// Whether a transaction commits.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Decision {
    pub(super) work: Option<Vec<Bytes>>,
    pub(super) reply: Option<Bytes>,
    pub(super) keeps_locks: bool,
    pub(super) suspends: bool,
}

impl Decision {
    /// Ends the transaction without effect, with this reply.
    #[must_use]
    pub fn abort(reply: Bytes) -> Self {
        Self { work: None, reply: Some(reply), keeps_locks: false, suspends: false }
    }

    /// Replies without any effect, and keeps all locks until the transaction is
    /// [resumed](crate::Transactions::resume) or [cancelled](crate::Transactions::cancel). The
    /// second timer command aborts it.
    #[must_use]
    pub fn suspend(reply: Bytes) -> Self {
        Self { suspends: true, ..Self::abort(reply) }
    }

    /// Commits. `work` has one item for the [`Participant::commit`] of each part, in the order of
    /// the votes.
    #[must_use]
    pub fn commit(work: Vec<Bytes>) -> Self {
        Self { work: Some(work), reply: None, keeps_locks: false, suspends: false }
    }

    /// Replies at the commit point, two log commits sooner. The locks keep later requests from
    /// seeing the old data.
    #[must_use]
    pub fn with_reply(self, reply: Bytes) -> Self {
        Self { reply: Some(reply), ..self }
    }

    /// Keeps the locks in the coordinator's own group until [`Participant::finish`] has run.
    #[must_use]
    pub fn keeping_own_locks(self) -> Self {
        Self { keeps_locks: true, ..self }
    }
}

/// The locks that a command of one group waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope<'a> {
    /// The locks of these keys.
    Keys(&'a [&'a [u8]]),
    /// All locks that were requested before it. For a read of the whole group.
    Earlier,
    /// Like `Earlier`, and all later requests wait for it. For a write to the whole group.
    All,
}

/// The transactions of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionStats {
    /// The unfinished transactions that it coordinates.
    pub open: u64,
    /// The transactions that have made no progress here for a whole timer period.
    pub blocked: u64,
    /// The keys that are locked or waited for.
    pub locked_keys: u64,
}
