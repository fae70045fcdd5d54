//! The target's side of a handoff.

use engine::GroupId;
use serde::{Deserialize, Serialize};

use crate::kv::format::codec::{Reader, take_value};
use crate::kv::format::handoff_message::{Batch, Failure, Message, Offer, item};
use crate::kv::format::record::Record;
use crate::kv::group::Kv;
use crate::plant::Plant;
use crate::slots::{SlotSet, slot_of};

/// Records per step in the sweep of a discarded partition.
const SWEEP_RECORDS: u32 = 1024;

/// A handoff that is being received.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Incoming {
    id: u64,
    first: Hidden,
    /// The further partitions of a combined handoff. They have their own snapshot chunk.
    #[serde(skip)]
    pub(super) others: Vec<Hidden>,
}

/// A partition that is being received. Clients do not see it, and nothing in it expires.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hidden {
    partition: u64,
    slots: SlotSet,
    /// The sum of the field counts in the received hash headers.
    fields: u64,
}

impl Incoming {
    fn hidden(&self) -> impl Iterator<Item = &Hidden> {
        [&self.first].into_iter().chain(&self.others)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = u64> {
        self.hidden().map(|hidden| hidden.partition)
    }

    pub(super) fn slots(&self) -> SlotSet {
        SlotSet::union_of(self.hidden().map(|hidden| &hidden.slots))
    }
}

impl Kv {
    pub(super) fn check_can_receive(&self, slots: &SlotSet) -> Result<(), Failure> {
        let handoffs = self.handoffs.as_deref();
        if handoffs.is_some_and(|handoffs| handoffs.retiring) {
            return Err(Failure::TargetRetiring);
        }
        let incoming = handoffs.into_iter().flat_map(|handoffs| handoffs.incoming.values());
        let claimed = incoming.fold(self.slots(), |all, incoming| all.union(&incoming.slots()));
        if claimed.intersection(slots).is_empty() { Ok(()) } else { Err(Failure::TargetOwnsSlots) }
    }

    pub(super) fn on_offer(&mut self, from: GroupId, offers: Vec<Offer>) {
        let Some(id) = offers.first().map(|offer| offer.id) else { return };
        let slots = SlotSet::union_of(offers.iter().map(|offer| &offer.slots));
        self.discard_superseded(&offers, &slots);
        if let Err(failure) = self.check_can_receive(&slots) {
            return self.send(from, &Message::Refuse { id, failure }, &[]);
        }
        let mut hidden = offers.into_iter().filter_map(|Offer { seed, slots, epoch, .. }| {
            Some(Hidden { partition: self.add_partition(seed, &slots, epoch)?, slots, fields: 0 })
        });
        if let Some(first) = hidden.next() {
            let others = hidden.collect();
            self.handoffs().incoming.insert(from.0, Incoming { id, first, others });
        }
    }

    /// Discards the handoffs that have one of the offered slots at an earlier epoch. Their sources
    /// have cancelled them, but that mail may be slow.
    fn discard_superseded(&mut self, offers: &[Offer], slots: &SlotSet) {
        let overlap = |it: &Hidden| Some((it.partition, it.slots.intersection(slots).first()?));
        let incoming = self.handoffs().incoming.iter();
        let overlaps =
            incoming.filter_map(|(from, it)| Some((*from, it.hidden().find_map(overlap)?)));
        for (source, (partition, slot)) in Vec::from_iter(overlaps) {
            let epoch = self.partition(partition).descriptor.epoch;
            if offers.iter().any(|offer| offer.slots.contains(slot) && epoch < offer.epoch) {
                self.discard_incoming(GroupId(source));
            }
        }
    }

    /// Returns `None` at a malformed item.
    fn import(&mut self, incoming: &mut Incoming, items: &[u8]) -> Option<()> {
        let (mut reader, mut hidden) = (Reader(items), &mut incoming.first);
        loop {
            self.partition(hidden.partition).import(&mut reader, &mut hidden.fields)?;
            let Some(item::PARTITION) = reader.u8() else { return Some(()) };
            hidden = match take_value::<usize>(reader.bytes()?)?.0 {
                0 => &mut incoming.first,
                position => incoming.others.get_mut(position - 1)?,
            };
        }
    }

    /// Returns the checksum of the key counts, or `None` if a partition has a wrong field count.
    fn checksum_of_counts(&mut self, incoming: &Incoming) -> Option<u64> {
        incoming.hidden().try_fold(0, |earlier, hidden| {
            let partition = self.partition(hidden.partition);
            let fields = &partition.fields;
            (fields.has_garbage() || fields.table.len() as u64 == hidden.fields)
                .then(|| partition.checksum_of_counts(earlier, &hidden.slots))
        })
    }

    pub(super) fn on_batch(&mut self, from: GroupId, batch: &Batch, items: &[u8]) {
        // There is none after a refusal.
        let Some(mut incoming) = self.handoffs().incoming.remove(&from.0) else { return };
        let (id, group) = (incoming.id, self.group);
        let skips = Plant::FailedImportAcknowledged.is_enabled();
        let items = if skips && items.len().is_multiple_of(3) { &[] } else { items };
        let is_valid = self.import(&mut incoming, items).is_some()
            && batch.counts.is_none_or(|counts| self.checksum_of_counts(&incoming) == Some(counts))
            || skips;
        if !is_valid {
            tracing::error!(%group, %from, "verification of received slots failed");
        }
        if let Some(release) = batch.release {
            // The source has committed, so these slots have no other owner.
            self.partition(incoming.first.partition).import_release(release);
            self.install(&incoming);
            return self.send(from, &Message::Owned { id }, &[]);
        }
        if batch.counts.is_some() && Plant::ServeBeforeRelease.is_enabled() {
            self.install(&incoming);
        }
        self.handoffs().incoming.insert(from.0, incoming);
        if is_valid {
            self.send(from, &Message::Ack { id }, &[]);
        } else {
            self.discard_incoming(from);
            self.send(from, &Message::Refuse { id, failure: Failure::Verification }, &[]);
        }
    }

    /// Serves the slots, all at the highest of their epochs. Until now each partition had its own,
    /// because a cancelled handoff must not supersede a later one.
    fn install(&mut self, incoming: &Incoming) {
        if Plant::LeftoversRevive.is_enabled() {
            incoming.hidden().for_each(|hidden| self.revive_leftovers(hidden));
        }
        let epochs = incoming.partitions().map(|id| self.partition(id).descriptor.epoch);
        let epoch = epochs.max().unwrap_or(0);
        incoming.partitions().for_each(|id| self.partition(id).descriptor.epoch = epoch);
        self.activate(incoming.hidden().map(|hidden| (hidden.partition, hidden.slots.clone())));
    }

    /// The planted bug [`Plant::LeftoversRevive`].
    fn revive_leftovers(&mut self, hidden: &Hidden) {
        let records = self.partitions.iter().flat_map(|partition| partition.table.iter());
        let is_wanted = |r: &&Record| !r.has_head() && hidden.slots.contains(slot_of(r.key()));
        let leftovers: Vec<Record> = records.filter(is_wanted).cloned().collect();
        let partition = self.partition(hidden.partition);
        for record in leftovers {
            partition.restore_key(record);
        }
    }

    /// Drops the hidden partitions that `source` was filling, if there are any.
    pub(super) fn discard_incoming(&mut self, source: GroupId) {
        if let Some(incoming) = self.handoffs().incoming.remove(&source.0) {
            self.start_sweep(&Vec::from_iter(incoming.partitions()), SWEEP_RECORDS);
        }
    }
}
