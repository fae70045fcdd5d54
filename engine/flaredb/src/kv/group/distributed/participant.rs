//! Executes a group's part of a distributed transaction.
//!
//! A vote is one of the bytes below. `READY` is followed by the answer to each probe, then by the
//! date and image of each fetched key, then by the result of each trial. Work is a list of items:
//! encoded steps, and the kinds below.

use std::task::Poll;

use bytes::Bytes;
use engine::{Decision, GroupId, Mailbox, Participant};

use super::limits::{LARGE, Limits};
use super::plan::{FETCH_PRESENCE, FETCH_VALUE, ONE_PARTITION, Plan};
use super::transfer::Images;
use super::trial::{TrialLimits, is_trial};
use crate::kv::format::answer::{ArrayWriter, REROUTE, error, failure, is_error};
use crate::kv::format::codec::{Reader, header, put_bytes, put_varint, with_stamp};
use crate::kv::format::entry;
use crate::kv::format::entry::Step;
use crate::kv::group::Kv;
use crate::kv::partition::Partition;
use crate::kv::partition::apply::{UNKNOWN_ENTRY, key_to_prefetch};
use crate::kv::partition::checks::is_check;
use crate::kv::partition::excerpt::EXCERPT_BYTES_MAX;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::read::TOO_LONG;
use crate::kv::partition::request::Mutation;
use crate::kv::partition::transaction::{ABSENT, TAKEN, TOO_LARGE, is_same_version, is_write};
use crate::kv::partition::types::Operation;
use crate::kv::partition::work::WorkMeter;
use crate::kv::storage::table::LOOK_AHEAD;
use crate::plant::Plant;
use crate::slots::slot_of;

pub(super) const READY: u8 = 0;
pub(super) const CHANGED: u8 = 1;
const OVERSIZED: u8 = 2;
pub(super) const OVER_WORK_LIMIT: u8 = 3;

/// A key and its new image. Has no answer.
pub(super) const STORE: u8 = 0x80;
/// The answer to a step that the coordinator has run.
pub(super) const ECHO: u8 = 0x81;
/// A step that is one half of a move. Has no answer, and no limit may skip it.
pub(super) const HALF: u8 = 0x82;
/// The entry of a probed pop or delivery. It takes nothing if its answer would be too long.
pub(super) const POP: u8 = 0x83;

/// The group that did not own a key, if the reply says that the request must be routed again.
pub(crate) fn rerouted(reply: &[u8]) -> Option<GroupId> {
    Reader(reply.strip_prefix(&[REROUTE])?).varint().map(GroupId)
}

/// Whether a transaction had no effect, because it would have copied too much.
pub(crate) fn has_fetched_too_much(reply: &[u8]) -> bool {
    Limits::ERRORS.iter().any(|errors| is_error(reply, errors.fetched_too_much))
}

pub(super) fn put_reroute(reply: &mut Vec<u8>, group: GroupId) {
    reply.push(REROUTE);
    put_varint(reply, group.0);
}

/// The key of an item of work, if it is a common write.
fn written_key(item: &[u8]) -> Option<&[u8]> {
    if let Step::Write(entry) = Step::decode(item)? { key_to_prefetch(entry) } else { None }
}

/// Runs the steps of one transaction in one place, within the limits on replies and memory.
#[derive(Debug, Default)]
pub(super) struct Runner {
    limits: Limits,
    /// The size of the answers, and the expired hash fields that reads have passed.
    read_bytes: usize,
    grown_bytes: usize,
    answer: Vec<u8>,
}

impl Runner {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(super) fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Returns the answer to a step. A pinned key is seen at the time when it was checked.
    pub(super) fn run(&mut self, partition: &mut Partition, step: &[u8]) -> &[u8] {
        let (now, mut time, is_write) = (partition.clock.now, partition.clock.now, is_write(step));
        self.answer.clear();
        if is_write && self.grown_bytes > self.limits.growth_bytes {
            error(&mut self.answer, TOO_LARGE);
            return &self.answer;
        }
        if is_write || self.read_bytes <= self.limits.result_bytes {
            if partition.pins.limit(now) < now {
                let pinned = |key| partition.pins.time_of(key).unwrap_or(now);
                Keys::of_step(step).for_each(&mut |key| time = time.min(pinned(key)));
            }
            let before = partition.bytes();
            partition.clock.now = time;
            self.read_bytes += partition.fields_scanned(step).unwrap_or(0);
            partition.excerpt_bytes_max = self.limits.result_bytes;
            partition.step(step, &mut self.answer);
            (partition.clock.now, partition.excerpt_bytes_max) = (now, EXCERPT_BYTES_MAX);
            self.grown_bytes += partition.bytes().saturating_sub(before);
        }
        self.read_bytes += self.answer.len();
        // A write's answer is kept unless the error would be shorter.
        if self.read_bytes > self.limits.result_bytes
            && (!is_write || self.answer.len() > TAKEN.len())
        {
            self.answer.clear();
            error(
                &mut self.answer,
                if is_write { TAKEN } else { self.limits.errors.read_too_long },
            );
        }
        &self.answer
    }

    /// Like [`Runner::run`], but fails if the transaction is over its work limit.
    pub(super) fn run_metered(
        &mut self,
        partition: &mut Partition,
        step: &[u8],
        meter: &mut WorkMeter,
    ) -> Result<&[u8], &'static str> {
        let decoded = Step::decode(step).unwrap_or(Step::Known(b""));
        meter.begin(partition, decoded)?;
        let answer = self.run(partition, step);
        meter.end(partition, decoded, answer.len());
        Ok(answer)
    }

    fn pop(&mut self, partition: &mut Partition, key: &[u8], pop: Operation<'_>) -> &[u8] {
        let now = partition.clock.now;
        self.answer.clear();
        partition.clock.now = partition.pins.time_of(key).unwrap_or(now).min(now);
        let room = self.limits.result_bytes.saturating_sub(self.read_bytes);
        let apply =
            |partition: &mut Partition, out: &mut Vec<u8>| pop.apply_within(partition, room, out);
        partition.observe(Mutation::Collection(pop), &mut self.answer, &apply);
        partition.clock.now = now;
        if is_error(&self.answer, TOO_LONG) {
            self.answer.clear();
            error(&mut self.answer, self.limits.errors.read_too_long);
        }
        self.read_bytes += self.answer.len();
        &self.answer
    }

    /// Does one item of work in the partition that `locate` finds for its key. Returns its answer.
    pub(super) fn work<'s, 'p>(
        &'s mut self,
        item: &'s [u8],
        locate: impl FnOnce(&[u8]) -> Option<&'p mut Partition>,
    ) -> Option<&'s [u8]> {
        match item.split_first()? {
            (&LARGE, _) => {
                self.limits = Limits::of_item(item)?;
                None
            }
            (&ECHO, answer) => Some(answer),
            (&STORE, operands) => {
                let mut reader = Reader(operands);
                let key = reader.bytes()?;
                locate(key)?.store_image(key, reader.rest(), 0);
                None
            }
            (&HALF, step) => {
                let (read, grown) = (self.read_bytes, std::mem::take(&mut self.grown_bytes));
                self.run(locate(Keys::of_step(step).first()?)?, step);
                (self.read_bytes, self.grown_bytes) = (read, self.grown_bytes + grown);
                None
            }
            (&POP, entry) => {
                let pop = Operation::of_request(entry)?;
                let key = pop.keys().next()?;
                Some(self.pop(locate(key)?, key, pop))
            }
            _ => Some(self.run(locate(Keys::of_step(item).first()?)?, item)),
        }
    }
}

impl Partition {
    /// Keeps a locked key as it is now until the commit.
    pub(super) fn pin_if_expiring(&mut self, key: &[u8]) {
        let expires = self.live_record(key).is_some_and(|record| {
            record.deadline().is_some() || record.head().is_some_and(|head| head.has_ttl)
        });
        if expires && !Plant::LockedKeyExpires.is_enabled() {
            self.pins.add(key, self.clock.now);
        }
    }
}

impl Kv {
    /// Returns the partition of a key that a commit is about to change.
    pub(super) fn partition_to_write(&mut self, key: &[u8]) -> Option<&mut Partition> {
        let slot = slot_of(key);
        let index = self.owner(slot)?;
        if let Some(writes) = self.write_index.as_mut() {
            writes.note_slot(slot);
        }
        self.partitions[index].track(|tracker| tracker.begin_entry(slot));
        Some(&mut self.partitions[index])
    }
}

/// The data of a group, while its [`engine::Transactions`] are borrowed separately.
pub(super) struct Data<'a>(pub(super) &'a mut Kv);

impl Data<'_> {
    pub(super) fn partition_of(&mut self, key: &[u8]) -> Option<&mut Partition> {
        self.0.owner(slot_of(key)).map(|index| &mut self.0.partitions[index])
    }

    /// Like [`Participant::prepare`], with the images that have been built in steps.
    fn prepare_with(
        &mut self,
        keys: &[&[u8]],
        input: &[u8],
        images: Images,
    ) -> Result<Bytes, Bytes> {
        let serves = |slot| self.0.owner(slot).is_some() && !self.0.is_closing(slot);
        let vote = keys
            .iter()
            .all(|key| serves(slot_of(key)))
            .then(|| self.vote(keys, input, images))
            .flatten();
        vote.map(Bytes::from).ok_or_else(|| {
            let mut reply = Vec::new();
            put_reroute(&mut reply, self.0.group);
            reply.into()
        })
    }

    /// Checks the watched keys, runs the probes, collects the fetched keys and runs the trials.
    fn vote(&mut self, keys: &[&[u8]], input: &[u8], mut images: Images) -> Option<Vec<u8>> {
        let (mut vote, mut trials) = (vec![READY], Vec::new());
        let mut limits = TrialLimits::default();
        for (key, version) in Reader(input).list()?.pairs() {
            if is_trial(version) {
                trials.push((key, version));
                continue;
            } else if limits.read(version).is_some() {
                continue;
            } else if version == ONE_PARTITION {
                self.0.is_one_partition(keys).then_some(())?;
                continue;
            }
            let partition = self.partition_of(key)?;
            let now = partition.clock.now;
            if [FETCH_PRESENCE, FETCH_VALUE].contains(&version) {
                let room = limits.sizes().fetched_bytes.saturating_sub(vote.len());
                let hash = partition.live_record(key).filter(|it| it.kind().is_none());
                let fields = hash.and_then(|it| it.head()).map_or(0, |head| head.fields as usize);
                let image = match version {
                    FETCH_VALUE if fields > limits.sizes().fetched_fields => None,
                    FETCH_VALUE => match images.remove(key) {
                        Some(built) => built.finish(room),
                        None => partition.image(key, now, 0, room),
                    },
                    _ => Some(partition.placeholder(key)),
                };
                let Some(image) = image else { return Some(vec![OVERSIZED]) };
                put_varint(&mut vote, partition.date_now());
                put_bytes(&mut vote, &image);
                continue;
            }
            // An encoded probe is longer than a version.
            if let Some(Step::Read(probe)) =
                Step::decode(version).filter(|_| version.len() > ABSENT.len())
            {
                let mut answer = Vec::new();
                partition.answer_now(probe, &mut answer);
                put_bytes(&mut vote, &answer);
                if vote.len() > limits.sizes().fetched_bytes {
                    return Some(vec![OVERSIZED]);
                }
            } else if is_check(version) {
                if !partition.passes_check(key, version) {
                    return Some(vec![CHANGED]);
                }
            } else if !is_same_version(version, partition.version(key)) {
                return Some(vec![CHANGED]);
            }
            partition.pin_if_expiring(key);
        }
        let is_within = self.0.run_trials(&trials, &limits, &mut vote);
        Some(if is_within { vote } else { vec![OVER_WORK_LIMIT] })
    }
}

impl Participant for Data<'_> {
    fn mailbox(&mut self) -> &mut Mailbox {
        &mut self.0.mailbox
    }

    fn prepare(&mut self, keys: &[&[u8]], input: &[u8]) -> Result<Bytes, Bytes> {
        self.prepare_with(keys, input, Images::new())
    }

    fn prepare_step(&mut self, keys: &[&[u8]], input: &[u8]) -> Poll<Result<Bytes, Bytes>> {
        self.build_images(input).map(|images| self.prepare_with(keys, input, images))
    }

    fn decide(&mut self, plan: &[u8], votes: &[Option<&[u8]>]) -> Decision {
        let Some(plan) = Plan::decode(plan) else { return Decision::abort(failure(UNKNOWN_ENTRY)) };
        self.decision(&plan, votes)
    }

    fn waiting(&mut self, plan: &[u8]) -> Result<Option<Bytes>, Bytes> {
        self.note_lock_wait(plan)
    }

    fn commit(&mut self, work: &[u8]) -> Bytes {
        let (mut result, mut runner) = (Vec::new(), Runner::default());
        let mut answers = ArrayWriter::answers(&mut result);
        self.0.partitions.iter_mut().for_each(|partition| partition.copied = 0);
        let items = Reader(work).list().into_iter().flat_map(|list| list.iter());
        let mut upcoming = items.clone();
        for (nth, item) in items.enumerate() {
            let kv = &mut *self.0;
            if nth % LOOK_AHEAD == 0 {
                kv.prefetch(upcoming.by_ref().take(LOOK_AHEAD).filter_map(written_key));
            }
            // A step that runs in place writes to several slots.
            if let Some(writes) = kv.write_index.as_mut() {
                Keys::of_step(item).for_each(&mut |key| writes.note_slot(slot_of(key)));
            }
            let answer = runner.work(item, move |key| kv.partition_to_write(key));
            answer.into_iter().for_each(|answer| answers.item(Some(answer)));
        }
        result.into()
    }

    fn commit_step(&mut self, work: &[u8]) -> Poll<Bytes> {
        self.commit_in_steps(work)
    }

    fn finish(&mut self, plan: &[u8], results: &[Option<&[u8]>]) -> Bytes {
        let Some(plan) = Plan::decode(plan) else { return failure(UNKNOWN_ENTRY) };
        self.conclude_commit(&plan, plan.merge_results(results))
    }

    fn run(&mut self, command: &[u8]) -> Bytes {
        let mut reply = Vec::new();
        match header(command) {
            Some((entry::LOGGED_READ, _, query)) => self.0.answer_logged(query, &mut reply),
            Some((_, stamp, _)) => {
                // After a long wait, its own stamp would look like that of a wrong clock.
                let stamp = self.0.serving().map(Partition::date_now).min().unwrap_or(stamp);
                self.0.execute(&with_stamp(command.to_vec().into(), stamp), &mut reply);
            }
            None => error(&mut reply, UNKNOWN_ENTRY),
        }
        reply.into()
    }

    fn unlocked(&mut self, key: &[u8]) {
        self.0.note_unlocked(key);
        if self.0.partitions.iter().all(|partition| partition.pins.is_empty()) {
            return;
        }
        if let Some(partition) = self.partition_of(key) {
            partition.pins.remove(key);
        }
    }
}
