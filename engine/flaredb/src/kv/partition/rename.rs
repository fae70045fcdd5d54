//! Applies RENAME, MOVE and COPY.

use super::Partition;
use super::apply::Applied;
use crate::database::Database;
use crate::kv::format::answer::{integer, status};
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::field;

/// More fields are not copied with one entry: everybody else on the core would wait for it.
const COPIED_FIELDS_MAX: u64 = 65_536;

/// Copying this many bytes of a collection's pages counts as one field.
const PAGE_BYTES_PER_FIELD: usize = 256;

const TOO_MANY_BYTES: &str =
    "ERR COPY is limited to 16 MiB of lists, sets, sorted sets and streams";
const NO_SUCH_KEY: &str = "ERR no such key";
const TOO_MANY_FIELDS: &str = "ERR more than 65536 fields of hashes are not copied at once";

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

    /// The cost of copying a collection, in fields. Stops counting above the limit.
    fn cost_of_pages(&self, head: Head) -> u64 {
        let add = |sum: u64, page: &Record| {
            let cost = page.value().len().div_ceil(PAGE_BYTES_PER_FIELD) as u64;
            Some(sum + cost).filter(|sum| *sum <= COPIED_FIELDS_MAX)
        };
        self.fields.of(head.hash).try_fold(0, add).unwrap_or(COPIED_FIELDS_MAX + 1)
    }

    /// Gives another key the same value and deadline. Returns whether it did.
    pub(in crate::kv) fn copy(&mut self, key: &[u8], to: &[u8], replace: bool) -> Applied<bool> {
        let (taken, found) = (self.lookup(to), self.lookup(key));
        if !found.exists() || taken.exists() && !replace || key == to {
            return Ok(false);
        }
        let (place, target, source) = (found.place, taken.place, self.record(found));
        let (head, kind) = (source.and_then(Record::head), source.and_then(Record::kind));
        let (cost, too_many) = match head.filter(|_| kind.is_some()) {
            Some(head) => (self.cost_of_pages(head), TOO_MANY_BYTES),
            None => (head.map_or(0, |head| head.fields), TOO_MANY_FIELDS),
        };
        let copied = self.copied + cost;
        if copied > COPIED_FIELDS_MAX {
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
