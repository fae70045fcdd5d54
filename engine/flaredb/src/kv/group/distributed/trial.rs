//! Finds the replies of a transaction, or their sizes, before its commit, which cannot fail.
//!
//! Once a group has the locks, it *tries* its steps under the undo journal, and votes with the size
//! of each answer. The locks and pins keep these sizes true. The coordinator adds up those of the
//! steps that will run, and aborts if a limit would cut the reply.
//!
//! After an extended begin entry, the votes also have the answers themselves if these are short and
//! certain. The coordinator then replies at its decision.
//!
//! A trial is one of the bytes below, followed by the step. Its part of the vote is a varint. Items
//! with [limits](TrialLimits) precede the trials. With a limit on answers, each varint is followed
//! by the length-prefixed answer, which is empty beyond that limit.

use std::collections::{BTreeMap, BTreeSet};

use super::limits::Limits;
use super::merge::Merge;
use super::participant::Runner;
use super::plan::{KeyStep, Plan, is_over_limit};
use super::probe::Probed;
use crate::kv::format::codec::{Reader, put_bytes, put_varint};
use crate::kv::format::entry::{Life, Step};
use crate::kv::format::versions::{EXTENDED_BEGIN_VERSION, GROUPS_VERSION, WORK_VERSION};
use crate::kv::format::{Query, Write};
use crate::kv::group::Kv;
use crate::kv::partition::checked::is_too_long;
use crate::kv::partition::entry_version;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::Decoded;
use crate::kv::partition::transaction::{ABSENT, is_write};
use crate::kv::partition::work::{WorkLimit, WorkMeter};
use crate::plant::Plant;
use crate::slots::slot_of;

const TRY: u8 = 0x84;
/// A further key of a pop. It is skipped if an earlier one in this group exists.
const TRY_OTHERWISE: u8 = 0x85;
/// Followed by [the limit](WorkLimit::to_word) (8 bytes, little-endian).
const WORK_LIMIT: u8 = 0x87;
/// Likewise, with the bytes of the answers that the vote may have.
const ANSWER_LIMIT: u8 = 0x88;

/// The answers in all votes of a transaction, and in one of them. Both are part of the format.
const ANSWER_BYTES_MAX: usize = 2 << 20;
const GROUP_ANSWER_BYTES_MAX: usize = 64 << 10;
/// Trying a larger request would cost more than the round trips that it saves.
const REQUEST_BYTES_MAX: usize = 512 << 10;

/// Added to each answer for its framing, and for numbers that gain digits before the commit.
pub(super) const STEP_BYTES: usize = 32;

/// Whether an item of a part's input is a trial, which is longer than a watched key's version.
pub(super) fn is_trial(item: &[u8]) -> bool {
    item.len() > ABSENT.len() && matches!(item[0], TRY | TRY_OTHERWISE)
}

/// The limits in a part's input.
#[derive(Debug, Default)]
pub(super) struct TrialLimits {
    work: Option<WorkLimit>,
    answer_bytes: Option<u32>,
    sizes: Limits,
}

impl TrialLimits {
    pub(super) fn sizes(&self) -> Limits {
        self.sizes
    }

    /// Reads an item of the input. Returns `None` if it is not a limit.
    pub(super) fn read(&mut self, item: &[u8]) -> Option<()> {
        let (kind, value) = item.split_first()?;
        let value = u64::from_le_bytes(value.try_into().ok()?);
        match *kind {
            WORK_LIMIT => self.work = Some(WorkLimit::from_word(value)?),
            ANSWER_LIMIT => self.answer_bytes = Some(value.try_into().ok()?),
            _ => self.sizes = Limits::of_item(item)?,
        }
        Some(())
    }
}

/// The expiry that a command sets, if it can set one.
fn life_of(command: Decoded<'_>) -> Option<Life> {
    match command {
        Decoded::Write(
            Write::Set { life, .. }
            | Write::Expire { life, .. }
            | Write::GetExpire { life, .. }
            | Write::HashSetFor { life, .. }
            | Write::HashExpire { life, .. },
        ) => Some(life),
        _ => None,
    }
}

/// Whether a step has the same effect and answer in its trial and at the commit.
///
/// A pin fixes the time of a key, but neither the date that this time stands for nor a random
/// choice. The cursors of a new hash depend on its ID. Whether a command that can create much more
/// than its own size meets a limit depends on the expired data that is freed meanwhile.
fn is_repeatable(step: &KeyStep<'_>) -> bool {
    match Step::decode(&step.encoded).and_then(Decoded::of) {
        Some(Decoded::Collection(it)) if is_write(&step.encoded) => {
            it.command().exact_form.is_none()
                && it.id().family().kind().is_some()
                && it.keys().count() == 1
        }
        Some(
            Decoded::Write(Write::Copy { .. } | Write::SetRange { .. })
            | Decoded::Query(Query::HashScan { .. }),
        ) => false,
        command => !matches!(command.and_then(life_of), Some(Life::At(_))),
    }
}

impl<'a> Plan<'a> {
    /// The command version that its messages need, if that is 8 or later.
    pub(super) fn work_version(&self) -> Option<u8> {
        let versions = self.steps.iter().map(|step| entry_version::of_step(&step.encoded));
        versions.chain(self.work_max.map(WorkLimit::version)).max().filter(|it| *it >= WORK_VERSION)
    }

    /// Whether it may ask for its locks early. Such messages have no announcement, so they must not
    /// need a later command version than early locks do.
    pub(crate) fn can_lock_early(&self) -> bool {
        self.work_max.is_none_or(|limit| limit.version() <= EXTENDED_BEGIN_VERSION)
    }

    /// Whether answers in the votes would let the coordinator reply sooner.
    pub(super) fn can_vote_with_answers(&self, request_bytes: usize) -> bool {
        self.groups().len() > 1
            && request_bytes <= REQUEST_BYTES_MAX
            && self.fetched.is_empty()
            && self.probes.is_empty()
            && !self.omits_answers
            && self.steps.iter().any(|step| !step.is_blind)
            && self.steps.iter().all(is_repeatable)
    }

    /// The limits for each group with trials, with the key of one of them.
    pub(super) fn trial_limits(&self) -> Vec<(&'a [u8], Vec<u8>)> {
        let answer_bytes = GROUP_ANSWER_BYTES_MAX.min(ANSWER_BYTES_MAX / self.groups().len());
        let answers = self.votes_with_answers.then_some((ANSWER_LIMIT, answer_bytes as u64));
        let limits =
            self.work_max.map(|max| (WORK_LIMIT, max.to_word())).into_iter().chain(answers);
        let items =
            limits.map(|(kind, limit): (u8, u64)| [&[kind], &limit.to_le_bytes()[..]].concat());
        let mut parts = BTreeSet::new();
        let first = self.steps.iter().filter(|step| self.is_tried(step) && parts.insert(step.part));
        first.flat_map(|step| items.clone().map(|item| (step.key, item))).collect()
    }

    pub(super) fn has_trials(&self) -> bool {
        self.limit.is_some() || self.votes_with_answers
    }

    /// The coordinator itself has the answers to moves and to the steps on fetched keys.
    fn is_tried(&self, step: &KeyStep<'_>) -> bool {
        self.has_trials()
            && !self.fetched.contains_key(step.key)
            && !matches!(step.probed, Some(Probed::Move { .. }))
    }

    /// The trials, each with its key.
    pub(super) fn trials(&self) -> Vec<(&'a [u8], Vec<u8>)> {
        // The groups that have a key of the current pop.
        let mut candidates = Vec::new();
        let trial = |step: &KeyStep<'a>| {
            let mut kind = TRY;
            if let Some(Probed::Candidate { is_last, .. }) = step.probed {
                match step.part {
                    part if candidates.contains(&part) => kind = TRY_OTHERWISE,
                    part => candidates.push(part),
                }
                candidates.retain(|_| !is_last);
            }
            (step.key, [&[kind], &step.encoded[..]].concat())
        };
        self.steps.iter().filter(|step| self.is_tried(step)).map(trial).collect()
    }
}

impl Kv {
    /// Runs the trials of a part whose slots this group serves, and appends their results. Returns
    /// whether they are within the work limit.
    pub(super) fn run_trials(
        &mut self,
        trials: &[(&[u8], &[u8])],
        limits: &TrialLimits,
        vote: &mut Vec<u8>,
    ) -> bool {
        for (_, trial) in trials {
            let command = Step::decode(&trial[1..]).and_then(Decoded::of);
            let keys = Keys::of_step(&trial[1..]);
            // The replies of consumer groups depend on idle times. Exact answers also depend on
            // when a TTL starts, and RENAME can pass one on.
            let is_of_group = matches!(
                command,
                Some(Decoded::Collection(it)) if it.command().since() == GROUPS_VERSION
            );
            let uses_clock = is_of_group
                || limits.answer_bytes.is_some()
                    && (command.and_then(life_of).is_some_and(Life::is_timed)
                        || !matches!(keys, Keys::One(_)));
            keys.for_each(&mut |key| {
                let Some(index) = self.owner(slot_of(key)) else { return };
                let partition = &mut self.partitions[index];
                match uses_clock {
                    true => partition.pins.add(key, partition.clock.now),
                    false => partition.pin_if_expiring(key),
                }
            });
        }
        let (mut savepoints, mut runner, mut exists) =
            (BTreeMap::new(), Runner::new(limits.sizes), false);
        let mut meter = WorkMeter::new(limits.work).with_growth_max(limits.sizes.growth_bytes);
        let mut kept = Vec::new();
        let is_within = trials.iter().all(|(key, trial)| {
            let mut bytes = 0;
            kept.clear();
            let owner = self.owner(slot_of(key)).filter(|_| trial[0] == TRY || !exists);
            if let Some(index) = owner {
                let partition = &mut self.partitions[index];
                if Plant::VoteDiffersFromCommit.is_enabled() {
                    savepoints.remove(&index).into_iter().for_each(|it| partition.roll_back(it));
                }
                savepoints.entry(index).or_insert_with(|| {
                    partition.copied = 0;
                    partition.begin_speculation()
                });
                exists = partition.live_record(key).is_some();
                let before = runner.read_bytes();
                let Ok(answer) = runner.run_metered(partition, &trial[1..], &mut meter) else {
                    return false;
                };
                let is_cut = is_over_limit(answer) || is_too_long(answer);
                if limits.answer_bytes.is_some_and(|max| before + answer.len() <= max as usize)
                    && !is_cut
                {
                    kept.extend_from_slice(answer);
                }
                bytes =
                    if is_cut { limits.sizes.result_bytes } else { runner.read_bytes() - before };
            }
            put_varint(vote, bytes as u64);
            if limits.answer_bytes.is_some() {
                put_bytes(vote, &kept);
            }
            true
        });
        for (index, savepoint) in savepoints {
            self.partitions[index].roll_back(savepoint);
        }
        is_within
    }
}

/// Adds up the answers of a plan at its coordinator.
pub(super) struct ReplySizes<'v> {
    /// The rest of each group's vote, which is the results of its trials.
    votes: Vec<Reader<'v>>,
    /// The size of each group's result.
    results: Vec<usize>,
}

impl<'v> ReplySizes<'v> {
    pub(super) fn new(votes: Vec<Reader<'v>>, groups: usize) -> Self {
        Self { votes, results: vec![0; groups] }
    }

    /// Counts the next step. `answer` is set if the coordinator has it. Returns the answer in the
    /// vote, if there is one.
    pub(super) fn add(
        &mut self,
        plan: &Plan<'_>,
        step: &KeyStep<'_>,
        answer: Option<&[u8]>,
    ) -> Option<&'v [u8]> {
        let tried = plan.is_tried(step).then(|| self.votes[step.part].varint());
        let bytes = match answer {
            Some(answer) if is_over_limit(answer) || is_too_long(answer) => plan.sizes.result_bytes,
            Some(answer) => answer.len(),
            None => tried.flatten().map_or(plan.sizes.result_bytes, |bytes| bytes as usize),
        };
        self.results[plan.executor(step)] += bytes + STEP_BYTES;
        plan.votes_with_answers.then(|| self.votes[step.part].bytes())?.filter(|it| !it.is_empty())
    }

    /// The error that ends a checked transaction whose reply would not be whole.
    pub(super) fn refusal(&self, plan: &Plan<'_>) -> Option<&'static str> {
        let limit = plan.limit?;
        let known = plan.commands.iter().map(|(merge, _)| match merge {
            Merge::Known(reply) => reply.len() + STEP_BYTES,
            _ => 0,
        });
        if self.results.iter().copied().chain(known).sum::<usize>() > limit.bytes {
            return Some(limit.refusal);
        }
        self.results
            .iter()
            .any(|bytes| *bytes > plan.sizes.result_bytes)
            .then_some(plan.sizes.errors.group_too_long)
    }
}
