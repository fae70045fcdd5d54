//! Measures the replies of a checked transaction before its commit, which cannot fail.
//!
//! Once a group has the locks, it *tries* its steps under the undo journal, and votes with the size
//! of each answer. The locks and pins keep these sizes true. The coordinator adds up those of the
//! steps that will run, and aborts if a limit would cut the reply.
//!
//! A trial is one of the bytes below, followed by the step. Its part of the vote is a varint.
//! The trials of a [metered](crate::kv::work) transaction follow an item with its limit.

use std::collections::{BTreeMap, BTreeSet};

use super::merge::Merge;
use super::participant::{RESULT_BYTES_MAX, Runner};
use super::plan::{KeyStep, Plan, is_over_limit};
use super::probe::Probed;
use crate::kv::format::codec::{Reader, put_varint};
use crate::kv::format::entry::Step;
use crate::kv::format::versions::{GROUPS_VERSION, WORK_VERSION};
use crate::kv::group::Kv;
use crate::kv::partition::checked::is_too_long;
use crate::kv::partition::entry_version;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::Decoded;
use crate::kv::partition::transaction::ABSENT;
use crate::kv::partition::work::WorkMeter;
use crate::slots::slot_of;

const TRY: u8 = 0x84;
/// A further key of a pop. It is skipped if an earlier one in this group exists.
const TRY_OTHERWISE: u8 = 0x85;
/// Followed by the limit (8 bytes, little-endian).
const WORK_LIMIT: u8 = 0x87;

/// Added to each answer for its framing, and for numbers that gain digits before the commit.
pub(super) const STEP_BYTES: usize = 32;

// Sessions cache this reply, so the text is replicated state and must not change.
pub(super) const GROUP_TOO_LONG: &str =
    "ERR the replies from one group would exceed 12 MiB; nothing was changed. Ask for less at once";

/// Whether an item of a part's input is a trial, which is longer than a watched key's version.
pub(super) fn is_trial(item: &[u8]) -> bool {
    item.len() > ABSENT.len() && matches!(item[0], TRY | TRY_OTHERWISE)
}

/// Returns the work limit, if an item of a part's input has it.
pub(super) fn work_limit_of(item: &[u8]) -> Option<u32> {
    u64::from_le_bytes(item.strip_prefix(&[WORK_LIMIT])?.try_into().ok()?).try_into().ok()
}

impl<'a> Plan<'a> {
    /// The command version that its messages need, if that is 8 or later.
    pub(super) fn work_version(&self) -> Option<u8> {
        let versions = self.steps.iter().map(|step| entry_version::of_step(&step.encoded));
        versions.chain(self.work_max.map(|_| WORK_VERSION)).max().filter(|it| *it >= WORK_VERSION)
    }

    /// The work limit for each group with trials, with the key of one of them.
    pub(super) fn work_limits(&self) -> Vec<(&'a [u8], Vec<u8>)> {
        let Some(work_max) = self.work_max else { return Vec::new() };
        let item = [&[WORK_LIMIT], &u64::from(work_max).to_le_bytes()[..]].concat();
        let mut parts = BTreeSet::new();
        let first = self.steps.iter().filter(|step| self.is_tried(step) && parts.insert(step.part));
        first.map(|step| (step.key, item.clone())).collect()
    }

    /// The coordinator itself has the answers to moves and to the steps on fetched keys.
    fn is_tried(&self, step: &KeyStep<'_>) -> bool {
        self.limit.is_some()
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
    /// Runs the trials of a part whose slots this group serves, and appends their sizes. Returns
    /// whether they are within the limit of `meter`.
    pub(super) fn run_trials(
        &mut self,
        trials: &[(&[u8], &[u8])],
        mut meter: WorkMeter,
        vote: &mut Vec<u8>,
    ) -> bool {
        for (_, trial) in trials {
            // The replies of consumer groups depend on idle times.
            let uses_clock = matches!(
                Step::decode(&trial[1..]).and_then(Decoded::of),
                Some(Decoded::Collection(it)) if it.command().since() == GROUPS_VERSION
            );
            Keys::of_step(&trial[1..]).for_each(&mut |key| {
                let Some(index) = self.owner(slot_of(key)) else { return };
                let partition = &mut self.partitions[index];
                match uses_clock {
                    true => partition.pins.add(key, partition.clock.now),
                    false => partition.pin_if_expiring(key),
                }
            });
        }
        let (mut savepoints, mut runner, mut exists) = (BTreeMap::new(), Runner::default(), false);
        let is_within = trials.iter().all(|(key, trial)| {
            let mut bytes = 0;
            let owner = self.owner(slot_of(key)).filter(|_| trial[0] == TRY || !exists);
            if let Some(index) = owner {
                let partition = &mut self.partitions[index];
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
                bytes = if is_cut { RESULT_BYTES_MAX } else { runner.read_bytes() - before };
            }
            put_varint(vote, bytes as u64);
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
    /// The rest of each group's vote, which is the sizes from its trials.
    votes: Vec<Reader<'v>>,
    /// The size of each group's result.
    results: Vec<usize>,
}

impl<'v> ReplySizes<'v> {
    pub(super) fn new(votes: Vec<Reader<'v>>, groups: usize) -> Self {
        Self { votes, results: vec![0; groups] }
    }

    /// Counts the next step. `answer` is set if the coordinator has it.
    pub(super) fn add(&mut self, plan: &Plan<'_>, step: &KeyStep<'_>, answer: Option<&[u8]>) {
        let tried = plan.is_tried(step).then(|| self.votes[step.part].varint());
        let bytes = match answer {
            Some(answer) if is_over_limit(answer) || is_too_long(answer) => RESULT_BYTES_MAX,
            Some(answer) => answer.len(),
            None => tried.flatten().map_or(RESULT_BYTES_MAX, |bytes| bytes as usize),
        };
        self.results[plan.executor(step)] += bytes + STEP_BYTES;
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
        self.results.iter().any(|bytes| *bytes > RESULT_BYTES_MAX).then_some(GROUP_TOO_LONG)
    }
}
