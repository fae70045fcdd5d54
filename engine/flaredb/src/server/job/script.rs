//! Runs one request with scripts until its effects have committed.
//!
//! While all known keys are in one slot, its leader evaluates the request. Otherwise this node
//! copies the keys, evaluates it and commits the effects. The request is run again if it has used
//! keys that were not known, or if a key has changed before the commit.
//!
//! Under contention a new request pauses at random and reads without locks. An old one queues for
//! the locks at once, which keeps the new ones out until it has committed.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::{Op, Outcome, RequestError};

use super::{Cluster, KeyedJob, Next};
use crate::command::CommandError;
use crate::kv::distributed;
use crate::kv::request::Envelope;
use crate::kv::script::{Evaluated, KEYS_MAX, Message, Request, Scratch, Verdict};
use crate::kv::{Answer, hash};
use crate::server::script_runner::ScriptRunner;
use crate::slots::slot_of;
use crate::state::Server;

/// How long a request is run again, in milliseconds.
const RETRY_MS_MAX: u64 = 20_000;
/// The age, in milliseconds, from which a request has priority over newer ones.
const PRIORITY_MS: u64 = 500;
/// The longest pause after a conflict, in ticks.
const BACKOFF_TICKS_MAX: u64 = 8;
/// A shard may spend this long on scripts before it must attend to other work.
const BURST: Duration = Duration::from_millis(20);

const CONTENDED: &str = "TRYAGAIN the script's keys were contended for 20 s; nothing was changed";
const MANY_KEYS: &str = "ERR a script across slots may use at most 2500 keys, and its writes may \
                         name at most 7500; nothing was changed. Give the keys one hash tag";
const LARGE_VALUES: &str = "ERR the values of a script across slots exceed 4 MiB or 50000 \
                            elements; nothing was changed. Give the keys one hash tag";

thread_local! {
    /// When this shard will have spent as much time on other work as on evaluating copies.
    static RESTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

#[derive(Debug)]
enum Phase {
    /// Pauses for this many more ticks, then begins an attempt.
    Backoff(u64),
    /// Reads the keys since this Unix time in milliseconds.
    Read(KeyedJob, u64),
    /// Has the reply to that read, and pauses until this shard may run a script.
    Throttled(Bytes, u64),
    /// The leader evaluates the request, or its effects entry commits.
    Commit(KeyedJob),
}

#[derive(Debug)]
pub(crate) struct ScriptJob {
    entry: Bytes,
    id: u64,
    /// It has several commands that the client sent separately.
    is_batch: bool,
    /// Locates the session. `None` while no key is known.
    first_key: Option<Vec<u8>>,
    /// The slots of all known keys.
    slots: BTreeSet<u16>,
    /// Most declared keys share the slot of the first, and the others may turn out to be unused.
    tries_first_slot: bool,
    /// The distinct keys to copy.
    keys: Vec<Vec<u8>>,
    runner: ScriptRunner,
    phase: Phase,
    conflicts: u64,
    since_ms: u64,
}

impl ScriptJob {
    pub(crate) fn new(
        entry: Bytes,
        id: u64,
        is_batch: bool,
        server: &Arc<Server>,
        unix_ms: u64,
    ) -> Self {
        let request = Envelope::of_entry(&entry);
        let (mut all, evaluated) = (request.keys(), request.evaluated_keys());
        if all.is_empty() && request.has_session() {
            // Each attempt may use other keys, and all must find the same session.
            all.push(b"");
        }
        let slots = Vec::from_iter(all.iter().map(|key| slot_of(key)));
        let in_first_slot = slots.iter().filter(|slot| **slot == slots[0]).count();
        Self {
            first_key: all.first().map(|key| key.to_vec()),
            tries_first_slot: all.len() == evaluated.len() && 3 * in_first_slot > 2 * all.len(),
            keys: distinct(evaluated),
            slots: BTreeSet::from_iter(slots),
            entry,
            id,
            is_batch,
            runner: ScriptRunner::new(server),
            phase: Phase::Backoff(0),
            conflicts: 0,
            since_ms: unix_ms,
        }
    }

    fn request(&self) -> Request<'_> {
        Request { id: self.id, entry: &self.entry }
    }

    /// Begins an attempt. No earlier one has had any effect.
    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let now = cluster.unix_ms;
        if now.abs_diff(self.since_ms) > RETRY_MS_MAX {
            return self.conclude(Verdict::aborted(CONTENDED), cluster);
        }
        let Some(first_key) = &self.first_key else {
            return self.evaluate(Bytes::new(), now, cluster);
        };
        if self.slots.len() == 1 || self.tries_first_slot {
            let op = Op::Write(self.request().encode(first_key));
            return self.commit(op, vec![slot_of(first_key)], cluster);
        }
        let server = self.runner.server();
        if let Some((node, is_known)) = server.node_without_transactions(cluster.view) {
            let error = CommandError::cross_slot(node, is_known);
            return self
                .conclude(Verdict::aborted(&String::from_utf8_lossy(error.text())), cluster);
        } else if self.keys.len() > KEYS_MAX {
            return self.abort(MANY_KEYS, cluster);
        } else if self.keys.is_empty() {
            return self.evaluate(Bytes::new(), now, cluster);
        }
        let op = Op::Write(Scratch::read(&self.keys, now));
        let (_, slots) = Envelope::of_op(&op).slots();
        let mut job = KeyedJob::new(op, slots, false).avoiding_locks(!self.has_priority(cluster));
        let next = job.start(cluster);
        self.follow(Phase::Read(job, now), next, cluster)
    }

    /// Continues with the outcomes of the last round.
    pub(super) fn resume(&mut self, outcomes: Vec<Outcome>, cluster: Cluster<'_>) -> Next {
        let mut phase = std::mem::replace(&mut self.phase, Phase::Backoff(0));
        let next = match &mut phase {
            Phase::Backoff(ticks) => return self.back_off(*ticks, cluster),
            Phase::Throttled(reply, at) => return self.evaluate(reply.clone(), *at, cluster),
            Phase::Read(job, _) | Phase::Commit(job) => job.resume(outcomes, cluster),
        };
        self.follow(phase, next, cluster)
    }

    /// Takes the next step of the job of `phase`.
    fn follow(&mut self, phase: Phase, next: Next, cluster: Cluster<'_>) -> Next {
        match (next, phase) {
            (Next::Finish(Ok(reply)), _) if Answer::decode(&reply) == Some(Answer::Changed) => {
                self.conflicts += 1;
                let random = hash(self.id, &self.conflicts.to_le_bytes());
                let ticks = random % self.conflicts.min(BACKOFF_TICKS_MAX);
                self.back_off(if self.has_priority(cluster) { 0 } else { ticks }, cluster)
            }
            (Next::Finish(Ok(reply)), Phase::Read(_, at)) => self.evaluate(reply, at, cluster),
            (Next::Finish(Ok(reply)), _) => self.after_commit(reply, cluster),
            (next, phase) => {
                self.phase = phase;
                next
            }
        }
    }

    fn has_priority(&self, cluster: Cluster<'_>) -> bool {
        cluster.unix_ms.abs_diff(self.since_ms) >= PRIORITY_MS
    }

    fn back_off(&mut self, ticks: u64, cluster: Cluster<'_>) -> Next {
        let Some(left) = ticks.checked_sub(1) else { return self.start(cluster) };
        self.phase = Phase::Backoff(left);
        Next::Pause
    }

    fn commit(&mut self, op: Op, slots: Vec<u16>, cluster: Cluster<'_>) -> Next {
        let mut job = KeyedJob::new(op, slots, true);
        let next = job.start(cluster);
        self.follow(Phase::Commit(job), next, cluster)
    }

    /// Evaluates the request on the copies in `reply`, which were requested at `read_ms`.
    fn evaluate(&mut self, reply: Bytes, read_ms: u64, cluster: Cluster<'_>) -> Next {
        let begun = Instant::now();
        let rested_at = RESTED_AT.get().map_or(begun, |at| at.max(begun));
        if rested_at > begun + BURST && self.runner.server().scripts().is_timed() {
            self.phase = Phase::Throttled(reply, read_ms);
            return Next::Pause;
        }
        let scratch = Scratch::load(&self.keys, &reply, read_ms, |key, expiry, payload| {
            self.runner.restore(key, expiry, payload, cluster.view)
        });
        let first_key = self.first_key.as_deref();
        let evaluated = scratch
            .map(|copy| copy.evaluate(self.request(), first_key, &self.runner, cluster.view));
        RESTED_AT.set(Some(rested_at + 2 * begun.elapsed()));
        match evaluated {
            Some(evaluated) => self.settle(evaluated, cluster),
            None => self.abort(LARGE_VALUES, cluster),
        }
    }

    /// Fails the request because of a limit that another attempt would exceed too.
    fn abort(&mut self, error: &str, cluster: Cluster<'_>) -> Next {
        let first_key = self.first_key.as_deref().unwrap_or_default();
        self.settle(Scratch::abort(self.request(), first_key, error, cluster.unix_ms), cluster)
    }

    fn settle(&mut self, evaluated: Evaluated, cluster: Cluster<'_>) -> Next {
        let op = match evaluated {
            Evaluated::Final(verdict) => return self.conclude(verdict, cluster),
            Evaluated::Commit(entry) => Op::Write(entry),
        };
        match Envelope::of_op(&op).slots() {
            (keys, slots) if keys <= distributed::KEYS_MAX => self.commit(op, slots, cluster),
            _ => self.abort(MANY_KEYS, cluster),
        }
    }

    fn after_commit(&mut self, reply: Bytes, cluster: Cluster<'_>) -> Next {
        match Verdict::of_reply(&reply) {
            Some(verdict) => self.conclude(verdict, cluster),
            // An error of the session or of the transaction.
            None => Next::Finish(Ok(reply)),
        }
    }

    fn conclude(&mut self, verdict: Verdict, cluster: Cluster<'_>) -> Next {
        match verdict {
            Verdict::Done { id, answer, messages } => {
                // Otherwise the reply is from a session, and an earlier attempt has published.
                if id == self.id {
                    for Message { is_sharded, channel, payload } in messages {
                        self.runner.server().publish(&channel, &payload, is_sharded);
                    }
                }
                Next::Finish(Ok(answer.into()))
            }
            // The connection then runs the commands one at a time.
            _ if self.is_batch => Next::Finish(Err(RequestError::TooLarge)),
            Verdict::Aborted { answer } => Next::Finish(Ok(answer.into())),
            Verdict::NeedsKeys(more) => {
                self.first_key = self.first_key.take().or_else(|| more.first().cloned());
                self.slots.extend(more.iter().map(|key| slot_of(key)));
                self.tries_first_slot = false;
                self.keys = distinct(self.keys.iter().chain(&more).map(Vec::as_slice));
                self.start(cluster)
            }
        }
    }
}

fn distinct<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Vec<Vec<u8>> {
    let mut seen = BTreeSet::new();
    keys.into_iter().filter(|key| seen.insert(*key)).map(<[u8]>::to_vec).collect()
}
