//! Computes a large removal in steps, before its entry is applied. See decision 0143.
//!
//! The result is only a cache. A replica that applies the entry without it reaches the same state.

use engine::ApplyBatch;

use super::draft::{Changes, Draft, Removal, Step};
use super::{DbMut, Operation, Reply};
use crate::kv::entry::{self, CHECKED_ONCE, COLLECTION, METERED_TRANSACTION, ONCE};
use crate::kv::record::Head;
use crate::kv::request::Envelope;
use crate::kv::{Kv, Partition};
use crate::slots::slot_of;

/// A removal of the next entry, and the changes that it has computed so far.
#[derive(Debug)]
pub(in crate::kv) struct Preparation {
    /// The encoded [`Operation`].
    command: Box<[u8]>,
    /// Identifies the collection and its version.
    head: Head,
    removal: Box<dyn Removal>,
    changes: Changes,
    work: u64,
    step: Step,
}

impl Kv {
    /// Prepares the first large removal of the next entry, until that is done or the batch ends.
    #[inline]
    pub(in crate::kv) fn prepare_entry(&mut self, batch: &mut ApplyBatch<'_>) {
        let Some(data) = batch.upcoming().next() else { return };
        let may_remove = match data.get(1) {
            Some(&COLLECTION) => Operation::may_run_in_steps(data),
            Some(&(ONCE | CHECKED_ONCE | METERED_TRANSACTION)) => true,
            _ => false,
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
        let Some(partition) = self.preparing.map(|index| &mut self.partitions[index]) else {
            return;
        };
        if let Some(mut preparation) = partition.preparation.take() {
            while preparation.step == Step::Continue {
                preparation.step = preparation.advance(partition).unwrap_or(Step::Abandon);
                if !batch.end_step() {
                    break;
                }
            }
            partition.preparation = Some(preparation);
        }
    }

    /// Returns the index of the command's partition, if the removal is large.
    fn begin_removal(&mut self, command: &[u8]) -> Option<usize> {
        let (_, operation) = Operation::of_entry(command)?;
        let key = operation.only_key()?;
        let index = self.owner(slot_of(key))?;
        let partition = &mut self.partitions[index];
        let record = partition.live_record(key)?;
        let pages = partition
            .collection(record)
            .filter(|it| Some(it.kind()) == operation.id().family().kind())?;
        let removal = operation.command().large_removal?(pages, &operation.args())?;
        let head = record.head()?;
        partition.preparation = Some(Box::new(Preparation {
            command: command.into(),
            head,
            removal,
            changes: Changes::new(head.version),
            work: 0,
            step: Step::Continue,
        }));
        Some(index)
    }

    /// Drops the preparation of the entry that was just applied.
    #[inline]
    pub(in crate::kv) fn end_preparation(&mut self) {
        if self.preparing.take().is_some() {
            self.partitions.iter_mut().for_each(|partition| partition.preparation = None);
        }
    }
}

impl Preparation {
    fn advance(&mut self, partition: &Partition) -> Option<Step> {
        let args = Operation::of_entry(&self.command)?.1.args();
        let record = partition.live_record(args.at(1)).filter(|it| it.head() == Some(self.head))?;
        let mut pages = Draft::new(partition.collection(record)?, &mut self.changes);
        let step = self.removal.prepare_step(&mut pages, &args);
        self.work += args.meter().work();
        Some(step)
    }

    /// Returns the number of removed elements.
    fn store(&self, partition: &mut Partition, operation: &Operation<'_>) -> Option<u64> {
        Operation::of_entry(&self.command).filter(|(_, own)| own.has_same_effect(operation))?;
        let (Step::Removed(count), key) = (self.step, operation.only_key()?) else { return None };
        partition.live_record(key).filter(|record| record.head() == Some(self.head))?;
        self.changes
            .store(&mut DbMut::new(partition).open(key, operation.id().family().kind()?).ok()??);
        partition.work.add(self.work);
        Some(count)
    }
}

impl Partition {
    /// Stores the prepared result of a command, and replies. Returns `None` if there is no such
    /// result, or if the key has changed or expired since.
    #[cold]
    pub(super) fn apply_prepared(
        &mut self,
        operation: &Operation<'_>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let prepared = self.preparation.take()?;
        let count = prepared.store(self, operation);
        // During a handoff, a transaction is rolled back and runs again.
        self.preparation = Some(prepared);
        let count = count?;
        Reply::build(out, operation.is_resp3(), |reply| {
            reply.integer(count as i64);
            Ok(())
        });
        Some(())
    }
}
