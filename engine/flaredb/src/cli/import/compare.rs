//! Compares the keys of the source with those of the target, in both directions. Pure.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

use super::checkpoint::KEY;
use super::commands::quote;
use crate::kv::types::hyperloglog;
use crate::rdb::{Object, ObjectEntry, StreamMetadata};

/// The most keys that a report names.
const KEYS_SHOWN: usize = 20;

/// The parts of a key that must be equal. It does not depend on the encoding.
struct Digest {
    kind: &'static str,
    value: u64,
    /// Covers the expiry times of the key and its hash fields.
    expiry: u64,
}

/// How a key differs.
pub(super) struct Difference {
    cause: &'static str,
    target_kind: Option<&'static str>,
}

impl Difference {
    pub(super) fn is_hash_in_target(&self) -> bool {
        self.target_kind == Some("hash")
    }
}

/// Takes all keys of the target, and then all of the source.
#[derive(Default)]
pub(super) struct Comparison {
    hasher: RandomState,
    unmatched: HashMap<Box<[u8]>, Digest>,
    equal: u64,
    differences: BTreeMap<Vec<u8>, Difference>,
}

impl Comparison {
    pub(super) fn add_target(&mut self, entry: ObjectEntry) {
        if entry.key != KEY {
            let digest = self.digest(&entry);
            self.unmatched.insert(entry.key.into(), digest);
        }
    }

    pub(super) fn add_source(&mut self, entry: ObjectEntry) {
        let source = self.digest(&entry);
        let target = self.unmatched.remove(&entry.key[..]);
        let cause = match &target {
            None => "missing in FlareDB",
            Some(target) if target.kind != source.kind => "different type",
            Some(target) if target.value != source.value => "different value",
            Some(target) if target.expiry != source.expiry => "different expiry time",
            Some(_) => return self.equal += 1,
        };
        let target_kind = target.map(|target| target.kind);
        self.differences.insert(entry.key, Difference { cause, target_kind });
    }

    /// Returns the keys that differ, and a report that also counts the `skipped` keys.
    pub(super) fn finish(mut self, skipped: u64) -> (BTreeMap<Vec<u8>, Difference>, String) {
        let extra = self.unmatched.into_iter().map(|(key, target)| {
            (key.into(), Difference { cause: "only in FlareDB", target_kind: Some(target.kind) })
        });
        self.differences.extend(extra);
        let mut report =
            format!("{} keys are equal, {} differ", self.equal, self.differences.len());
        if skipped > 0 {
            report += &format!(", {skipped} are skipped");
        }
        for (key, Difference { cause, .. }) in self.differences.iter().take(KEYS_SHOWN) {
            report += &format!("\n  {}: {cause}", quote(key));
        }
        (self.differences, report)
    }

    fn digest(&self, entry: &ObjectEntry) -> Digest {
        let (hasher, mut expiry) = (&self.hasher, self.hasher.hash_one(entry.deadline));
        let (kind, value) = match &entry.object {
            // The cached cardinality of a HyperLogLog changes when Redis reads it.
            Object::String(value) => match hyperloglog::registers_of(value) {
                Some(registers) => ("hyperloglog", hasher.hash_one(registers)),
                None => ("string", hasher.hash_one(value)),
            },
            Object::Other(kind) => (*kind, 0),
            Object::Hash(fields) => {
                expiry ^= self.sum(fields.iter().map(|field| (&field.name, field.deadline)));
                ("hash", self.sum(fields.iter().map(|field| (&field.name, &field.value))))
            }
            Object::List(elements) => ("list", self.sum(elements.iter().enumerate())),
            Object::Set(members) => ("set", self.sum(members.iter())),
            // Adding zero turns a score of -0 into 0, as FlareDB does.
            Object::SortedSet(members, scores) => {
                ("zset", self.sum(members.iter().zip(scores.iter().map(|it| (it + 0.0).to_bits()))))
            }
            Object::Stream(stream) => {
                let StreamMetadata { last_id, max_deleted_id, entries_added } = stream.metadata();
                let ids = [last_id, max_deleted_id].map(|id| (id.ms(), id.sequence()));
                let entries = stream.entries();
                let entries =
                    entries.map(|(id, fields)| (id.ms(), id.sequence(), Vec::from_iter(fields)));
                // Redis does not replicate every change of the times and counts in a group.
                let groups = stream.groups().iter().map(|group| {
                    let pending = group.consumers.iter().flat_map(|consumer| {
                        consumer.pending.iter().map(|pending| (pending.id, &consumer.name))
                    });
                    (&group.name, group.last_id, self.sum(pending))
                });
                let sums = [self.sum(entries), self.sum(groups)];
                ("stream", hasher.hash_one((ids, entries_added, sums)))
            }
        };
        Digest { kind, value, expiry }
    }

    /// Hashes elements regardless of their order.
    fn sum(&self, elements: impl Iterator<Item: std::hash::Hash>) -> u64 {
        elements.map(|element| self.hasher.hash_one(element)).fold(0, u64::wrapping_add)
    }
}
