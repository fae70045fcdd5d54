//! Evaluates OBJECT and MEMORY queries.

use super::read::{FIELDS_AT_ONCE, SCAN_COUNT_MAX};
use super::{Partition, SLOT_BYTES};
use crate::kv::format::answer::{bulk, error, integer};
use crate::kv::format::query::KeyFact;
use crate::kv::format::record::Record;
use crate::kv::storage::fields::field;
use crate::resp::number::parse_i64;

/// Redis embeds strings up to this length in the allocation of their object header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Redis packs the fields of a small hash contiguously if none is longer than this.
const LISTED_BYTES_MAX: usize = 64;

const IDLENESS_UNKNOWN: &str = "ERR idle time not tracked: nothing is evicted";
const FREQUENCY_UNKNOWN: &str = "ERR An LFU maxmemory policy is not selected, access frequency not \
    tracked. Please note that when switching between policies at runtime LRU and LFU data will \
    take some time to adjust.";

impl Partition {
    pub(super) fn object_info(&self, record: &Record, fact: KeyFact, reply: &mut Vec<u8>) {
        match fact {
            KeyFact::Encoding => bulk(reply, self.encoding(record).as_bytes()),
            KeyFact::References => integer(reply, 1),
            KeyFact::Idleness => error(reply, IDLENESS_UNKNOWN),
            KeyFact::Frequency => error(reply, FREQUENCY_UNKNOWN),
            KeyFact::Memory { samples } => integer(reply, self.memory_of(record, samples) as i64),
        }
    }

    /// Estimates the memory use of a key. A hash's size is extrapolated from a sample of fields.
    pub(in crate::kv) fn memory_of(&self, record: &Record, samples: u64) -> u64 {
        let own = |record: &Record| (record.packed().len() + SLOT_BYTES) as u64;
        let samples = if samples == 0 { u64::MAX } else { samples };
        let taken = usize::try_from(samples).unwrap_or(usize::MAX).min(SCAN_COUNT_MAX);
        let of_fields = record.head().map_or(0, |head| {
            let sizes: Vec<u64> = self.fields.of(head.hash).take(taken).map(own).collect();
            let sum = sizes.iter().sum::<u64>().saturating_mul(head.fields);
            sum / (sizes.len() as u64).max(1)
        });
        own(record) + of_fields
    }

    /// The encoding that Redis would use if the value had just been set. Tools query it.
    fn encoding(&self, record: &Record) -> &'static str {
        if let Some(collection) = self.collection(record) {
            return collection.encoding();
        }
        let short = |r: &Record| field(r).len().max(r.value().len()) <= LISTED_BYTES_MAX;
        match (record.head(), record.value()) {
            (Some(head), _) if head.fields > FIELDS_AT_ONCE => "hashtable",
            (Some(head), _) if self.fields.of(head.hash).all(short) => "listpack",
            (Some(_), _) => "hashtable",
            (None, value) if parse_i64(value).is_some() => "int",
            (None, value) if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        }
    }
}
