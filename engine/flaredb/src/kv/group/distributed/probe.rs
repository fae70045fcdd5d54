//! Turns collection commands across slots into steps on single keys, so that their cost does not
//! depend on the size of the collections.
//!
//! A *probe* is a small read that a key's owner runs once it has the lock, and whose answer is a
//! part of its vote. The lock keeps that answer true until the commit.
//!
//! | command | probes | steps |
//! |---|---|---|
//! | XREAD | None | The command, once per stream |
//! | XREADGROUP | The group of each stream | As for XREAD, or only the first that fails |
//! | Pop from several keys | The type of each key | The command, on the first key that exists |
//! | Move | Both types, and the element | A removal and an insertion |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use engine::GroupId;

use super::merge::Merge;
use super::plan::{KeyStep, Plan};
use crate::kv::format::answer::{error, nil, written};
use crate::kv::format::entry::Step;
use crate::kv::format::{Answer, Query};
use crate::kv::partition::WRONG_TYPE;
use crate::kv::partition::checked::{ReplyLimit, may_reply_long};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::{ANSWER_BYTES_MAX, TOO_LONG};
use crate::kv::partition::types::{
    AcrossSlots, DELIVERY_BYTES, Operation, SHARE_OPTION, first_token, is_null,
};
use crate::plant::CollectionPlant;
use crate::resp::{Token, Version, Writer};
use crate::slots::slot_of;
use crate::spec;

/// The words that every step repeats may have this many bytes. Only contrived options have more.
const SHARED_BYTES_MAX: usize = 256;
/// Those of XREADGROUP include two names, so they may have this many in all steps together.
const NAMES_BYTES_MAX: usize = 1 << 20;

/// How the coordinator decides a step. The numbers are indexes into the probes of the plan.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probed<'a> {
    /// One key of a pop. It runs if it is the first that exists.
    Candidate {
        probe: usize,
        is_last: bool,
    },
    /// One stream of an XREADGROUP, whose streams have `count` probes from `first_probe` on.
    Delivery {
        probe: usize,
        first_probe: usize,
        count: usize,
    },
    Move {
        first_probe: usize,
        operation: Operation<'a>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    Read,
    Deliver,
    Pop,
    Move,
}

/// The command of a step, if it spans slots and can do without the values of its keys.
fn shape_of<'a>(step: &KeyStep<'a>) -> Option<(Shape, Operation<'a>)> {
    let Some(Keys::Operation(operation)) = step.several else { return None };
    let shape = match operation.command().across_slots {
        AcrossSlots::Copy | AcrossSlots::SetEach => return None,
        AcrossSlots::ReadEach => Shape::Read,
        AcrossSlots::Deliver => Shape::Deliver,
        AcrossSlots::Pop => Shape::Pop,
        AcrossSlots::MoveMember | AcrossSlots::MoveLast | AcrossSlots::MoveNamedEnd => Shape::Move,
    };
    operation.keys().any(|key| slot_of(key) != slot_of(step.key)).then_some((shape, operation))
}

impl<'a> Plan<'a> {
    /// Replaces the steps that have a [`Shape`]. A probe does not see earlier steps, and a fetched
    /// key is not changed in place. Nor does the trial of a later step see a move or a pop for
    /// certain. Such a step is left as it is, so its keys are fetched.
    pub(super) fn use_probes(&mut self) {
        if self.steps.iter().all(|step| shape_of(step).is_none()) {
            return;
        }
        // For each key, the last step that has several keys or a reply to measure.
        let mut last_shared = BTreeMap::new();
        for (index, step) in self.steps.iter().enumerate() {
            let is_measured =
                self.limit.is_some() && Step::decode(&step.encoded).is_some_and(may_reply_long);
            if step.several.is_some() || is_measured {
                step.keys().for_each(&mut |key| _ = last_shared.insert(key, index));
            }
        }
        let mut steps = std::mem::take(&mut self.steps).into_iter().enumerate();
        let (mut commands, mut earlier) = (std::mem::take(&mut self.commands), BTreeSet::new());
        for command in &mut commands {
            for (index, step) in steps.by_ref().take(command.1) {
                let is_free = |key| !earlier.contains(key) && last_shared.get(key) == Some(&index);
                let keys = step.keys();
                match shape_of(&step).filter(|(s, it)| *s == Shape::Read || it.keys().all(is_free))
                {
                    Some((Shape::Move, operation)) => self.add_move(step, operation),
                    Some((shape, operation)) => *command = self.add_per_key(step, shape, operation),
                    None => self.steps.push(step),
                }
                keys.for_each(&mut |key| _ = earlier.insert(key));
            }
        }
        self.commands = commands;
    }

    fn add_probe(&mut self, key: &'a [u8], query: &[u8]) -> usize {
        self.probes.push((key, Step::Read(query).encode()));
        self.probes.len() - 1
    }

    fn add_type_probe(&mut self, key: &'a [u8]) -> usize {
        self.add_probe(key, &Query::Kind(key).encode(0))
    }

    fn add_move(&mut self, step: KeyStep<'a>, operation: Operation<'a>) {
        let args = operation.args();
        let first_probe = self.add_type_probe(args.at(1));
        self.add_type_probe(args.at(2));
        let element = match ends_of(&operation) {
            Some([true, _]) => Operation::encode_named("lindex", &[args.at(1), b"0"]),
            Some([false, _]) => Operation::encode_named("lindex", &[args.at(1), b"-1"]),
            None => Operation::encode_named("sismember", &[args.at(1), args.at(3)]),
        };
        self.add_probe(args.at(1), &element);
        self.steps.push(KeyStep { probed: Some(Probed::Move { first_probe, operation }), ..step });
    }

    /// Adds the command once for each key. Returns how the answers are merged, and their number.
    fn add_per_key(
        &mut self,
        whole: KeyStep<'a>,
        shape: Shape,
        operation: Operation<'a>,
    ) -> (Merge<'a>, usize) {
        let (args, positions) = (operation.args(), operation.key_positions());
        let (first, count) = (positions[0], positions.len());
        let mut words = args.from(0)[..=first].to_vec();
        match operation.command().keys {
            spec::Keys::Streams { .. } => words.push(b""),
            _ => words.extend(args.from(first + count)),
        }
        if let spec::Keys::Counted { count_at, .. } = operation.command().keys {
            words[count_at] = b"1";
        }
        words[first] = b"";
        let shared = words.iter().map(|word| word.len() + 1).sum::<usize>();
        let fits = shared <= SHARED_BYTES_MAX
            || shape == Shape::Deliver && shared * count <= NAMES_BYTES_MAX;
        // With one key, a command that lacks an argument has too few words to be decoded.
        if words.len() < usize::from(operation.command().arity.unsigned_abs()) || !fits {
            self.steps.push(whole);
            return (Merge::First, 1);
        }
        let (share, first_probe) = ((DELIVERY_BYTES / count).to_string(), self.probes.len());
        let (mut key_at, group) = (first, operation.group_name().unwrap_or_default());
        if shape == Shape::Deliver {
            words.splice(first - 1..first - 1, [SHARE_OPTION.as_bytes(), share.as_bytes()]);
            key_at += 2;
            // One stream's reply must not fail at the commit, after another has delivered.
            self.limit.get_or_insert(ReplyLimit::TRANSACTION);
        }
        for at in first..first + count {
            let key = args.at(at);
            words[key_at] = key;
            let probed = if shape == Shape::Pop {
                let (probe, is_last) = (self.add_type_probe(key), at + 1 == first + count);
                Some(Probed::Candidate { probe, is_last })
            } else {
                words[key_at + 1] = args.at(at + count);
                (shape == Shape::Deliver).then(|| {
                    let query = Operation::delivery_probe(key, group, args.at(at + count));
                    Probed::Delivery { probe: self.add_probe(key, &query), first_probe, count }
                })
            };
            let command = operation.with_words(0, &words);
            let step = if probed.is_some() { Step::Write(&command) } else { Step::Read(&command) };
            self.steps.push(KeyStep { probed, ..KeyStep::new(key, step.encode(), false) });
        }
        (if shape == Shape::Pop { Merge::Chosen } else { Merge::Streams }, count)
    }
}

/// Runs a move, a pop or a read of streams across slots as commands on single keys, which `run`
/// executes. Returns its answer, or `None` for any other command.
pub(in crate::kv) fn run_by_key(
    command: Step<'_>,
    run: &mut dyn FnMut(Step<'_>) -> Vec<u8>,
) -> Option<Vec<u8>> {
    let keys @ Keys::Operation(operation) = Keys::of(command) else { return None };
    let routes = Vec::from_iter(operation.keys().map(|key| (slot_of(key), GroupId(0))));
    shape_of(&KeyStep { several: Some(keys), ..KeyStep::new(keys.first()?, Vec::new(), false) })?;
    let plan = Plan::of(command, &routes).filter(|plan| !plan.fetches())?;
    let mut run = |encoded: &[u8]| Step::decode(encoded).map(&mut *run).unwrap_or_default();
    let probed = Vec::from_iter(plan.probes.iter().map(|(_, probe)| run(probe)));
    let mut decider = Decider::new(probed.iter().map(Vec::as_slice).collect());
    let answers = Vec::from_iter(plan.steps.iter().map(|step| match decider.decide(step) {
        Some((answer, halves)) => {
            halves.iter().for_each(|(_, half)| _ = run(&Step::Write(half).encode()));
            answer
        }
        None => run(&step.encoded),
    }));
    Some(plan.merge(&Vec::from_iter(answers.iter().map(|answer| Some(&answer[..])))))
}

/// Whether a list move takes from the left, and whether it puts there. `None` for SMOVE.
fn ends_of(operation: &Operation<'_>) -> Option<[bool; 2]> {
    match operation.command().across_slots {
        AcrossSlots::MoveMember => None,
        AcrossSlots::MoveLast => Some([false, true]),
        _ => Some([3, 4].map(|position| operation.args().is(position, "left"))),
    }
}

/// Decides the probed steps of a plan, in order.
pub(super) struct Decider<'v> {
    /// The answer to each probe.
    answers: Vec<&'v [u8]>,
    /// An earlier key of the current pop exists.
    has_chosen: bool,
    /// The first probe of the current XREADGROUP that has failed.
    failed: Option<usize>,
}

/// The answer to a step, and the entries that take its place, each with its key.
pub(super) type Replacement<'a> = (Vec<u8>, Vec<(&'a [u8], Bytes)>);

impl<'v> Decider<'v> {
    pub(super) fn new(answers: Vec<&'v [u8]>) -> Self {
        Self { answers, has_chosen: false, failed: None }
    }

    /// Returns `None` if the step is to run as it is.
    pub(super) fn decide<'a>(&mut self, step: &KeyStep<'a>) -> Option<Replacement<'a>> {
        let (probe, is_last) = match step.probed? {
            Probed::Candidate { probe, is_last } => (probe, is_last),
            Probed::Delivery { probe, first_probe, count } => {
                return self.decide_delivery(probe, first_probe..first_probe + count);
            }
            Probed::Move { first_probe, operation } => {
                return Some(self.decide_move(first_probe, &operation));
            }
        };
        let (exists, had_chosen) = (self.type_at(probe).is_some(), self.has_chosen);
        self.has_chosen = (had_chosen || exists) && !is_last;
        let mut answer = Vec::new();
        match Step::decode(&step.encoded) {
            _ if exists && !had_chosen => return None,
            Some(Step::Write(entry)) if is_last && !had_chosen => {
                answer = Operation::of_request(entry)?.reply_without_keys();
            }
            _ => nil(&mut answer),
        }
        Some((answer, Vec::new()))
    }

    /// If a probe has failed, only its own step runs, and reports the error.
    fn decide_delivery<'a>(
        &mut self,
        probe: usize,
        mut all: Range<usize>,
    ) -> Option<Replacement<'a>> {
        if probe == all.start {
            let fails =
                |at: &usize| matches!(Answer::decode(self.answers[*at]), Some(Answer::Error(_)));
            self.failed =
                all.find(fails).filter(|_| !CollectionPlant::FailedProbeIgnored.is_enabled());
        }
        self.failed.filter(|failed| *failed != probe)?;
        let mut answer = Vec::new();
        nil(&mut answer);
        Some((answer, Vec::new()))
    }

    /// The name of a key's type, if it exists.
    fn type_at(&self, probe: usize) -> Option<&'v [u8]> {
        match Answer::decode(self.answers[probe]) {
            Some(Answer::Status(name)) if name != b"none" => Some(name),
            _ => None,
        }
    }

    fn decide_move<'a>(&self, first_probe: usize, operation: &Operation<'a>) -> Replacement<'a> {
        // This is the error for invalid arguments, or else the reply if nothing can be moved.
        let mut unmoved = operation.reply_without_keys();
        let types = [first_probe, first_probe + 1].map(|probe| self.type_at(probe));
        if matches!(Answer::decode(&unmoved), Some(Answer::Error(_))) || types[0].is_none() {
            return (unmoved, Vec::new());
        }
        let wanted = operation.id().family().kind().map(|kind| kind.name().as_bytes());
        if types.iter().flatten().any(|name| Some(*name) != wanted) {
            unmoved.clear();
            error(&mut unmoved, WRONG_TYPE);
            return (unmoved, Vec::new());
        }
        let (args, answer) = (operation.args(), self.answers[first_probe + 2]);
        let (source, destination) = (args.at(1), args.at(2));
        let encode = Operation::encode_named;
        let [removal, insertion] = match (ends_of(operation), first_token(answer)) {
            (None, Some((Token::Integer(1), _))) => {
                [encode("srem", &[source, args.at(3)]), encode("sadd", &[destination, args.at(3)])]
            }
            (Some([from_left, to_left]), Some((Token::Bulk(element), _))) => [
                encode(if from_left { "lpop" } else { "rpop" }, &[source]),
                encode(if to_left { "lpush" } else { "rpush" }, &[destination, element]),
            ],
            _ => return (unmoved, Vec::new()),
        };
        // LINDEX and SISMEMBER reply as LMOVE and SMOVE do.
        (answer.to_vec(), vec![(source, removal), (destination, insertion)])
    }
}

/// Appends the reply to an XREAD or XREADGROUP, given the replies for its single streams.
pub(super) fn merge_streams(answers: &[&[u8]], reply: &mut Vec<u8>) {
    let found =
        Vec::from_iter(answers.iter().filter(|a| !is_null(a)).filter_map(|a| first_token(a)));
    let Some((header, _)) = found.first() else {
        return reply.extend_from_slice(answers.first().copied().unwrap_or_default());
    };
    if found.iter().map(|(_, stream)| stream.len()).sum::<usize>() > ANSWER_BYTES_MAX {
        return error(reply, TOO_LONG);
    }
    written(reply, b"");
    match header {
        Token::Map(_) => Writer::new(reply, Version::Three).map(found.len()),
        _ => Writer::new(reply, Version::Two).array(found.len()),
    }
    found.iter().for_each(|(_, stream)| reply.extend_from_slice(stream));
}
