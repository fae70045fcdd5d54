//! Distributed transactions: commands and `MULTI` blocks whose keys are in several slots.
//!
//! [`engine::Transactions`] runs the protocol. `plan` divides a request among groups, and
//! `participant` executes the parts. `read` lets most read-only requests do without locks. `trial`
//! measures replies before the commit. This file makes all other requests wait for the locks.
//!
//! | entry | operands |
//! |---|---|
//! | begin | The request as a length-prefixed step, slot and group ID varints, optional flags |
//! | extended begin, script begin | [Options](BeginOptions), then the same |
//! | stamped mail | A mailbox packet. Its receiver judges keys by its own leader's clock |
//! | announced mail | The same, if the packet has an [announcement](super::announcement) |
//! | logged read | A query that has to wait for locks, or that of a `WATCH` |
//! | timer | None |
//! | unlock | The ID of a [script](script_locks) (8 bytes) |

mod budget;
mod cut;
mod decision;
mod fetch;
mod footprint;
mod limits;
mod merge;
mod participant;
mod plan;
mod probe;
mod read;
mod routes;
mod script_locks;
mod transfer;
mod trial;
mod watch;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use engine::{Admission, GroupId, LogId, Op, RestoreError, Scope, TransactionStats, Transactions};

pub(crate) use self::budget::{BudgetCheck, ReadBudget};
pub use self::cut::CutTransactions;
pub(crate) use self::decision::take_lock_wait;
use self::participant::Data;
pub(crate) use self::participant::{has_fetched_too_much, rerouted};
pub(crate) use self::plan::{KEYS_MAX, Plan, is_over_limit};
pub(super) use self::probe::run_by_key;
pub(crate) use self::read::{Freshness, ReadRound};
pub(super) use self::read::{KeysQuery, WriteIndex};
pub(crate) use self::script_locks::{is_suspended, lock_entry, unlock_entry};
pub(super) use self::transfer::Transfer;
use super::{Kv, announcement};
use crate::kv::format::answer::{error, status};
pub(crate) use crate::kv::format::begin_options::{BeginOptions, Delegate};
use crate::kv::format::codec::{Operand, Reader, VERSION, encode, header, put_bytes, put_varint};
pub(crate) use crate::kv::format::copy_flags::CopyFlags;
use crate::kv::format::versions::{
    CHECKED_VERSION, EXCERPT_VERSION, EXTENDED_BEGIN_VERSION, LARGE_VERSION, SCRIPT_LOCKS_VERSION,
};
use crate::kv::format::{Query, entry, query};
use crate::kv::partition::apply::UNKNOWN_ENTRY;
use crate::kv::partition::keys::Keys;
use crate::plant::{Plant, ScriptPlant};
use crate::slots::{SlotSet, slot_of};

/// The first byte of a transaction's message in the mailbox.
const TAG: &[u8] = &[127];
const TIMER: &[u8] = &[VERSION, entry::TIMER, 0, 0, 0, 0, 0, 0, 0, 0];
/// A shorter plan is copied, because its entry may be a part of a large receive buffer.
const SHARED_BYTES_MIN: usize = 32 << 10;

/// Whether an entry is one of those above.
#[inline]
pub(super) fn is_distributed(data: &[u8]) -> bool {
    data.get(1).is_some_and(|it| {
        matches!(*it, entry::BEGIN..=entry::TIMER | entry::EXTENDED_BEGIN)
            || matches!(*it, entry::SCRIPT_BEGIN | entry::UNLOCK)
            || is_stamped_mail(*it)
    })
}

#[inline]
fn is_stamped_mail(operation: u8) -> bool {
    operation == entry::STAMPED_MAIL || announcement::is_announced_mail(operation)
}

fn wrap(operation: u8, stamp: u64, inner: &[u8]) -> Bytes {
    encode(operation, stamp, &[Operand::Raw(inner)])
}

pub(super) fn logged_read(query: &[u8], stamp: u64) -> Bytes {
    wrap(entry::LOGGED_READ, stamp, query)
}

/// The transactions of all replicas on a node.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct TransactionTotals {
    /// Open transactions, blocked transactions and locked keys.
    sums: [AtomicU64; 3],
}

impl TransactionTotals {
    pub(crate) fn stats(&self) -> TransactionStats {
        let mut stats = TransactionStats::default();
        [stats.open, stats.blocked, stats.locked_keys] =
            self.sums.each_ref().map(|n| n.load(Relaxed));
        stats
    }
}

impl Kv {
    /// Returns the numbers of the group's transactions and locks.
    #[must_use]
    pub fn transaction_stats(&self) -> TransactionStats {
        self.transactions.as_ref().map(|all| all.stats()).unwrap_or_default()
    }

    /// Returns whether a transaction holds the lock of `key`. Its value may then be outdated; see
    /// [`CutTransactions`].
    #[must_use]
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.transactions.as_ref().is_some_and(|all| all.is_locked(key))
    }

    /// Returns the coordinators of the transactions that hold locks in this group.
    pub(crate) fn lock_coordinators(&self) -> BTreeSet<GroupId> {
        let holders = self.transactions.iter().flat_map(|all| all.holders());
        holders.map(|(id, _)| id.coordinator()).collect()
    }

    pub(super) fn has_locked_key(&self, keys: Keys<'_>) -> bool {
        let mut found = false;
        keys.for_each(&mut |key| found |= self.is_locked(key));
        found
    }

    /// Whether a transaction or a queued command may still change `key`.
    pub(super) fn may_wait_for(&self, key: &[u8]) -> bool {
        self.busy_transactions().is_some_and(|all| all.may_wait(Scope::Keys(&[key])))
    }

    pub(super) fn has_locks_in(&self, slots: &SlotSet) -> bool {
        let mut keys = self.transactions.iter().flat_map(|all| all.holders()).flat_map(|h| h.1);
        keys.any(|key| slots.contains(slot_of(key))) && !Plant::ReleaseWithLockHeld.is_enabled()
    }

    pub(super) fn blockers(&self) -> Vec<u64> {
        let all = self.transactions.iter().flat_map(|all| all.blockers());
        Vec::from_iter(BTreeSet::from_iter(all.map(|group| group.0)))
    }

    /// The lock table, unless no request can have to wait.
    #[inline]
    pub(super) fn busy_transactions(&self) -> Option<&Transactions> {
        self.transactions.as_deref().filter(|all| !all.is_idle())
    }

    #[inline]
    pub(super) fn admission(&self, op: &Op, unix_ms: u64) -> Admission {
        let unchanged = Admission::default();
        if let Op::Write(packet) = op
            && packet.get(1) == Some(&entry::MAIL)
        {
            return self.mail_admission(packet, unix_ms);
        }
        let Some(transactions) = self.busy_transactions() else { return unchanged };
        let may_wait = |keys: Keys<'_>| keys.with_scope(|s| transactions.may_wait(s)) == Some(true);
        match op {
            Op::Write(_) if Plant::WaitingCommandOvertaken.is_enabled() => unchanged,
            Op::Read(_) if Plant::ReadIgnoresLock.is_enabled() => unchanged,
            Op::Write(entry) if may_wait(Keys::of_entry(entry)) => unchanged.may_wait(),
            Op::Read(query) if may_wait(Keys::of_read(query)) => {
                unchanged.may_wait().propose(logged_read(query, unix_ms))
            }
            _ => unchanged,
        }
    }

    /// Stamps a packet that has an announcement or a message for the transactions, or that widens
    /// the window of a handoff.
    fn mail_admission(&self, packet: &Bytes, unix_ms: u64) -> Admission {
        let stamped = |operation| Admission::default().propose(wrap(operation, unix_ms, packet));
        let (mut operation, mut widens) = (None, false);
        for (_, message) in self.mailbox.peek(packet).into_iter().flatten() {
            // A later command version has a higher operation code.
            let is_early = Transactions::is_early_message(TAG, &message);
            let own = if is_early { entry::WATCH_MAIL } else { entry::STAMPED_MAIL };
            let tagged = message.starts_with(TAG).then_some(own);
            operation = operation.max(announcement::operation_of(&message).or(tagged));
            widens = widens || operation.is_none() && self.wants_wider_window(&message);
        }
        let widening = widens.then_some(entry::WIDENING_MAIL);
        operation.or(widening).map_or_else(Admission::default, stamped)
    }

    /// Notes the locks that a proposed entry may ask for, and requests its early ones.
    #[inline]
    pub(super) fn claim_locks(&mut self, id: LogId, command: &Bytes) {
        if !is_distributed(command) && self.busy_transactions().is_none() {
            return;
        }
        let group = self.group;
        let all = self.transactions.get_or_insert_with(|| Box::new(Transactions::new(group, TAG)));
        match header(command) {
            Some((entry::BEGIN | entry::EXTENDED_BEGIN | entry::SCRIPT_BEGIN, _, operands)) => {
                let Some(plan) = Plan::decode(operands) else { return };
                all.claim(id, Scope::Keys(&plan.keys_in(group)));
                if plan.options.locks_early {
                    all.lock_early(&mut self.mailbox, id, plan.parts(command));
                }
            }
            Some((operation, _, packet)) if is_stamped_mail(operation) => {
                let messages = self.mailbox.peek(&command.slice_ref(packet)).into_iter().flatten();
                messages.for_each(|(_, message)| all.claim_message(id, &message));
            }
            // A command that waits makes later ones wait for all its keys.
            _ => drop(Keys::of_entry(command).with_scope(|scope| {
                if all.may_wait(scope) {
                    all.claim(id, scope);
                }
            })),
        }
    }

    pub(super) fn timer(&self) -> Option<Bytes> {
        let transactions = self.transactions.as_ref().filter(|_| self.has_transacted)?;
        // The report makes the node check whether the receiver of stuck mail still exists.
        let needs_report = self.report.is_none() && self.mailbox.pending_bytes() > 0;
        (transactions.needs_timer() || needs_report).then_some(Bytes::from_static(TIMER))
    }

    /// Applies an entry about transactions, or queues one that must wait. Otherwise returns `None`.
    pub(super) fn apply_with_locks(
        &mut self,
        id: LogId,
        data: &Bytes,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let (operation, stamp, operands) = header(data)?;
        match operation {
            entry::BEGIN | entry::EXTENDED_BEGIN | entry::SCRIPT_BEGIN => {
                let (unflagged, flags) = CopyFlags::split(operands);
                let is_apart = flags.is_in_place() && {
                    let keys = Plan::decode(unflagged).map(|plan| plan.keys_in(self.group));
                    !self.is_one_partition(&keys.unwrap_or_default())
                };
                let operands = match operands.len() {
                    _ if is_apart => flags.not_in_place().append(unflagged),
                    ..SHARED_BYTES_MIN => Bytes::copy_from_slice(operands),
                    _ => data.slice_ref(operands),
                };
                let Some(plan) =
                    Plan::decode(&operands).filter(|plan| plan.coordinator() == self.group)
                else {
                    error(reply, UNKNOWN_ENTRY);
                    return Some(());
                };
                self.advance_clocks(stamp);
                let parts = plan.parts(&operands);
                if plan.options.locks_early {
                    // Its messages need no announcement: see `mail_admission`.
                    self.transact_in_steps(|all, data| {
                        all.begin_early(data, id, operands.clone(), parts)
                    });
                    return Some(());
                }
                let suspended = plan.options.script.and_then(|it| self.suspended_transaction(it));
                let versions = [
                    suspended.map(|_| SCRIPT_LOCKS_VERSION),
                    plan.votes_with_answers.then_some(EXTENDED_BEGIN_VERSION),
                    plan.options.is_large.then_some(LARGE_VERSION),
                    plan.limit.map(|_| CHECKED_VERSION),
                    plan.needs_excerpts.then_some(EXCERPT_VERSION),
                    plan.work_version(),
                ];
                let own = self.group;
                for version in versions.into_iter().flatten() {
                    for group in plan.groups().iter().filter(|group| **group != own) {
                        self.announce_version(*group, version);
                    }
                }
                // A script's next plan may be larger than this one.
                let is_large = plan.options.is_large || plan.options.script.is_some();
                self.transact_in_steps(|all, data| match suspended {
                    Some(suspended) => all.resume(data, suspended, id, operands.clone(), parts),
                    None if is_large => all.begin_large(data, id, operands.clone(), parts),
                    None => all.begin(data, id, operands.clone(), parts),
                });
            }
            entry::UNLOCK => {
                self.unlock(Reader(operands).u64()?);
                status(reply, "OK");
            }
            _ if is_stamped_mail(operation) => {
                let messages = self.mailbox.receive(operands, reply)?;
                self.advance_clocks(stamp);
                self.use_transactions();
                self.receive_mail(messages, None);
            }
            entry::TIMER => {
                self.transact_in_steps(|all, data| all.on_timer(data));
                self.report_due = true;
                status(reply, "OK");
            }
            _ if self.queue_if_locked(id, stamp, data) => {}
            entry::LOGGED_READ => {
                self.advance_clocks(stamp);
                self.answer_logged(operands, reply);
            }
            _ => return None,
        }
        Some(())
    }

    /// Whether commands can use these keys as if they shared a slot. A handoff would not see data
    /// that moves into its slots.
    fn is_one_partition(&self, keys: &[&[u8]]) -> bool {
        let mut owners = keys.iter().map(|key| self.owner(slot_of(key)));
        let Some(Some(first)) = owners.next() else { return false };
        self.partitions[first].descriptor.tracker.is_none() && owners.all(|it| it == Some(first))
            || ScriptPlant::AlwaysInPlace.is_enabled()
    }

    fn queue_if_locked(&mut self, id: LogId, stamp: u64, entry: &[u8]) -> bool {
        if self.busy_transactions().is_none() {
            return false;
        }
        let keys = Keys::of_entry(entry);
        if Plant::AbsentKeyNotLocked.is_enabled() && keys.first().is_some_and(|k| self.lacks(k)) {
            return false;
        }
        let queued = keys.with_scope(|scope| {
            let must_wait = self.busy_transactions().is_some_and(|all| all.must_wait(scope));
            if must_wait {
                self.advance_clocks(stamp);
                self.transact(|all, data| all.enqueue(data, id, scope, entry.to_vec().into()));
            }
            must_wait
        });
        queued == Some(true)
    }

    /// For the planted bug [`Plant::AbsentKeyNotLocked`].
    fn lacks(&self, key: &[u8]) -> bool {
        self.partitions.iter().all(|partition| partition.live_record(key).is_none())
    }

    /// Evaluates a query at the group clock.
    fn answer_logged(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        let recent = match Query::decode(query) {
            Some((_, Query::Recent(inner))) => Query::Recent(inner),
            Some((_, Query::Versions(keys))) if query::is_watch(query) => {
                return self.apply_watch(query, keys, reply);
            }
            _ => Query::Recent(query),
        };
        let shared = self.answer(&recent.encode(0), reply);
        reply.extend_from_slice(&shared.unwrap_or_default());
    }

    /// Returns whether the message was for the transactions.
    pub(super) fn receive_transaction_message(&mut self, from: GroupId, message: &[u8]) -> bool {
        // Old logs have messages that their leader did not stamp. Those are dropped.
        message.starts_with(TAG)
            && self.has_transacted
            && self.transact_in_steps(|all, data| all.receive(data, from, message))
    }

    pub(super) fn forget_transactions_with(&mut self, peer: GroupId) {
        if self.has_transacted {
            self.transact(|all, data| all.forget(data, peer));
        }
    }

    /// Makes the transaction state a part of the replicated state.
    fn use_transactions(&mut self) {
        self.use_mail();
        self.has_transacted = true;
        self.transactions.get_or_insert_with(|| Box::new(Transactions::new(self.group, TAG)));
    }

    /// Changes the transaction state, then lets a handoff react to the released locks.
    fn transact<T>(&mut self, change: impl FnOnce(&mut Transactions, &mut Data<'_>) -> T) -> T {
        let result = self.transact_in_steps(change);
        self.finish_transfers();
        result
    }

    /// Like [`Kv::transact`], but may leave a [transfer] unfinished. The caller must then change no
    /// replicated state.
    fn transact_in_steps<T>(
        &mut self,
        change: impl FnOnce(&mut Transactions, &mut Data<'_>) -> T,
    ) -> T {
        self.use_transactions();
        let mut all = self.transactions.take().unwrap_or_else(|| unreachable!("just created"));
        let result = change(&mut all, &mut Data(self));
        debug_assert_eq!(all.is_paused(), self.transfer.is_some());
        self.transactions = Some(all);
        if self.transfer.is_none() {
            self.resume_handoff();
            self.check_target();
        }
        result
    }

    pub(super) fn publish_transactions(&mut self, stats: TransactionStats) {
        let Some(totals) = self.node.as_ref().map(|node| node.transactions()) else { return };
        let numbers = |stats: TransactionStats| [stats.open, stats.blocked, stats.locked_keys];
        let old = numbers(std::mem::replace(&mut self.published, stats));
        for ((sum, new), old) in totals.sums.iter().zip(numbers(stats)).zip(old) {
            if new != old {
                sum.fetch_add(new.wrapping_sub(old), Relaxed);
            }
        }
    }

    /// Appends the protocol's state, then the partition ID, time and name of each pinned key.
    pub(super) fn encode_transactions(&self, out: &mut Vec<u8>) {
        let Some(all) = self.transactions.as_ref().filter(|_| self.has_transacted) else { return };
        all.encode(out);
        for partition in &self.partitions {
            for (key, time) in partition.pins.iter() {
                put_varint(out, partition.descriptor.id);
                put_varint(out, time);
                put_bytes(out, key);
            }
        }
    }

    pub(super) fn restore_transactions(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let all = self.transactions.insert(Box::new(Transactions::new(self.group, TAG)));
        let mut pins = Reader(all.restore(bytes)?);
        self.has_transacted = true;
        while !pins.is_empty() {
            self.restore_pin(&mut pins).ok_or(RestoreError("malformed pinned key"))?;
        }
        Ok(())
    }

    fn restore_pin(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let (id, time, key) = (reader.varint()?, reader.varint()?, reader.bytes()?);
        self.partitions.iter_mut().find(|p| p.descriptor.id == id)?.pins.add(key, time);
        Some(())
    }
}
