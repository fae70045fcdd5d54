//! Decides a distributed transaction at its coordinator, and caches its reply in the sessions.
//!
//! If an extended begin entry had to wait for a lock, its reply starts with a marker and the
//! milliseconds since the wait began (varint). Sessions cache the reply without these.

use std::borrow::Cow;

use bytes::Bytes;
use engine::Decision;

use super::fetch::Fetched;
use super::participant::{CHANGED, Data, ECHO, HALF, OVER_WORK_LIMIT, POP, READY, Runner, STORE};
use super::plan::Plan;
use super::probe::Decider;
use super::script_locks::SUSPENDED;
use super::trial::ReplySizes;
use crate::kv::format::answer::{WAITED, changed_reply, failure};
use crate::kv::format::begin_options::{BeginOptions, Sequence};
use crate::kv::format::codec::{Reader, bytes_size, put_bytes, put_varint};
use crate::kv::format::entry::Step;
use crate::kv::group::batch::Layout;
use crate::kv::partition::Partition;
use crate::kv::partition::sessions::Numbered;
use crate::kv::partition::work::{TOO_MUCH_WORK, WorkMeter};
use crate::plant::{Plant, ScriptPlant};
use crate::slots::slot_of;

/// Only the sequencer sees it. The other requests of the batch then run separately.
const DELEGATE_REFUSED: &str = "ERR a request of the batch was fenced; nothing was changed";

/// Removes the report of a lock wait from a transaction's reply, and returns its milliseconds.
pub(crate) fn take_lock_wait(reply: &mut Bytes) -> Option<u64> {
    let mut reader = Reader(reply.strip_prefix(&[WAITED])?);
    let millis = reader.varint()?;
    *reply = reply.slice_ref(reader.rest());
    Some(millis)
}

/// Like its fence, a delegated request is not checked.
fn numbered(Sequence { session, write, first }: Sequence) -> Numbered {
    Numbered { session, write, first, is_checked: false }
}

impl Data<'_> {
    pub(super) fn decision(&mut self, plan: &Plan<'_>, votes: &[Option<&[u8]>]) -> Decision {
        // A retry or a fence locks the session's key, so it runs before or after this attempt.
        if let Some(reply) = plan.once.and_then(|once| self.earlier_reply(plan.first_key()?, once))
        {
            return Decision::abort(reply.into());
        }
        let mut delegates = plan.options.delegates.iter();
        if delegates.any(|it| self.earlier_reply(it.key, numbered(it.sequence)).is_some())
            && !Plant::FencedDelegateRuns.is_enabled()
        {
            return Decision::abort(failure(DELEGATE_REFUSED));
        }
        if votes.contains(&Some(&[CHANGED])) {
            if plan.is_script() && plan.options.script.is_some() {
                let reply = self.with_lock_wait(plan, failure(SUSPENDED));
                return match ScriptPlant::LocksNotKept.is_enabled() {
                    true => Decision::abort(reply),
                    false => Decision::suspend(reply),
                };
            } else if plan.is_script() {
                return Decision::abort(self.with_lock_wait(plan, plan.changed_reply().into()));
            }
            return Decision::abort(self.conclude(plan, plan.changed_reply().into()));
        }
        let has_sessions = plan.once.is_some() || !plan.options.delegates.is_empty();
        match self.divide(plan, votes) {
            Err(text) => Decision::abort(self.conclude(plan, failure(text))),
            Ok((work, Some(reply))) => {
                Decision::commit(work).with_reply(self.conclude_commit(plan, reply))
            }
            Ok((work, None)) if has_sessions && !Plant::OnceRetryBeginsAgain.is_enabled() => {
                Decision::commit(work).keeping_own_locks()
            }
            Ok((work, None)) => Decision::commit(work),
        }
    }

    /// Returns the work of each group, and the reply if the work cannot affect it. An error is the
    /// text with which the transaction aborts.
    fn divide(
        &mut self,
        plan: &Plan<'_>,
        votes: &[Option<&[u8]>],
    ) -> Result<(Vec<Bytes>, Option<Vec<u8>>), &'static str> {
        if votes.contains(&Some(&[OVER_WORK_LIMIT])) {
            return Err(TOO_MUCH_WORK);
        }
        let limits = plan.limits_item();
        let mut capacities = vec![limits.map_or(0, |item| bytes_size(&item)); votes.len()];
        plan.steps.iter().for_each(|step| capacities[step.part] += bytes_size(&step.encoded));
        let mut work = Vec::from_iter(capacities.into_iter().map(Vec::with_capacity));
        if let Some(item) = limits {
            work.iter_mut().for_each(|work| put_bytes(work, &item));
        }
        let mut meter = WorkMeter::new(plan.work_max).with_growth_max(plan.sizes.growth_bytes);
        let (mut decider, mut fetched, rest) =
            self.read_votes(plan, votes).ok_or(plan.sizes.errors.fetched_too_much)?;
        let mut sizes = ReplySizes::new(rest, votes.len());
        let mut runner = Runner::new(plan.sizes);
        let mut known: Vec<Cow<'_, [u8]>> = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            let answer = match fetched.as_mut().filter(|_| plan.fetched.contains_key(step.key)) {
                Some(fetched) => Some(
                    runner.run_metered(fetched.partition(), &step.encoded, &mut meter)?.to_vec(),
                ),
                None => decider.decide(step).map(|(answer, halves)| {
                    for (key, entry) in halves {
                        let item = [&[HALF], &Step::Write(&entry).encode()[..]].concat();
                        put_bytes(&mut work[plan.part_of(key)], &item);
                    }
                    answer
                }),
            };
            let voted = sizes.add(plan, step, answer.as_deref());
            let out = &mut work[plan.executor(step)];
            let answer = match answer {
                Some(answer) => {
                    put_bytes(out, &[&[ECHO], &answer[..]].concat());
                    Some(Cow::Owned(answer))
                }
                None => {
                    match (step.probed, Step::decode(&step.encoded)) {
                        (Some(_), Some(Step::Write(pop))) => {
                            put_bytes(out, &[&[POP], pop].concat())
                        }
                        _ => put_bytes(out, &step.encoded),
                    }
                    let is_ok = step.is_blind || plan.omits_answers;
                    voted.or(is_ok.then_some(b"+OK")).map(Cow::Borrowed)
                }
            };
            known.extend(answer);
        }
        for (key, start, fields) in fetched.iter_mut().flat_map(Fetched::changes) {
            let mut header = vec![STORE];
            put_bytes(&mut header, key);
            let out = &mut work[plan.part_of(key)];
            put_varint(out, (header.len() + start.len() + fields.len()) as u64);
            for part in [&header[..], &start[..], fields] {
                out.extend_from_slice(part);
            }
        }
        if let Some(refusal) = sizes.refusal(plan) {
            return Err(refusal);
        } else if work.iter().any(|work| work.len() > plan.sizes.work_bytes) {
            return Err(plan.sizes.errors.fetched_too_much);
        }
        if let Some((fetched, key)) = fetched.as_mut().zip(plan.first_key()) {
            self.partition_of(key).into_iter().for_each(|it| it.adopt_events(fetched.partition()));
        }
        let reply = (known.len() == plan.steps.len())
            .then(|| plan.merge(&Vec::from_iter(known.iter().map(|it| Some(&it[..])))));
        Ok((work.into_iter().map(Bytes::from).collect(), reply))
    }

    /// Also returns the rest of each vote. Returns `None` if the probed and fetched values are too
    /// large.
    fn read_votes<'p, 'v>(
        &mut self,
        plan: &Plan<'p>,
        votes: &[Option<&'v [u8]>],
    ) -> Option<(Decider<'v>, Option<Fetched<'p, 'v>>, Vec<Reader<'v>>)> {
        if plan.fetched.is_empty() && plan.probes.is_empty() && !plan.has_trials() {
            return Some((Decider::new(Vec::new()), None, Vec::new()));
        }
        let votes = votes.iter().map(|vote| (*vote)?.strip_prefix(&[READY]).map(Reader));
        let mut votes: Vec<_> = votes.collect::<Option<_>>()?;
        if votes.iter().map(|vote| vote.0.len()).sum::<usize>() > plan.sizes.fetched_bytes {
            return None;
        }
        let answers = plan.probes.iter().map(|(key, _)| votes[plan.part_of(key)].bytes());
        let decider = Decider::new(answers.collect::<Option<_>>()?);
        if plan.fetched.is_empty() {
            return Some((decider, None, votes));
        }
        let fetched = Fetched::new(plan, &mut votes, self.partition_of(plan.first_key()?)?)?;
        Some((decider, Some(fetched), votes))
    }

    /// The partition that keeps the session which `key` locates.
    fn session_partition(&mut self, key: &[u8]) -> Option<&mut Partition> {
        let partition = self.partition_of(key)?;
        partition.track(|tracker| tracker.begin_entry(slot_of(key)));
        Some(partition)
    }

    /// Returns the session's reply to a write that must not be applied.
    fn earlier_reply(&mut self, key: &[u8], once: Numbered) -> Option<Vec<u8>> {
        let mut reply = Vec::new();
        (!self.session_partition(key)?.is_new_write(once, slot_of(key), &mut reply))
            .then_some(reply)
    }

    fn cache_reply(&mut self, key: &[u8], once: Numbered, reply: &[u8]) {
        if let Some(partition) = self.session_partition(key) {
            partition.finish_write(once, slot_of(key), reply);
        }
    }

    /// Like [`Data::conclude`], and caches the share of each delegated request.
    pub(super) fn conclude_commit(&mut self, plan: &Plan<'_>, reply: Vec<u8>) -> Bytes {
        let (reply, delegates) = (Bytes::from(reply), &plan.options.delegates);
        if !delegates.is_empty() {
            let layout = Layout::of_blocks(delegates.iter().map(|it| it.block).collect());
            for (delegate, share) in
                delegates.iter().zip(layout.split_with_messages(&reply).unwrap_or_default())
            {
                self.cache_reply(delegate.key, numbered(delegate.sequence), &share);
            }
        }
        self.conclude(plan, reply)
    }

    /// Caches the reply in the transaction's session, if it has one. Returns the entry's reply.
    fn conclude(&mut self, plan: &Plan<'_>, reply: Bytes) -> Bytes {
        let once = plan.once.filter(|_| !plan.blocks_on(&reply));
        if let Some((once, key)) = once.zip(plan.first_key()) {
            self.cache_reply(key, once, &reply);
        }
        self.with_lock_wait(plan, reply)
    }

    /// Returns an extended plan with the start of its first wait, or the reply of one that yields.
    pub(super) fn note_lock_wait(&self, plan: &[u8]) -> Result<Option<Bytes>, Bytes> {
        let (options, rest) = BeginOptions::split(plan);
        let Some(options) = options.filter(|it| it.waiting_since.is_none()) else {
            return Ok(None);
        };
        if options.yields {
            return Err([&[WAITED, 0][..], &changed_reply()].concat().into());
        }
        let mut out = Vec::with_capacity(plan.len() + 10);
        BeginOptions { waiting_since: Some(self.0.clock()), ..options }.encode(&mut out);
        out.extend_from_slice(rest);
        Ok(Some(out.into()))
    }

    fn with_lock_wait(&self, plan: &Plan<'_>, reply: Bytes) -> Bytes {
        let Some(since) = plan.options.waiting_since else { return reply };
        let mut out = vec![WAITED];
        put_varint(&mut out, self.0.clock().saturating_sub(since));
        out.extend_from_slice(&reply);
        out.into()
    }
}
