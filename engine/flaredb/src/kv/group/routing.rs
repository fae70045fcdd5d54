//! Routes a group's entries and queries to its partitions, and refuses the slots that it does not
//! own.
//!
//! A request for a key of another group has no effect. Its reply is *moved* and echoes the request,
//! so that the connection can resubmit it. A request over many keys, such as a scan, can name a set
//! of slots. Its reply then says which of them it *covered*.

use bytes::Bytes;
use engine::{LogId, Op};

use super::Kv;
use super::distributed::{KeysQuery, is_distributed};
use crate::database::Database;
use crate::kv::format::answer::{COVERED, MOVED, behind, bulk_or_nil, error, integer, old, status};
use crate::kv::format::codec::{header, put_value, start, take_value, with_stamp};
use crate::kv::format::entry::{self, Step};
use crate::kv::format::{Query, Write, query};
use crate::kv::partition::apply::UNKNOWN_ENTRY;
use crate::kv::partition::databases::decode_query;
use crate::kv::partition::read::UNKNOWN_QUERY;
use crate::kv::partition::request::{Decoded, Mutation};
use crate::kv::partition::{EXPIRED_PER_ADVANCE, EXPIRED_PER_ENTRY, Partition};
use crate::kv::storage::table::LOOK_AHEAD;
use crate::plant::Plant;
use crate::slots::{SlotSet, slot_of};

/// Restricts a flush, a [`Query::Size`] or a [`Query::Scan`] to a set of slots.
pub(crate) fn for_slots(op: &Op, slots: &SlotSet) -> Op {
    let wrap = |operation, inner: &Bytes| {
        let mut out = start(operation, query::stamp(inner).unwrap_or(0), 16 + inner.len());
        put_value(&mut out, slots);
        out.extend_from_slice(inner);
        Bytes::from(out)
    };
    match op {
        Op::Write(entry) if entry.get(1) == Some(&entry::FLUSH_DATABASE) => {
            Op::Write(wrap(entry::FLUSH_DATABASE, entry))
        }
        Op::Write(entry) => Op::Write(wrap(entry::CLEAR_SLOTS, entry)),
        Op::Read(query) => Op::Read(wrap(query::READ_SLOTS, query)),
        other => other.clone(),
    }
}

/// Whether a request may be sent without [`for_slots`], as old versions require.
pub(crate) fn is_plain_clear(op: &Op) -> bool {
    matches!(op, Op::Write(entry) if matches!(Write::decode(entry), Some((_, Write::Clear))))
}

/// Gives a request that another node has stamped the time of this node.
pub(crate) fn restamp(op: Op, unix_ms: u64) -> Op {
    // Only the outermost stamp counts: nested entries and queries run at the group clock.
    match op {
        Op::Write(entry) => Op::Write(with_stamp(entry, unix_ms)),
        // The stamp of `Recent` is a staleness bound, not a clock reading.
        Op::Read(query) if !matches!(Query::decode(&query), Some((_, Query::Recent(_)))) => {
            Op::Read(with_stamp(query, unix_ms))
        }
        other => other,
    }
}

/// The echoed entry or query, if the reply is a refusal of its slots.
pub(crate) fn moved(reply: &Bytes) -> Option<Bytes> {
    (reply.first() == Some(&MOVED)).then(|| reply.slice(1..))
}

/// The covered slots and the answer in the reply to a request from [`for_slots`].
pub(crate) fn covered(reply: &Bytes) -> Option<(SlotSet, Bytes)> {
    let (slots, answer) = take_value(reply.strip_prefix(&[COVERED])?)?;
    Some((slots, reply.slice_ref(answer)))
}

/// The reply to a request that cannot be resubmitted, because its slot left the group and returned
/// between this request and the next one of its pipeline.
pub(crate) fn overtaken() -> Bytes {
    crate::kv::format::answer::failure(
        "ERR not executed: the slot moved while the command was in flight",
    )
}

pub(super) fn put_moved(reply: &mut Vec<u8>, request: &[u8]) {
    reply.push(MOVED);
    reply.extend_from_slice(request);
}

pub(super) fn put_covered(reply: &mut Vec<u8>, slots: &SlotSet) {
    reply.push(COVERED);
    put_value(reply, slots);
}

/// How many expired keys an entry removes.
fn expiry_budget(write: Mutation<'_>) -> usize {
    match write {
        Mutation::Write(Write::AdvanceClock) => EXPIRED_PER_ADVANCE,
        _ => EXPIRED_PER_ENTRY,
    }
}

impl Kv {
    /// Whether the group still has its initial partition only. Requests then need no routing.
    fn is_unchanged(&self) -> bool {
        self.handoffs.is_none() && self.initial.is_some()
    }

    /// The index of the partition that serves `slot`.
    pub(super) fn owner(&self, slot: u16) -> Option<usize> {
        let found = self.owners.get(self.owners.partition_point(|(range, _)| range.last < slot));
        let owner = found.filter(|(range, _)| range.first <= slot).map(|(_, index)| *index);
        if owner.is_none() && Plant::OwnershipNotChecked.is_enabled() {
            return self.partitions.iter().position(|p| p.descriptor.retained.contains(slot));
        }
        owner
    }

    /// Rebuilds `owners` after partitions or their slots have changed.
    pub(super) fn index_partitions(&mut self) {
        self.owners.clear();
        for (index, partition) in self.partitions.iter().enumerate() {
            self.owners.extend(partition.descriptor.slots.ranges().iter().map(|r| (*r, index)));
        }
        self.owners.sort_unstable_by_key(|(range, _)| range.first);
        self.stamp = None;
    }

    /// Loads the records of the first keys into the CPU cache.
    pub(super) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        if let [only] = &self.partitions[..] {
            return only.fetch(keys);
        }
        let (mut found, mut count) = ([(0, &[][..]); LOOK_AHEAD], 0);
        let owned = keys.filter_map(|key| Some((self.owner(slot_of(key))?, key)));
        for (place, key) in found.iter_mut().zip(owned) {
            (*place, count) = (key, count + 1);
        }
        found[..count].sort_unstable_by_key(|(index, _)| *index);
        for keys in found[..count].chunk_by(|a, b| a.0 == b.0) {
            self.partitions[keys[0].0].fetch(keys.iter().map(|(_, key)| *key));
        }
    }

    /// Applies one entry. Malformed bytes change nothing and get the same error on every replica.
    #[inline]
    pub(super) fn apply_entry(&mut self, id: LogId, data: &Bytes, reply: &mut Vec<u8>) {
        if self.transactions.is_none() && !is_distributed(data)
            || self.apply_with_locks(id, data, reply).is_none()
        {
            self.execute(data, reply);
        }
    }

    /// Applies an entry that need not wait for locks.
    #[inline]
    pub(super) fn execute(&mut self, data: &[u8], reply: &mut Vec<u8>) {
        let decoded = Mutation::decode(data);
        if let (Some(index), Some((_, write))) = (&mut self.write_index, decoded) {
            index.note_write(write.keys());
        }
        if let (Some(waiters), Some((_, write))) = (&mut self.waiters, decoded) {
            waiters.note_write(write.keys());
        }
        match decoded {
            Some((stamp, write)) if self.is_unchanged() => {
                self.partitions[0].apply(stamp, write, expiry_budget(write), reply);
            }
            Some((stamp, write)) => {
                self.route_write(stamp, write, data, reply);
                self.check_target();
            }
            None => {
                if self.apply_to_group(data, reply).is_none() {
                    error(reply, UNKNOWN_ENTRY);
                }
            }
        }
    }

    fn apply_to_group(&mut self, data: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        if let Some(messages) = self.mailbox.receive(data, reply) {
            self.receive_mail(messages, None);
            return Some(());
        }
        match header(data)? {
            (entry::CONTROL, _, operands) => self.apply_control(take_value(operands)?.0, reply),
            (operation @ (entry::BOUNDED_JOB | entry::COMBINED_JOB), _, operands) => {
                let is_combined = operation == entry::COMBINED_JOB;
                self.apply_bounded_job(take_value(operands)?.0, is_combined, reply);
            }
            (entry::WIDENING_MAIL, _, packet) => self.apply_widening_mail(packet, reply)?,
            (entry::SUM_FINGERPRINTS, ..) => self.apply_summed_fingerprints(reply),
            (entry::REGISTER, _, operands) => self.apply_register(take_value(operands)?.0, reply),
            (entry::USERS, _, operands) => self.apply_users(take_value(operands)?.0, reply),
            (entry::FLUSH_DATABASE, ..) => self.apply_flush(data, reply)?,
            (entry::CLEAR_SLOTS, stamp, operands) => {
                let slots = take_value::<SlotSet>(operands)?.0.intersection(&self.slots());
                if slots.is_empty() {
                    put_moved(reply, data);
                } else {
                    self.write_index = None;
                    put_covered(reply, &slots);
                    self.apply_to_slots(&slots, stamp, Write::Clear, reply);
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn route_write(&mut self, stamp: u64, write: Mutation<'_>, data: &[u8], reply: &mut Vec<u8>) {
        match write {
            // The sender takes the reply to cover the initial slots.
            Mutation::Write(Write::Clear)
                if !SlotSet::from_iter(self.initial).difference(&self.slots()).is_empty() =>
            {
                put_moved(reply, data);
            }
            Mutation::Write(write @ (Write::Clear | Write::AdvanceClock | Write::Forget(_))) => {
                self.apply_to_slots(&self.slots(), stamp, write, reply);
            }
            _ => {
                // Connections send a transaction without keys to the owner of slot 0.
                // Outside a distributed transaction, all keys share a slot.
                let slot = write.keys().first().map_or(0, slot_of);
                self.advance_clocks(stamp);
                let Some(index) = self.owner(slot) else { return put_moved(reply, data) };
                let partition = &mut self.partitions[index];
                partition.track(|tracker| tracker.begin_entry(slot));
                partition.apply(stamp, write, EXPIRED_PER_ENTRY, reply);
            }
        }
    }

    /// Applies a write without keys to every partition that serves one of `slots`.
    fn apply_to_slots(&mut self, slots: &SlotSet, stamp: u64, write: Write<'_>, out: &mut Vec<u8>) {
        self.advance_clocks(stamp);
        let write = Mutation::Write(write);
        let budget = (expiry_budget(write) / self.partitions.len().max(1)).max(EXPIRED_PER_ENTRY);
        let start = out.len();
        for partition in &mut self.partitions {
            if !partition.descriptor.slots.intersection(slots).is_empty() {
                partition.apply(stamp, write, budget, out);
                out.truncate(start);
            }
        }
        status(out, "OK");
    }

    /// Every write advances the clocks of all serving partitions, as if they had one clock.
    /// Repeating a timestamp would change none of them, but the writes of an unchanged group do not
    /// record theirs.
    pub(super) fn advance_clocks(&mut self, stamp: u64) {
        if self.stamp.replace(stamp) == Some(stamp) && !self.is_unchanged() {
            return;
        }
        for partition in &mut self.partitions {
            if partition.is_serving() {
                partition.clock.advance(stamp);
            } else if Plant::HiddenPartitionExpires.is_enabled() {
                partition.clock.advance(stamp);
                partition.collect_garbage(EXPIRED_PER_ENTRY);
            }
        }
    }

    /// Appends the reply to a query, or returns it as shared memory.
    #[inline]
    pub(super) fn answer(&mut self, data: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        // `Recent` may wrap a query for the group.
        let is_for_partition = data.get(1).is_some_and(|operation| *operation < query::RECENT);
        if is_for_partition && self.is_unchanged() {
            return self.partitions[0].answer(data, reply);
        }
        if let Some(query) = KeysQuery::decode(data) {
            self.read_keys(query, reply);
            return None;
        }
        if let Some((query::POLL, stamp, operands)) = header(data) {
            self.answer_poll(stamp, operands, reply).unwrap_or_else(|| error(reply, UNKNOWN_QUERY));
            return None;
        }
        self.route_query(data, reply)
    }

    fn route_query(&self, data: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        // A `Recent` query is evaluated at the group clock, whatever the inner timestamp.
        let (inner, stamp) = match header(data) {
            Some((query::RECENT, _, inner)) => (inner, None),
            other => (data, other.map(|(_, stamp, _)| stamp)),
        };
        let Some(decoded) = Decoded::of(Step::Read(inner)) else {
            if self.answer_for_group(inner, stamp, reply).is_none() {
                error(reply, UNKNOWN_QUERY);
            }
            return None;
        };
        let keys = decoded.keys();
        // A follower read has a staleness bound, which a locked key may exceed.
        let is_follower_read = stamp.is_none() && query::stamp(data) != Some(0);
        if is_follower_read && self.has_locked_key(keys) {
            old(reply);
            return None;
        }
        let owner = match decoded {
            _ if self.is_unchanged() => Some(0),
            Decoded::Query(query @ (Query::Size | Query::Random(_))) => {
                self.answer_for_slots(None, (Database::DEFAULT, query), inner, stamp, reply);
                return None;
            }
            // A cursor is valid in one partition only.
            Decoded::Query(Query::Scan { .. }) if self.serving().count() > 1 => None,
            Decoded::Query(Query::Scan { .. }) => self.owners.first().map(|(_, index)| *index),
            Decoded::Query(Query::SlotSize(slot)) => self.owner(slot),
            _ => self.owner(keys.first().map_or(0, slot_of)),
        };
        match owner {
            Some(index) => return self.partitions[index].answer(data, reply),
            None => put_moved(reply, inner),
        }
        None
    }

    fn answer_for_group(&self, data: &[u8], stamp: Option<u64>, reply: &mut Vec<u8>) -> Option<()> {
        match header(data)? {
            (query::INSPECT, _, operands) => self.inspect(take_value(operands)?, reply),
            (super::memory::REFUSAL, _, operands) => self.answer_refusal(operands, reply),
            (super::read_only::READ_ONLY, stamp, entry) => {
                self.answer_read_only(stamp, entry, reply);
            }
            (query::HEARTBEAT, _, operands) => self.answer_heartbeat(operands, reply)?,
            (query::USERS, ..) => self.answer_users(reply),
            (query::IN_DATABASE, ..) => {
                self.answer_for_slots(None, decode_query(data)?, data, stamp, reply);
            }
            (query::READ_SLOTS, _, operands) => {
                let (slots, inner) = take_value::<SlotSet>(operands)?;
                let query = decode_query(inner)?;
                if query.1 != Query::Size {
                    return self.scan_slots(&slots, query.1, data, stamp, reply);
                }
                match Some(slots.intersection(&self.slots())).filter(|it| !it.is_empty()) {
                    Some(slots) => self.answer_for_slots(Some(&slots), query, data, stamp, reply),
                    None => put_moved(reply, data),
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Evaluates a query over the keys of some owned slots, or of all of them.
    fn answer_for_slots(
        &self,
        slots: Option<&SlotSet>,
        (database, query): (Database, Query<'_>),
        data: &[u8],
        stamp: Option<u64>,
        reply: &mut Vec<u8>,
    ) {
        let mut is_behind = false;
        let mut parts: Vec<(&Partition, SlotSet, u64)> = Vec::new();
        for partition in self.serving() {
            let own = &partition.descriptor.slots;
            let shared = slots.map_or_else(|| own.clone(), |slots| own.intersection(slots));
            if !shared.is_empty() {
                let now = (partition.clock.now, false);
                let (time, behind) = stamp.map_or(now, |stamp| partition.time_for(stamp));
                is_behind |= behind;
                parts.push((partition, shared, time));
            }
        }
        if is_behind {
            behind(reply, data);
        }
        if let Some(slots) = slots {
            put_covered(reply, slots);
        }
        match query {
            Query::Size => {
                let sizes =
                    parts.iter().map(|(p, slots, time)| p.count_live(database, *time, slots));
                integer(reply, sizes.sum::<usize>() as i64);
            }
            Query::Random(from) => {
                let rotated = parts.iter().cycle().skip(from as usize % parts.len().max(1));
                let found = rotated
                    .take(parts.len())
                    .filter(|(partition, ..)| partition.keys() > 0)
                    .find_map(|(partition, _, time)| {
                        partition.first_live_from(database, *time, from)
                    });
                bulk_or_nil(reply, found);
            }
            _ => error(reply, UNKNOWN_QUERY),
        }
    }
}
