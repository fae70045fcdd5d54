//! The target's side of a handoff.

use engine::GroupId;
use serde::{Deserialize, Serialize};

use super::message::{Batch, Failure, Message, Offer, Release};
use crate::kv::Kv;
use crate::kv::record::Record;
use crate::plant::Plant;
use crate::slots::{SlotSet, slot_of};

/// Records per step in the sweep of a discarded partition.
const SWEEP_RECORDS: u32 = 1024;

/// A hidden partition that is being received. Clients do not see it, and nothing in it expires.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Incoming {
    id: u64,
    pub(super) partition: u64,
    pub(super) slots: SlotSet,
    /// The sum of the field counts in the received hash headers.
    fields: u64,
}

impl Kv {
    pub(super) fn check_can_receive(&self, slots: &SlotSet) -> Result<(), Failure> {
        let handoffs = self.handoffs.as_deref();
        if handoffs.is_some_and(|handoffs| handoffs.retiring) {
            return Err(Failure::TargetRetiring);
        }
        let incoming = handoffs.into_iter().flat_map(|handoffs| handoffs.incoming.values());
        let claimed = incoming.fold(self.slots(), |all, incoming| all.union(&incoming.slots));
        if claimed.intersection(slots).is_empty() { Ok(()) } else { Err(Failure::TargetOwnsSlots) }
    }

    pub(super) fn on_offer(&mut self, from: GroupId, Offer { id, seed, slots, epoch }: Offer) {
        // Other sources have cancelled their handoffs of these slots, but that mail may be slow.
        let overlaps = |incoming: &Incoming| !incoming.slots.intersection(&slots).is_empty();
        let incoming = self.handoffs().incoming.iter();
        let stale: Vec<_> = incoming.filter(|(_, i)| overlaps(i)).map(|(g, _)| *g).collect();
        let is_later = |kv: &mut Self, source: u64| {
            let partition = kv.handoffs().incoming[&source].partition;
            kv.partition(partition).descriptor.epoch < epoch
        };
        for source in stale {
            if is_later(self, source) {
                self.discard_incoming(GroupId(source));
            }
        }
        if let Err(failure) = self.check_can_receive(&slots) {
            return self.send(from, &Message::Refuse { id, failure }, &[]);
        }
        if let Some(partition) = self.add_partition(seed, &slots, epoch) {
            self.handoffs().incoming.insert(from.0, Incoming { id, partition, slots, fields: 0 });
        }
    }

    pub(super) fn on_batch(&mut self, from: GroupId, batch: &Batch, items: &[u8]) {
        // There is none after a refusal.
        let Some(mut incoming) = self.handoffs().incoming.remove(&from.0) else { return };
        let (id, group) = (incoming.id, self.group);
        let partition = self.partition(incoming.partition);
        let skips = Plant::FailedImportAcknowledged.is_enabled();
        let items = if skips && items.len() % 3 == 0 { &[] } else { items };
        let is_valid = partition.import(items, &mut incoming.fields).is_some()
            && batch.counts.is_none_or(|counts| {
                let fields = &partition.fields;
                counts == partition.checksum_of_counts(&incoming.slots)
                    && (fields.has_garbage() || fields.table.len() as u64 == incoming.fields)
            })
            || skips;
        if !is_valid {
            tracing::error!(%group, %from, "verification of received slots failed");
        }
        if let Some(release) = batch.release {
            // The source has committed, so these slots have no other owner.
            self.install(incoming, release);
            return self.send(from, &Message::Owned { id }, &[]);
        }
        if batch.counts.is_some() && Plant::ServeBeforeRelease.is_enabled() {
            self.activate(incoming.partition, incoming.slots.clone());
        }
        self.handoffs().incoming.insert(from.0, incoming);
        if is_valid {
            self.send(from, &Message::Ack { id }, &[]);
        } else {
            self.discard_incoming(from);
            self.send(from, &Message::Refuse { id, failure: Failure::Verification }, &[]);
        }
    }

    fn install(&mut self, incoming: Incoming, release: Release) {
        if Plant::LeftoversRevive.is_enabled() {
            self.revive_leftovers(&incoming);
        }
        let partition = self.partition(incoming.partition);
        if !Plant::ClockDropped.is_enabled() {
            (partition.clock.now, partition.clock.ahead) = (release.clock, release.clock_ahead);
        }
        partition.sessions.forgotten = release.sessions_forgotten;
        partition.fields.set_next_number(release.next_hash);
        self.activate(incoming.partition, incoming.slots);
    }

    /// The planted bug [`Plant::LeftoversRevive`].
    fn revive_leftovers(&mut self, incoming: &Incoming) {
        let records = self.partitions.iter().flat_map(|partition| partition.table.iter());
        let is_wanted = |r: &&Record| !r.has_head() && incoming.slots.contains(slot_of(r.key()));
        let leftovers: Vec<Record> = records.filter(is_wanted).cloned().collect();
        let partition = self.partition(incoming.partition);
        for record in leftovers {
            partition.restore_key(record);
        }
    }

    /// Drops the hidden partition that `source` was filling, if there is one.
    pub(super) fn discard_incoming(&mut self, source: GroupId) {
        if let Some(incoming) = self.handoffs().incoming.remove(&source.0) {
            self.start_sweep(incoming.partition, SWEEP_RECORDS);
        }
    }
}
