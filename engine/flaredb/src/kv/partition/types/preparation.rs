//! Computes a large removal in steps, before its entry is applied. See decision 0142, "Transactions
//! have a work limit, and long reads run in steps".
//!
//! The result is only a cache. A replica that applies the entry without it reaches the same state.

use engine::ApplyBatch;

use super::draft::{Changes, Draft, Removal, Step};
use super::{DbMut, Operation, Reply};
use crate::kv::format::record::Head;
use crate::kv::partition::Partition;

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
    /// Begins to prepare `operation`, whose encoding is `command`, if it is a large removal.
    pub(in crate::kv) fn begin_removal(
        &mut self,
        command: &[u8],
        operation: &Operation<'_>,
    ) -> Option<()> {
        let key = operation.only_key()?;
        let record = self.live_record(key)?;
        let pages = self
            .collection(record)
            .filter(|it| Some(it.kind()) == operation.id().family().kind())?;
        let removal = operation.command().large_removal?(pages, &operation.args())?;
        let head = record.head()?;
        self.preparation = Some(Box::new(Preparation {
            command: command.into(),
            head,
            removal,
            changes: Changes::new(head.version),
            work: 0,
            step: Step::Continue,
        }));
        Some(())
    }

    /// Continues the preparation until it is done or the batch ends.
    pub(in crate::kv) fn advance_removal(&mut self, batch: &mut ApplyBatch<'_>) {
        if let Some(mut preparation) = self.preparation.take() {
            while preparation.step == Step::Continue {
                preparation.step = preparation.advance(self).unwrap_or(Step::Abandon);
                if !batch.end_step() {
                    break;
                }
            }
            self.preparation = Some(preparation);
        }
    }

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
