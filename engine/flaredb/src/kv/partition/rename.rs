//! Applies RENAME, MOVE and COPY.

use bytes::Bytes;

use super::Partition;
use super::apply::Applied;
use crate::database::Database;
use crate::kv::format::answer::{error, integer, status};
use crate::kv::format::entry::{LARGE_COPY, Write};
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::field;

const NO_SUCH_KEY: &str = "ERR no such key";

/// Limits on how much one entry may copy of hashes and collections. The numbers and texts are
/// replicated state.
pub(super) struct CopyLimit {
    fields: u64,
    /// This many bytes of a page count as one field.
    bytes_per_field: usize,
    too_many_bytes: &'static str,
    /// If set, a hash field counts once whatever its size.
    too_many_fields: Option<&'static str>,
}

impl CopyLimit {
    pub(super) const PLAIN: Self = Self {
        fields: 65_536,
        bytes_per_field: 256,
        too_many_bytes: "ERR COPY is limited to 16 MiB of lists, sets, sorted sets and streams",
        too_many_fields: Some("ERR more than 65536 fields of hashes are not copied at once"),
    };
    pub(super) const LARGE: Self = Self {
        fields: 2 << 20,
        bytes_per_field: 128,
        too_many_bytes: "ERR COPY is limited to 256 MiB, at 128 bytes or more per hash field",
        too_many_fields: None,
    };
}

/// Returns the form of a COPY entry that has the higher limit. Every node must support it.
pub(crate) fn large_copy(entry: Bytes) -> Bytes {
    let mut entry = Vec::from(entry);
    entry[1] = LARGE_COPY;
    entry.into()
}

impl Partition {
    pub(super) fn rename(
        &mut self,
        key: &[u8],
        to: &[u8],
        only_if_absent: bool,
        reply: &mut Vec<u8>,
    ) -> Applied {
        let source = self.lookup(key);
        if !source.exists() {
            // Only MOVE renames a key into another database.
            let is_move = Database::split(key).0 != Database::split(to).0;
            return is_move.then(|| integer(reply, 0)).ok_or(NO_SUCH_KEY);
        }
        let found = self.lookup(to);
        let (place, target, taken) = (source.place, found.place, found.exists());
        if key != to && !(taken && only_if_absent) {
            self.take(target, to);
            if let Some(record) = self.detach(place, key) {
                if let Some(head) = record.head() {
                    self.track(|tracker| tracker.hash_renamed(head.hash, place, target));
                }
                self.add(target, record.moved(to, record.deadline()));
            }
        }
        match only_if_absent {
            true => integer(reply, i64::from(!taken)),
            false => status(reply, "OK"),
        }
        Ok(())
    }

    /// The cost of copying pages or fields by their size. Stops counting above the limit.
    fn cost_by_size(&self, head: Head, is_hash: bool, limit: &CopyLimit) -> u64 {
        let add = |sum: u64, record: &Record| {
            let name_bytes = if is_hash { field(record).len() } else { 0 };
            let cost = (name_bytes + record.value().len()).div_ceil(limit.bytes_per_field) as u64;
            Some(sum + cost).filter(|sum| *sum <= limit.fields)
        };
        self.fields.of(head.hash).try_fold(0, add).unwrap_or(limit.fields + 1)
    }

    pub(super) fn copy(&mut self, write: Write<'_>, limit: &CopyLimit, reply: &mut Vec<u8>) {
        let Write::Copy { key, to, replace } = write else { unreachable!("the write is a COPY") };
        match self.try_copy(key, to, replace, limit) {
            Ok(is_copied) => integer(reply, is_copied.into()),
            Err(text) => error(reply, text),
        }
    }

    /// Gives another key the same value and deadline. Returns whether it did.
    fn try_copy(
        &mut self,
        key: &[u8],
        to: &[u8],
        replace: bool,
        limit: &CopyLimit,
    ) -> Applied<bool> {
        let (taken, found) = (self.lookup(to), self.lookup(key));
        if !found.exists() || taken.exists() && !replace || key == to {
            return Ok(false);
        }
        let (place, target, source) = (found.place, taken.place, self.record(found));
        let (head, kind) = (source.and_then(Record::head), source.and_then(Record::kind));
        let (cost, too_many) = match limit.too_many_fields.filter(|_| kind.is_none()) {
            Some(text) => (head.map_or(0, |head| head.fields), text),
            None => {
                let cost = head.map_or(0, |head| self.cost_by_size(head, kind.is_none(), limit));
                (cost, limit.too_many_bytes)
            }
        };
        let copied = self.copied + cost;
        if copied > limit.fields {
            return Err(too_many);
        }
        self.copied = copied;
        self.take(target, to);
        let copied = head.map(|head| {
            let hash = match kind {
                Some(_) => self.fields.collection_number(),
                None => self.fields.number(),
            };
            for record in self.fields.of(head.hash).cloned().collect::<Vec<_>>() {
                self.put_field(hash, field(&record), record.value(), record.deadline());
            }
            // The version of a collection is also its page counter.
            Head { hash, version: kind.map_or(0, |_| head.version), ..head }
        });
        if let Some(record) = self.table.find(place, key) {
            let mut record = record.moved(to, record.deadline());
            if let Some(head) = copied {
                record.set_head(head);
            }
            self.add(target, record);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::entry::{HashSet, hash_set};

    #[test]
    fn an_entry_copies_256_mib_in_units_of_128_bytes() {
        for (bytes, is_copied) in [(128, true), (129, false)] {
            let (mut partition, value) = (Partition::scratch(1, 1), vec![0; bytes - 1]);
            let entry = hash_set(1, b"h", [&b"f"[..], &value].into_iter(), HashSet::Status);
            partition.write_speculatively(&entry, &mut Vec::new());
            // Earlier commands of the entry have left one unit.
            partition.copied = (256 << 20) / 128 - 1;
            let result = partition.try_copy(b"h", b"to", false, &CopyLimit::LARGE);
            assert_eq!((result.is_ok(), partition.lookup(b"to").exists()), (is_copied, is_copied));
        }
    }
}
