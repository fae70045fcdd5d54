//! What an embedder replicates: the state machine contract.

use bytes::Bytes;
use raft_core::{Entry, GroupId, LogId};

/// What a state machine is asked for at once, and what is read to be sent, in bytes. With a piece
/// everybody has well below a millisecond of work, however slow fresh memory is.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Makes the state machine of a group; called on the shard that will own it.
pub(crate) type MachineFactory = dyn Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync;

/// A replicated state machine: one instance per group and node, living on one shard for its whole
/// life.
///
/// It need not be `Send`: the shard's thread makes it, calls it and drops it.
///
/// # Determinism
/// `apply` sees the same entries in the same order on every replica and must come to the same state
/// and the same replies everywhere. It reads no clock and no random source; what it needs of the
/// outside world must be in the entry. `read` must not change what later `apply` calls do.
pub trait StateMachine: 'static {
    /// Applies committed entries in order and gives one reply each, by calling `batch.next_entry()`
    /// until it is exhausted.
    fn apply(&mut self, batch: &mut ApplyBatch<'_>);

    /// Since which version of its commands this state machine understands this one; `u8::MAX` if it
    /// is of a later version than the program. Replicas come to the same state only if all of them
    /// understand the same, also while nodes are upgraded one after the other. So what a command
    /// does never changes: a new way is a new command, of a new version, which the program names in
    /// [`EngineConfig::command_version`](crate::EngineConfig::command_version). A leader refuses it
    /// while it knows of a member that does not understand it, and a replica that meets one in its
    /// log stops there until its node is upgraded. Called for every command, so it should be quick.
    fn command_version(&self, command: &[u8]) -> u8 {
        let _ = command;
        0
    }

    /// Answers a query from the current state by appending to `reply`. Called when the answer is
    /// linearizable: leadership was confirmed after the query came in.
    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>);

    /// How [`StateMachine::read`] is called. A state machine that keeps the answer as it is may
    /// hand out that memory instead of a copy, and append nothing.
    fn read_shared(&mut self, query: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        self.read(query, reply);
        None
    }

    /// These queries are next, in this order, as far as it is known: a state machine that lies in
    /// memory may have the processor fetch what they will need.
    fn expect(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
        let _ = queries;
    }

    /// Whether an answer of `read` holds although something that was proposed before the query may
    /// still be applied. If not, it is asked for again once all of that is. Called with each answer
    /// that comes early, so it should be quick.
    fn is_final(&self, answer: &[u8]) -> bool {
        let _ = answer;
        true
    }

    /// A checksum of the whole state: equal on all replicas at equal log positions.
    fn digest(&self) -> u64;

    /// Begins a snapshot of the state as it is now; one that was begun before is given up. What is
    /// applied from here on must not show in it. False if this state machine takes none: then its
    /// log is kept from the first entry on, and replayed at every start.
    ///
    /// Must be quick: pin the state, or copy a part of it before that part is changed.
    fn begin_snapshot(&mut self) -> bool {
        false
    }

    /// Appends the next piece of the snapshot begun last, about so many bytes of it and at most 64
    /// MiB. Whether there is more. Called once per turn, with other calls in between, until there
    /// is no more.
    fn snapshot_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        let _ = (bytes, piece);
        false
    }

    /// Takes in the next piece of a snapshot, on a state machine that was just made: pieces come as
    /// they were given, all of them, in order, before anything else. One that fails is dropped, so
    /// the state that was there before is never half replaced.
    ///
    /// # Errors
    /// [`RestoreError`] when the piece is not one of this state machine's.
    fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let _ = piece;
        Err(RestoreError("this state machine takes no snapshots"))
    }

    /// What was restored is the group's state from now on: the place to publish what others see.
    fn installed(&mut self) {}

    /// This state machine is wanted no more: frees a part of it that takes well below a
    /// millisecond. Whether there is more. Called once per turn until there is not, then it is
    /// dropped.
    fn free_piece(&mut self) -> bool {
        false
    }
}

/// Why a snapshot cannot be restored. The state machine is of no further use; the state that was
/// there before is untouched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the snapshot cannot be restored: {0}")]
pub struct RestoreError(pub &'static str);

/// The entries of one `apply` call, and the place for their replies.
#[derive(Debug)]
pub struct ApplyBatch<'a> {
    entries: &'a [Entry],
    next: usize,
    replies: &'a mut Replies,
}

/// When the replies of a batch are longer than this, in bytes, they leave before more are made:
/// replicas make them too, where nobody waits for them.
const BYTES_MAX: usize = 16 << 20;
/// Memory kept for the replies to come, in bytes.
const BYTES_KEPT: usize = 1 << 20;

/// The replies of one `apply` call, back to back in one buffer that is used again.
#[derive(Debug, Default)]
pub struct Replies {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Replies {
    /// Forgets the content and keeps the memory, unless it is a lot.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(BYTES_KEPT);
        self.ends.clear();
    }

    /// The reply to the entry at this place in the batch; empty if the state machine gave none.
    #[must_use]
    pub fn reply(&self, place: usize) -> &[u8] {
        let start = match place.checked_sub(1) {
            Some(before) => self.ends.get(before).copied().unwrap_or(self.bytes.len()),
            None => 0,
        };
        let end = self.ends.get(place).copied().unwrap_or(self.bytes.len());
        self.bytes.get(start..end).unwrap_or_default()
    }
}

impl<'a> ApplyBatch<'a> {
    /// A batch over these entries, whose replies go to `replies` (cleared first).
    pub fn new(entries: &'a [Entry], replies: &'a mut Replies) -> Self {
        replies.clear();
        Self { entries, next: 0, replies }
    }

    /// How many entries are left.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.entries.len() - self.next
    }

    /// How many entries were taken: at least one if there were any, as there is always room for
    /// the first reply.
    pub(crate) fn taken(&self) -> usize {
        self.next
    }

    /// The entries that are left, for a state machine that gains from knowing what comes.
    pub fn upcoming(&self) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.entries[self.next..].iter().map(|entry| &entry.data)
    }

    /// The next entry, and the buffer to append its reply to. The reply ends when `next_entry` is
    /// called again. None when all are done, or the replies have become long: then the rest comes
    /// in another batch.
    pub fn next_entry(&mut self) -> Option<(LogId, &'a Bytes, &mut Vec<u8>)> {
        if self.next > 0 && self.replies.ends.len() < self.next {
            self.replies.ends.push(self.replies.bytes.len());
        }
        if self.replies.bytes.len() > BYTES_MAX {
            return None;
        }
        let Entry { id, data, .. } = self.entries.get(self.next)?;
        self.next += 1;
        Some((*id, data, &mut self.replies.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_replies_leave_before_more_are_made() {
        let entries = [1, 2, 3].map(|n| Entry::command(LogId::default(), Bytes::from(vec![n])));
        let mut replies = Replies::default();
        let mut batch = ApplyBatch::new(&entries, &mut replies);
        while let Some((_, data, reply)) = batch.next_entry() {
            let length = if data[0] == 2 { BYTES_MAX } else { 1 };
            reply.resize(reply.len() + length, data[0]);
        }
        assert_eq!(batch.taken(), 2);
        assert_eq!((replies.reply(0), replies.reply(1).len()), (&[1][..], BYTES_MAX));
        replies.clear();
        assert!(replies.bytes.capacity() <= 2 * BYTES_KEPT, "the memory is given back");
    }
}
