//! The data that a request sees while it is evaluated, and the record of its effects.

mod keyspace;

use std::time::Duration;

use engine::NodeView;

pub(crate) use self::keyspace::Additions;
use self::keyspace::Keyspace;
use super::effects::{Effects, HEAD_STEPS, Versions};
use super::needs::Parts;
use super::request::Request;
use super::{Context, Runner, replay};
use crate::kv::format::answer::{ArrayWriter, changed, error, written};
use crate::kv::format::entry::Step;
use crate::kv::format::hash;
use crate::kv::format::script_call::ScriptCall;
use crate::kv::group::distributed::run_by_key;
use crate::kv::group::memory;
use crate::kv::partition::Partition;
use crate::kv::partition::checked::{TRANSACTION_TOO_LONG, is_too_long};
use crate::kv::partition::checks::Checks;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::ANSWER_BYTES_MAX;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::transaction::{ABSENT, growth_max};
use crate::kv::partition::types::Error;
use crate::kv::partition::verdict::{Message, Verdict, put_reference};
use crate::kv::partition::work::{TRANSACTION_WORK_MAX, WorkMeter};
use crate::slots::slot_of;

/// The bytes that a watched key or a step takes in an entry besides its own.
const ITEM_BYTES: usize = 16;

/// The answers to the writes. The reply to the effects entry has them too.
const RETURNED_BYTES_MAX: usize = 56 << 20;

/// The reply and the messages. With their framing, they must fit into the reply to a transaction.
const VERDICT_BYTES_MAX: usize = ANSWER_BYTES_MAX - 64;

pub(super) const TOO_LARGE: &str =
    "ERR the script's writes and reply exceed 96 MiB; nothing was changed";
const LONG_VERDICT: &str = "ERR the script's reply and messages exceed 32 MiB; nothing was changed";
const GROWS_TOO_MUCH: &str = "ERR the script adds more than 32 MiB of data, or 256 MiB with over \
    4 MiB of writes; nothing was changed";
const RETURNS_TOO_MUCH: &str =
    "ERR the script's writes return more than 56 MiB of data; nothing was changed";
const WHOLE_KEYSPACE: &str = "ERR This Redis command is not allowed from script";
const OTHER_SLOT: &str = "ERR the key is in another slot";
const MALFORMED: &str = "ERR internal error: malformed script request";

/// The keys that a store has.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope<'a> {
    /// All keys of the partition that serves this slot.
    Partition(u16),
    /// Copies of these keys, with the versions of the originals.
    Copies(&'a Versions),
}

/// A partition whose changes are discarded afterwards.
#[derive(Debug)]
pub(crate) struct Store<'a> {
    partition: &'a mut Partition,
    scope: Scope<'a>,
    /// Set if the copies are excerpts.
    parts: Option<&'a mut Parts>,
    /// Set if the effects entry may have checks.
    checks: Option<Checks>,
    /// The keys used, with their versions before the request.
    used: Versions,
    first_key: Option<Vec<u8>>,
    /// Some key is not in the scope, or the runner has missed something.
    lacks_keys: bool,
    /// The encoded steps of the effects entry after its head.
    writes: Vec<Vec<u8>>,
    write_bytes: usize,
    dated: replay::Dated,
    messages: Vec<Message>,
    /// The index of the running step, if its messages are to have it.
    script: Option<usize>,
    /// An upper bound on the size of the effects entry so far.
    entry_bytes: usize,
    entry_bytes_max: usize,
    grown_bytes: usize,
    /// The size of the answers to the writes.
    answer_bytes: usize,
    lookup_bytes: usize,
    keyspace: Keyspace,
    /// The limit that the request has exceeded.
    failure: Option<&'static str>,
}

impl<'a> Store<'a> {
    pub(super) fn new(partition: &'a mut Partition, scope: Scope<'a>, bytes_max: usize) -> Self {
        partition.copied = 0;
        Self {
            partition,
            scope,
            parts: None,
            checks: None,
            used: Versions::new(),
            first_key: None,
            lacks_keys: false,
            writes: Vec::new(),
            write_bytes: 0,
            dated: replay::Dated::default(),
            messages: Vec::new(),
            script: None,
            entry_bytes: 8 * ITEM_BYTES,
            entry_bytes_max: bytes_max,
            grown_bytes: 0,
            answer_bytes: 0,
            lookup_bytes: 0,
            keyspace: Keyspace::default(),
            failure: None,
        }
    }

    /// Makes a store of excerpts, whose effects entry has checks if `has_checks`.
    pub(super) fn with_parts(self, parts: &'a mut Parts) -> Self {
        Self { parts: Some(parts), checks: Some(Checks::default()), ..self }
    }

    /// Makes the request run again on copies, because the runner lacks something.
    pub(crate) fn mark_incomplete(&mut self) {
        self.lacks_keys = true;
    }

    /// Returns the time, in Unix milliseconds. It stands still during a request.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.partition.clock.date_of(self.partition.clock.now)
    }

    /// Returns the slots of the keys that a script can write, with repetitions.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u16> + use<'a> {
        let (own, copies) = match self.scope {
            Scope::Partition(slot) => (Some(slot), None),
            Scope::Copies(versions) => (None, Some(versions.keys().map(|key| slot_of(key)))),
        };
        own.into_iter().chain(copies.into_iter().flatten())
    }

    /// Runs a query or a write, and appends its answer.
    pub(crate) fn execute(&mut self, step: Step<'_>, answer: &mut Vec<u8>) {
        if let Step::Write(entry) = step
            && let Some(call) = ScriptCall::decode(entry).filter(|call| call.is_sort)
        {
            return self.sort(&call, answer);
        }
        let keys = Keys::of(step);
        if matches!(keys, Keys::ReadsAll | Keys::WritesAll) {
            return error(answer, WHOLE_KEYSPACE);
        }
        keys.for_each(&mut |key| self.use_key(key));
        // On copies the script goes on, so that one run finds many of the keys that it lacks.
        let is_outside = self.lacks_keys && !matches!(self.scope, Scope::Copies(_));
        if let Some(text) = self.failure.or(is_outside.then_some(OTHER_SLOT)) {
            return error(answer, text);
        }
        // The commit would copy the whole values of a command across slots.
        let may_split = self.parts.is_some() || matches!(self.scope, Scope::Partition(_));
        if may_split && matches!(keys, Keys::Operation(_)) {
            let mut run = |step: Step<'_>| {
                let mut answer = Vec::new();
                self.execute(step, &mut answer);
                answer
            };
            if let Some(merged) = run_by_key(step, &mut run) {
                // Its other streams may have delivered entries, which the script never sees.
                if is_too_long(&merged)
                    && matches!(keys, Keys::Operation(it) if it.group_name().is_some())
                {
                    self.failure.get_or_insert(TRANSACTION_TOO_LONG);
                }
                return answer.extend_from_slice(&merged);
            }
        }
        match step {
            Step::Known(reply) => written(answer, reply),
            Step::Read(query) => {
                let start = answer.len();
                self.apply(step, answer, |partition, out| partition.answer_now(query, out));
                self.checks.iter_mut().for_each(|checks| checks.add(step, &answer[start..]));
            }
            Step::Write(entry) => match Envelope::of(step) {
                request if request.transaction().is_some() => {
                    self.run_steps(request, answer, |store, step, out| store.execute(step, out));
                }
                _ => self.write(entry, answer),
            },
        }
    }

    /// Queues a message for delivery after the commit.
    pub(crate) fn publish(&mut self, channel: &[u8], payload: &[u8], is_sharded: bool) {
        if self.reserve(channel.len() + payload.len()) {
            let (channel, payload, script) =
                (channel.to_vec(), payload.to_vec(), self.script.unwrap_or(0));
            self.messages.push(Message { is_sharded, channel, payload, script });
        }
    }

    /// Makes each message say which script has published it.
    pub(super) fn number_messages(&mut self) {
        self.script = Some(0);
    }

    fn apply(
        &mut self,
        step: Step<'_>,
        out: &mut Vec<u8>,
        run: impl Fn(&mut Partition, &mut Vec<u8>),
    ) {
        match &mut self.parts {
            Some(parts) => parts.run(self.partition, step, out, run),
            None => run(self.partition, out),
        }
    }

    fn write(&mut self, entry: &[u8], answer: &mut Vec<u8>) {
        let (start, before) = (answer.len(), self.partition.bytes());
        self.apply(Step::Write(entry), answer, |it, out| it.write_speculatively(entry, out));
        self.grown_bytes += self.partition.bytes().saturating_sub(before);
        self.answer_bytes += answer.len() - start;
        if self.answer_bytes > RETURNED_BYTES_MAX {
            self.failure = Some(RETURNS_TOO_MUCH);
        }
        // It had no effect, and would make a checked entry fail.
        if is_too_long(&answer[start..]) {
            return self.checks.iter_mut().for_each(|it| it.exclude(Keys::of_entry(entry)));
        }
        let is_copy = matches!(self.scope, Scope::Copies(_));
        self.dated.note_write(entry, is_copy, self.partition);
        let exact = replay::exact_form(entry, &answer[start..], self.unix_ms(), is_copy);
        let step = Step::Write(exact.as_deref().unwrap_or(entry));
        match &mut self.checks {
            Some(checks) if exact.is_none() || replay::suits_any_value(entry) => {
                checks.add(step, &answer[start..]);
            }
            Some(checks) => checks.exclude(Keys::of(step)),
            None => {}
        }
        self.record(step);
        // The effects entry must stay clear of the limit at which a transaction skips writes.
        if self.grown_bytes > growth_max(self.write_bytes) / 2 {
            self.failure.get_or_insert(GROWS_TOO_MUCH);
        }
    }

    /// Adds to the bytes that the patterns of SORT have read, and returns them. Fails if the
    /// request has exceeded another limit.
    pub(super) fn count_lookup(&mut self, bytes: usize) -> Result<usize, Error> {
        self.lookup_bytes += bytes;
        self.failure.map_or(Ok(self.lookup_bytes), |text| Err(Error::new(text)))
    }

    fn record(&mut self, step: Step<'_>) {
        let step = step.encode();
        if self.reserve(step.len()) {
            self.write_bytes += step.len();
            self.writes.push(step);
        }
    }

    /// Counts one item of the effects entry. Returns whether the request is within its limits.
    fn reserve(&mut self, bytes: usize) -> bool {
        self.entry_bytes = self.entry_bytes.saturating_add(bytes + ITEM_BYTES);
        if self.entry_bytes > self.entry_bytes_max {
            self.failure.get_or_insert(TOO_LARGE);
        }
        self.failure.is_none()
    }

    /// Sets the key that routes the effects entry and locates its session, unless there is one.
    pub(super) fn locate_at(&mut self, key: &[u8]) {
        if self.first_key.is_none() {
            self.first_key = Some(key.to_vec());
            self.reserve(key.len());
        }
    }

    /// Whether a command of a transaction has keys, none of which is copied. No script sees them,
    /// so the command can run at the commit, on values of any size and without a conflict.
    fn is_independent(&self, step: Step<'_>) -> bool {
        let (Scope::Copies(copies), keys) = (self.scope, Keys::of(step)) else {
            return false;
        };
        let mut is_independent = keys.first().is_some();
        keys.for_each(&mut |key| is_independent &= !copies.contains_key(key));
        is_independent
    }

    /// Notes the version of a key at its first use.
    fn use_key(&mut self, key: &[u8]) {
        self.locate_at(key);
        if self.used.contains_key(key) || !self.reserve(key.len()) {
            return;
        }
        let partition = &*self.partition;
        let own = || partition.version(key);
        let version = match self.scope {
            Scope::Partition(_) => partition.descriptor.slots.contains(slot_of(key)).then(own),
            Scope::Copies(versions) => versions.get(key).copied(),
        };
        self.lacks_keys |= version.is_none();
        if let (None, Some(parts)) = (version, &mut self.parts) {
            parts.guess(key, self.partition);
        }
        self.used.insert(key.to_vec(), version.unwrap_or(ABSENT));
    }

    /// Runs the steps of a transaction, unless one of its watched keys has changed.
    fn run_steps(
        &mut self,
        request: Envelope<'_>,
        reply: &mut Vec<u8>,
        mut run: impl FnMut(&mut Self, Step<'_>, &mut Vec<u8>),
    ) {
        for (key, version) in request.watched() {
            if !self.has_version(key, version) {
                return changed(reply);
            }
        }
        let (mut answers, mut answer) = (ArrayWriter::answers(reply), Vec::new());
        for step in request.steps() {
            answer.clear();
            run(self, step, &mut answer);
            answers.item(Some(&answer));
            if answers.bytes() > self.entry_bytes_max {
                self.failure.get_or_insert(TOO_LARGE);
            }
        }
    }

    /// A client watches before any step, but RESTORE tests for absence after earlier writes.
    fn has_version(&mut self, key: &[u8], version: &[u8]) -> bool {
        self.use_key(key);
        self.checks.iter_mut().for_each(|checks| checks.exclude(Keys::One(key)));
        if version != ABSENT {
            return self.used.get(key).is_some_and(|own| own == version);
        }
        self.partition.record_at(key, self.partition.clock.now).is_none()
    }

    /// Runs a request.
    pub(super) fn evaluate(
        &mut self,
        request: Request<'_>,
        runner: &dyn Runner,
        view: &NodeView,
    ) -> Verdict {
        let mut context = Context {
            view,
            request: request.envelope(),
            seed: request.id,
            spent: Duration::ZERO,
            is_batch: request.is_batch,
        };
        // The other commands of a transaction are subject to the memory limit, as without scripts.
        let is_refused = |step: Step<'_>| {
            let mut slots = Vec::new();
            if matches!(step, Step::Write(entry) if memory::grows(entry)) {
                Keys::of(step).for_each(&mut |key| slots.push(slot_of(key)));
            }
            runner.is_full(view, &mut slots.into_iter())
        };
        let envelope = request.envelope();
        if envelope.steps().any(is_refused) {
            return Verdict::aborted(memory::OUT_OF_MEMORY);
        }
        let meter = WorkMeter::unlogged(TRANSACTION_WORK_MAX);
        let (mut aborted, mut meter) =
            (None, meter.with_growth_max(growth_max(request.entry.len())));
        let mut run = |store: &mut Self, step: Step<'_>, answer: &mut Vec<u8>| match step {
            _ if aborted.is_some() || store.failure.is_some() => {}
            Step::Write(call) if crate::kv::format::script_call::is_call(step) => {
                context.seed = hash(context.seed, b"script");
                if !store.call(call, runner, &mut context, answer) {
                    aborted = Some(answer.clone());
                }
            }
            _ if store.is_independent(step) => {
                put_reference(answer, HEAD_STEPS + store.writes.len());
                store.record(step);
            }
            _ => {
                if let Err(refusal) = meter.begin(store.partition, step) {
                    return store.failure = Some(refusal);
                }
                store.execute(step, answer);
                meter.end(store.partition, step, answer.len());
                if is_too_long(answer) {
                    store.failure = Some(TRANSACTION_TOO_LONG);
                }
            }
        };
        let mut answer = Vec::new();
        match envelope.transaction() {
            Some(_) => self.run_steps(envelope, &mut answer, |store, step, answer| {
                run(store, step, answer);
                store.script = store.script.map(|index| index + 1);
            }),
            None => run(self, envelope.inner(), &mut answer),
        }
        for entry in std::mem::take(&mut self.dated).final_writes(self.partition) {
            self.record(Step::Write(&entry));
        }
        self.reserve(answer.len());
        let messages =
            self.messages.iter().map(|it| ITEM_BYTES + it.channel.len() + it.payload.len());
        if answer.len() + messages.sum::<usize>() > VERDICT_BYTES_MAX {
            self.failure.get_or_insert(LONG_VERDICT);
        }
        // An incomplete run on excerpts may have exceeded a limit only because of what it missed.
        let is_incomplete = self.parts.as_ref().map(|it| it.is_incomplete() || self.lacks_keys);
        if is_incomplete.unwrap_or(self.lacks_keys && self.failure.is_none()) {
            let mut keys = Vec::from_iter(self.used.keys().cloned());
            keys.sort_by_key(|key| Some(key) != self.first_key.as_ref());
            return Verdict::NeedsKeys(keys);
        }
        match (aborted, self.failure) {
            (_, Some(text)) => Verdict::aborted(text),
            (Some(answer), None) => Verdict::Aborted { answer },
            (None, None) => {
                let messages = std::mem::take(&mut self.messages);
                Verdict::Done { id: request.id, answer, messages }
            }
        }
    }

    /// Runs one script and appends its answer. Returns whether it has stayed within its limits.
    fn call(
        &mut self,
        call: &[u8],
        runner: &dyn Runner,
        context: &mut Context<'_>,
        answer: &mut Vec<u8>,
    ) -> bool {
        let Some(call) = ScriptCall::decode(call) else {
            error(answer, MALFORMED);
            return false;
        };
        if call.is_sort {
            // Only a destination can take memory.
            if runner.is_full(context.view, &mut call.keys.iter().skip(1).map(|key| slot_of(key))) {
                error(answer, memory::OUT_OF_MEMORY);
                return false;
            }
            self.sort(&call, answer);
            return true;
        }
        let mut reply = Vec::new();
        let is_finished = runner.run(&call, context, self, &mut reply);
        match &reply[..] {
            // An error answer has the same marker, and is counted in the error statistics.
            [b'-', .., b'\r', b'\n'] => answer.extend_from_slice(&reply[..reply.len() - 2]),
            _ => written(answer, &reply),
        }
        is_finished
    }

    /// Returns the effects of the request that has been evaluated.
    pub(super) fn into_effects(self) -> Effects {
        let is_copy = matches!(self.scope, Scope::Copies(_));
        let room = self.entry_bytes_max.saturating_sub(self.entry_bytes);
        let Self { first_key, used, writes, checks, answer_bytes, .. } = self;
        Effects { first_key, used, writes, checks, is_copy, room, answer_bytes }
    }
}
