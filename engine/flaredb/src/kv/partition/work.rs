//! The work limit of a transaction.
//!
//! A *metered* transaction is a [checked](super::checked) one that carries a limit on its work. If
//! a step is due after the limit is exceeded, the transaction is rolled back. Its operands are the
//! limit as a varint, and then those of a plain transaction. It needs command version 8.
//!
//! Work is counted from replicated sizes, and never from time. The counts decide the outcome
//! of log entries, so changing one needs a new command version. A unit takes 10 to 40 ns.

use bytes::Bytes;

use super::Partition;
use super::request::{Decoded, Envelope};
use super::transaction::GROWTH_MAX;
use crate::kv::format::codec::{Operand, Reader, encode, header};
use crate::kv::format::entry::{METERED_TRANSACTION, Step};
use crate::kv::format::{Query, Write};
use crate::spec::{ALL_GROUPS, FAST, RETURNS};

/// The limit of a client's transaction, in each group.
pub(crate) const TRANSACTION_WORK_MAX: u32 = 100_000_000;
/// The limit of a [batch](crate::kv::group::batch). Its commands can also run one at a time.
pub(in crate::kv) const BATCH_WORK_MAX: u32 = 2_000_000;

/// The work of comparing one element of a list.
pub(super) const COMPARE: u64 = 1;
/// The work of passing one name in a scan, besides the steps of its pattern, or one hash field.
pub(super) const SCAN: u64 = 16;
/// The work of reading or looking up one member in a union, intersection or difference.
pub(in crate::kv) const VISIT: u64 = 32;
/// The work of storing or removing one member, or one run of list elements.
pub(super) const CHANGE: u64 = 64;
/// The work of delivering, claiming or removing one pending entry, which is in two trees.
pub(super) const PENDING_CHANGE: u64 = 4 * CHANGE;
/// Copying, hashing or comparing this many bytes is one unit.
const BYTES_PER_UNIT: usize = 64;

/// A transaction with up to this many steps that copy a stored value needs no limit.
const UNMETERED_COPIES: usize = 2048;
/// The most fields that HRANDFIELD visits besides those that it returns.
const SAMPLED_FIELDS_MAX: u64 = 10_000;

// Sessions cache this reply, so the text is replicated state and must not change.
pub(in crate::kv) const TOO_MUCH_WORK: &str = "ERR the transaction exceeds the limit on work or \
    added memory; nothing was changed. Use smaller transactions";

/// The work of processing `bytes`.
#[inline]
pub(super) fn of_bytes(bytes: usize) -> u64 {
    (bytes / BYTES_PER_UNIT) as u64
}

/// Whether the work of a command can grow with the number of elements of its keys.
pub(in crate::kv) fn is_slow(command: Decoded<'_>) -> bool {
    match command {
        Decoded::Collection(it) => {
            !it.command().has(FAST) || it.command().has(RETURNS | ALL_GROUPS) || it.sees_groups()
        }
        Decoded::Query(query) => matches!(
            query,
            Query::HashAll { .. }
                | Query::HashRandom { .. }
                | Query::HashScan { .. }
                | Query::Dump(_)
        ),
        Decoded::Write(write) => matches!(write, Write::Copy { .. }),
        Decoded::Excerpt(_) | Decoded::Known(_) => false,
    }
}

/// Whether a command may copy or compare a stored value that it does not return.
fn copies_value(command: Decoded<'_>) -> bool {
    matches!(
        command,
        Decoded::Write(
            Write::Append { .. }
                | Write::SetRange { .. }
                | Write::Expire { .. }
                | Write::Persist(_)
                | Write::Rename { .. }
                | Write::Copy { .. }
                | Write::HashExpire { .. }
        )
    )
}

/// Whether a transaction could stall its core without a limit.
pub(crate) fn may_work_long(entry: &[u8]) -> bool {
    let mut commands = Envelope::of_entry(entry).steps().filter_map(Decoded::of);
    let mut copies = 0;
    commands.any(|command| {
        copies += usize::from(copies_value(command));
        is_slow(command) || copies > UNMETERED_COPIES
    })
}

/// Returns the metered form of a plain transaction. Every node must support it.
pub(crate) fn metered(entry: &[u8], work_max: u32) -> Bytes {
    let (_, stamp, operands) = header(entry).unwrap_or_default();
    encode(METERED_TRANSACTION, stamp, &[Operand::Varint(work_max.into()), Operand::Raw(operands)])
}

/// Returns the limit of a metered transaction.
#[inline]
pub(in crate::kv) fn work_limit(entry: &[u8]) -> Option<u32> {
    let (_, _, operands) = header(entry).filter(|header| header.0 == METERED_TRANSACTION)?;
    Reader(operands).varint()?.try_into().ok()
}

/// Adds up the work of the steps of one transaction. Without a limit it does nothing.
#[derive(Debug, Default)]
pub(in crate::kv) struct WorkMeter {
    work_max: Option<u32>,
    work: u64,
    grown_bytes: usize,
    /// The partition's count of work and its size before the current step.
    before: (u64, usize),
}

impl WorkMeter {
    pub(in crate::kv) fn new(work_max: Option<u32>) -> Self {
        Self { work_max, ..Self::default() }
    }

    /// Starts a step.
    ///
    /// # Errors
    /// [`TOO_MUCH_WORK`] if it must not run.
    pub(in crate::kv) fn begin(
        &mut self,
        of: &Partition,
        step: Step<'_>,
    ) -> Result<(), &'static str> {
        let Some(work_max) = self.work_max else { return Ok(()) };
        let has_grown = self.grown_bytes > GROWTH_MAX && matches!(step, Step::Write(_));
        if self.work > work_max.into() || has_grown {
            return Err(TOO_MUCH_WORK);
        }
        self.work += Decoded::of(step).map_or(0, |command| of.work_on_stored(command));
        self.before = (of.work.read(), of.bytes());
        Ok(())
    }

    /// Ends the step. Each byte of a slow command's answer is one unit.
    pub(in crate::kv) fn end(&mut self, of: &Partition, step: Step<'_>, answer_bytes: usize) {
        if self.work_max.is_some() {
            let answer_bytes = Decoded::of(step).filter(|it| is_slow(*it)).map(|_| answer_bytes);
            self.work += of.work.read() - self.before.0 + answer_bytes.unwrap_or(0) as u64;
            self.grown_bytes += of.bytes().saturating_sub(self.before.1);
        }
    }
}

impl Partition {
    /// The work of a string or hash command that follows from the size of its key.
    fn work_on_stored(&self, command: Decoded<'_>) -> u64 {
        let is_sized = copies_value(command) || is_slow(command);
        let key = command.keys().first().filter(|_| is_sized);
        let Some(record) = key.and_then(|key| self.live_record(key)) else { return 0 };
        let Some(head) = record.head() else { return of_bytes(record.value().len()) };
        match command {
            Decoded::Write(Write::HashExpire { fields, .. }) => {
                let found = fields.iter().filter_map(|field| self.fields.get(head.hash, field));
                found.map(|field| of_bytes(field.value().len())).sum()
            }
            Decoded::Write(Write::Copy { .. }) => CHANGE * head.fields,
            Decoded::Query(Query::HashRandom { .. }) if !head.has_ttl => {
                SCAN * head.fields.min(SAMPLED_FIELDS_MAX)
            }
            Decoded::Query(Query::HashAll { .. } | Query::HashRandom { .. } | Query::Dump(_)) => {
                SCAN * head.fields
            }
            _ => 0,
        }
    }
}
