//! Early locks: the coordinator's leader asks for the locks when it proposes a transaction, one log
//! commit before the coordinator could mail the requests.
//!
//! The requests are datagrams, and the entry may never commit. These rules make that safe:
//!
//! - The transaction's number is made of the entry's term and index, so no other can have it.
//! - A vote follows that entry in the coordinator's log. So a vote that the coordinator does not
//!   await will never count, and it answers with a release.
//! - A participant ignores a request unless it has none, or one of an earlier attempt.
//! - It also ignores a datagram once it has committed that transaction, or a later one of the same
//!   coordinator. A cut would take the new lock to mean that the work is still to be done.
//! - The timer command mails each request that has no response.

use bytes::Bytes;
use raft_core::{GroupId, LogId};

use super::coordinator::{Branch, Open, Step};
use super::message::{Blob, Body};
use super::{Part, Participant, TransactionId, Transactions};
use crate::api::mailbox::Mailbox;
use crate::plant::Plant;

/// The numbers of early and large transactions start here. The others count from 1.
pub(super) const FIRST_NUMBER: u64 = 1 << 63;
/// The low bits of such a number are the entry's index, and the next ones its term.
const INDEX_BITS: u32 = 43;
/// A larger part is mailed, because a datagram must fit into one log entry.
const PART_BYTES_MAX: usize = 64 << 10;

fn number_of(entry: LogId) -> Option<u64> {
    let fits = entry.index.0 >> INDEX_BITS == 0 && entry.term.0 < FIRST_NUMBER >> INDEX_BITS;
    fits.then_some(FIRST_NUMBER | entry.term.0 << INDEX_BITS | entry.index.0)
}

impl Transactions {
    /// On the leader: asks the other groups for their locks before `entry` has committed, which
    /// saves a round trip. Call it from [`StateMachine::proposed`](crate::StateMachine::proposed),
    /// and apply the entry with [`Transactions::begin_early`] and the same `parts`. It does not
    /// change the replicated state.
    ///
    /// If this group has just lost its quorum, the keys stay locked until it returns.
    pub fn lock_early(&self, mailbox: &mut Mailbox, entry: LogId, parts: Vec<Part>) {
        let Some(number) = number_of(entry) else { return };
        let early = parts.into_iter().filter(|part| self.is_asked_early(part));
        let messages = early.map(|part| {
            let Branch { group, keys, input, .. } = Branch::new(part);
            (GroupId(group), self.encode_message(number, Body::EarlyLock { keys, input }))
        });
        mailbox.set_datagrams(entry, messages);
    }

    /// Like [`Transactions::begin`], for an entry that was passed to [`Transactions::lock_early`].
    /// A lock request that was lost is repeated at the next timer command.
    ///
    /// # Panics
    /// Like [`Transactions::begin`], and if `entry` has already begun a transaction.
    pub fn begin_early(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        plan: Bytes,
        parts: Vec<Part>,
    ) {
        state.mailbox().clear_datagrams();
        self.open_transaction(state, entry, (number_of(entry), true), plan, parts);
    }

    /// Like [`Transactions::begin_early`], for an entry that has requested no locks. Both allow
    /// [larger payloads](Transactions::LARGE_PAYLOAD_BYTES_MAX) than [`Transactions::begin`].
    ///
    /// # Panics
    /// Like [`Transactions::begin_early`].
    pub fn begin_large(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        plan: Bytes,
        parts: Vec<Part>,
    ) {
        self.open_transaction(state, entry, (number_of(entry), false), plan, parts);
    }

    /// Returns whether a mailbox message belongs to an early or large transaction. Its packet then
    /// needs the same [command version](crate::StateMachine::command_version) as that transaction.
    #[must_use]
    pub fn is_early_message(tag: &[u8], message: &[u8]) -> bool {
        let number = message.strip_prefix(tag).and_then(|rest| postcard::from_bytes(rest).ok());
        number >= Some(FIRST_NUMBER)
    }

    pub(super) fn is_asked_early(&self, part: &Part) -> bool {
        part.group != self.group && part.bytes() <= PART_BYTES_MAX
    }

    pub(super) fn on_early_lock(
        &mut self,
        state: &mut impl Participant,
        id: TransactionId,
        keys: Vec<Blob>,
        input: Blob,
    ) {
        if self.last_early_commits.get(&id.coordinator) < Some(&id.number) {
            self.on_lock(state, id, 1, keys, input);
        }
    }

    pub(super) fn note_commit(&mut self, id: TransactionId) {
        if id.number >= FIRST_NUMBER {
            let last = self.last_early_commits.entry(id.coordinator).or_default();
            *last = id.number.max(*last);
        }
    }

    /// Releases an early request that may have arrived after the transaction's release, or whose
    /// transaction never began.
    pub(super) fn release_late_lock(
        &mut self,
        state: &mut impl Participant,
        from: GroupId,
        id: u64,
        response: &Body,
    ) {
        let is_first =
            matches!(response, Body::Queued { attempt: 1 } | Body::Locked { attempt: 1, .. });
        if id < FIRST_NUMBER || !is_first || from == self.group || Plant::LateLockKept.is_enabled()
        {
            return;
        }
        let branch = self.open.get(&id).and_then(|open| open.branch(from));
        if branch.is_none_or(|branch| branch.step == Step::Idle) {
            self.send(state, from, id, Body::Release);
        }
    }

    /// Mails the early requests that have no response. Call it at the first timer command.
    pub(super) fn repeat_early_locks(
        &mut self,
        state: &mut impl Participant,
        id: u64,
        open: &Open,
    ) {
        let is_unanswered = |it: &&Branch| {
            it.step == Step::Requested && it.attempt == 1 && it.input.0.len() <= PART_BYTES_MAX
        };
        for branch in open.branches.iter().filter(is_unanswered) {
            self.send(state, GroupId(branch.group), id, branch.lock());
        }
    }
}
