//! The insertion order of the fields of small hashes, since command version 13.
//!
//! Each hash write has an *ordered* form with the same operands. A hash that such a write creates
//! has more bytes after its header: [`ORDER_MARKER`], and a 4-byte fingerprint of each added name.
//! Those of deleted fields stay until they are pruned. Fields without one are listed last.

use smallvec::SmallVec;

use super::Partition;
use crate::kv::format::hash;
use crate::kv::format::record::{Head, ORDER_MARKER, Record};
use crate::kv::storage::fields::field;

/// A hash that outgrows this loses its order. It decides the effect of log entries.
pub(super) const FIELDS_MAX: usize = 512;

pub(super) type Fingerprint = [u8; 4];

/// The fields that the current ordered write has added.
#[derive(Debug, Default)]
pub(in crate::kv) struct AddedFields {
    is_recording: bool,
    /// Up to one more than [`FIELDS_MAX`].
    fingerprints: Vec<Fingerprint>,
}

fn fingerprint(name: &[u8]) -> Fingerprint {
    (hash(0, name) as u32).to_le_bytes()
}

/// Returns the fingerprints of a hash that keeps its order.
pub(super) fn order_of(record: &Record) -> Option<&[u8]> {
    record.value().get(Head::BYTES..).filter(|_| record.has_head())?.strip_prefix(&[ORDER_MARKER])
}

impl AddedFields {
    #[inline]
    pub(super) fn note(&mut self, name: &[u8]) {
        if self.is_recording && self.fingerprints.len() <= FIELDS_MAX {
            self.fingerprints.push(fingerprint(name));
        }
    }
}

impl Partition {
    /// Runs a write to the hash at `key`, and records the order of the fields that it adds.
    pub(super) fn with_field_order(&mut self, key: &[u8], write: impl FnOnce(&mut Self)) {
        self.added_fields.is_recording = true;
        write(self);
        self.added_fields.is_recording = false;
        if !self.added_fields.fingerprints.is_empty() {
            let mut added = std::mem::take(&mut self.added_fields.fingerprints);
            self.extend_order(key, &added);
            added.clear();
            self.added_fields.fingerprints = added;
        }
    }

    fn extend_order(&mut self, key: &[u8], added: &[Fingerprint]) -> Option<()> {
        let place = self.table.place(key);
        let location = self.table.locate(place, key)?;
        let record = self.table.get(location);
        let head = record.head()?;
        let fields = head.fields as usize;
        let old = order_of(record).or((fields == added.len()).then_some(&[]))?;
        let mut order = SmallVec::<u8, 256>::new();
        if fields <= FIELDS_MAX {
            let is_pruned = old.len() / 4 > 2 * fields;
            let names = self.fields.of(head.hash).take_while(|_| is_pruned).map(field);
            let mut present = Vec::from_iter(names.map(fingerprint));
            present.sort_unstable();
            let is_kept = |it: &Fingerprint| {
                !added.contains(it) && (!is_pruned || present.binary_search(it).is_ok())
            };
            order.push(ORDER_MARKER);
            order.extend(fingerprints(old).filter(is_kept).chain(added.iter().copied()).flatten());
        }
        self.track(|tracker| tracker.key_changed(place, key));
        let record = self.table.get_mut(location);
        self.record_bytes = self.record_bytes - record.value().len() + Head::BYTES + order.len();
        record.resize_value(Head::BYTES + order.len())[Head::BYTES..].copy_from_slice(&order);
        Some(())
    }

    /// Returns the fields of the hash in a key's record in insertion order, if it keeps that.
    pub(super) fn fields_in_order(
        &self,
        record: &Record,
    ) -> Option<impl Iterator<Item = &Record> + use<'_>> {
        let mut ranks = SmallVec::<_, 32>::from_iter(fingerprints(order_of(record)?).zip(0u32..));
        ranks.sort_unstable();
        let rank = |record: &Record| {
            let wanted = fingerprint(field(record));
            ranks.binary_search_by_key(&wanted, |(it, _)| *it).map_or(u32::MAX, |at| ranks[at].1)
        };
        let fields = self.fields.of(record.head()?.hash).map(|record| (rank(record), record));
        let mut fields = SmallVec::<_, 32>::from_iter(fields);
        fields.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| field(a.1).cmp(field(b.1))));
        Some(fields.into_iter().map(|(_, record)| record))
    }

    /// Like [`Partition::fields_in_order`], but any other hash is listed in the order of a scan.
    pub(super) fn listed_fields(&self, record: &Record) -> impl Iterator<Item = &Record> + use<'_> {
        let ordered = self.fields_in_order(record);
        let unordered =
            record.head().filter(|_| ordered.is_none()).map(|it| self.fields.of(it.hash));
        ordered.into_iter().flatten().chain(unordered.into_iter().flatten())
    }
}

fn fingerprints(order: &[u8]) -> impl Iterator<Item = Fingerprint> {
    order.as_chunks().0.iter().copied()
}
