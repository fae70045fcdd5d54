//! Shares the memory for the shipments of one range among the ranges of their targets.
//!
//! The targets of each range wait in a *queue*. A queue may take no more memory than stays free, so
//! a range that never replies leaves half of it to the others.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use engine::GroupId;

use crate::plant::Plant;
use crate::range_table::RangeTable;
use crate::registry::Agenda;

/// A shipment that has not ended, or a queue that has begun none, is *stalled* after this time. The
/// agenda then drops its hints, which would leave no room for others. A search finds them again.
const STALL_MS: u64 = 1000;

struct InFlight {
    range: GroupId,
    bytes: u64,
    began_ms: u64,
}

#[derive(Default)]
struct Queue {
    targets: VecDeque<Bytes>,
    /// The memory of its shipments, and when the latest has begun.
    bytes: u64,
    began_ms: u64,
}

impl Queue {
    fn add(&mut self, shipment: &InFlight) {
        self.bytes += shipment.bytes;
        self.began_ms = self.began_ms.max(shipment.began_ms);
    }

    /// Returns its part of the used memory. A large shipment, or a lower limit, can take a queue
    /// beyond its half, which must not stop the others.
    fn charge(&self, bytes_max: u64) -> u64 {
        self.bytes.min(bytes_max / 2)
    }

    fn can_begin(&self, free_bytes: u64) -> bool {
        !self.targets.is_empty() && self.bytes < free_bytes
    }
}

#[derive(Default)]
pub(super) struct Shipments {
    /// By target.
    in_flight: BTreeMap<Bytes, InFlight>,
    queues: BTreeMap<GroupId, Queue>,
    /// The number of the range whose turn is next.
    turn: u64,
    /// The version of the table that has chosen the queues.
    table_version: u64,
}

impl Shipments {
    /// Calls `begin` for the targets that have room, with their senders. It returns the memory of
    /// the new shipment, for which [`Shipments::finish`] must follow, or `None` to drop the hints.
    pub(super) fn begin_ready(
        &mut self,
        agenda: &mut Agenda,
        table: &RangeTable,
        (bytes_max, now_ms): (u64, u64),
        mut begin: impl FnMut(&Bytes, BTreeMap<Bytes, u64>) -> Option<u64>,
    ) {
        self.follow(table);
        while let Some(target) = agenda.take_target() {
            self.queues.entry(queue_of(table, &target)).or_default().targets.push_back(target);
        }
        let mut used: u64 = self.queues.values().map(|queue| queue.charge(bytes_max)).sum();
        while let Some((range, queue)) = self.next_queue(bytes_max.saturating_sub(used), now_ms)
            && let Some(target) = queue.targets.pop_front()
        {
            let Some(bytes) = begin(&target, agenda.take_channels(&target)) else {
                agenda.finish_target(target);
                continue;
            };
            let shipment = InFlight { range, bytes, began_ms: now_ms };
            used -= queue.charge(bytes_max);
            queue.add(&shipment);
            used += queue.charge(bytes_max);
            self.in_flight.insert(target, shipment);
        }
        self.queues.retain(|_, queue| {
            if queue.bytes > 0 && now_ms >= queue.began_ms + STALL_MS {
                for target in queue.targets.drain(..) {
                    agenda.take_channels(&target);
                    agenda.finish_target(target);
                }
            }
            queue.bytes > 0 || !queue.targets.is_empty()
        });
    }

    pub(super) fn finish(&mut self, target: &Bytes) {
        if let Some(InFlight { range, bytes, .. }) = self.in_flight.remove(target) {
            self.queues.entry(range).and_modify(|queue| queue.bytes -= bytes);
        }
    }

    /// Returns the targets whose shipments are stalled.
    pub(super) fn stalled(&self, now_ms: u64) -> impl Iterator<Item = &Bytes> {
        let stalled = self.in_flight.iter().filter(move |(_, it)| now_ms >= it.began_ms + STALL_MS);
        stalled.map(|(target, _)| target)
    }

    fn next_queue(&mut self, free_bytes: u64, now_ms: u64) -> Option<(GroupId, &mut Queue)> {
        // Two stalled queues can take all memory. An empty one then still gets one shipment.
        let is_moving = |queue: &Queue| queue.bytes > 0 && now_ms < queue.began_ms + STALL_MS;
        let free_bytes = match free_bytes {
            0 => u64::from(!self.queues.values().any(is_moving)),
            bytes => bytes,
        };
        let turn = GroupId(self.turn);
        let mut queues = self.queues.range(turn..).chain(self.queues.range(..turn));
        let range = *queues.find(|(_, queue)| queue.can_begin(free_bytes))?.0;
        self.turn = range.0 + 1;
        Some((range, self.queues.get_mut(&range)?))
    }

    /// Moves the targets and the shipments to the queues of their current owners.
    fn follow(&mut self, table: &RangeTable) {
        if std::mem::replace(&mut self.table_version, table.version()) == table.version() {
            return;
        }
        for target in std::mem::take(&mut self.queues).into_values().flat_map(|queue| queue.targets)
        {
            self.queues.entry(queue_of(table, &target)).or_default().targets.push_back(target);
        }
        for (target, shipment) in &mut self.in_flight {
            shipment.range = queue_of(table, target);
            self.queues.entry(shipment.range).or_default().add(shipment);
        }
    }
}

fn queue_of(table: &RangeTable, target: &[u8]) -> GroupId {
    table.owner(if Plant::ShipmentsShareOneQueue.is_enabled() { &[] } else { target })
}
