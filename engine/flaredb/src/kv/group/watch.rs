//! Applies the logged read of `WATCH`, and the switch of fingerprints, to a group's partitions.

use super::Kv;
use super::routing::put_moved;
use crate::kv::format::List;
use crate::kv::format::answer::{ArrayWriter, status};
use crate::slots::slot_of;

impl Kv {
    /// Applies the logged `query` of a `WATCH`. Its keys may be in several slots.
    pub(super) fn apply_watch(&mut self, query: &[u8], keys: List<'_>, reply: &mut Vec<u8>) {
        let owners = keys.iter().map(|key| self.owner(slot_of(key)));
        let Some(owners) = owners.collect::<Option<Vec<_>>>() else {
            return put_moved(reply, query);
        };
        let mut versions = ArrayWriter::array(reply);
        for (key, index) in keys.iter().zip(owners) {
            versions.item(Some(&self.partitions[index].watch(key)));
        }
    }

    /// Whether the leader should propose the switch to summed fingerprints.
    #[inline]
    pub(super) fn wants_summed_fingerprints(&self) -> bool {
        self.serving().any(|partition| partition.fingerprints.wants_sums()) && self.node.is_some()
    }

    pub(super) fn apply_summed_fingerprints(&mut self, reply: &mut Vec<u8>) {
        // A partition that is being received will get registrations for sequential fingerprints.
        for partition in self.partitions.iter_mut().filter(|it| it.is_serving()) {
            partition.sum_fingerprints();
        }
        status(reply, "OK");
    }
}
