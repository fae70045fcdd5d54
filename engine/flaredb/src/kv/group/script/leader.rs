//! Evaluates the requests whose keys are in one partition, on the leader's own data.
//!
//! The writes of a batch are applied speculatively in the order in which they will be proposed, so
//! each script sees the state in which its effects entry is applied. A write whose effect is not
//! certain ends the batch.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Admission, EvaluationBatch, Op};

use super::request::{Request, is_evaluated};
use super::store::{Scope, Store, TOO_LARGE};
use super::{KeyLimit, Runner};
use crate::kv::format::codec::header;
use crate::kv::format::copy_flags::CopyFlags;
use crate::kv::format::entry::UNSTAGED_BYTES_MAX;
use crate::kv::group::Kv;
use crate::kv::group::distributed::{BeginOptions, Plan};
use crate::kv::group::resend::aborting;
use crate::kv::partition::Partition;
use crate::kv::partition::checked::ReplyLimit;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::Envelope;
use crate::kv::partition::sessions::Numbered;
use crate::kv::partition::speculation::Savepoint;
use crate::kv::partition::verdict::Verdict;
use crate::plant::ScriptPlant;
use crate::slots::slot_of;

const NO_RUNNER: &str = "ERR this server was built without a script runner";

/// The changes that a batch has made.
#[derive(Debug, Default)]
struct Speculation {
    /// By the index of the partition.
    savepoints: BTreeMap<usize, Savepoint>,
    /// The highest write number of each session.
    sessions: BTreeMap<u64, u64>,
    /// The timestamps of the entries so far, each of which advances the clocks of all partitions.
    stamps: Vec<u64>,
    /// An upper bound on the replies that the sessions cache.
    cached_bytes: usize,
}

impl Speculation {
    /// Returns a partition at the time of the next entry.
    fn enter<'p>(
        &mut self,
        all: &'p mut [Partition],
        index: usize,
        stamp: u64,
    ) -> &'p mut Partition {
        self.savepoints.entry(index).or_insert_with(|| {
            let savepoint = all[index].begin_speculation();
            self.stamps.iter().for_each(|stamp| all[index].clock.advance(*stamp));
            savepoint
        });
        if self.stamps.last() != Some(&stamp) {
            self.stamps.push(stamp);
            self.savepoints.keys().for_each(|index| all[*index].clock.advance(stamp));
        }
        &mut all[index]
    }

    /// Whether the sessions certainly let a write through, whose reply has up to `bytes` bytes.
    fn is_first_attempt(&mut self, of: &Partition, once: Option<Numbered>, bytes: usize) -> bool {
        let Some(once) = once else { return true };
        let is_latest = self.sessions.insert(once.session, once.write) < Some(once.write);
        self.cached_bytes += bytes;
        let fits = bytes <= ReplyLimit::SESSION.bytes;
        is_latest && fits && of.sessions.will_apply(once, of.clock.now, self.cached_bytes)
    }
}

impl Kv {
    /// Lets this replica evaluate scripts while it leads.
    pub(crate) fn set_script_runner(&mut self, runner: Box<dyn Runner>) {
        self.script_runner = Some(runner);
    }

    /// Replaces the script requests of a batch with their effects entries.
    pub(in crate::kv) fn evaluate_scripts(&mut self, batch: &mut EvaluationBatch<'_>) {
        let mut speculation = Speculation::default();
        while let Some(write) = batch.next_write() {
            let is_certain = match is_evaluated(write) {
                true => self.evaluate_request(write, &mut speculation, batch),
                false => self.speculate(write, &mut speculation),
            };
            if is_certain.is_none() {
                break;
            }
        }
        for (index, savepoint) in speculation.savepoints {
            if !ScriptPlant::RollbackSkipped.is_enabled() {
                self.partitions[index].roll_back(savepoint);
            }
        }
    }

    /// Returns `None` if the batch must end.
    fn evaluate_request(
        &mut self,
        write: &[u8],
        speculation: &mut Speculation,
        batch: &mut EvaluationBatch<'_>,
    ) -> Option<()> {
        let stamp = batch.unix_ms();
        let decoded = Request::decode(write);
        let first_key = decoded.map_or(&[][..], |(_, key)| key);
        let (Some((request, _)), Some(index)) = (decoded, self.owner(slot_of(first_key))) else {
            // The reply is a conflict unless the slot has moved.
            batch.replace(aborting(first_key, stamp));
            return None;
        };
        let partition = speculation.enter(&mut self.partitions, index, stamp);
        let slot = slot_of(first_key);
        let bytes_max = request.effects_bytes_max().min(batch.command_bytes_max());
        let mut store = Store::new(partition, Scope::Partition(slot), bytes_max);
        store.locate_at(first_key);
        let mut verdict = match &self.script_runner {
            Some(runner) => store.evaluate(request, &**runner, batch.view()),
            None => Verdict::aborted(NO_RUNNER),
        };
        let (once, effects) = (request.envelope().once(), store.into_effects());
        // Its node then queues for the locks. The locks of other such scripts do not count, because
        // these would keep each other from returning to the leader, where they share batches.
        if request.is_starving && self.is_locked_across_groups(|it| effects.used.contains_key(it)) {
            verdict = Verdict::NeedsKeys(effects.used.keys().cloned().collect());
        }
        let encode = |verdict: &Verdict| {
            let entry = effects.entry(verdict, request, stamp);
            entry.unwrap_or_else(|| unreachable!("the store has a first key"))
        };
        let entry = encode(&verdict);
        let reply_bytes = entry.len() + effects.answer_bytes;
        let is_certain = matches!(verdict, Verdict::Done { .. })
            && speculation.is_first_attempt(&self.partitions[index], once, reply_bytes)
            && !self.may_wait(&entry);
        let is_in_slot = effects.used.keys().all(|key| slot_of(key) == slot);
        let (entry, is_exact) = match is_in_slot {
            true => (entry, true),
            false => self
                .across_slots(entry, request.key_limit(), batch)
                .unwrap_or_else(|error| (encode(&Verdict::aborted(error)), false)),
        };
        batch.replace(entry);
        (is_certain && is_exact).then_some(())
    }

    /// Makes an effects entry a distributed transaction of this group alone, which is still one
    /// entry. Also returns whether it is certain to leave the state that the evaluation has left.
    fn across_slots(
        &self,
        effects: Bytes,
        limit: KeyLimit,
        batch: &EvaluationBatch<'_>,
    ) -> Result<(Bytes, bool), &'static str> {
        let (keys, slots) = Envelope::of_entry(&effects).slots();
        if slots.len() == 1 {
            return Ok((effects, true));
        } else if keys > limit.named {
            return Err(KeyLimit::REFUSAL);
        }
        let op = Op::Write(effects);
        let routes = Vec::from_iter(slots.iter().map(|slot| (*slot, self.group)));
        let fetches = Plan::new(&op, &routes).is_none_or(|plan| plan.fetches());
        let is_exact = !fetches && !slots.iter().any(|slot| self.is_closing(*slot));
        let is_large = fetches || op.bytes() > UNSTAGED_BYTES_MAX;
        let options = is_large.then(|| BeginOptions { is_large, ..BeginOptions::default() });
        let mut entry = Plan::begin(options.as_ref(), &op, &routes, batch.unix_ms());
        if fetches {
            entry = CopyFlags::new(true).append(&entry);
        }
        if entry.len() <= batch.command_bytes_max() {
            Ok((entry, is_exact))
        } else {
            Err(TOO_LARGE)
        }
    }

    /// Applies a write that is not a script. Returns `None` if the batch must end.
    fn speculate(&mut self, write: &Bytes, speculation: &mut Speculation) -> Option<()> {
        let (_, stamp, _) = header(write)?;
        let request = Envelope::of_entry(write);
        let slot = slot_of(Keys::of_entry(write).first()?);
        let is_in_slot = |keys: Keys<'_>| {
            let mut all = !matches!(keys, Keys::WritesAll);
            keys.for_each(&mut |key| all &= slot_of(key) == slot);
            all
        };
        let is_local = request.steps().all(|step| is_in_slot(Keys::of(step)));
        let index = self.owner(slot).filter(|_| is_local && !self.may_wait(write))?;
        let partition = speculation.enter(&mut self.partitions, index, stamp);
        let (inner, mut reply) = (request.inner_bytes(), Vec::new());
        partition.copied = 0;
        match ReplyLimit::of(write) {
            Some(limit) => partition.try_write(inner, limit, &mut reply).ok()?,
            None => partition.write_speculatively(inner, &mut reply),
        }
        speculation.is_first_attempt(partition, request.once(), reply.len()).then_some(())
    }

    /// Whether an entry may have to wait for the locks of a distributed transaction.
    fn may_wait(&self, entry: &Bytes) -> bool {
        self.admission(&Op::Write(entry.clone()), 0) != Admission::default()
    }
}
