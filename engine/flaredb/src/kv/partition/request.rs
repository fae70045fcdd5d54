//! Decodes the entries and queries that name keys.
//!
//! An [`Envelope`] removes the session numbers and the transaction around a request's commands, and
//! [`Decoded`] is one of those commands. A partition applies a [`Mutation`]. Decoding does not
//! allocate, and the caller decides the reply to malformed bytes.

use engine::Op;

use super::checked::is_checked;
use super::excerpt::ExcerptQuery;
use super::keys::Keys;
use super::sessions::Numbered;
use super::types::Operation;
use super::verdict::is_verdict;
use super::work::{WorkLimit, work_limit};
use crate::database::Database;
use crate::kv::format::entry::{CHECKED_ONCE, CHECKED_TRANSACTION, ONCE, Step, is_transaction};
use crate::kv::format::ordered::is_ordered;
use crate::kv::format::script_call::{ScriptCall, is_call, is_command_call};
use crate::kv::format::{List, Query, Write};
use crate::slots::{SlotList, slot_of};

/// A decoded entry. Several operation codes decode to one [`Write`], and run it differently.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Mutation<'a> {
    Write(Write<'a>),
    /// A transaction or a session's write in the form of [`super::checked`], and its limit if it is
    /// [metered](super::work).
    Checked(Write<'a>, Option<WorkLimit>),
    /// A hash write in the form of [`super::field_order`].
    Ordered(Write<'a>),
    /// A COPY with the higher limits of [`super::rename`].
    LargeCopy(Write<'a>),
    Collection(Operation<'a>),
}

impl<'a> Mutation<'a> {
    /// Returns the entry's timestamp too.
    #[inline]
    pub(in crate::kv) fn decode(data: &'a [u8]) -> Option<(u64, Self)> {
        match Write::decode(data) {
            // Every other form has a later operation code.
            Some((stamp, write)) if data[1] < CHECKED_TRANSACTION => {
                Some((stamp, Self::Write(write)))
            }
            Some((stamp, write)) if is_checked(data) => {
                Some((stamp, Self::Checked(write, work_limit(data))))
            }
            Some((stamp, write @ Write::Copy { .. })) => Some((stamp, Self::LargeCopy(write))),
            Some((stamp, write)) => is_ordered(data).then_some((stamp, Self::Ordered(write))),
            None => Operation::of_entry(data).map(|(stamp, it)| (stamp, Self::Collection(it))),
        }
    }
}

/// A decoded [`Step`], without its timestamp.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Decoded<'a> {
    Write(Write<'a>),
    Query(Query<'a>),
    Collection(Operation<'a>),
    Excerpt(ExcerptQuery<'a>),
    Known(&'a [u8]),
}

impl<'a> Decoded<'a> {
    /// Returns `None` for malformed bytes, a script call, or an operation on the group as a whole.
    #[inline]
    pub(in crate::kv) fn of(step: Step<'a>) -> Option<Self> {
        Some(match step {
            Step::Write(entry) => match Write::decode(entry) {
                Some((_, write)) => Self::Write(write),
                None => Self::Collection(Operation::of_entry(entry)?.1),
            },
            Step::Read(query) => match Query::decode(query) {
                Some((_, query)) => Self::Query(query),
                None => match Operation::of_query(query) {
                    Some((_, operation)) => Self::Collection(operation),
                    None => Self::Excerpt(ExcerptQuery::decode(query)?),
                },
            },
            Step::Known(reply) => Self::Known(reply),
        })
    }
}

/// A write or a linearizable read, as a step.
pub(crate) fn step_of(op: &Op) -> Step<'_> {
    match op {
        Op::Write(entry) => Step::Write(entry),
        Op::Read(query) => Step::Read(query),
        Op::ReadHere(_) | Op::Admin(_) => unreachable!("local requests are not forwarded"),
    }
}

/// A command or a transaction, possibly under `FLARE.ONCE`. A malformed or nested session write or
/// transaction counts as one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope<'a> {
    once: Option<Numbered>,
    inner: Step<'a>,
    transaction: Option<(List<'a>, List<'a>)>,
}

impl<'a> Envelope<'a> {
    #[inline]
    pub(in crate::kv) fn of(request: Step<'a>) -> Self {
        match request {
            Step::Write(entry) if is_wrapper(entry) => Self::of_wrapper(request),
            _ => Self { once: None, inner: request, transaction: None },
        }
    }

    #[inline(never)]
    fn of_wrapper(request: Step<'a>) -> Self {
        let mut envelope = Self { once: None, inner: request, transaction: None };
        if let Some(Write::Once { session, write, first, entry }) = envelope.wrapper() {
            let is_checked = is_checked(envelope.inner_bytes());
            envelope.once = Some(Numbered { session, write, first, is_checked });
            envelope.inner = Step::Write(entry);
        }
        if let Some(Write::Transaction { watched, steps }) = envelope.wrapper() {
            envelope.transaction = Some((watched, steps));
        }
        envelope
    }

    #[inline]
    pub(crate) fn of_entry(entry: &'a [u8]) -> Self {
        Self::of(Step::Write(entry))
    }

    /// Returns `None` unless `entry` is a transaction without a session.
    #[inline]
    pub(crate) fn of_transaction(entry: &'a [u8]) -> Option<Self> {
        is_transaction(*entry.get(1)?).then(|| Self::of_entry(entry))
    }

    #[inline]
    pub(crate) fn of_op(op: &'a Op) -> Self {
        Self::of(step_of(op))
    }

    /// Decodes `inner` only if it contains other commands.
    #[inline]
    fn wrapper(&self) -> Option<Write<'a>> {
        match self.inner {
            Step::Write(entry) if is_wrapper(entry) => Some(Write::decode(entry)?.1),
            _ => None,
        }
    }

    pub(in crate::kv) fn once(&self) -> Option<Numbered> {
        self.once
    }

    /// Whether the request is under `FLARE.ONCE`.
    pub(crate) fn has_session(&self) -> bool {
        self.once.is_some()
    }

    /// The request without its session numbers.
    pub(in crate::kv) fn inner(&self) -> Step<'a> {
        self.inner
    }

    pub(in crate::kv) fn inner_bytes(&self) -> &'a [u8] {
        let (Step::Write(bytes) | Step::Read(bytes) | Step::Known(bytes)) = self.inner;
        bytes
    }

    /// The watched keys and the encoded steps, if the request is a transaction.
    pub(in crate::kv) fn transaction(&self) -> Option<(List<'a>, List<'a>)> {
        self.transaction
    }

    /// The watched keys, each with its version.
    pub(in crate::kv) fn watched(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.transaction.into_iter().flat_map(|(watched, _)| watched.pairs())
    }

    /// The only command, or the steps of the transaction that are not malformed.
    pub(in crate::kv) fn steps(&self) -> impl Iterator<Item = Step<'a>> + use<'a> {
        let only = self.transaction.is_none().then_some(self.inner);
        let steps = self.transaction.into_iter().flat_map(|(_, steps)| steps.iter());
        steps.filter_map(Step::decode).chain(only)
    }

    pub(crate) fn has_script(&self) -> bool {
        self.transaction.map_or_else(|| is_call(self.inner), |_| self.steps().any(is_call))
    }

    /// Whether it has a queued command that only the client's node can evaluate.
    pub(crate) fn has_command_call(&self) -> bool {
        self.transaction.is_some() && self.steps().any(is_command_call)
    }

    /// The SHA-1 digests of its scripts.
    pub(crate) fn scripts(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.steps().filter_map(|step| match step {
            Step::Write(call) if is_call(step) => Some(ScriptCall::decode(call)?.sha),
            _ => None,
        })
    }

    /// Whether it consists only of script calls that pass `test`, without a session or `WATCH`.
    pub(crate) fn has_only_calls(&self, test: impl Fn(ScriptCall<'a>) -> bool) -> bool {
        let passes = |step: Step<'a>| match step {
            Step::Write(call) => ScriptCall::decode(call).is_some_and(&test),
            Step::Read(_) | Step::Known(_) => false,
        };
        !self.has_session() && self.watched().next().is_none() && self.steps().all(passes)
    }

    /// Whether it only reads, without a session or `WATCH`, and has a command on several
    /// collections.
    pub(crate) fn is_combining_read(&self) -> bool {
        !self.has_session()
            && self.watched().next().is_none()
            && self.steps().all(|step| !matches!(step, Step::Write(_)))
            && self.steps().any(|step| matches!(Keys::of(step), Keys::Operation(_)))
    }

    /// Whether the request is the effects entry of a script.
    pub(in crate::kv) fn has_verdict(&self) -> bool {
        matches!(self.steps().next(), Some(Step::Known(reply)) if is_verdict(reply))
    }

    /// Returns the declared keys in order, with repetitions. The first one locates the session.
    ///
    /// Some libraries give scripts empty keys as placeholders. These are left out, and are
    /// discovered like undeclared keys if a script does use them.
    pub(crate) fn keys(&self) -> Vec<&'a [u8]> {
        self.map_keys(true, |key| key)
    }

    /// Returns the first of the [keys](Envelope::keys) that passes `test`. Decodes no later step.
    pub(crate) fn find_key(&self, test: impl Fn(&[u8]) -> bool) -> Option<&'a [u8]> {
        let in_steps = self.steps().find_map(|step| {
            let mut found: Option<&'a [u8]> = None;
            for_each_declared_key(step, &mut |key| {
                if found.is_none() && test(key) {
                    found = Some(key);
                }
            });
            found
        });
        in_steps.or_else(|| self.watched().map(|(key, _)| key).find(|&key| test(key)))
    }

    /// Like [`Envelope::keys`], with only those of scripts and the watched ones.
    pub(crate) fn evaluated_keys(&self) -> Vec<&'a [u8]> {
        self.map_keys(false, |key| key)
    }

    /// Returns the number of [keys](Envelope::keys), and their distinct slots in ascending order.
    pub(crate) fn slots(&self) -> (usize, SlotList) {
        if self.transaction.is_none()
            && let Keys::One(key) = Keys::of(self.inner)
        {
            return (1, [slot_of(key)].into());
        }
        let mut slots: SlotList = self.map_keys(true, slot_of);
        let count = slots.len();
        slots.sort_unstable();
        slots.dedup();
        (count, slots)
    }

    fn map_keys<T, C: Default + Extend<T>>(
        &self,
        has_commands: bool,
        map: impl Fn(&'a [u8]) -> T,
    ) -> C {
        let mut all = C::default();
        let steps = self.steps().filter(|step| has_commands || is_call(*step));
        steps.for_each(|step| for_each_declared_key(step, &mut |key| all.extend([map(key)])));
        all.extend(self.watched().map(|(key, _)| map(key)));
        all
    }
}

/// Whether an entry contains other commands.
#[inline]
fn is_wrapper(entry: &[u8]) -> bool {
    entry.get(1).is_some_and(|it| matches!(*it, ONCE | CHECKED_ONCE) || is_transaction(*it))
}

#[inline]
fn for_each_declared_key<'a>(step: Step<'a>, visit: &mut impl FnMut(&'a [u8])) {
    if let Some(key) = step.key_of_blind_set() {
        return visit(key);
    }
    match step {
        Step::Write(call) if is_call(step) => {
            let declared = ScriptCall::decode(call).into_iter().flat_map(|call| call.keys);
            declared.filter(|key| !Database::split(key).1.is_empty()).for_each(visit);
        }
        _ => Keys::of(step).for_each(visit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::entry;
    use crate::kv::partition::transaction::ABSENT;

    #[test]
    fn an_envelope_removes_one_session_and_one_transaction() {
        let once = |entry: &[u8]| Write::Once { session: 1, write: 1, first: 1, entry }.encode(0);
        let take = Write::Take(b"k").encode(0);
        let (step, watched) = (Step::Write(&take).encode(), [&b"w"[..], &ABSENT]);
        let exec = entry::transaction(0, watched.into_iter(), [&step[..], b""].into_iter());
        let (single, cut) = (once(&exec), &exec[..exec.len() - 2]);

        let request = Envelope::of_entry(&single);
        assert!(request.has_session());
        assert_eq!(Vec::from_iter(request.steps()), [Step::Write(&take)]);
        assert_eq!(request.keys(), [b"k", b"w"]);
        assert_eq!(request.find_key(|_| true), Some(&b"k"[..]));
        assert_eq!(request.find_key(|key| key != b"k"), Some(&b"w"[..]));
        assert_eq!(request.find_key(|_| false), None);
        for inner in [&single[..], cut] {
            let outer = once(inner);
            assert_eq!(Vec::from_iter(Envelope::of_entry(&outer).steps()), [Step::Write(inner)]);
        }
    }
}
