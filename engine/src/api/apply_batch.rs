//! The entries that a state machine applies in one call, and their replies.

use bytes::Bytes;
use raft_core::{Entry, LogId};

use super::slice::Slice;

/// The entries of one `apply` call, and the buffer for their replies.
#[derive(Debug)]
pub struct ApplyBatch<'a> {
    entries: &'a [Entry],
    next: usize,
    replies: &'a mut Replies,
    slice: Slice,
    /// The slice was spent while the next entry was being prepared.
    is_suspended: bool,
    /// [`ApplyBatch::end_step`] may end the batch.
    has_steps: bool,
    /// The position of the last entry that was passed to [`ApplyBatch::repeat_entry`].
    repeated: Option<usize>,
}

/// A batch ends once its replies exceed this many bytes. This also bounds memory on followers,
/// which produce replies that no client reads.
const BYTES_MAX: usize = 16 << 20;
/// Capacity retained between batches, in bytes.
const BYTES_KEPT: usize = 1 << 20;

/// The replies of one `apply` call, stored contiguously in a reusable buffer.
#[derive(Debug, Default)]
pub struct Replies {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// In ascending order.
    deferred: Vec<LogId>,
    completed: Vec<(LogId, Option<Bytes>)>,
    renewed: Vec<LogId>,
}

impl Replies {
    /// Removes all replies and retains up to 1 MiB of capacity.
    #[inline(always)]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(BYTES_KEPT);
        self.ends.clear();
        if self.has_deferrals() {
            self.clear_deferrals();
        }
    }

    #[inline(never)]
    fn clear_deferrals(&mut self) {
        self.deferred.clear();
        self.completed.clear();
        self.renewed.clear();
    }

    /// The size of the replies, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Whether any reply was deferred, completed or renewed.
    pub(crate) fn has_deferrals(&self) -> bool {
        self.deferred.len() | self.completed.len() | self.renewed.len() != 0
    }

    /// Returns the entries passed to [`ApplyBatch::defer`].
    #[must_use]
    pub fn deferred(&self) -> &[LogId] {
        &self.deferred
    }

    /// Returns the entries and replies passed to [`ApplyBatch::complete`].
    #[must_use]
    pub fn completed(&self) -> &[(LogId, Option<Bytes>)] {
        &self.completed
    }

    /// Returns the entries passed to [`ApplyBatch::renew`].
    pub(crate) fn renewed(&self) -> &[LogId] {
        &self.renewed
    }

    /// Returns the reply to the entry at position `place` of the batch; empty if there is none.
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
    /// Creates a batch over `entries`. Clears `replies` and collects the replies in it.
    pub fn new(entries: &'a [Entry], replies: &'a mut Replies) -> Self {
        Self::within(Slice::Unlimited, entries, replies)
    }

    /// Like [`ApplyBatch::new`], but the batch ends after one entry or step. For simulations.
    #[doc(hidden)]
    pub fn with_one_step(entries: &'a [Entry], replies: &'a mut Replies) -> Self {
        Self::within(Slice::Steps(1), entries, replies)
    }

    /// Like [`ApplyBatch::new`], but the batch also ends when `slice` is spent.
    #[inline(always)]
    pub(crate) fn within(slice: Slice, entries: &'a [Entry], replies: &'a mut Replies) -> Self {
        replies.clear();
        Self {
            entries,
            next: 0,
            replies,
            slice,
            is_suspended: false,
            has_steps: true,
            repeated: None,
        }
    }

    /// Like [`ApplyBatch::within`], but the batch ends only after an entry.
    #[inline]
    pub(crate) fn without_steps(
        slice: Slice,
        entries: &'a [Entry],
        replies: &'a mut Replies,
    ) -> Self {
        Self { has_steps: false, ..Self::within(slice, entries, replies) }
    }

    /// Returns what remains of the slice.
    pub(crate) fn slice(&self) -> Slice {
        self.slice
    }

    /// Returns the number of entries left.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.entries.len() - self.next
    }

    /// Returns the number of entries consumed. One that the state machine ignores counts too.
    pub(crate) fn taken(&self) -> usize {
        self.next.max(usize::from(!self.is_suspended && self.repeated.is_none()))
    }

    /// Returns the entry that is partly applied, if there is one.
    #[inline]
    pub(crate) fn unfinished(&self) -> Option<LogId> {
        (self.repeated == Some(self.next)).then(|| self.entries[self.next].id)
    }

    pub(crate) fn last_taken(&self) -> Option<LogId> {
        self.entries[..self.next].last().map(|entry| entry.id)
    }

    /// Defers the reply to an entry of this batch until [`ApplyBatch::complete`]. Without that, the
    /// caller gets [`Uncertain`](crate::RequestError::Uncertain) after twenty election timeouts.
    ///
    /// # Panics
    /// If entries are not deferred in log order.
    pub fn defer(&mut self, entry: LogId) {
        let deferred = &mut self.replies.deferred;
        assert!(deferred.last().is_none_or(|last| *last < entry), "deferred out of order");
        deferred.push(entry);
    }

    /// Restarts the timeout of a deferred reply whose command is making progress.
    pub(crate) fn renew(&mut self, entry: LogId) {
        self.replies.renewed.push(entry);
    }

    /// Replies to an entry that this batch or an earlier one has deferred. `None` means that it has
    /// had no effect and never will: the caller gets [`NoLeader`](crate::RequestError::NoLeader).
    pub fn complete(&mut self, entry: LogId, reply: Option<Bytes>) {
        self.replies.completed.push((entry, reply));
    }

    /// Returns the remaining commands without consuming them, for prefetching.
    pub fn upcoming(&self) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.entries[self.next..].iter().map(|entry| &entry.data)
    }

    /// Ends one step of preparing the [next](ApplyBatch::upcoming) entry, and returns whether there
    /// is time for another. If not, the batch ends, and that entry begins a later one.
    ///
    /// A step should take a few milliseconds. It must leave the replicated state unchanged, because
    /// reads and snapshots may run before the entry is applied.
    pub fn end_step(&mut self) -> bool {
        if self.has_steps {
            self.slice.charge();
            self.is_suspended = self.slice.is_spent();
        }
        !self.is_suspended
    }

    /// Ends one step of applying the current entry, and discards its reply so far. Continue with
    /// [`ApplyBatch::next_entry`], which returns that entry again, in this batch or a later one.
    ///
    /// Unlike with [`ApplyBatch::end_step`], a step may change the replicated state. Linearizable
    /// reads, digests, cuts and new snapshots wait for the last step. Stale reads do not, and the
    /// mail of earlier steps is sent. An on-disk state machine takes all steps in one batch.
    ///
    /// # Panics
    /// Unless it follows a call of `next_entry` that has returned an entry.
    pub fn repeat_entry(&mut self) {
        assert!(self.replies.ends.len() < self.next, "there is no current entry to repeat");
        self.next -= 1;
        self.repeated = Some(self.next);
        self.replies.bytes.truncate(self.replies.ends.last().copied().unwrap_or(0));
        self.end_step();
    }

    /// Returns the next entry and the buffer to append its reply to. The reply ends at the next
    /// call.
    ///
    /// Returns `None` after the last entry, once the replies exceed 16 MiB, or after about 10 ms
    /// (100 ms on disk). Remaining entries then arrive in another batch.
    #[inline(always)]
    pub fn next_entry(&mut self) -> Option<(LogId, &'a Bytes, &mut Vec<u8>)> {
        if self.next > 0 && self.replies.ends.len() < self.next {
            self.replies.ends.push(self.replies.bytes.len());
            self.slice.charge();
        }
        let is_late = self.slice.is_spent() && (self.next > 0 || self.is_suspended);
        if is_late || self.replies.bytes.len() > BYTES_MAX {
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
