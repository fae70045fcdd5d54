//! Exports keys and values, for backups and DUMP.

use super::Partition;
use super::read::ANSWER_BYTES_MAX;
use super::types::Contents;
use crate::kv::format::record::Record;
use crate::kv::storage::fields::field;
use crate::rdb::payload;

impl Partition {
    pub(in crate::kv) fn contents(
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
        if let Some(collection) = self.collection(record) {
            return collection.contents();
        }
        let Some(head) = record.head() else {
            return Contents::String(record.value());
        };
        let fields = self.listed_fields(record);
        if head.has_ttl {
            let live = fields.filter(|f| f.lives_at(now));
            return Contents::FadingHash(
                live.map(|f| (field(f), f.value(), self.date(f))).collect(),
            );
        }
        Contents::Hash(head.fields, Box::new(fields.map(|f| (field(f), f.value()))))
    }

    /// Serializes a key's value in Redis's format. Returns `None` if it is too long.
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
