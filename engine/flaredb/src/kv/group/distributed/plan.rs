//! Divides a request into steps for the groups that own its keys, and merges their replies.
//!
//! MSET, DEL, MGET and EXISTS become one step per key. Each step runs where its key lives. Only if
//! a RENAME, COPY, MSETNX or collection command spans slots are keys *fetched*: the coordinator
//! then runs all steps on those keys, and the owners store the results. `probe` spares moves, pops
//! and XREAD that copy. A transaction whose keys share a partition runs *in place*, without copies.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use engine::{GroupId, Op, Part};

use super::limits::Limits;
use super::merge::{LOST, Merge};
use super::probe::Probed;
use super::routes::Routes;
use crate::kv::format::answer::{ArrayWriter, changed, failure, integer, is_error};
use crate::kv::format::begin_options::BeginOptions;
use crate::kv::format::codec::{Reader, put_bytes, put_varint, start};
use crate::kv::format::copy_flags::CopyFlags;
use crate::kv::format::entry::{self, Life, Presence, SetAnswer, Step};
use crate::kv::format::{Answer, List, Query, Write, query};
use crate::kv::partition::checked::{ReplyLimit, TRANSACTION_TOO_LONG, may_reply_long};
use crate::kv::partition::checks::is_check;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::{ANSWER_BYTES_MAX, TOO_LONG};
use crate::kv::partition::request::{Decoded, Envelope, step_of};
use crate::kv::partition::sessions::Numbered;
use crate::kv::partition::transaction::{ABSENT, TAKEN, growth_max};
use crate::kv::partition::types::Operation;
use crate::kv::partition::verdict::{is_verdict, is_whole_reply};
use crate::kv::partition::work::{WorkLimit, work_limit};
use crate::plant::{CollectionPlant, Plant};
use crate::slots::slot_of;

/// The most keys that a distributed transaction may name, counting repetitions.
pub(crate) const KEYS_MAX: usize = 100_000;

/// In the input of a part, these stand in place of a watched key's version.
pub(super) const FETCH_VALUE: &[u8] = b"v";
pub(super) const FETCH_PRESENCE: &[u8] = b"p";
/// Likewise. The group refuses the transaction unless it can run in place.
pub(super) const ONE_PARTITION: &[u8] = b"1";

/// A shorter request has the plain limits, unless it copies or returns stored data.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Whether an answer was replaced by an error because of the other answers of its transaction.
pub(crate) fn is_over_limit(answer: &[u8]) -> bool {
    let [plain, large] = Limits::ERRORS.map(|errors| errors.read_too_long);
    [plain, large, LOST, TAKEN].iter().any(|text| is_error(answer, text))
}

/// A request, divided into steps.
#[derive(Debug, Default)]
pub(crate) struct Plan<'a> {
    pub(super) once: Option<Numbered>,
    /// Set if the request is checked and its reply may be long. Its steps are then tried first.
    pub(super) limit: Option<ReplyLimit>,
    /// Set if the request is metered. Each group then measures the work of its trials.
    pub(super) work_max: Option<WorkLimit>,
    /// It has an excerpt query or a check, so its messages need command version 7.
    pub(super) needs_excerpts: bool,
    pub(super) flags: CopyFlags,
    pub(super) sizes: Limits,
    pub(super) options: BeginOptions<'a>,
    /// It is a script whose verdict is the whole reply, so the answers to its steps are omitted.
    pub(super) omits_answers: bool,
    /// Its steps are tried, and the votes have their answers.
    pub(super) votes_with_answers: bool,
    form: Form,
    /// Keys and their versions.
    watched: Vec<(&'a [u8], &'a [u8])>,
    /// How the reply to each command is made of those to its next steps, and their number.
    pub(super) commands: Vec<(Merge<'a>, usize)>,
    pub(super) steps: Vec<KeyStep<'a>>,
    /// The fetched keys, each with the part that is fetched.
    pub(super) fetched: BTreeMap<&'a [u8], &'static [u8]>,
    /// Each key with the encoded read whose answer its owner votes with.
    pub(super) probes: Vec<(&'a [u8], Vec<u8>)>,
    routes: Routes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Form {
    #[default]
    Command,
    Exec,
    /// MSETNX: an MSET that watches its keys for being absent.
    SetIfAbsent,
}

/// An encoded [`Step`] whose keys are all in one slot, all fetched or all probed.
#[derive(Debug)]
pub(super) struct KeyStep<'a> {
    pub(super) key: &'a [u8],
    /// Its keys if it has several.
    pub(super) several: Option<Keys<'a>>,
    pub(super) encoded: Cow<'a, [u8]>,
    /// Its reply is `OK` whatever the key holds.
    pub(super) is_blind: bool,
    pub(super) probed: Option<Probed<'a>>,
    /// The index of the group of `key`, once the plan is complete.
    pub(super) part: usize,
}

impl<'a> KeyStep<'a> {
    pub(super) fn new(key: &'a [u8], encoded: impl Into<Cow<'a, [u8]>>, is_blind: bool) -> Self {
        Self { key, several: None, encoded: encoded.into(), is_blind, probed: None, part: 0 }
    }

    pub(super) fn keys(&self) -> Keys<'a> {
        self.several.unwrap_or(Keys::One(self.key))
    }
}

impl<'a> Plan<'a> {
    /// Plans a request, given the owner of each of its slots.
    pub(crate) fn new(op: &'a Op, routes: &[(u16, GroupId)]) -> Option<Self> {
        Self::of(step_of(op), routes)
    }

    /// Encodes the entry that begins the transaction at its [coordinator](Plan::coordinator).
    /// With `options`, it is an extended begin entry.
    pub(crate) fn begin(
        options: Option<&BeginOptions<'_>>,
        op: &Op,
        routes: &[(u16, GroupId)],
        stamp: u64,
    ) -> Bytes {
        let operation = match options {
            Some(BeginOptions { script: Some(_), .. }) => entry::SCRIPT_BEGIN,
            Some(_) => entry::EXTENDED_BEGIN,
            None => entry::BEGIN,
        };
        let mut out = start(operation, stamp, op.bytes() + 64 + 4 * routes.len());
        options.into_iter().for_each(|options| options.encode(&mut out));
        step_of(op).append_to(&mut out);
        for (slot, group) in routes {
            put_varint(&mut out, u64::from(*slot));
            put_varint(&mut out, group.0);
        }
        out.into()
    }

    /// Decodes the operands of the entry that begins a transaction.
    pub(in crate::kv) fn decode(operands: &'a [u8]) -> Option<Self> {
        let (operands, flags) = CopyFlags::split(operands);
        let (options, operands) = BeginOptions::split(operands);
        let mut reader = Reader(operands);
        let request = Step::decode(reader.bytes()?)?;
        // A route takes at least two bytes.
        let mut routes = Vec::with_capacity(reader.0.len() / 2);
        while !reader.is_empty() {
            routes.push((u16::try_from(reader.varint()?).ok()?, GroupId(reader.varint()?)));
        }
        let mut plan = Self::of(request, &routes)?;
        plan.flags = if plan.groups().len() == 1 { flags } else { flags.not_in_place() };
        if plan.flags.is_in_place() {
            plan.fetched.clear();
        }
        if let Some(options) = options {
            options.keys().try_for_each(|key| plan.routes.part_of(key).map(drop))?;
            plan.options = options;
        }
        if plan.options.is_large {
            plan.sizes = Limits { growth_bytes: growth_max(operands.len()), ..Limits::LARGE };
        }
        if plan.options.replies_early {
            plan.omits_answers = plan.verdict().is_some_and(is_whole_reply);
            plan.votes_with_answers = plan.can_vote_with_answers(operands.len());
        }
        Some(plan)
    }

    pub(super) fn of(request: Step<'a>, routes: &[(u16, GroupId)]) -> Option<Self> {
        let mut plan = Self::default();
        if let Step::Write(entry) = request {
            plan.limit = ReplyLimit::of(entry).filter(|_| may_reply_long(request));
        }
        plan.add_request(Envelope::of(request))?;
        plan.use_probes();
        plan.routes = Routes::new(routes);
        for step in &mut plan.steps {
            step.part = plan.routes.part_of(step.key)?;
        }
        let (mut unsplit, mut spans_slots) = (Vec::new(), false);
        let unprobed = plan.steps.iter().filter(|step| step.probed.is_none());
        for step in unprobed.clone().filter(|step| step.several.is_some()) {
            step.keys().for_each(&mut |key| {
                spans_slots |= slot_of(key) != slot_of(step.key);
                unsplit.push(key);
            });
        }
        if spans_slots {
            plan.fetched = unsplit.into_iter().map(|key| (key, FETCH_PRESENCE)).collect();
            // A destination, or a key of MSETNX, is only tested and replaced.
            for step in unprobed.filter(|s| !matches!(s.several, Some(Keys::Listed(..)))) {
                plan.fetched.entry(step.key).and_modify(|wanted| *wanted = FETCH_VALUE);
                if let Some(Keys::Operation(operation)) = step.several {
                    plan.fetched.extend(operation.keys().map(|key| (key, FETCH_VALUE)));
                }
            }
        }
        let mut is_routed = true;
        plan.for_each_key(&mut |key, part| {
            is_routed &= part.is_some() || plan.routes.part_of(key).is_some();
        });
        (is_routed && plan.first_key().is_some()).then_some(plan)
    }

    fn add_request(&mut self, request: Envelope<'a>) -> Option<()> {
        (self.once, self.work_max) = (request.once(), work_limit(request.inner_bytes()));
        if let Some((_, steps)) = request.transaction() {
            (self.form, self.watched) = (Form::Exec, request.watched().collect());
            self.needs_excerpts = self.watched.iter().any(|(_, version)| is_check(version));
            self.steps.reserve(steps.len());
            self.commands.reserve(steps.len());
            return steps.iter().try_for_each(|it| self.add_command(Step::decode(it)?, Some(it)));
        }
        match Decoded::of(request.inner())? {
            Decoded::Write(Write::SetMany { pairs: all, only_if_none: true }) => {
                self.form = Form::SetIfAbsent;
                self.watched = all.pairs().map(|(key, _)| (key, &ABSENT[..])).collect();
                self.add_sets(all);
            }
            _ => self.add_command(request.inner(), None)?,
        }
        Some(())
    }

    /// `encoded` is the command's encoding, if the request contains it.
    #[inline(always)]
    fn add_command(&mut self, command: Step<'a>, encoded: Option<&'a [u8]>) -> Option<()> {
        let Some(key) = command.key_of_blind_set() else { return self.add_other(command, encoded) };
        let encoded = encoded.map_or_else(|| Cow::Owned(command.encode()), Cow::Borrowed);
        self.steps.push(KeyStep::new(key, encoded, true));
        self.commands.push((Merge::First, 1));
        Some(())
    }

    /// Adds any command but a blind SET.
    fn add_other(&mut self, command: Step<'a>, encoded: Option<&'a [u8]>) -> Option<()> {
        let write = |entry: Bytes| Step::Write(&entry).encode();
        let read = |query: Bytes| Step::Read(&query).encode();
        let whole = || encoded.map_or_else(|| command.encode().into(), Cow::from);
        match Decoded::of(command)? {
            Decoded::Known(reply) => self.commands.push((Merge::Known(reply), 0)),
            Decoded::Write(Write::Transaction { .. } | Write::Once { .. }) => return None,
            Decoded::Write(Write::SetMany { pairs, only_if_none: false }) => self.add_sets(pairs),
            Decoded::Write(Write::Delete(keys)) => {
                self.add_each(Merge::Sum, keys, |key| write(entry::delete(0, once(key))));
            }
            Decoded::Query(Query::Count(keys)) => {
                self.add_each(Merge::Sum, keys, |key| read(query::count(0, once(key))));
            }
            Decoded::Query(Query::Many(keys)) => {
                self.add_each(Merge::Concatenate, keys, |key| read(query::many(0, once(key))));
            }
            Decoded::Query(Query::Versions(keys)) => {
                self.add_each(Merge::Concatenate, keys, |key| read(query::versions(0, once(key))));
            }
            decoded @ Decoded::Collection(operation) => match operation.divided_by_key() {
                Some(parts) => {
                    let step = |(key, entry)| KeyStep::new(key, write(entry), false);
                    self.commands.push((Merge::First, parts.len()));
                    self.steps.extend(parts.into_iter().map(step));
                }
                None => self.add_whole(whole(), decoded)?,
            },
            decoded => self.add_whole(whole(), decoded)?,
        }
        Some(())
    }

    fn add_whole(&mut self, encoded: Cow<'a, [u8]>, decoded: Decoded<'a>) -> Option<()> {
        self.needs_excerpts |= matches!(decoded, Decoded::Excerpt(_));
        let keys = decoded.keys();
        let several = Some(keys).filter(|keys| !matches!(keys, Keys::One(_)));
        self.steps.push(KeyStep { several, ..KeyStep::new(keys.first()?, encoded, false) });
        self.commands.push((Merge::First, 1));
        Some(())
    }

    fn add_each(&mut self, merge: Merge<'a>, keys: List<'a>, encode: impl Fn(&'a [u8]) -> Vec<u8>) {
        let step = |key| KeyStep::new(key, encode(key), false);
        self.steps.extend(keys.iter().map(step));
        self.commands.push((merge, keys.len()));
    }

    fn add_sets(&mut self, all: List<'a>) {
        let (life, presence, answer) = (Life::Forever, Presence::Any, SetAnswer::Status);
        self.steps.extend(all.pairs().map(|(key, value)| {
            let entry = Write::Set { key, value, life, presence, answer }.encode(0);
            KeyStep::new(key, Step::Write(&entry).encode(), true)
        }));
        self.commands.push((Merge::First, all.len() / 2));
    }

    /// The key whose partition keeps the session. A retry may omit WATCH, so a step's key is first.
    pub(in crate::kv) fn first_key(&self) -> Option<&'a [u8]> {
        let first = self.options.locator.or(self.steps.first().map(|step| step.key));
        first.or(self.watched.first().map(|(key, _)| *key))
    }

    /// The index of the first key's group.
    pub(super) fn own_part(&self) -> usize {
        self.first_key().map_or(0, |key| self.part_of(key))
    }

    /// The group that coordinates the transaction.
    pub(crate) fn coordinator(&self) -> GroupId {
        self.groups()[self.own_part()]
    }

    pub(crate) fn groups(&self) -> &[GroupId] {
        self.routes.groups()
    }

    /// The index of a key's group.
    pub(crate) fn part_of(&self, key: &[u8]) -> usize {
        self.routes.part_of(key).unwrap_or_else(|| unreachable!("every key of a plan has a route"))
    }

    /// Whether the request has the effects of a script, which is run again after a conflict.
    pub(super) fn is_script(&self) -> bool {
        self.verdict().is_some() && !crate::plant::ScriptPlant::ConflictCached.is_enabled()
    }

    fn verdict(&self) -> Option<&'a [u8]> {
        let [(Merge::Known(reply), _), ..] = self.commands[..] else { return None };
        is_verdict(reply).then_some(reply)
    }

    pub(crate) fn has_session(&self) -> bool {
        self.once.is_some()
    }

    /// Whether the coordinator runs steps on copies of keys.
    pub(crate) fn fetches(&self) -> bool {
        !self.fetched.is_empty()
    }

    /// Whether `op`, its request, might exceed the plain [limits](super::limits).
    pub(crate) fn may_be_large(&self, op: &Op) -> bool {
        op.bytes() > LARGE_REQUEST_BYTES || self.fetches() || may_reply_long(step_of(op))
    }

    pub(super) fn limits_item(&self) -> Option<[u8; 9]> {
        self.options.is_large.then(|| self.sizes.item())
    }

    pub(crate) fn is_read_only(&self) -> bool {
        let is_read =
            |step: &KeyStep<'_>| matches!(Step::decode(&step.encoded), Some(Step::Read(_)));
        // A step with several keys needs them all under locks.
        let is_simple = |step: &KeyStep<'_>| step.several.is_none() && is_read(step);
        self.watched.is_empty() && self.once.is_none() && self.steps.iter().all(is_simple)
    }

    /// Visits each key, with the index of its group if its step has that.
    fn for_each_key(&self, visit: &mut impl FnMut(&'a [u8], Option<usize>)) {
        self.options.keys().for_each(|key| visit(key, None));
        self.watched.iter().for_each(|(key, _)| visit(key, None));
        for step in &self.steps {
            match step.several {
                Some(keys) => keys.for_each(&mut |key| visit(key, None)),
                None => visit(step.key, Some(step.part)),
            }
        }
    }

    pub(super) fn keys_in(&self, group: GroupId) -> Vec<&'a [u8]> {
        let mut keys = Vec::with_capacity(self.steps.len());
        self.for_each_key(&mut |key, part| {
            let part = part.unwrap_or_else(|| self.part_of(key));
            keys.extend((self.groups()[part] == group).then_some(key));
        });
        keys
    }

    /// What to lock in each group. The input lists its watched keys, each with its version, its
    /// probed keys, each with its probe, its fetched keys, each with what is wanted of it, and then
    /// its trials. The plan must have been decoded from `operands`, which the keys then share.
    pub(super) fn parts(&self, operands: &Bytes) -> Vec<Part> {
        let mut head = Vec::new();
        if let Some(item) = self.limits_item() {
            put_bytes(&mut head, b"");
            put_bytes(&mut head, &item);
        }
        let mut parts = vec![(Vec::new(), head); self.groups().len()];
        let mut lock = |key: &[u8], part: Option<usize>| {
            parts[part.unwrap_or_else(|| self.part_of(key))].0.push(operands.slice_ref(key));
        };
        let omits_probed = CollectionPlant::ProbedKeyNotLocked.is_enabled();
        if omits_probed || Plant::WatchedKeyNotLocked.is_enabled() {
            let steps = self.steps.iter().filter(|step| !omits_probed || step.probed.is_none());
            steps.for_each(|step| step.keys().for_each(&mut |key| lock(key, None)));
        } else {
            self.for_each_key(&mut lock);
        }
        let fetched = self.fetched.iter().map(|(key, wanted)| (*key, *wanted));
        let probes = self.probes.iter().map(|(key, probe)| (*key, &probe[..]));
        let (limits, trials) = (self.trial_limits(), self.trials());
        let trials = limits.iter().chain(&trials).map(|(key, trial)| (*key, &trial[..]));
        let place =
            self.first_key().filter(|_| self.flags.is_in_place()).map(|key| (key, ONE_PARTITION));
        let watched = place.into_iter().chain(self.watched.iter().copied());
        for (key, version) in watched.chain(probes).chain(fetched).chain(trials) {
            let input = &mut parts[self.part_of(key)].1;
            put_bytes(input, key);
            put_bytes(input, version);
        }
        let parts = self.groups().iter().zip(parts);
        parts.map(|(group, (keys, input))| Part::new(*group, keys, input.into())).collect()
    }

    /// The index of the group that replies to a step.
    pub(super) fn executor(&self, step: &KeyStep<'_>) -> usize {
        if self.fetched.contains_key(step.key) { self.own_part() } else { step.part }
    }

    /// Whether the request is a blocking command that goes on waiting after this reply.
    pub(super) fn blocks_on(&self, reply: &[u8]) -> bool {
        let first = self.steps.first().and_then(|step| Step::decode(&step.encoded));
        let Some(Step::Write(entry)) = first else { return false };
        Operation::of_request(entry).is_some_and(|operation| operation.blocks_on(reply))
    }

    /// The error for a read whose replies exceed the limit together.
    pub(crate) fn too_long(&self) -> &'static str {
        if self.form == Form::Exec { TRANSACTION_TOO_LONG } else { TOO_LONG }
    }

    /// The reply if a watched key has changed.
    pub(super) fn changed_reply(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        match self.form {
            Form::SetIfAbsent => integer(&mut reply, 0),
            _ => changed(&mut reply),
        }
        reply
    }

    /// The reply, given each group's list of answers to its steps.
    pub(super) fn merge_results(&self, results: &[Option<&[u8]>]) -> Vec<u8> {
        let mut results =
            Vec::from_iter(results.iter().map(|result| match result.and_then(Answer::decode) {
                Some(Answer::Answers(answers)) => Some(answers.iter()),
                _ => None,
            }));
        let next = |step| results.get_mut(self.executor(step))?.as_mut()?.next()?;
        self.merge(&Vec::from_iter(self.steps.iter().map(next)))
    }

    /// The reply, given the answer to each step.
    pub(super) fn merge(&self, mut answers: &[Option<&[u8]>]) -> Vec<u8> {
        let commands = self.commands.iter().map(|(merge, steps)| {
            let own;
            (own, answers) = answers.split_at(*steps);
            (merge, own)
        });
        let mut reply = Vec::new();
        match self.form {
            Form::Command => commands.take(1).for_each(|(merge, own)| merge.apply(own, &mut reply)),
            Form::SetIfAbsent => integer(&mut reply, 1),
            Form::Exec => {
                let (mut all, mut one) = (ArrayWriter::answers(&mut reply), Vec::new());
                for (merge, own) in commands {
                    let answer: &[u8] = if let (Merge::First, &[Some(only)]) = (merge, own) {
                        only
                    } else {
                        one.clear();
                        merge.apply(own, &mut one);
                        &one
                    };
                    if all.bytes() + answer.len() > ANSWER_BYTES_MAX {
                        all.item(Some(&failure(TAKEN)[..]));
                    } else {
                        all.item(Some(answer));
                    }
                }
            }
        }
        reply
    }
}
