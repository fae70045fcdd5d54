//! Checked entries: transactions and session writes that have their whole reply, or no effect.
//!
//! They have the operands of the plain entries and an operation code of command version 6. A plain
//! entry replaces a reply that is too long with an error, although its writes may have removed the
//! data. A checked entry runs under the undo journal, and is rolled back instead. Across slots it
//! is tried before the commit. A checked session write also records its slot.

use bytes::Bytes;

use super::Partition;
use super::apply::UNKNOWN_ENTRY;
use super::keys::Keys;
use super::read::{ANSWER_BYTES_MAX, TOO_LONG};
use super::request::Decoded;
use super::sessions::{self, Numbered};
use super::transaction::{TOO_LARGE, growth_max, is_write};
use super::work::{WorkLimit, WorkMeter, work_limit};
use crate::kv::format::answer::{ArrayWriter, changed, error, is_error};
use crate::kv::format::entry::{
    CHECKED_ONCE, CHECKED_TRANSACTION, FieldAnswer, METERED_TRANSACTION, METERED_V2, METERED_V3,
    ONCE, SetAnswer, Step, TRANSACTION,
};
use crate::kv::format::{List, Query, Write};
use crate::spec::{FAST, RETURNS};

/// A request of this size has a reply of less than 4 MiB, unless it returns stored data.
const SHORT_REQUEST_BYTES: usize = 64 << 10;
/// The expired hash fields that the reads of a transaction may pass.
const SCANNED_MAX: usize = 4 << 20;

/// The outcome of a write under the journal. An error is the refusal after the rollback.
type Tried = Result<(), &'static str>;

/// A limit on the size of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct ReplyLimit {
    pub(in crate::kv) bytes: usize,
    /// Sessions cache it, so the text is replicated state and must not change.
    pub(in crate::kv) refusal: &'static str,
}

impl ReplyLimit {
    pub(in crate::kv) const TRANSACTION: Self =
        Self { bytes: ANSWER_BYTES_MAX, refusal: TRANSACTION_TOO_LONG };
    pub(in crate::kv) const SESSION: Self = Self {
        bytes: sessions::ANSWER_BYTES_MAX,
        refusal: "ERR the reply would exceed the 4 MiB that a session keeps; nothing was changed. \
                  Ask for less at once",
    };

    /// The limit of a checked entry.
    pub(in crate::kv) fn of(entry: &[u8]) -> Option<Self> {
        match entry.get(1) {
            Some(&(CHECKED_TRANSACTION | METERED_TRANSACTION | METERED_V2 | METERED_V3)) => {
                Some(Self::TRANSACTION)
            }
            Some(&CHECKED_ONCE) => Some(Self::SESSION),
            _ => None,
        }
    }
}

pub(in crate::kv) const TRANSACTION_TOO_LONG: &str = "ERR the replies of the transaction would \
    exceed 32 MiB; nothing was changed. Ask for less at once";

#[inline]
pub(crate) fn is_checked(entry: &[u8]) -> bool {
    ReplyLimit::of(entry).is_some()
}

/// Returns the checked form of a transaction or a session's write. Every node must support it.
pub(crate) fn checked(entry: Bytes) -> Bytes {
    let mut entry = Vec::from(entry);
    match entry.get_mut(1) {
        Some(operation @ &mut TRANSACTION) => *operation = CHECKED_TRANSACTION,
        Some(operation @ &mut ONCE) => *operation = CHECKED_ONCE,
        _ => {}
    }
    entry.into()
}

/// Whether the reply to a request may exceed a limit, or the request is metered. Checked entries
/// depend on the result, so it must not change for an existing command.
#[inline]
pub(crate) fn may_reply_long(request: Step<'_>) -> bool {
    request.key_of_blind_set().is_none() && decoded_may_reply_long(request, Decoded::of(request))
}

/// Like [`may_reply_long`], for a caller that has decoded the request.
#[inline]
pub(in crate::kv) fn decoded_may_reply_long(
    request: Step<'_>,
    decoded: Option<Decoded<'_>>,
) -> bool {
    let (Step::Write(data) | Step::Read(data)) = request else { return false };
    let (is_large, is_read) = (data.len() > SHORT_REQUEST_BYTES, matches!(request, Step::Read(_)));
    match decoded {
        None | Some(Decoded::Known(_) | Decoded::Excerpt(_)) => is_read,
        Some(Decoded::Collection(it)) if is_read => is_large || !it.command().has(FAST),
        Some(Decoded::Collection(it)) => it.command().has(RETURNS),
        Some(Decoded::Query(query)) => !matches!(
            query,
            Query::Length(_)
                | Query::Kind(_)
                | Query::HashSize(_)
                | Query::Life { .. }
                | Query::Count(_)
        ),
        Some(Decoded::Write(write)) => match write {
            Write::Once { entry, .. } => may_reply_long(Step::Write(entry)),
            Write::Transaction { .. } if work_limit(data).is_some() => true,
            Write::Transaction { steps, .. } => {
                is_large || steps.iter().filter_map(Step::decode).any(may_reply_long)
            }
            Write::HashExpire { answer, .. } => is_large || answer == FieldAnswer::Value,
            Write::Set { answer, .. } => answer == SetAnswer::Old,
            Write::Take(_) | Write::GetExpire { .. } => true,
            // A float can have 5,000 digits.
            Write::AddFloat { .. } | Write::HashAddFloat { .. } => true,
            _ => false,
        },
    }
}

/// Whether a command was refused because its own reply would be too long.
pub(in crate::kv) fn is_too_long(answer: &[u8]) -> bool {
    is_error(answer, TOO_LONG)
}

impl Partition {
    pub(super) fn write_checked(
        &mut self,
        write: Write<'_>,
        work_max: Option<WorkLimit>,
        reply: &mut Vec<u8>,
    ) {
        match write {
            Write::Once { session, write, first, entry } => {
                self.once(Numbered { session, write, first, is_checked: true }, entry, reply);
            }
            Write::Transaction { watched, steps } => {
                let limit = ReplyLimit::TRANSACTION;
                self.all_or_nothing(reply, |partition, reply| {
                    partition.try_steps(watched, steps, (limit, work_max), reply)
                });
            }
            _ => unreachable!("no other write has a checked form"),
        }
    }

    /// Applies a write if its reply is within the limit. Otherwise appends the refusal.
    pub(super) fn write_within(&mut self, entry: &[u8], limit: ReplyLimit, reply: &mut Vec<u8>) {
        self.all_or_nothing(reply, |partition, out| partition.try_write(entry, limit, out));
    }

    /// Applies a write under the journal.
    pub(in crate::kv) fn try_write(
        &mut self,
        entry: &[u8],
        limit: ReplyLimit,
        out: &mut Vec<u8>,
    ) -> Tried {
        if let Some((_, Write::Transaction { watched, steps })) = Write::decode(entry) {
            return self.try_steps(watched, steps, (limit, work_limit(entry)), out);
        }
        let start = out.len();
        self.write_speculatively(entry, out);
        if out.len() - start <= limit.bytes { Ok(()) } else { Err(limit.refusal) }
    }

    fn all_or_nothing(
        &mut self,
        reply: &mut Vec<u8>,
        run: impl Fn(&mut Self, &mut Vec<u8>) -> Tried,
    ) {
        let (start, copied) = (reply.len(), self.copied);
        let is_tracked = self.descriptor.tracker.is_some();
        let savepoint = self.begin_speculation();
        let tried = run(self, reply);
        if tried.is_ok() && !is_tracked {
            return self.keep_speculation();
        }
        self.roll_back(savepoint);
        reply.truncate(start);
        if let Err(refusal) = tried {
            return error(reply, refusal);
        }
        // The handoff has not seen the first run.
        self.copied = copied;
        let _ = run(self, reply);
    }

    /// Like [`Partition::transaction`], but fails at the first step that is over a limit.
    fn try_steps(
        &mut self,
        watched: List<'_>,
        steps: List<'_>,
        (limit, work_max): (ReplyLimit, Option<WorkLimit>),
        reply: &mut Vec<u8>,
    ) -> Tried {
        if self.has_changed(watched) {
            changed(reply);
            return Ok(());
        }
        let growth_max = growth_max(steps.bytes());
        let bytes_max = self.bytes() + growth_max;
        let mut meter = WorkMeter::new(work_max).with_growth_max(growth_max);
        let (mut answers, mut answer, mut scanned) = (ArrayWriter::answers(reply), Vec::new(), 0);
        for step in steps.iter() {
            let decoded = Step::decode(step).unwrap_or(Step::Known(b""));
            meter.begin(self, decoded)?;
            answer.clear();
            if matches!(Keys::of_step(step), Keys::WritesAll) {
                error(&mut answer, UNKNOWN_ENTRY);
            } else if self.bytes() > bytes_max && is_write(step) {
                error(&mut answer, TOO_LARGE);
            } else {
                scanned += self.fields_scanned(step).unwrap_or(0);
                self.step(step, &mut answer);
            }
            meter.end(self, decoded, answer.len());
            answers.item(Some(&answer));
            if is_too_long(&answer) || answers.bytes() >= limit.bytes || scanned > SCANNED_MAX {
                return Err(limit.refusal);
            }
        }
        Ok(())
    }
}
