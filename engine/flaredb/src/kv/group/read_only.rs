//! Serves a transaction without writes as a linearizable read, so that it is not logged.
//!
//! The leader replaces the entry with a query that never leaves it. The transaction is still logged
//! if it may have to wait for locks, or if it would be the first to show the expiry of a key.

use bytes::Bytes;
use engine::{Admission, Op};

use super::Kv;
use super::routing::put_moved;
use crate::kv::format::Answer;
use crate::kv::format::answer::{ArrayWriter, changed, error, written};
use crate::kv::format::codec::{Operand, encode, with_stamp};
use crate::kv::format::entry::Step;
use crate::kv::partition::Partition;
use crate::kv::partition::checked::{TRANSACTION_TOO_LONG, is_too_long};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::ANSWER_BYTES_MAX;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::transaction::is_same_version;
use crate::kv::partition::work::{TRANSACTION_WORK_MAX, WorkMeter, work_limit};
use crate::slots::slot_of;

/// The operation of that query. No command version includes it. Its operand is the entry.
pub(super) const READ_ONLY: u8 = 252;

impl Kv {
    /// On the leader: decides how `op`, which is the write of `entry`, is submitted.
    #[inline]
    pub(super) fn write_admission(&self, op: &Op, entry: &[u8], unix_ms: u64) -> Admission {
        let admission = self.admission(op, unix_ms);
        match self.read_only_query(entry, unix_ms) {
            Some(query) if admission == Admission::default() => admission.read(query),
            _ => admission,
        }
    }

    #[inline]
    fn read_only_query(&self, entry: &[u8], unix_ms: u64) -> Option<Bytes> {
        let request = Envelope::of_transaction(entry)?;
        if request.steps().any(|step| matches!(step, Step::Write(_))) || request.has_verdict() {
            return None;
        }
        let has_read = request.steps().any(|step| matches!(step, Step::Read(_)));
        let (partition, mut is_behind) = (self.partition_of_entry(entry)?, false);
        Keys::of_entry(entry).for_each(&mut |key| is_behind |= partition.is_behind(key, unix_ms));
        (has_read && !is_behind).then(|| encode(READ_ONLY, unix_ms, &[Operand::Raw(entry)]))
    }

    pub(super) fn answer_read_only(&self, stamp: u64, entry: &[u8], reply: &mut Vec<u8>) {
        let Some(partition) = self.partition_of_entry(entry) else {
            return put_moved(reply, entry);
        };
        let start = reply.len();
        if let Err(refusal) = partition.read_steps(stamp, entry, reply) {
            reply.truncate(start);
            error(reply, refusal);
        }
    }

    fn partition_of_entry(&self, entry: &[u8]) -> Option<&Partition> {
        Some(&self.partitions[self.owner(slot_of(Keys::of_entry(entry).first()?))?])
    }
}

impl Partition {
    fn read_steps(&self, stamp: u64, entry: &[u8], out: &mut Vec<u8>) -> Result<(), &'static str> {
        let request = Envelope::of_entry(entry);
        if request.watched().any(|(key, watched)| !is_same_version(watched, self.version(key))) {
            changed(out);
            return Ok(());
        }
        let units = work_limit(entry).map_or(TRANSACTION_WORK_MAX, |limit| limit.units());
        let mut meter = WorkMeter::unlogged(units);
        let (mut answers, mut buffer) = (ArrayWriter::answers(out), Vec::new());
        for step in request.steps() {
            meter.begin(self, step)?;
            buffer.clear();
            let shared = self.read_step_at(stamp, step, &mut buffer);
            let answer = shared.as_deref().unwrap_or(&buffer);
            meter.end(self, step, answer.len());
            answers.item(Some(answer));
            if is_too_long(answer) || answers.bytes() >= ANSWER_BYTES_MAX {
                return Err(TRANSACTION_TOO_LONG);
            }
        }
        Ok(())
    }

    fn read_step_at(&self, stamp: u64, step: Step<'_>, answer: &mut Vec<u8>) -> Option<Bytes> {
        let Step::Read(query) = step else {
            let (Step::Known(reply) | Step::Write(reply) | Step::Read(reply)) = step;
            written(answer, reply);
            return None;
        };
        let shared = self.answer(&with_stamp(query.to_vec().into(), stamp), answer);
        // A write that was in flight at the admission has set a deadline. The transaction is
        // concurrent with that write, so it may take effect before the deadline.
        if !Answer::is_final(answer) {
            answer.clear();
            self.answer_now(query, answer);
        }
        shared
    }
}
