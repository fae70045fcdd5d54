//! Strictly serializable transactions across groups: two-phase locking over mailboxes.
//!
//! # Invariants
//! - A transaction commits in the entry in which its coordinator has every vote. It holds all its
//!   locks at that point, which is its place in the serial order.
//! - Only the coordinator ends a transaction. A participant never gives up a lock by itself.
//! - Timers only abort what has not committed, so safety needs no clock.

mod claims;
mod coordinator;
mod early;
mod interface;
mod key_hash;
mod limits;
mod locks;
mod message;
mod participant;
mod snapshot;
mod steps;
mod suspension;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, Term};
use serde::{Deserialize, Serialize};

use self::claims::Claims;
use self::coordinator::{Branch, Open, Step};
pub use self::interface::{Decision, Part, Participant, Scope, TransactionStats};
use self::limits::Limits;
use self::locks::{Locks, Owner, Request, Target};
use self::message::{Blob, Body, Message};
use self::steps::Paused;

/// A group refuses new work while it has this many transactions, or this many lock requests.
const REQUESTS_MAX: usize = 1 << 16;

/// Identifies a transaction in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionId {
    coordinator: u64,
    number: u64,
}

impl TransactionId {
    /// The group that coordinates it.
    #[must_use]
    pub fn coordinator(self) -> GroupId {
        GroupId(self.coordinator)
    }
}

/// The term and index of an entry whose reply is deferred.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Caller(u64, u64);

impl From<Caller> for LogId {
    fn from(Caller(term, index): Caller) -> Self {
        Self::new(Term(term), Index(index))
    }
}

/// The timer commands that a transaction or lock request has seen.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Age {
    total: u8,
    /// Those since its last progress.
    stalled: u8,
}

impl Age {
    /// Two timer commands enclose a whole period.
    const BLOCKED: u8 = 2;
    const TIMEOUT: u8 = 3;

    fn tick(&mut self) {
        (self.total, self.stalled) = (self.total.saturating_add(1), self.stalled.saturating_add(1));
    }

    fn note_progress(&mut self) {
        self.stalled = 0;
    }

    fn is_blocked(self) -> bool {
        self.stalled >= Self::BLOCKED
    }

    fn is_timed_out(self) -> bool {
        self.stalled >= Self::TIMEOUT
    }
}

/// The locks of a group and the transactions that it coordinates, as a part of a state machine's
/// replicated state.
///
/// `examples/bank.rs` is a complete program. A state machine that embeds this, and a
/// [`Mailbox`](crate::Mailbox), must:
///
/// - implement [`Participant`] for its data;
/// - pass each message to [`Transactions::receive`], and call [`Transactions::end_batch`] at the
///   end of `apply`;
/// - [`enqueue`](Transactions::enqueue) every command that [must wait](Transactions::must_wait);
/// - return a [`timer_command`](crate::StateMachine::timer_command) while it
///   [needs one](Transactions::needs_timer), and apply it with [`Transactions::on_timer`];
/// - include [`Transactions::encode`] in its snapshots and its digest.
///
/// An unlogged read of a locked key could miss a transaction that is already acknowledged. Turn it
/// into a command in [`StateMachine::admit`](crate::StateMachine::admit).
#[derive(Debug)]
#[non_exhaustive]
pub struct Transactions {
    group: GroupId,
    tag: &'static [u8],
    last_number: u64,
    open: BTreeMap<u64, Open>,
    /// The open transactions that have released their locks in this group, and will ask again.
    released: BTreeSet<u64>,
    locks: Locks,
    /// By coordinator: the highest transaction with early locks that has committed here.
    last_early_commits: BTreeMap<u64, u64>,
    /// The messages of this group to itself. Empty between calls, unless `paused` is set.
    local: VecDeque<Message>,
    paused: Option<Paused>,
    /// For [`Transactions::end_batch`].
    deferred: Vec<LogId>,
    completed: Vec<(LogId, Option<Bytes>)>,
    renewed: Vec<LogId>,
    claims: Claims,
}

impl Transactions {
    /// The largest part, vote, work or result, in bytes.
    pub const PAYLOAD_BYTES_MAX: usize = Limits::FORMAT_1.payload_bytes;
    /// The same after [`Transactions::begin_large`] or [`Transactions::begin_early`].
    pub const LARGE_PAYLOAD_BYTES_MAX: usize = Limits::FORMAT_2.payload_bytes;

    /// Creates the empty state of `group`. Its messages start with `tag`, which must be the same in
    /// all groups. It may be empty if the mailbox carries no other messages.
    #[must_use]
    pub fn new(group: GroupId, tag: &'static [u8]) -> Self {
        Self {
            group,
            tag,
            last_number: 0,
            open: BTreeMap::new(),
            released: BTreeSet::new(),
            locks: Locks::default(),
            last_early_commits: BTreeMap::new(),
            local: VecDeque::new(),
            paused: None,
            deferred: Vec::new(),
            completed: Vec::new(),
            renewed: Vec::new(),
            claims: Claims::default(),
        }
    }

    /// Begins a transaction that this group coordinates, and defers the reply to `entry` until it
    /// ends. `plan` is passed to [`Participant::decide`] and [`Participant::finish`].
    ///
    /// The caller gets [`RequestError::NoLeader`](crate::RequestError::NoLeader), and nothing has
    /// changed, if a group is closed or overloaded, if a part or its work is too large, or if the
    /// wait for the locks makes no progress during three timer commands.
    ///
    /// # Panics
    /// If there are no parts, or two for one group.
    pub fn begin(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        plan: Bytes,
        parts: Vec<Part>,
    ) {
        self.open_transaction(state, entry, (None, false), plan, parts);
    }

    /// A transaction of format 2 has a `number`, and may have requested its locks early.
    fn open_transaction(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        (number, is_early): (Option<u64>, bool),
        plan: Bytes,
        mut parts: Vec<Part>,
    ) {
        let limits = number.map_or(Limits::FORMAT_1, Limits::of);
        let Some(caller) = self.accept_parts(state, entry, limits, &mut parts) else { return };
        let branches = parts.into_iter().map(|part| {
            let is_requested = is_early && number.is_some() && self.is_asked_early(&part);
            let branch = Branch::new(part);
            if is_requested {
                Branch { attempt: 1, step: Step::Requested, ..branch }
            } else {
                branch
            }
        });
        let (caller, plan, branches) = (Some(caller), Blob(plan), branches.collect());
        self.last_number += u64::from(number.is_none());
        let number = number.unwrap_or(self.last_number);
        assert!(!self.open.contains_key(&number), "an entry begins one early transaction");
        let open =
            Open { caller, plan, branches, committed: false, collected: 0, age: Age::default() };
        self.advance(state, number, open);
        self.settle(state);
    }

    /// Returns whether a command of this group alone would have to wait for locks.
    #[must_use]
    pub fn must_wait(&self, scope: Scope<'_>) -> bool {
        match scope {
            Scope::Keys(keys) => keys.iter().any(|key| self.locks.is_taken(key)),
            Scope::Earlier | Scope::All => !self.locks.is_empty(),
        }
    }

    /// Passes `command` to [`Participant::run`] once it need not wait, and defers the reply to
    /// `entry` until then. It is refused like a transaction if its queue is stuck.
    pub fn enqueue(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        scope: Scope<'_>,
        command: Bytes,
    ) {
        let Some(caller) = self.accept(entry, true) else { return };
        let target = match scope {
            Scope::Keys(keys) => {
                Target::Keys(distinct(keys.iter().copied().map(Bytes::copy_from_slice).collect()))
            }
            Scope::Earlier | Scope::All => Target::Group { blocks: scope == Scope::All },
        };
        self.locks.push(Request::new(Owner::Command(caller), target, Blob(command)));
        self.settle(state);
    }

    /// Sorts the parts of a transaction, and accepts its entry if their groups can take them.
    fn accept_parts(
        &mut self,
        state: &mut impl Participant,
        entry: LogId,
        limits: Limits,
        parts: &mut [Part],
    ) -> Option<Caller> {
        parts.sort_unstable_by_key(|part| part.group.0);
        assert!(!parts.is_empty(), "a transaction has at least one part");
        assert!(parts.is_sorted_by(|a, b| a.group.0 < b.group.0), "a group has at most one part");
        let mailbox = state.mailbox();
        let is_acceptable = |part: &Part| {
            let backlog = mailbox.unacknowledged(part.group);
            !mailbox.is_closed(part.group)
                && backlog.end - backlog.start <= limits.backlog_bytes
                && part.bytes() <= limits.payload_bytes
        };
        self.accept(entry, parts.iter().all(is_acceptable))
    }

    /// Defers the reply to an entry, or refuses the entry.
    fn accept(&mut self, entry: LogId, is_acceptable: bool) -> Option<Caller> {
        self.deferred.push(entry);
        if !is_acceptable || self.open.len().max(self.locks.len()) >= REQUESTS_MAX {
            self.completed.push((entry, None));
            return None;
        }
        Some(Caller(entry.term.0, entry.index.0))
    }

    /// Handles a message from the mailbox. Returns `false` if it is not about transactions.
    pub fn receive(&mut self, state: &mut impl Participant, from: GroupId, message: &[u8]) -> bool {
        let Some(message) = self.decode(message) else { return false };
        self.handle(state, from, message);
        self.settle(state);
        true
    }

    /// Applies the timer command. It also keeps the callers in a moving queue from timing out.
    pub fn on_timer(&mut self, state: &mut impl Participant) {
        self.age_transactions(state);
        // The aborts may let commands run that would time out now.
        self.settle(state);
        while self.is_paused() {
            self.step(state);
        }
        self.age_requests(state);
        self.settle(state);
    }

    /// Returns whether the leader should propose timer commands.
    #[must_use]
    pub fn needs_timer(&self) -> bool {
        // Only what can never time out stays past its timeout.
        let requests = self.locks.iter().rev().map(|(_, request)| request.age);
        requests.chain(self.open.values().rev().map(|open| open.age)).any(|age| !age.is_timed_out())
    }

    /// Stops waiting for a group that was destroyed. Call it after
    /// [`Mailbox::close`](crate::Mailbox::close). The transactions that it coordinated are aborted
    /// here, although it may have committed them elsewhere.
    pub fn forget(&mut self, state: &mut impl Participant, peer: GroupId) {
        self.release_where(state, |id, _| id.coordinator() == peer);
        self.last_early_commits.remove(&peer.0);
        self.forget_branches(state, peer);
        self.settle(state);
    }

    /// On the leader: notes that a proposed entry will ask for locks. Call it from
    /// [`StateMachine::proposed`](crate::StateMachine::proposed) if you use
    /// [`Transactions::may_wait`]. It does not change the replicated state.
    pub fn claim(&mut self, entry: LogId, scope: Scope<'_>) {
        self.claims.add(entry.index, scope);
    }

    /// Like [`Transactions::claim`], for a message from [`Mailbox::peek`](crate::Mailbox::peek).
    pub fn claim_message(&mut self, entry: LogId, message: &[u8]) {
        let Some(Message { body, .. }) = self.decode(message) else { return };
        if let Body::Lock { keys, .. } | Body::EarlyLock { keys, .. } | Body::Relock { keys, .. } =
            body
        {
            self.claim(entry, Scope::Keys(&Vec::from_iter(keys.iter().map(|key| &key.0[..]))));
        }
    }

    /// On the leader: returns whether a command that is proposed now may have to wait.
    #[must_use]
    pub fn may_wait(&self, scope: Scope<'_>) -> bool {
        // An open transaction asks for its locks here again after it has waited elsewhere.
        let is_reclaimed = |branch: &Branch| match scope {
            Scope::Keys(keys) => keys
                .iter()
                .any(|key| branch.keys.binary_search_by(|own| own.0[..].cmp(key)).is_ok()),
            Scope::Earlier | Scope::All => true,
        };
        let mut released = self.released.iter().filter_map(|id| self.open[id].branch(self.group));
        self.claims.conflicts_with(scope) || self.must_wait(scope) || released.any(is_reclaimed)
    }

    /// Returns whether no lock is held, requested or claimed, and no transaction is open.
    #[must_use]
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.locks.is_empty() && self.open.is_empty() && self.claims.is_empty()
    }

    /// Returns whether a transaction holds the lock of `key`.
    #[must_use]
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.is_held(key)
    }

    /// Returns the transactions that hold locks in this group, with their keys.
    pub fn holders(&self) -> impl Iterator<Item = (TransactionId, impl Iterator<Item = &[u8]>)> {
        self.locks.iter().filter_map(|(_, request)| match request.owner {
            Owner::Transaction { id, .. } if request.granted => {
                Some((id, request.keys().iter().map(|key| &key.0[..])))
            }
            _ => None,
        })
    }

    /// Returns the committed work that other groups have not confirmed.
    ///
    /// To read a [`Cut`](crate::Cut), apply each item to its group if the transaction is still
    /// among that group's [holders](Transactions::holders). The cut then shows every transaction
    /// either whole or not at all.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (TransactionId, GroupId, &Bytes)> {
        self.open.iter().flat_map(|(number, open)| {
            let id = TransactionId { coordinator: self.group.0, number: *number };
            open.branches.iter().filter_map(move |branch| match &branch.step {
                Step::Committing { work } => Some((id, GroupId(branch.group), &work.0)),
                _ => None,
            })
        })
    }

    /// Returns the other groups of the blocked transactions, with repetitions.
    pub fn blockers(&self) -> impl Iterator<Item = GroupId> {
        let branches = self.blocked_open().flat_map(|open| &open.branches);
        let awaited = branches.filter(|branch| {
            matches!(branch.step, Step::Requested | Step::Queued | Step::Committing { .. })
        });
        let awaited = awaited.map(|branch| GroupId(branch.group));
        awaited.filter(|group| *group != self.group).chain(self.blocked_coordinators())
    }

    fn blocked_open(&self) -> impl Iterator<Item = &Open> {
        let by_age =
            [self.open.range(..early::FIRST_NUMBER), self.open.range(early::FIRST_NUMBER..)];
        let old = by_age.into_iter().flat_map(|all| {
            all.map(|(_, open)| open).take_while(|open| open.age.total >= Age::BLOCKED)
        });
        old.filter(|open| open.age.is_blocked())
    }

    /// One item for each blocked transaction of another group that has a lock request here.
    fn blocked_coordinators(&self) -> impl Iterator<Item = GroupId> {
        let old = self.locks.iter().take_while(|(_, request)| request.age.total >= Age::BLOCKED);
        old.filter(|(_, request)| request.age.is_blocked()).filter_map(|(_, request)| match request
            .owner
        {
            Owner::Transaction { id, .. } if id.coordinator() != self.group => {
                Some(id.coordinator())
            }
            _ => None,
        })
    }

    /// Returns the numbers of transactions and locks.
    #[must_use]
    pub fn stats(&self) -> TransactionStats {
        TransactionStats {
            open: self.open.len() as u64,
            blocked: (self.blocked_open().count() + self.blocked_coordinators().count()) as u64,
            locked_keys: self.locks.keys() as u64,
        }
    }

    fn decode(&self, message: &[u8]) -> Option<Message> {
        postcard::from_bytes(message.strip_prefix(self.tag)?).ok()
    }

    fn handle(&mut self, state: &mut impl Participant, from: GroupId, message: Message) {
        let id = TransactionId { coordinator: from.0, number: message.id };
        match message.body {
            Body::Lock { attempt, keys, input } => self.on_lock(state, id, attempt, keys, input),
            Body::EarlyLock { keys, input } => self.on_early_lock(state, id, keys, input),
            Body::Relock { attempt, keys, input } => {
                self.on_relock(state, id, attempt, keys, input)
            }
            Body::Release => self.on_release(state, id),
            Body::Commit { work, mode } => self.on_commit(state, id, work, mode),
            response => self.on_response(state, from, message.id, response),
        }
    }

    fn send(&mut self, state: &mut impl Participant, to: GroupId, id: u64, body: Body) {
        if to == self.group {
            return self.local.push_back(Message { id, body });
        }
        state.mailbox().enable_pipelining();
        // Only a closed channel refuses it, and `forget` ends what waits for that group.
        let _ = state.mailbox().send_large(to, &self.encode_message(id, body));
    }

    fn encode_message(&self, id: u64, body: Body) -> Vec<u8> {
        let work_bytes = if let Body::Commit { work, .. } = &body { work.0.len() } else { 0 };
        let mut bytes = Vec::with_capacity(128 + work_bytes);
        bytes.extend_from_slice(self.tag);
        message::put(&mut bytes, &Message { id, body });
        bytes
    }
}

fn distinct(mut keys: Vec<Bytes>) -> Vec<Blob> {
    keys.sort_unstable();
    keys.dedup();
    keys.into_iter().map(Blob).collect()
}
