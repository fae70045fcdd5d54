//! Runs long queries and large removals in steps, in the partition of their key.

use bytes::Bytes;
use engine::{ApplyBatch, ReadProgress};

use super::Kv;
use crate::kv::format::codec::header;
use crate::kv::format::entry::{self, CHECKED_ONCE, COLLECTION, ONCE, Write};
use crate::kv::format::query;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::Position;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::types::Operation;
use crate::slots::slot_of;

impl Kv {
    /// Runs one step of a query.
    #[inline]
    pub(super) fn answer_step(
        &mut self,
        data: &[u8],
        progress: &mut ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        if let Some((query::HASH_ALL | query::COLLECTION | query::DUMP, ..)) = header(data) {
            let key = Keys::of_read(data).first();
            if let Some(index) = key.and_then(|key| self.owner(slot_of(key))) {
                let from = progress.resume::<Position>().map(|position| *position);
                if let Some(next) = self.partitions[index].answer_step(data, from, reply) {
                    progress.suspend(Box::new(next));
                }
                return None;
            }
        }
        self.answer(data, reply)
    }

    /// Prepares the first large removal of the next entry, until that is done or the batch ends.
    #[inline]
    pub(super) fn prepare_entry(&mut self, batch: &mut ApplyBatch<'_>) {
        let Some(data) = batch.upcoming().next() else { return };
        let may_remove = match data.get(1) {
            Some(&COLLECTION) => Operation::may_run_in_steps(data),
            Some(&(ONCE | CHECKED_ONCE)) => {
                let inner = Write::peek_inner(data).get(1);
                inner.is_some_and(|&inner| inner == COLLECTION || entry::is_transaction(inner))
            }
            Some(&operation) => entry::is_metered(operation),
            None => false,
        };
        if may_remove {
            self.prepare_removal(data, batch);
        }
    }

    #[inline(never)]
    fn prepare_removal(&mut self, data: &[u8], batch: &mut ApplyBatch<'_>) {
        if self.preparing.is_none() {
            self.preparing = Envelope::of_entry(data).steps().find_map(|step| match step {
                entry::Step::Write(it) if Operation::may_run_in_steps(it) => self.begin_removal(it),
                _ => None,
            });
        }
        if let Some(index) = self.preparing {
            self.partitions[index].advance_removal(batch);
        }
    }

    /// Returns the index of the command's partition, if the removal is large.
    fn begin_removal(&mut self, command: &[u8]) -> Option<usize> {
        let (_, operation) = Operation::of_entry(command)?;
        let index = self.owner(slot_of(operation.only_key()?))?;
        self.partitions[index].begin_removal(command, &operation).map(|()| index)
    }

    /// Drops the preparation of the entry that was just applied.
    #[inline]
    pub(super) fn end_preparation(&mut self) {
        if self.preparing.take().is_some() {
            self.partitions.iter_mut().for_each(|partition| partition.preparation = None);
        }
    }
}
