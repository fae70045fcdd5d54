//! Completes the transactions that a consistent cut shows in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{GroupId, TransactionId};

use super::participant::Runner;
use crate::kv::format::codec::Reader;
use crate::kv::group::Kv;
use crate::kv::partition::Partition;
use crate::plant::Plant;
use crate::slots::{SlotRange, SlotSet, slot_of};

/// The keys that one transaction has locked in one group.
#[derive(Debug)]
struct Locked {
    /// The earliest date at which the group sees them.
    date: u64,
    /// Names and images.
    keys: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Finds the values of the keys that are [locked](Kv::is_locked) in an [`engine::Cut`].
///
/// A group may lack the writes of a transaction that its coordinator has committed. Pass the state
/// of every group to [`CutTransactions::add`], one at a time, and take the locked keys from
/// [`CutTransactions::finish`]. Each transaction is then either whole or absent.
#[derive(Debug, Default)]
pub struct CutTransactions {
    locked: BTreeMap<(TransactionId, GroupId), Locked>,
    work: BTreeMap<(TransactionId, GroupId), Bytes>,
}

impl CutTransactions {
    /// Copies the locked keys and the committed work of one group.
    pub fn add(&mut self, kv: &Kv) {
        self.add_slots(kv, &SlotSet::all());
    }

    /// Like [`CutTransactions::add`], for the keys of some slots.
    pub(crate) fn add_slots(&mut self, kv: &Kv, slots: &SlotSet) {
        let Some(transactions) = &kv.transactions else { return };
        self.add_work(kv);
        for (id, keys) in transactions.holders() {
            let new = Locked { date: u64::MAX, keys: Vec::new() };
            let locked = self.locked.entry((id, kv.group)).or_insert(new);
            for key in keys.filter(|key| slots.contains(slot_of(key))) {
                let Some(partition) = kv.owner(slot_of(key)).map(|i| &kv.partitions[i]) else {
                    continue;
                };
                let time = partition.pins.time_of(key).unwrap_or(partition.clock.now);
                locked.date = locked.date.min(partition.clock.date_of(time));
                let image = partition.image(key, time, 0, usize::MAX).unwrap_or_default();
                locked.keys.push((key.to_vec(), image));
            }
        }
    }

    /// Copies only the committed work of one group.
    pub(crate) fn add_work(&mut self, kv: &Kv) {
        let Some(transactions) = &kv.transactions else { return };
        let work = transactions.unconfirmed().map(|(id, group, work)| ((id, group), work.clone()));
        self.work.extend(work.filter(|_| !Plant::CutIgnoresCommits.is_enabled()));
    }

    /// Returns the number of transactions that hold locks in the added groups.
    #[must_use]
    pub(crate) fn in_progress(&self) -> usize {
        let ids = Vec::from_iter(self.locked.keys().map(|(id, _)| id));
        ids.chunk_by(|a, b| a == b).count()
    }

    /// Returns a state machine with only the locked keys, after all committed transactions.
    #[must_use]
    pub fn finish(self) -> Kv {
        let mut kv = Kv::new(SlotRange::ALL, 0, Arc::default());
        for (part, Locked { date, keys }) in self.locked {
            let (mut scratch, mut runner) = (Partition::scratch(0, date), Runner::default());
            for (key, image) in &keys {
                scratch.store_image(key, image, 0);
            }
            let work = self.work.get(&part).and_then(|work| Reader(work).list());
            for item in work.into_iter().flat_map(|list| list.iter()) {
                runner.work(item, |_| Some(&mut scratch));
            }
            for (key, _) in &keys {
                let image = scratch.image(key, date, 0, usize::MAX).unwrap_or_default();
                kv.partitions[0].store_image(key, &image, 0);
            }
        }
        kv
    }
}
