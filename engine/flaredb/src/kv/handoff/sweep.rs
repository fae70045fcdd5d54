//! Frees the records of slots that a group does not own, a few per entry.
//!
//! The group mails itself one message per step, so the sweep also finishes without any clients.

use std::ops::ControlFlow;

use super::message::Message;
use crate::kv::partition::Partition;
use crate::kv::{Kv, PLACE_BITS};
use crate::slots::slot_of;

/// The sweep position after the last key.
const END: u64 = 1 << PLACE_BITS;

impl Kv {
    pub(super) fn start_sweep(&mut self, partition: u64, records: u32) {
        self.partition(partition).descriptor.sweep = Some(0);
        if !std::mem::replace(&mut self.handoffs().sweeping, true) {
            self.send(self.group, &Message::Sweep { records }, &[]);
        }
    }

    pub(super) fn on_sweep(&mut self, records: u32) {
        let is_due = |partition: &Partition| partition.descriptor.sweep.is_some();
        if let Some(index) = self.partitions.iter().position(is_due) {
            let partition = &mut self.partitions[index];
            partition.sweep(records as usize);
            if !is_due(partition) && partition.is_unused() {
                self.handoffs().expired += partition.expired;
                self.remove_partition(index);
            }
        }
        let more = self.partitions.iter().any(is_due);
        self.handoffs().sweeping = more;
        if more {
            self.send(self.group, &Message::Sweep { records }, &[]);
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
