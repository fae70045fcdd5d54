//! The slot handoff: one protocol for splitting and merging groups and for moving slots.
//!
//! A *job* gives the slots that the source group owns within a range to a target group. It is one
//! handoff, which is *combined* if it has several partitions. Before command version 10, it is one
//! handoff per partition. Every step is a part of `apply`, and the groups talk through their
//! [`Mailbox`](engine::Mailbox)es, so a new leader continues where the old one stopped.
//!
//! | step | effect |
//! |---|---|
//! | offer | The target creates hidden partitions, or refuses. |
//! | batch, repeated | The source sends records, and again those that change. |
//! | check | The target verifies the key counts of a batch that left nothing to send. |
//! | release | The commit point. The source sends the last batch and stops serving, in one entry. |
//! | owned | The target serves the slots. The source then sweeps its copy. |
//!
//! # Invariants
//! - At most one group serves a slot.
//! - The source serves a slot until the release, and afterwards refuses it without any effect.
//! - Before the release, either side can cancel. After it, neither can.
//! - A *bounded* job takes only partitions that existed at its start, so it ends although other
//!   jobs bring its slots back.

mod control;
mod import;
mod invariants;
mod report;
mod snapshot;
mod source;
mod sweep;
mod target;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use engine::GroupId;
use serde::{Deserialize, Serialize};

pub use control::Control;
pub(crate) use control::{heartbeat_query, register_entry};
pub use report::{IncomingInfo, OutgoingInfo, Ownership, PartitionInfo};
pub(crate) use report::{Inspect, NodeOwnership};
pub(super) use snapshot::GroupSnapshot;
pub(super) use source::Widening;

use super::{Kv, announcement};
use crate::kv::format::codec::{put_value, take_value};
use crate::kv::format::handoff_message::{Failure, Message};
use crate::kv::format::versions::COMBINED_VERSION;
use crate::kv::partition::{Descriptor, Partition};
use crate::slots::{Assignment, SlotSet};
use source::Outgoing;
use target::Incoming;

/// The handoff state of a group. A part of the snapshot format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Handoffs {
    /// The last ID given to a partition or an outgoing handoff.
    last_id: u64,
    outgoing: Option<Outgoing>,
    /// By the ID of the source group.
    incoming: BTreeMap<u64, Incoming>,
    /// Where each released slot went, so that a restarted node can redirect its clients.
    released: Vec<Assignment>,
    /// Why the last job ended early.
    failure: Option<Failure>,
    /// The group is giving up all its slots, and accepts no others.
    retiring: bool,
    /// A `Sweep` message is in the mailbox.
    sweeping: bool,
    /// A `CombinedSweep` message is in the mailbox. Has its own snapshot chunk.
    #[serde(skip)]
    has_combined_sweep: bool,
    /// The keys that expired in partitions that no longer exist.
    expired: u64,
}

impl Handoffs {
    pub(super) fn expired(&self) -> u64 {
        self.expired
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Kv {
    /// The handoff state, for changing it.
    fn handoffs(&mut self) -> &mut Handoffs {
        self.report_due = true;
        self.use_mail()
    }

    /// Call before the mailbox changes. The first call ends the use of the old snapshot format.
    pub(super) fn use_mail(&mut self) -> &mut Handoffs {
        if self.handoffs.is_none() && self.initial.is_none() {
            self.remove_partitions(&[0]);
        }
        // A published report may name mail that is acknowledged now.
        self.report_due |= self.report.is_some();
        self.handoffs.get_or_insert_default()
    }

    /// Handles one message, up to the first step of a transaction's transfer. Returns whether it
    /// was a batch.
    pub(super) fn receive_message(&mut self, from: GroupId, bytes: &[u8]) -> bool {
        let is_announcement = announcement::operation_of(bytes).is_some();
        if is_announcement || self.receive_transaction_message(from, bytes) {
            return false;
        }
        let message = take_value(bytes);
        let is_batch = matches!(message, Some((Message::Batch(_), _)));
        match message {
            Some((Message::Offer(offer), _)) => self.on_offer(from, vec![offer]),
            Some((Message::CombinedOffer(offers), _)) => self.on_offer(from, offers),
            Some((Message::Batch(batch), items)) => self.on_batch(from, &batch, items),
            Some((Message::Cancel, _)) => self.discard_incoming(from),
            Some((Message::Ack { id }, _)) => self.on_ack(id),
            Some((Message::Refuse { id, failure }, _)) => self.on_refusal(id, failure),
            Some((Message::Owned { id }, _)) => self.on_owned(id),
            Some((Message::Sweep { records }, _)) => self.on_sweep(records, false),
            Some((Message::CombinedSweep { records }, _)) => self.on_sweep(records, true),
            None => tracing::error!(group = %self.group, %from, "malformed handoff message"),
        }
        is_batch
    }

    /// Mails a message, followed by the items of a batch. Mail to a destroyed group is dropped.
    fn send(&mut self, to: GroupId, message: &Message, items: &[u8]) {
        if matches!(message, Message::CombinedOffer(_) | Message::CombinedSweep { .. }) {
            self.announce_version(to, COMBINED_VERSION);
        }
        let mut bytes = Vec::with_capacity(64 + items.len());
        put_value(&mut bytes, message);
        bytes.extend_from_slice(items);
        if let Err(error) = self.mailbox.send_large(to, &bytes) {
            tracing::warn!(group = %self.group, %to, %error, "handoff message dropped");
        }
    }

    /// # Panics
    /// If there is no such partition. The handoff state refers only to existing ones.
    fn partition(&mut self, id: u64) -> &mut Partition {
        match self.partitions.binary_search_by_key(&id, |partition| partition.descriptor.id) {
            Ok(index) => &mut self.partitions[index],
            Err(_) => panic!("partition {id} of a handoff does not exist"),
        }
    }

    /// Adds an empty partition for `slots`, which it does not serve yet. Returns its ID, or `None`
    /// if there are no slots.
    fn add_partition(&mut self, seed: u64, slots: &SlotSet, epoch: u32) -> Option<u64> {
        let (range, id) = (slots.bounds()?, self.handoffs().next_id());
        let descriptor = Descriptor::new(id, seed, range, SlotSet::default(), epoch);
        self.partitions.push(Partition::new(descriptor, self.gauges.clone()));
        Some(id)
    }

    /// Removes the partitions with these IDs, which are in ascending order.
    fn remove_partitions(&mut self, ids: &[u64]) {
        for partition in std::mem::take(&mut self.partitions) {
            let is_removed = ids.binary_search(&partition.descriptor.id).is_ok();
            if is_removed { &mut self.removed } else { &mut self.partitions }.push(partition);
        }
        self.index_partitions();
    }

    /// Starts to serve slots from the partitions with these IDs.
    fn activate(&mut self, partitions: impl IntoIterator<Item = (u64, SlotSet)>) {
        let (group, mut assignments, mut epoch) = (self.group, Vec::new(), 0);
        for (id, slots) in partitions {
            let partition = self.partition(id);
            epoch = partition.descriptor.epoch;
            assignments.extend(Assignment::of(&slots, group, epoch));
            partition.set_slots(slots);
        }
        let slots = SlotSet::from_iter(assignments.iter().map(|assignment| assignment.slots));
        tracing::info!(%group, %slots, epoch, "serving new slots");
        // The keys may have changed while another group had them.
        self.write_index = None;
        self.index_partitions();
        self.announce(&assignments);
    }
}
