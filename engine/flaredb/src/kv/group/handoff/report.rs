//! Reports a group's slots and handoffs, to operators and to the node's connections.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use engine::internal::RateMeter;
use engine::{GroupId, shard_of};
use serde::{Deserialize, Serialize};

use crate::kv::format::answer::{bulk, error};
use crate::kv::format::codec::{put_value, start};
use crate::kv::format::{Answer, PLACE_BITS, query};
use crate::kv::group::Kv;
use crate::kv::group::blocking::Waiters;
use crate::kv::group::distributed::TransactionTotals;
use crate::kv::partition::databases::DatabaseTotals;
use crate::kv::partition::tracker::tracked;
use crate::slots::{Assignment, SlotMap, SlotRange, SlotSet, SlotTable, slot_of};
use crate::sync::{CacheAligned, Striped, lock};

/// Keys that one page of [`Inspect::SlotBytes`] examines.
const PAGE_KEYS: usize = 4096;
/// The size of a hash is estimated from this many fields.
const SAMPLED_FIELDS: u64 = 4;

/// The slots of a group and its handoffs in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The group's ID, with its generation.
    pub group: u64,
    /// The partitions that it serves.
    pub partitions: Vec<PartitionInfo>,
    /// The job that gives slots to another group.
    pub outgoing: Option<OutgoingInfo>,
    /// The slots that it is receiving.
    pub incoming: Vec<IncomingInfo>,
    /// Where the slots went that it has given away. They may have moved again since.
    pub released: Vec<Assignment>,
    /// Why the last job ended before all its slots had moved.
    pub failure: Option<String>,
    /// It is giving up all its slots, or has done so, and accepts no others.
    pub retiring: bool,
    /// It is freeing the records of slots that it does not own.
    pub sweeping: bool,
    /// The groups that have not acknowledged all its mail.
    pub mail_to: Vec<u64>,
    /// The groups that its blocked transactions wait for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<u64>,
    /// While it is retiring: the unfinished transactions that it coordinates.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub open_transactions: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// A partition that a group serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionInfo {
    /// Its slots.
    pub slots: SlotSet,
    /// The epoch of these slots.
    pub epoch: u32,
    /// Its keys, including expired ones that are not removed yet.
    pub keys: u64,
    /// Its memory, including records that are not swept yet.
    pub bytes: u64,
}

/// A job and its current handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingInfo {
    /// The target's ID, with its generation.
    pub to: u64,
    /// The range of the whole job.
    pub range: SlotRange,
    /// The slots of the current handoff.
    pub slots: SlotSet,
    /// Their epoch at the target.
    pub epoch: u32,
    /// The current handoff is past its commit point.
    pub released: bool,
    /// Writes to these slots wait for the copy to catch up.
    pub throttled: bool,
    /// Bytes sent by the whole job.
    pub copied_bytes: u64,
    /// The progress of the current handoff.
    pub percent: u8,
}

impl OutgoingInfo {
    /// Estimates the time that the copy still takes at a rate, from the part that is done.
    pub(crate) fn remaining_seconds(&self, bytes_per_second: u64) -> Option<u64> {
        let total = self.copied_bytes.saturating_mul(100).checked_div(self.percent.into())?;
        let bytes = total.saturating_sub(self.copied_bytes);
        (bytes_per_second > 0).then(|| bytes.div_ceil(bytes_per_second))
    }
}

/// Slots that a group is receiving.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncomingInfo {
    /// The source's ID, with its generation.
    pub from: u64,
    /// The slots.
    pub slots: SlotSet,
}

impl Ownership {
    /// Returns all slots that the group serves.
    #[must_use]
    pub fn slots(&self) -> SlotSet {
        SlotSet::union_of(self.partitions.iter().map(|partition| &partition.slots))
    }

    /// Returns whether the group has no handoff, sweep, mail or blocked transaction.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let has_handoff = self.outgoing.is_some() || !self.incoming.is_empty();
        !has_handoff && !self.sweeping && self.mail_to.is_empty() && self.blocked_by.is_empty()
    }

    /// Returns whether the group has been merged away, so that it is safe to destroy.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        // A coordinator holds no locks while it waits for the results of other groups.
        self.retiring && self.partitions.is_empty() && self.is_idle() && self.open_transactions == 0
    }
}

/// A query about a group rather than its keys. The reply is JSON in an [`Answer::Bulk`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Inspect {
    Ownership,
    /// The slot table of the node that replies. Not replicated state.
    SlotTable,
    /// One page of the memory use by slot, from a cursor.
    SlotBytes(u64),
}

impl Inspect {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = start(query::INSPECT, 0, 12);
        put_value(&mut out, &self);
        out.into()
    }

    /// Encodes [`Inspect::SlotTable`], followed by the digest of `known`. A node with an equal
    /// table replies with no assignments.
    pub(crate) fn slot_table_unless(known: &SlotTable) -> Bytes {
        [&Self::SlotTable.encode()[..], &known.digest()].concat().into()
    }

    /// Merges a reply to [`Inspect::SlotTable`] into `table`. Returns whether it was one.
    pub(crate) fn merge_reply(reply: &[u8], table: &SlotTable) -> bool {
        let Some(Answer::Bulk(json)) = Answer::decode(reply) else { return false };
        serde_json::from_slice::<Vec<Assignment>>(json).map(|all| table.merge(&all)).is_ok()
    }
}

/// The published state of a replica that is busy with a handoff or retired.
#[derive(Debug, Default)]
struct Active {
    /// It ends with the replica.
    report: Weak<Ownership>,
    mail_bytes: usize,
    copy_rate: RateMeter,
}

/// What the replicas of a node publish about ownership.
#[derive(Debug)]
pub(crate) struct NodeOwnership {
    table: CacheAligned<SlotTable>,
    /// The replicas that are busy with a handoff or retired, by group number.
    active: Mutex<BTreeMap<u64, Active>>,
    transactions: TransactionTotals,
    /// The node's shard count, while it has little other work.
    idle_shards: Mutex<Option<usize>>,
    waiters: Arc<Waiters>,
    pub(crate) exchange: crate::register::Exchange,
    /// The latest version of the user table that a local replica has applied.
    pub(crate) users_version: Mutex<crate::kv::group::users::Version>,
    /// Only for the groups that have keys outside database 0. Each applied batch updates it.
    pub(crate) databases: Striped<BTreeMap<GroupId, DatabaseTotals>>,
    pub(crate) events: crate::kv::group::events::NodeEvents,
    pub(crate) memory: crate::kv::group::memory::NodeMemory,
}

impl NodeOwnership {
    pub(crate) fn new(initial: SlotMap) -> Self {
        Self {
            table: CacheAligned(SlotTable::new(initial)),
            active: Mutex::default(),
            transactions: TransactionTotals::default(),
            idle_shards: Mutex::default(),
            waiters: Arc::default(),
            exchange: Default::default(),
            users_version: Mutex::default(),
            databases: Striped::default(),
            events: Default::default(),
            memory: Default::default(),
        }
    }

    pub(crate) fn table(&self) -> &SlotTable {
        &self.table
    }

    pub(crate) fn transactions(&self) -> &TransactionTotals {
        &self.transactions
    }

    pub(crate) fn waiters(&self) -> &Arc<Waiters> {
        &self.waiters
    }

    /// Whether the node is idle, and the other replicas on the shard of `group` have less mail than
    /// `bytes_max`. Followers count, because they hold the same mail as their leaders.
    pub(super) fn allows_wide_handoff(&self, group: GroupId, bytes_max: usize) -> bool {
        let Some(shards) = *lock(&self.idle_shards) else { return false };
        let is_neighbour = |number: u64| {
            number != group.number() && shard_of(GroupId(number), shards) == shard_of(group, shards)
        };
        let active = lock(&self.active);
        let others = active.iter().filter(|(number, _)| is_neighbour(**number));
        others.map(|(_, other)| other.mail_bytes).sum::<usize>() < bytes_max
    }

    /// Allows wide handoffs on a node with this many shards, or none.
    pub(crate) fn allow_wide_handoffs(&self, shards: Option<usize>) {
        *lock(&self.idle_shards) = shards;
    }

    /// Updates the rates of the running handoffs. `now` is a monotonic time.
    pub(crate) fn measure_copy_rates(&self, now: Duration) {
        for active in lock(&self.active).values_mut() {
            match active.report.upgrade().as_ref().and_then(|it| it.outgoing.as_ref()) {
                Some(job) => active.copy_rate.record(now, job.copied_bytes),
                None => active.copy_rate = RateMeter::default(),
            }
        }
    }

    /// Returns the bytes per second of the handoff from `group`.
    pub(crate) fn copy_rate(&self, group: GroupId) -> u64 {
        lock(&self.active).get(&group.number()).map_or(0, |it| it.copy_rate.bytes_per_second())
    }

    pub(crate) fn active(&self) -> Vec<Ownership> {
        let mut active = lock(&self.active);
        active.retain(|_, it| it.report.strong_count() > 0);
        active.values().filter_map(|it| it.report.upgrade()).map(Arc::unwrap_or_clone).collect()
    }
}

impl Kv {
    /// Returns the group's slots and handoffs.
    #[must_use]
    pub fn ownership(&self) -> Ownership {
        let partitions = self.serving().map(|partition| PartitionInfo {
            slots: partition.descriptor.slots.clone(),
            epoch: partition.descriptor.epoch,
            keys: partition.keys() as u64,
            bytes: partition.memory() as u64,
        });
        let (group, partitions) = (self.group.0, partitions.collect());
        let Some(handoffs) = &self.handoffs else {
            return Ownership { group, partitions, ..Ownership::default() };
        };
        let outgoing = handoffs.outgoing.as_ref().map(|out| OutgoingInfo {
            to: out.job.to,
            range: out.job.range,
            slots: out.slots.clone(),
            epoch: out.epoch,
            released: out.released,
            throttled: out.throttled,
            copied_bytes: out.copied_bytes,
            percent: self.percent_copied(),
        });
        let incoming = handoffs.incoming.iter();
        Ownership {
            group,
            partitions,
            outgoing,
            incoming: incoming
                .map(|(from, incoming)| IncomingInfo { from: *from, slots: incoming.slots() })
                .collect(),
            released: handoffs.released.clone(),
            failure: handoffs.failure.map(|failure| failure.to_string()),
            retiring: handoffs.retiring,
            sweeping: handoffs.sweeping,
            mail_to: self.mailbox.destinations().map(|group| group.0).collect(),
            blocked_by: self.blockers(),
            open_transactions: if handoffs.retiring { self.transaction_stats().open } else { 0 },
        }
    }

    /// The progress of the current handoff. Its partitions are weighted by their keys.
    fn percent_copied(&self) -> u8 {
        let (done, all) =
            tracked(&self.partitions).fold((0, 0), |(done, all), (partition, tracker)| {
                let weight = partition.table.len() + 1;
                (done + weight * usize::from(tracker.percent()), all + weight)
            });
        done.checked_div(all).unwrap_or(100) as u8
    }

    pub(in crate::kv) fn inspect(&self, (query, known): (Inspect, &[u8]), reply: &mut Vec<u8>) {
        let json = match query {
            Inspect::Ownership => serde_json::to_vec(&self.ownership()),
            Inspect::SlotTable => match &self.node {
                Some(node) if !known.is_empty() && known == node.table.digest() => Ok("[]".into()),
                Some(node) => serde_json::to_vec(&*node.table.assignments()),
                None => serde_json::to_vec(&self.assignments()),
            },
            Inspect::SlotBytes(cursor) => serde_json::to_vec(&self.slot_bytes(cursor)),
        };
        match json {
            Ok(json) => bulk(reply, &json),
            Err(cause) => error(reply, &format!("ERR failed to encode the reply: {cause}")),
        }
    }

    /// The cursor has a partition's index above a place.
    fn slot_bytes(&self, cursor: u64) -> serde_json::Value {
        let index = cursor >> PLACE_BITS;
        let (mut bytes, mut visited) = (BTreeMap::<u16, u64>::new(), 0);
        let mut partitions = self.serving().skip(index as usize);
        let place = partitions.next().and_then(|partition| {
            partition.table.walk(cursor & ((1 << PLACE_BITS) - 1), |_, record| {
                if partition.owns(record) {
                    let size = partition.memory_of(record, SAMPLED_FIELDS);
                    *bytes.entry(slot_of(record.key())).or_default() += size;
                }
                visited += 1;
                if visited < PAGE_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        });
        let next = match place {
            Some(place) => index << PLACE_BITS | place,
            None => partitions.next().map_or(0, |_| (index + 1) << PLACE_BITS),
        };
        serde_json::json!({ "next": next, "bytes": Vec::from_iter(bytes) })
    }

    /// All that this group knows about the owners of slots.
    fn assignments(&self) -> Vec<Assignment> {
        let owned = self.serving().flat_map(|partition| {
            Assignment::of(&partition.descriptor.slots, self.group, partition.descriptor.epoch)
        });
        let released = self.handoffs.iter().flat_map(|handoffs| &handoffs.released).copied();
        let in_transit = self.outgoing().filter(|out| out.released).map(|o| o.assignments(true));
        owned.chain(released).chain(in_transit.into_iter().flatten()).collect()
    }

    pub(in crate::kv) fn publish_assignments(&self) {
        self.announce(&self.assignments());
    }

    /// Updates the node's slot table. This precedes the reply to any later entry.
    pub(super) fn announce(&self, assignments: &[Assignment]) {
        if let Some(node) = &self.node {
            node.table.merge(assignments);
        }
    }

    pub(in crate::kv) fn publish_report(&mut self) {
        let throttled = self.outgoing().filter(|out| out.throttled);
        self.set_throttled(throttled.map(|out| out.slots.clone()));
        let Some(node) = &self.node else { return };
        let report = Arc::new(self.ownership());
        let mut active = lock(&node.active);
        if report.is_idle() && !report.retiring {
            active.remove(&self.group.number());
            self.report = None;
        } else {
            let own = active.entry(self.group.number()).or_default();
            (own.report, own.mail_bytes) = (Arc::downgrade(&report), self.mailbox.pending_bytes());
            self.report = Some(report);
        }
    }

    pub(in crate::kv) fn set_throttled(&mut self, slots: Option<SlotSet>) {
        let Some(node) = &self.node else { return };
        if let Some(old) = self.throttled.take().filter(|old| Some(old) != slots.as_ref()) {
            node.table.set_throttled(&old, false);
        }
        if let Some(slots) = &slots {
            node.table.set_throttled(slots, true);
        }
        self.throttled = slots;
    }
}
