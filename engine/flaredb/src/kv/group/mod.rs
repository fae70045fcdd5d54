//! The state machine of a group: it routes requests to its partitions, and runs the protocols that
//! span partitions or groups.

mod announcement;
pub(crate) mod batch;
pub(crate) mod blocking;
mod databases;
mod defragment;
pub(crate) mod distributed;
pub(crate) mod events;
mod export;
mod fragments;
pub mod handoff;
pub(super) mod local_reads;
mod mail;
pub(crate) mod memory;
mod publish;
mod read_only;
pub(crate) mod resend;
pub(crate) mod routing;
mod scan;
pub(crate) mod script;
mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod users;
mod watch;

use std::sync::Arc;

use bytes::Bytes;
use engine::{
    Admission, ApplyBatch, Footprint, GroupId, Index, LogId, Mailbox, Op, Prefetcher, ReadProgress,
    RestoreError, Staged, Staging, StateMachine, TransactionStats, Transactions,
};

use self::distributed::{KeysQuery, Transfer, WriteIndex};
use self::handoff::{GroupSnapshot, Handoffs, NodeOwnership, Ownership};
use self::mail::EntryRest;
use crate::kv::format::{Answer, Query, Write, answer, codec, entry, hash, query};
use crate::kv::partition::apply::key_to_prefetch;
use crate::kv::partition::{Descriptor, Partition, entry_version};
use crate::kv::storage::gauges::KvGauges;
use crate::kv::storage::table::LOOK_AHEAD;
use crate::plant::Plant;
use crate::register::{self, Register};
use crate::slots::{SlotMap, SlotRange, SlotSet};

/// The key-value [`StateMachine`] of one Raft group.
///
/// It applies encoded [`Write`]s and evaluates encoded queries. Both produce an [`Answer`].
#[derive(Debug)]
pub struct Kv {
    group: GroupId,
    /// The hash seed of the partitions that this group creates.
    seed: u64,
    /// The slots that the group was created with.
    initial: Option<SlotRange>,
    /// In ascending order of ID.
    partitions: Vec<Partition>,
    /// Swept partitions that a snapshot still needs, or that are being freed.
    removed: Vec<Partition>,
    /// There were removed partitions or cleared tables when the gauges were last published.
    has_garbage: bool,
    /// Set during a pass of defragmentation.
    defragmenting: Option<Box<defragment::Position>>,
    /// The ranges that are served, in ascending order, each with its index in `partitions`.
    owners: Vec<(SlotRange, usize)>,
    /// `None` until the group's first handoff command. Until then it has exactly one partition, and
    /// its snapshots are those of command version 1.
    handoffs: Option<Box<Handoffs>>,
    mailbox: Mailbox,
    staging: Staging,
    /// `None` until a transaction across slots is proposed or applied here.
    transactions: Option<Box<Transactions>>,
    /// Some such transaction has been applied, so `transactions` is a part of the snapshots.
    has_transacted: bool,
    /// The part of the node's totals that this replica has added.
    published: TransactionStats,
    /// The last applied entry. Zero if there is none since the creation or the restore.
    applied: Index,
    /// The term of the last entry that this replica has proposed.
    proposed_term: engine::Term,
    /// The index of the partition that has a prepared removal for the next entry.
    preparing: Option<usize>,
    /// Set while a transaction has read or stored a part of a value.
    transfer: Option<Box<Transfer>>,
    /// Set while an entry is partly applied.
    entry_rest: Option<Box<EntryRest>>,
    write_index: Option<Box<WriteIndex>>,
    /// `None` while no client waits for a key of this replica.
    waiters: Option<Box<blocking::ReplicaWaiters>>,
    /// A timestamp that the clocks of all serving partitions have been advanced to.
    stamp: Option<u64>,
    snapshot: GroupSnapshot,
    fragments: Option<Box<fragments::Fragments>>,
    gauges: Arc<KvGauges>,
    /// The node may have totals of this group's numbered databases.
    had_databases: bool,
    /// The part of the node's memory use that this replica has added.
    counted_bytes: u64,
    /// Where ownership is published for the node's connections.
    node: Option<Arc<NodeOwnership>>,
    /// The published handoff state. The node forgets it when this replica is dropped.
    report: Option<Arc<Ownership>>,
    /// The handoff state has changed since it was last published.
    report_due: bool,
    /// The slots that this replica has marked as throttled in the node's slot table.
    throttled: Option<SlotSet>,
    /// Without it, scripts fail.
    script_runner: Option<Box<dyn script::Runner>>,
    /// The autopilot's record. Only its home group has one.
    register: Register,
    /// The user table. Only the same group has one.
    users: Option<Box<users::Table>>,
    /// Tells the node that it has a replica of that group.
    _presence: Option<Arc<()>>,
}

impl Kv {
    /// Creates an empty state machine for a slot range. It cannot take part in handoffs; see
    /// [`Kv::for_group`].
    ///
    /// `seed` keys the hash function, which determines the scan order. It must be the same on all
    /// replicas of a group, and hidden from untrusted clients, who could otherwise force
    /// collisions.
    #[must_use]
    pub fn new(range: SlotRange, seed: u64, gauges: Arc<KvGauges>) -> Self {
        Self::create(GroupId(0), Some(range), seed, gauges)
    }

    /// Creates the empty state machine of a group, as a server does. A group that is not in the
    /// `initial` map starts without slots.
    #[must_use]
    pub fn for_group(group: GroupId, initial: SlotMap, cluster_id: u128) -> Self {
        Self::on_node(group, initial, cluster_id, Arc::default(), None)
    }

    /// Like [`Kv::for_group`], for a replica that publishes its statistics and ownership.
    pub(crate) fn on_node(
        group: GroupId,
        initial: SlotMap,
        cluster_id: u128,
        gauges: Arc<KvGauges>,
        node: Option<Arc<NodeOwnership>>,
    ) -> Self {
        let planted = Plant::NewGroupOwnsAllSlots.is_enabled().then_some(SlotRange::ALL);
        let seed = hash(group.0, &cluster_id.to_le_bytes());
        let mut kv = Self::create(group, initial.range_of(group).or(planted), seed, gauges);
        let home = node.as_ref().filter(|_| register::may_be_home(group));
        kv._presence = home.map(|node| Arc::clone(node.exchange.presence(group)));
        kv.node = node;
        kv
    }

    fn create(
        group: GroupId,
        initial: Option<SlotRange>,
        seed: u64,
        gauges: Arc<KvGauges>,
    ) -> Self {
        // Snapshots of command version 1 give a group without slots the full range.
        let range = initial.unwrap_or(SlotRange::ALL);
        let descriptor = Descriptor::new(0, seed, range, initial.into_iter().collect(), 0);
        Self {
            group,
            seed,
            initial,
            partitions: vec![Partition::new(descriptor, Arc::clone(&gauges))],
            removed: Vec::new(),
            has_garbage: false,
            defragmenting: None,
            owners: initial.map(|range| (range, 0)).into_iter().collect(),
            handoffs: None,
            mailbox: Mailbox::new(group, &[codec::VERSION, entry::MAIL]),
            staging: Staging::new(entry::PART_PREFIX),
            transactions: None,
            has_transacted: false,
            published: TransactionStats::default(),
            applied: Index(0),
            proposed_term: engine::Term(0),
            preparing: None,
            transfer: None,
            entry_rest: None,
            write_index: None,
            waiters: None,
            stamp: None,
            snapshot: GroupSnapshot::default(),
            fragments: None,
            gauges,
            had_databases: false,
            counted_bytes: 0,
            node: None,
            report: None,
            report_due: false,
            throttled: None,
            script_runner: None,
            register: Register::default(),
            users: None,
            _presence: None,
        }
    }

    /// Returns the group clock in Unix milliseconds: the highest timestamp applied. It runs ahead
    /// of the timestamps after they have jumped back by more than a minute. With several
    /// partitions, this is the earliest of their clocks.
    #[must_use]
    pub fn clock(&self) -> u64 {
        self.serving().map(|partition| partition.clock.now).min().unwrap_or(0)
    }

    fn serving(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|partition| partition.is_serving())
    }

    fn slots(&self) -> SlotSet {
        self.owners.iter().map(|(range, _)| *range).collect()
    }
}

impl Drop for Kv {
    fn drop(&mut self) {
        self.set_throttled(None);
        self.count_memory(0);
        if self.published != TransactionStats::default() {
            self.publish_transactions(TransactionStats::default());
        }
    }
}

impl StateMachine for Kv {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        let wanted_events = self.wanted_events();
        // Declared here, so that other entries do not pay for dropping it.
        let mut whole = None;
        for nth in 0.. {
            if nth % LOOK_AHEAD == 0 && batch.remaining() > 1 {
                let upcoming = batch.upcoming().take(LOOK_AHEAD);
                self.prefetch(upcoming.filter_map(|command| key_to_prefetch(command)));
            }
            self.prepare_entry(batch);
            let Some((id, data, reply)) = batch.next_entry() else {
                break;
            };
            self.applied = id.index;
            if let Some(index) = &mut self.write_index {
                index.begin_entry(id.index);
            }
            if let Some(classes) = wanted_events {
                self.record_events(id, classes);
            }
            let reply_start = reply.len();
            if self.entry_rest.is_some() {
                self.continue_entry(reply);
            } else {
                let data = match self.staging.receive(data) {
                    None => data,
                    Some(Staged::Complete(entry)) => whole.insert(entry),
                    Some(_) => continue,
                };
                self.apply_entry(id, data, reply);
                self.end_preparation();
            }
            if self.is_entry_unfinished() {
                self.keep_reply(&reply[reply_start..]);
                batch.repeat_entry();
            }
        }
        if let Some(transactions) = &mut self.transactions {
            transactions.end_batch(batch);
        }
        self.write_index.take_if(|index| index.is_unused());
        if wanted_events.is_some() {
            self.send_events();
        }
        self.wake_waiters();
        self.publish();
        if cfg!(debug_assertions) && !engine::internal::plant_switch::is_any_enabled() {
            self.assert_handoff_invariants();
        }
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        entry_version::of_entry(command)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        if let Some(shared) = self.answer(query, reply) {
            reply.extend_from_slice(&shared);
        }
    }

    fn read_shared(&mut self, query: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        // A stale read must not see a part of a value, so it goes to the leader.
        if self.transfer.is_some() && query.get(1) == Some(&query::RECENT) {
            answer::old(reply);
            return None;
        }
        self.answer(query, reply)
    }

    fn read_step(
        &mut self,
        query: &[u8],
        progress: &mut ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        self.answer_step(query, progress, reply)
    }

    fn prefetch_reads(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
        self.prefetch(queries.filter_map(|query| match Query::decode(query) {
            Some((_, Query::Get(key))) => Some(key),
            _ => None,
        }));
    }

    fn prefetch_apply(&self, command: &[u8], step: usize, cache: Prefetcher) -> bool {
        let [partition] = &self.partitions[..] else { return false };
        if step == 0 {
            cache.load(partition);
            cache.load(&*self.gauges);
            return true;
        }
        partition.prefetch_apply(command, step - 1, cache)
    }

    fn is_final(&self, answer: &[u8]) -> bool {
        // A read across groups has found a lock, which a proposed entry may release.
        let is_locked = answer.len() == 1 && Answer::decode(answer) == Some(Answer::Changed);
        Answer::is_final(answer) && !is_locked && !memory::is_out_of_memory(answer)
    }

    fn allows_local_read(&self, query: &[u8]) -> bool {
        self.may_read_locally(query)
    }

    fn command_footprint(&self, command: &[u8], footprint: &mut Footprint) {
        if self.add_entry(command, footprint).is_none() {
            footprint.add_everything();
        }
    }

    fn query_footprint(&self, query: &[u8], footprint: &mut Footprint) {
        self.add_query(query, footprint);
    }

    fn restamp(&self, op: Op, unix_ms: u64) -> Op {
        routing::restamp(op, unix_ms)
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.mailbox)
    }

    fn staging(&self) -> Option<&Staging> {
        Some(&self.staging)
    }

    fn defers_replies(&self) -> bool {
        true
    }

    fn admit(&self, op: &Op, unix_ms: u64) -> Admission {
        match op {
            Op::Write(entry) if script::is_evaluated(entry) => Admission::default().evaluate(),
            Op::Write(entry) => match self.memory_refusal(entry) {
                Some(query) => Admission::default().read(query),
                None => self.write_admission(op, entry, unix_ms),
            },
            Op::Read(query) if query::is_watch(query) => {
                self.admission(op, unix_ms).propose(distributed::logged_read(query, unix_ms))
            }
            // The reply needs a log index, which the replica learns from its first entry.
            Op::Read(query) if self.applied.0 == 0 && KeysQuery::decode(query).is_some() => {
                Admission::default().propose(Write::AdvanceClock.encode(unix_ms))
            }
            Op::Read(query)
                if matches!(
                    query.get(1),
                    Some(&(query::READ_KEYS_UNCONFIRMED | query::READ_LOCKED_KEYS))
                ) =>
            {
                Admission::default().may_be_stale()
            }
            _ => self.admission(op, unix_ms),
        }
    }

    fn is_intact(&self) -> Option<bool> {
        Some(!self.partitions.iter().any(Partition::is_speculating))
    }

    fn evaluate(&mut self, batch: &mut engine::EvaluationBatch<'_>) {
        self.evaluate_scripts(batch);
    }

    fn proposed(&mut self, id: LogId, command: &Bytes) {
        self.proposed_term = id.term;
        self.claim_locks(id, command);
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.timer().or_else(|| self.staging.discard_command())
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.wants_summed_fingerprints() {
            return Some(0);
        }
        self.serving().filter_map(Partition::next_expiry).min()
    }

    fn deadline_command(&self, unix_ms: u64) -> Option<Bytes> {
        if self.wants_summed_fingerprints() {
            return Some(codec::encode(entry::SUM_FINGERPRINTS, unix_ms, &[]));
        }
        Some(Write::AdvanceClock.encode(unix_ms))
    }

    fn is_settled(&self) -> bool {
        // No group serves slots that are in transit.
        !self.has_slots_in_transit()
    }

    fn digest(&self) -> u64 {
        let state = match self.staging.pending() {
            [] => self.handoff_digest(),
            parts => hash(self.handoff_digest(), parts),
        };
        let state =
            state ^ self.register_digest() ^ self.users.as_ref().map_or(0, |it| it.digest());
        self.partitions.iter().fold(state, |sum, p| sum.rotate_left(1).wrapping_add(p.digest()))
    }

    fn begin_snapshot(&mut self) -> bool {
        self.fragments = None;
        self.start_snapshot();
        true
    }

    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        self.write_piece(bytes, chunk)
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.load_piece(chunk)
    }

    fn installed(&mut self) {
        self.publish_assignments();
        self.publish_register();
        self.publish_users();
        (self.report_due, self.had_databases) = (true, true);
        self.publish();
    }

    fn free_garbage(&mut self) -> bool {
        self.has_garbage && self.free_garbage_step()
    }

    fn defragment(&mut self) -> bool {
        self.defragment_step()
    }

    fn drop_step(&mut self) -> bool {
        self.count_memory(0);
        self.partitions.iter_mut().chain(&mut self.removed).any(Partition::free_some)
    }
}
