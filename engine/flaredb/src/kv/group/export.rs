//! Lists a group's keys and values, for backups.

use super::Kv;
use crate::kv::partition::Descriptor;
use crate::kv::partition::types::Contents;
use crate::slots::{SlotSet, slot_of};

impl Kv {
    /// Iterates over the unexpired keys of the group's slots, with their expiry, in Unix
    /// milliseconds, and value. A key outside database 0 has a prefix, which [`Writer`] removes.
    ///
    /// [`Writer`]: crate::rdb::Writer
    pub fn export(&self) -> impl Iterator<Item = (&[u8], Option<u64>, Contents<'_>)> {
        self.serving().flat_map(|partition| partition.contents(|record| partition.owns(record)))
    }

    /// Like [`Kv::export`], for some slots. Also covers the slots of a handoff that is released
    /// but not confirmed by its target, unless they have returned to this group since.
    pub fn export_in(
        &self,
        slots: &SlotSet,
    ) -> impl Iterator<Item = (&[u8], Option<u64>, Contents<'_>)> + use<'_> {
        let owned = self.slots();
        let wanted = self.partitions.iter().map(|partition| {
            let Descriptor { slots: served, retained, .. } = &partition.descriptor;
            (partition, retained.difference(&owned).union(served).intersection(slots))
        });
        let wanted: Vec<_> = wanted.filter(|(_, slots)| !slots.is_empty()).collect();
        wanted.into_iter().flat_map(|(partition, slots)| {
            partition.contents(move |record| slots.contains(slot_of(record.key())))
        })
    }
}
