//! The work limit of a transaction.
//!
//! A *metered* transaction is a [checked](super::checked) one that carries a limit on its work. If
//! a step is due after the limit is exceeded, the transaction is rolled back. Its operands are the
//! limit as a varint, and then those of a plain transaction. It needs command version 8.
//!
//! The second form, of command version 14, counts more commands. It also refuses a step whose
//! [`estimate`] would exceed the limit.
//!
//! The third form, of command version 16, counts the size of a long string only for its first
//! *edit*: a change of some bytes or of the expiry. Only that one may have to copy the string.
//!
//! Work is counted from replicated sizes, and never from time. The counts decide the outcome
//! of log entries, so changing one needs a new command version. A unit takes 10 to 40 ns.

mod estimate;

use std::collections::BTreeSet;

use bytes::Bytes;

use self::estimate::Estimator;
use super::Partition;
use super::request::{Decoded, Envelope};
use super::transaction::GROWTH_MAX;
use super::types::Family;
use crate::kv::format::codec::{Operand, Reader, encode, header};
use crate::kv::format::entry::{METERED_TRANSACTION, METERED_V2, METERED_V3, Step};
use crate::kv::format::versions::{METERED_V2_VERSION, METERED_V3_VERSION, WORK_VERSION};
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

/// Whether a command changes some bytes of a string, or the expiry of a key.
fn is_edit(command: Decoded<'_>) -> bool {
    matches!(
        command,
        Decoded::Write(
            Write::Append { .. }
                | Write::SetRange { .. }
                | Write::Expire { .. }
                | Write::Persist(_)
        )
    )
}

/// Whether a command may copy or compare a stored value that it does not return.
fn copies_value(command: Decoded<'_>) -> bool {
    is_edit(command)
        || matches!(
            command,
            Decoded::Write(Write::Rename { .. } | Write::Copy { .. } | Write::HashExpire { .. })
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

/// Whether a transaction has enough edits to exceed a limit, and edits some key again.
fn repeats_edits(entry: &[u8]) -> bool {
    let edits =
        || Envelope::of_entry(entry).steps().filter_map(Decoded::of).filter(|it| is_edit(*it));
    let mut keys = BTreeSet::new();
    edits().nth(UNMETERED_STEPS).is_some() && !edits().all(|it| keys.insert(it.keys().first()))
}

/// The counts to which a limit applies. The numbers are those of [`WorkLimit::to_word`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    V1 = 0,
    V2 = 1,
    V3 = 2,
}

/// The limit of a metered transaction, and the counts to which it applies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkLimit {
    units: u32,
    form: Form,
}

impl WorkLimit {
    /// Returns the usual form.
    pub(crate) fn new(units: u32) -> Self {
        Self { units, form: Form::V2 }
    }

    pub(crate) fn v1(units: u32) -> Self {
        Self { units, form: Form::V1 }
    }

    /// Switches to the third form if `entry` profits from it.
    /// Other entries keep their form, with which they can take their locks early.
    pub(crate) fn for_entry(self, entry: &[u8]) -> Self {
        match repeats_edits(entry) {
            true => Self { form: Form::V3, ..self },
            false => self,
        }
    }

    pub(in crate::kv) fn units(self) -> u32 {
        self.units
    }

    pub(in crate::kv) fn version(self) -> u8 {
        match self.form {
            Form::V1 => WORK_VERSION,
            Form::V2 => METERED_V2_VERSION,
            Form::V3 => METERED_V3_VERSION,
        }
    }

    /// Returns the units, with the number of the form from bit 32 on.
    pub(in crate::kv) fn to_word(self) -> u64 {
        (self.form as u64) << 32 | u64::from(self.units)
    }

    pub(in crate::kv) fn from_word(word: u64) -> Option<Self> {
        let form =
            [Form::V1, Form::V2, Form::V3].into_iter().find(|it| *it as u64 == word >> 32)?;
        Some(Self { units: word as u32, form })
    }
}

/// Returns the metered form of a plain transaction. Every node must support it.
pub(crate) fn metered(entry: &[u8], limit: WorkLimit) -> Bytes {
    let (_, stamp, operands) = header(entry).unwrap_or_default();
    let operation = match limit.form {
        Form::V1 => METERED_TRANSACTION,
        Form::V2 => METERED_V2,
        Form::V3 => METERED_V3,
    };
    encode(operation, stamp, &[Operand::Varint(limit.units.into()), Operand::Raw(operands)])
}

/// Returns the limit of a metered transaction.
#[inline]
pub(in crate::kv) fn work_limit(entry: &[u8]) -> Option<WorkLimit> {
    let (operation, _, operands) = header(entry)?;
    let form = match operation {
        METERED_TRANSACTION => Form::V1,
        METERED_V2 => Form::V2,
        METERED_V3 => Form::V3,
        _ => return None,
    };
    Some(WorkLimit { units: Reader(operands).varint()?.try_into().ok()?, form })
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
        Self::new(Some(WorkLimit { units, form: Form::V3 }))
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
        let Some(WorkLimit { units, form }) = self.work_max else { return Ok(()) };
        let has_grown = self.grown_bytes > self.growth_max && matches!(step, Step::Write(_));
        let estimate = Decoded::of(step).map_or(0, |command| match form {
            Form::V1 => of.work_on_stored(command),
            Form::V3 if is_edit(command) => self.estimator.work_of_edit(of, command),
            Form::V2 | Form::V3 => self.estimator.work(of, command),
        });
        let due = if form == Form::V1 { self.work } else { self.work + estimate };
        if due > units.into() || has_grown {
            return Err(TOO_MUCH_WORK);
        }
        self.work += estimate;
        self.before = (of.work.read(), of.bytes());
        Ok(())
    }

    /// Ends the step. Each byte of a slow command's answer is one unit.
    pub(in crate::kv) fn end(&mut self, of: &Partition, step: Step<'_>, answer_bytes: usize) {
        if let Some(WorkLimit { form, .. }) = self.work_max {
            self.work += match Decoded::of(step) {
                Some(command) if is_slow(command) => answer_bytes as u64,
                Some(command) if form != Form::V1 => {
                    estimate::of_answer(command, answer_bytes as u64)
                }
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
