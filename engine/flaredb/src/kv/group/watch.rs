//! Applies the logged read of `WATCH` to the partitions of a group.

use super::Kv;
use super::routing::put_moved;
use crate::kv::format::List;
use crate::kv::format::answer::ArrayWriter;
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
}
