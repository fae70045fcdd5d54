//! Frees the records of slots that a group does not own, a few per entry.
//!
//! The group mails itself one message per step, so the sweep also finishes without any clients.

use std::ops::ControlFlow;

use crate::kv::format::PLACE_BITS;
use crate::kv::format::handoff_message::Message;
use crate::kv::group::Kv;
use crate::kv::partition::Partition;
use crate::slots::slot_of;

/// The sweep position after the last key.
const END: u64 = 1 << PLACE_BITS;

/// Sweeping a partition counts as at least this many records.
const PARTITION_RECORDS: usize = 4;

impl Kv {
    /// Starts to sweep the partitions of a handoff.
    pub(super) fn start_sweep(&mut self, partitions: &[u64], records: u32) {
        partitions.iter().for_each(|id| self.partition(*id).descriptor.sweep = Some(0));
        let is_combined = partitions.len() > 1;
        // A sweep that is already running may take one entry per partition.
        if !std::mem::replace(&mut self.handoffs().sweeping, true) || is_combined {
            self.send_sweep(records, is_combined);
        }
    }

    fn send_sweep(&mut self, records: u32, is_combined: bool) {
        if is_combined && std::mem::replace(&mut self.handoffs().has_combined_sweep, true) {
            return;
        }
        let message = if is_combined {
            Message::CombinedSweep { records }
        } else {
            Message::Sweep { records }
        };
        self.send(self.group, &message, &[]);
    }

    pub(super) fn on_sweep(&mut self, records: u32, is_combined: bool) {
        let is_due = |partition: &Partition| partition.descriptor.sweep.is_some();
        let (mut budget, mut unused, mut expired) = (records as usize, Vec::new(), 0);
        for partition in self.partitions.iter_mut().filter(|partition| is_due(partition)) {
            let size = partition.table.len() + partition.fields.table.len();
            partition.sweep(budget);
            budget = budget.saturating_sub(size.max(PARTITION_RECORDS));
            if !is_due(partition) && partition.is_unused() {
                expired += partition.expired;
                unused.push(partition.descriptor.id);
            }
            if budget == 0 || !is_combined {
                break;
            }
        }
        if !unused.is_empty() {
            self.remove_partitions(&unused);
        }
        let more = self.partitions.iter().any(is_due);
        let handoffs = self.handoffs();
        handoffs.expired += expired;
        handoffs.sweeping = more;
        handoffs.has_combined_sweep &= !is_combined;
        if more {
            self.send_sweep(records, is_combined);
        }
    }
}

impl Partition {
    fn is_unused(&self) -> bool {
        !self.is_serving() && self.descriptor.retained.is_empty()
    }

    /// Examines about `records` keys, and frees as many hash fields.
    fn sweep(&mut self, records: usize) {
        let Some(from) = self.descriptor.sweep else { return };
        let kept = self.descriptor.slots.union(&self.descriptor.retained);
        let (mut doomed, mut visited) = (Vec::new(), 0);
        let next = self.table.walk(from, |place, record| {
            if !kept.contains(slot_of(record.key())) {
                doomed.push((place, record.key().to_vec()));
            }
            visited += 1;
            if visited < records { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        for (place, key) in doomed {
            self.take(place, &key);
        }
        self.free_garbage();
        self.fields.free(records);
        let has_fields = match next {
            // A discarded partition can have fields whose hash header never arrived.
            None if self.is_unused() => self.fields.discard(records),
            _ => self.fields.has_garbage(),
        };
        self.descriptor.sweep = next.or(has_fields.then_some(END));
    }
}

impl Kv {
    /// Takes a step in one partition. Returns whether there was any to take.
    #[cold]
    pub(in crate::kv) fn free_garbage_step(&mut self) -> bool {
        let mut all = self.partitions.iter_mut().chain(&mut self.removed);
        let found = all.find(|it| !it.garbage.is_empty()).map(|it| it.garbage.free_step());
        self.drop_removed();
        self.publish();
        found.is_some()
    }
}
