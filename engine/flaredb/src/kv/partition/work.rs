//! The work limit of a transaction.
//!
//! A *metered* transaction is a [checked](super::checked) one that carries a limit on its work. If
//! a step is due after the limit is exceeded, the transaction is rolled back. Its operands are the
//! limit as a varint, and then those of a plain transaction. It needs command version 8.
//!
//! The second form, of command version 14, counts more commands. It also refuses a step whose
//! [`estimate`] would exceed the limit.
//!
//! Work is counted from replicated sizes, and never from time. The counts decide the outcome
//! of log entries, so changing one needs a new command version. A unit takes 10 to 40 ns.

mod estimate;

use bytes::Bytes;

use self::estimate::Estimator;
use super::Partition;
use super::request::{Decoded, Envelope};
use super::transaction::GROWTH_MAX;
use super::types::Family;
use crate::kv::format::codec::{Operand, Reader, encode, header};
use crate::kv::format::entry::{METERED_TRANSACTION, METERED_V2, Step};
use crate::kv::format::versions::{METERED_V2_VERSION, RELEASE_0_1_1, WORK_VERSION};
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

/// This many steps need no limit even if each copies a value of 64 MiB.
const UNMETERED_STEPS: usize = 64;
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
fn is_slow(command: Decoded<'_>) -> bool {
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

/// How much a command that is not slow counts towards [`UNMETERED_STEPS`].
#[inline]
fn weight(command: Decoded<'_>) -> usize {
    match command {
        Decoded::Collection(it) if it.id().family() == Family::HyperLogLog => it.args().len(),
        // Only a metered transaction is rolled back at the limit on added memory.
        Decoded::Write(Write::SetRange { offset, .. }) => {
            1 + offset.min(GROWTH_MAX as u64) as usize / (GROWTH_MAX / 2 / UNMETERED_STEPS)
        }
        // Removals make a later write rebuild the order of the fields.
        Decoded::Write(
            Write::AddFloat { .. } | Write::HashAddFloat { .. } | Write::HashRemove { .. },
        )
        | Decoded::Query(Query::Fact { .. }) => 1,
        _ => copies_value(command).into(),
    }
}

/// Whether the work of a command depends on stored data that it does not return.
#[inline]
pub(in crate::kv) fn has_variable_work(command: Decoded<'_>) -> bool {
    !matches!(command, Decoded::Write(Write::Set { .. }) | Decoded::Query(Query::Get(_)))
        && (is_slow(command) || weight(command) > 0)
}

/// Whether a transaction could stall its core without a limit.
pub(crate) fn may_work_long(entry: &[u8]) -> bool {
    let mut commands = Envelope::of_entry(entry).steps().filter_map(Decoded::of);
    let mut steps = 0;
    commands.any(|command| {
        steps += weight(command);
        is_slow(command) || steps > UNMETERED_STEPS
    })
}

/// Whether so many encoded steps change an expiry that they need a limit.
pub(in crate::kv) fn has_many_expiries(steps: &[Vec<u8>]) -> bool {
    let commands = steps.iter().filter_map(|step| Decoded::of(Step::decode(step)?));
    let mut expiries = commands
        .filter(|it| matches!(it, Decoded::Write(Write::Expire { .. } | Write::Persist(_))));
    steps.len() > UNMETERED_STEPS && expiries.nth(UNMETERED_STEPS).is_some()
}

/// The limit of a metered transaction, and the counts to which it applies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkLimit {
    units: u32,
    is_v2: bool,
}

impl WorkLimit {
    /// Returns the latest form for a cluster at this command version, if it has one.
    pub(crate) fn new(units: u32, version: u8) -> Option<Self> {
        (version >= RELEASE_0_1_1).then_some(Self { units, is_v2: version >= METERED_V2_VERSION })
    }

    pub(crate) fn v1(units: u32) -> Self {
        Self { units, is_v2: false }
    }

    pub(in crate::kv) fn units(self) -> u32 {
        self.units
    }

    pub(in crate::kv) fn version(self) -> u8 {
        if self.is_v2 { METERED_V2_VERSION } else { WORK_VERSION }
    }

    /// Returns the units, with bit 32 set for the second form.
    pub(in crate::kv) fn to_word(self) -> u64 {
        u64::from(self.is_v2) << 32 | u64::from(self.units)
    }

    pub(in crate::kv) fn from_word(word: u64) -> Option<Self> {
        (word >> 33 == 0).then_some(Self { units: word as u32, is_v2: word >> 32 == 1 })
    }
}

/// Returns the metered form of a plain transaction. Every node must support it.
pub(crate) fn metered(entry: &[u8], limit: WorkLimit) -> Bytes {
    let (_, stamp, operands) = header(entry).unwrap_or_default();
    let operation = if limit.is_v2 { METERED_V2 } else { METERED_TRANSACTION };
    encode(operation, stamp, &[Operand::Varint(limit.units.into()), Operand::Raw(operands)])
}

/// Returns the limit of a metered transaction.
#[inline]
pub(in crate::kv) fn work_limit(entry: &[u8]) -> Option<WorkLimit> {
    let (operation @ (METERED_TRANSACTION | METERED_V2), _, operands) = header(entry)? else {
        return None;
    };
    let units = Reader(operands).varint()?.try_into().ok()?;
    Some(WorkLimit { units, is_v2: operation == METERED_V2 })
}

/// Adds up the work of the steps of one transaction. Without a limit it does nothing.
#[derive(Debug, Default)]
pub(in crate::kv) struct WorkMeter {
    work_max: Option<WorkLimit>,
    estimator: Estimator,
    work: u64,
    grown_bytes: usize,
    growth_max: usize,
    /// The partition's count of work and its size before the current step.
    before: (u64, usize),
}

impl WorkMeter {
    pub(in crate::kv) fn new(work_max: Option<WorkLimit>) -> Self {
        Self { work_max, growth_max: GROWTH_MAX, ..Self::default() }
    }

    pub(in crate::kv) fn with_growth_max(self, growth_max: usize) -> Self {
        Self { growth_max, ..self }
    }

    /// For reads and evaluations, whose counts are not replicated.
    pub(in crate::kv) fn unlogged(units: u32) -> Self {
        Self::new(Some(WorkLimit { units, is_v2: true }))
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
        let Some(WorkLimit { units, is_v2 }) = self.work_max else { return Ok(()) };
        let has_grown = self.grown_bytes > self.growth_max && matches!(step, Step::Write(_));
        let estimate = Decoded::of(step).map_or(0, |command| match is_v2 {
            true => self.estimator.work(of, command),
            false => of.work_on_stored(command),
        });
        let due = if is_v2 { self.work + estimate } else { self.work };
        if due > units.into() || has_grown {
            return Err(TOO_MUCH_WORK);
        }
        self.work += estimate;
        self.before = (of.work.read(), of.bytes());
        Ok(())
    }

    /// Ends the step. Each byte of a slow command's answer is one unit.
    pub(in crate::kv) fn end(&mut self, of: &Partition, step: Step<'_>, answer_bytes: usize) {
        if let Some(WorkLimit { is_v2, .. }) = self.work_max {
            self.work += match Decoded::of(step) {
                Some(command) if is_slow(command) => answer_bytes as u64,
                Some(command) if is_v2 => estimate::of_answer(command, answer_bytes as u64),
                _ => 0,
            };
            self.work += of.work.read() - self.before.0;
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
