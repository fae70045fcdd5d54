//! Exports keys and values, for backups and DUMP.

use std::io::{self, Write};

use super::Kv;
use super::fields::field;
use super::partition::{Descriptor, Partition};
use super::read::ANSWER_BYTES_MAX;
use super::record::Record;
use super::types::Contents;
use crate::rdb::{Writer, payload};
use crate::slots::{SlotSet, slot_of};

/// A string or a hash, borrowed from the state machine for export. [`Contents`] covers all types.
pub enum Held<'a> {
    /// A string.
    String(&'a [u8]),
    /// A hash: the field count and an iterator over names and values.
    Hash(u64, Box<dyn Iterator<Item = (&'a [u8], &'a [u8])> + 'a>),
    /// A hash that has or had field TTLs: names, values and expiry times in Unix milliseconds.
    Fading(Vec<(&'a [u8], &'a [u8], Option<u64>)>),
}

impl Held<'_> {
    /// Writes the value to an RDB file under `key`.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn write<W: Write>(
        self,
        writer: &mut Writer<W>,
        key: &[u8],
        deadline: Option<u64>,
    ) -> io::Result<()> {
        match self {
            Self::String(value) => writer.string(key, value, deadline),
            Self::Hash(fields, pairs) => writer.hash(key, fields, pairs, deadline),
            Self::Fading(fields) => writer.fading_hash(key, &fields, deadline),
        }
    }
}

impl Kv {
    /// Iterates over the unexpired keys of the group's slots, with their expiry, in Unix
    /// milliseconds, and value. A key outside database 0 has a prefix, which [`Writer`] removes.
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

    /// Like [`Kv::export`], but **leaves out lists, sets, sorted sets and streams**.
    pub fn contents(&self) -> impl Iterator<Item = (&[u8], Option<u64>, Held<'_>)> {
        self.export().filter_map(basic)
    }

    /// Like [`Kv::export_in`], but **leaves out lists, sets, sorted sets and streams**.
    pub fn contents_in(
        &self,
        slots: &SlotSet,
    ) -> impl Iterator<Item = (&[u8], Option<u64>, Held<'_>)> + use<'_> {
        self.export_in(slots).filter_map(basic)
    }
}

fn basic<'a>(
    (key, deadline, contents): (&'a [u8], Option<u64>, Contents<'a>),
) -> Option<(&'a [u8], Option<u64>, Held<'a>)> {
    let Contents::Basic(held) = contents else { return None };
    Some((key, deadline, held))
}

impl Partition {
    fn contents(
        &self,
        wanted: impl Fn(&Record) -> bool,
    ) -> impl Iterator<Item = (&[u8], Option<u64>, Contents<'_>)> {
        let now = self.clock.now;
        self.table
            .iter()
            .filter(move |record| wanted(record) && self.is_live(record, now))
            .map(move |record| (record.key(), self.date(record), self.value_of(record, now)))
    }

    fn date(&self, record: &Record) -> Option<u64> {
        record.deadline().map(|at| self.clock.date_of(at))
    }

    fn value_of<'a>(&'a self, record: &'a Record, now: u64) -> Contents<'a> {
        match self.collection(record) {
            Some(collection) => collection.contents(),
            None => Contents::Basic(self.held(record, now)),
        }
    }

    /// The string or hash that a key holds at this time.
    fn held<'a>(&'a self, record: &'a Record, now: u64) -> Held<'a> {
        let Some(head) = record.head() else {
            return Held::String(record.value());
        };
        let fields = self.listed_fields(record);
        if head.has_ttl {
            let live = fields.filter(|f| f.lives_at(now));
            return Held::Fading(live.map(|f| (field(f), f.value(), self.date(f))).collect());
        }
        Held::Hash(head.fields, Box::new(fields.map(|f| (field(f), f.value()))))
    }

    /// What a key holds in Redis's own form; none if that is too long.
    pub(super) fn dump(&self, record: &Record, now: u64) -> Option<Vec<u8>> {
        let fields = record.head().into_iter().flat_map(|head| self.fields.of(head.hash));
        let fits = |sum, size| Some(sum + size).filter(|sum| *sum <= ANSWER_BYTES_MAX);
        fields.map(|field| field.packed().len()).try_fold(0, fits)?;
        if self.collection(record).is_some_and(|it| !it.contents().fits_in(ANSWER_BYTES_MAX)) {
            return None;
        }
        // To write to memory does not fail.
        payload(|writer| self.value_of(record, now).write(writer, b"", None)).ok()
    }
}
