//! Runs one request with scripts until its effects have committed.
//!
//! While all known keys are in one group, its leader evaluates the request. Otherwise this node
//! reads excerpts of the keys, evaluates it and commits the effects. The request is run again if it
//! has used keys, parts of values or listings that it did not have, or under its [`locks`]
//! after a conflict.
//!
//! Each run has a new read of all keys. One round suffices, because the commit validates the keys.
//! Only a result that is not committed needs the second round.

mod combining;
mod discovery;
mod evaluation;
mod locks;
mod read_only;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use engine::{Op, RequestError};

pub(super) use self::combining::CombiningJob;
use self::evaluation::RunResult;
use self::locks::LockGuard;
pub(crate) use self::read_only::is_local_script;
use super::attempt::{Attempt, CommitOptions};
use super::listing::ListingJob;
use super::{Cluster, Delegates, KeyedJob, Next, Outcomes, RETRY_MS_MAX};
use crate::kv::distributed;
use crate::kv::request::Envelope;
use crate::kv::script::{
    Evaluated, KeyLimit, Message, Needs, Request, Scratch, Verdict, Versions, may_have_written,
};
use crate::kv::{ANSWER_BYTES_MAX, Answer};
use crate::server::script_runner::ScriptRunner;
use crate::slots::slot_of;
use crate::state::Server;
use crate::state::permits::OVERLOADED;

/// A value of up to this many bytes is copied whole before the script has asked for it.
const SMALL_BYTES: usize = 4 << 10;
/// After this many incomplete runs in a row, the needs may depend on the time or on other clients.
/// The clock then stands still, which also fixes random choices, and keys that change are locked.
const UNSTABLE_RUNS: u64 = 2;
/// After each further this many, larger values are copied whole.
const WIDENING_RUNS: u64 = 6;
/// After this many, the next runs are for [`discovery`].
const DISCOVERY_RUNS: u64 = 6;
/// After this many, a batch ends, so that its other scripts do not wait for the one at fault.
const BATCH_RUNS_MAX: u64 = 16;
/// After this many, reads are linearizable, because starting over would cost too much.
const STALE_RUNS_MAX: u64 = 6;

const LARGE_EXCERPTS: &str = "ERR a script across groups uses more than 32 MiB of data or 1000000 \
                              hash fields; nothing was changed. Give the keys one hash tag";
const LARGE_LISTINGS: &str =
    "ERR the script lists more than 32 MiB of keys; nothing was changed. Use a narrower pattern";

/// A read of the keys.
#[derive(Debug)]
struct Read {
    attempt: Attempt,
    /// When it was sent, in Unix milliseconds.
    unix_ms: u64,
    /// The reply of its first round and the result of that, while the second round is in flight.
    unconfirmed: Option<(Bytes, Evaluated)>,
}

#[derive(Debug)]
enum Phase {
    /// Pauses for this many more ticks, then begins an attempt.
    Backoff(u64),
    List(Box<ListingJob>),
    Read(Read),
    /// Has the reply to that read, and pauses until this shard may run a script.
    Throttled(Read, Bytes),
    /// Has the reply to that read, and pauses until the run on a thread has ended.
    OnThread(Read, Bytes, AssertUnwindSafe<JoinHandle<Option<RunResult>>>),
    /// The leader evaluates the request, or its effects entry commits.
    Commit(KeyedJob),
}

#[derive(Debug)]
pub(crate) struct ScriptJob {
    entry: Bytes,
    id: u64,
    /// It has several commands that the client sent separately.
    is_batch: bool,
    /// A batch ends without effect after this many incomplete runs.
    batch_runs_max: u64,
    /// It is expected to compute for long, so it runs on a thread.
    is_slow: bool,
    /// With delegates, the job publishes nothing, and its reply is the whole verdict.
    options: CommitOptions,
    /// Locates the session. `None` while no key is known.
    first_key: Option<Vec<u8>>,
    /// The slots of all known keys.
    slots: BTreeSet<u16>,
    /// Most declared keys share the slot of the first, and the others may turn out to be unused.
    tries_first_slot: bool,
    /// A leader has lacked some of its keys, or cannot evaluate it.
    needs_copies: bool,
    /// It is [`read_only`], and has not exceeded a limit on copies.
    prefers_copies: bool,
    /// The distinct keys to copy: the declared ones, those that the last run has used, and some
    /// that it has listed.
    keys: Vec<Vec<u8>>,
    declared_keys: usize,
    needs: Needs,
    runner: Arc<ScriptRunner>,
    phase: Phase,
    /// When it began, in Unix milliseconds.
    since_ms: u64,
    /// The conflicts since it last queued for its locks.
    conflicts: u64,
    guard: Option<LockGuard>,
    /// It has exceeded a limit under its locks, which only a read without them can confirm.
    has_waived_locks: bool,
    /// The versions that the last run has seen, if that came after [`UNSTABLE_RUNS`].
    versions: Versions,
    /// The runs in a row that have lacked something.
    incomplete_runs: u64,
    /// The time that the last run has seen, in Unix milliseconds.
    clock_ms: u64,
    /// Its reads may be stale until it exceeds a limit.
    allows_stale_reads: bool,
    /// The last run may have seen stale values.
    has_stale_read: bool,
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
        let mut all = request.keys();
        // The moves and pops of a batch run on copies too.
        let evaluated = if is_batch { all.clone() } else { request.evaluated_keys() };
        if all.is_empty() && request.has_session() {
            // Each attempt may use other keys, and all must find the same session.
            all.push(b"");
        }
        let slots = Vec::from_iter(all.iter().map(|key| slot_of(key)));
        let in_first_slot = slots.iter().filter(|slot| **slot == slots[0]).count();
        let tries_first_slot = all.len() == evaluated.len() && 3 * in_first_slot > 2 * all.len();
        let keys = distinct(evaluated);
        Self {
            first_key: all.first().map(|key| key.to_vec()),
            tries_first_slot,
            needs_copies: request.has_command_call(),
            prefers_copies: false,
            declared_keys: keys.len(),
            keys,
            needs: first_needs(server),
            slots: BTreeSet::from_iter(slots),
            entry,
            id,
            is_batch,
            batch_runs_max: BATCH_RUNS_MAX,
            is_slow: false,
            options: CommitOptions::default(),
            runner: Arc::new(ScriptRunner::new(server)),
            phase: Phase::Backoff(0),
            since_ms: unix_ms,
            conflicts: 0,
            guard: None,
            has_waived_locks: false,
            versions: Versions::new(),
            incomplete_runs: 0,
            clock_ms: unix_ms,
            allows_stale_reads: true,
            has_stale_read: false,
        }
    }

    pub(super) fn with_delegates(self, delegates: Delegates) -> Self {
        Self { options: CommitOptions::of(delegates), ..self }
    }

    pub(super) fn set_yields(&mut self, yields: bool) {
        self.options.yields = yields;
    }

    /// For a batch of unrelated clients, which should not wait while one script finds its keys.
    pub(in crate::server) fn end_before_discovery(&mut self) {
        if Envelope::of_entry(&self.entry).has_script() {
            self.batch_runs_max = DISCOVERY_RUNS - 1;
        }
    }

    pub(in crate::server) fn set_slow(&mut self, is_slow: bool) {
        self.is_slow = is_slow;
    }

    /// The slots of its declared keys, and of the others that it is known to use.
    pub(crate) fn slots(&self) -> &BTreeSet<u16> {
        &self.slots
    }

    /// The keys that its last run has used without declaring them.
    pub(crate) fn undeclared_keys(&self) -> &[Vec<u8>] {
        &self.keys[self.declared_keys..]
    }

    /// The keys of the commit in flight.
    pub(super) fn commit_keys(&self) -> Option<Vec<&[u8]>> {
        if let Phase::Commit(job) = &self.phase { Some(job.keys()) } else { None }
    }

    fn request(&self) -> Request<'_> {
        Request { id: self.id, entry: &self.entry, is_batch: self.is_batch, is_starving: false }
    }

    fn is_overdue(&self, cluster: Cluster<'_>) -> bool {
        cluster.unix_ms.abs_diff(self.since_ms) > RETRY_MS_MAX
    }

    /// Begins an attempt. No earlier one has had any effect.
    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        if self.is_overdue(cluster) {
            return Next::Finish(Err(OVERLOADED));
        }
        let (missing, listed_bytes) = {
            let listings = self.runner.listings();
            (listings.next_missing(), listings.bytes())
        };
        if listed_bytes > ANSWER_BYTES_MAX {
            return self.abort(LARGE_LISTINGS, cluster);
        } else if let Some(listing) = missing {
            // A leader has no listings, and a listing waits for all locks.
            self.needs_copies = true;
            self.release_locks(cluster);
            let mut job = Box::new(ListingJob::new(listing, cluster));
            let next = job.start(cluster);
            return self.follow(Phase::List(job), next, cluster);
        }
        let Some(first_key) = &self.first_key else { return self.evaluate_without_keys(cluster) };
        let is_starving = self.is_starving();
        if self.runs_on_leader(cluster) && !self.runs_locally(cluster) {
            let op = Op::Write(
                Request { is_batch: self.is_batch, is_starving, ..self.request() }
                    .encode(first_key),
            );
            return self.submit(KeyedJob::new(op, [slot_of(first_key)].into(), true), cluster);
        }
        if self.keys.len() > self.request().key_limit().copied {
            self.abort(KeyLimit::REFUSAL, cluster)
        } else if self.keys.is_empty() {
            self.evaluate_without_keys(cluster)
        } else if is_starving {
            self.lock(cluster)
        } else {
            self.read(cluster)
        }
    }

    fn runs_on_leader(&self, cluster: Cluster<'_>) -> bool {
        // A leader would neither cache the replies of delegates nor take over the locks.
        let is_possible =
            !self.needs_copies && self.options.delegates.is_empty() && !self.has_locks();
        is_possible && (self.tries_first_slot || self.has_one_leader(cluster))
    }

    /// Whether one leader can evaluate the request with all its known keys.
    fn has_one_leader(&self, Cluster { table, .. }: Cluster<'_>) -> bool {
        let mut groups = self.slots.iter().map(|slot| table.group_of(*slot));
        let first = groups.next();
        groups.all(|it| Some(it) == first)
    }

    /// Continues with the outcomes of the last round.
    pub(super) fn resume(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let next = self.end_round(outcomes, cluster);
        if matches!(next, Next::Finish(_)) {
            self.release_locks(cluster);
        }
        next
    }

    fn end_round(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let mut phase = std::mem::replace(&mut self.phase, Phase::Backoff(0));
        let next = match &mut phase {
            Phase::Backoff(ticks) => return self.back_off(*ticks, cluster),
            Phase::List(job) => job.resume(outcomes, cluster),
            Phase::Read(read) => read.attempt.resume(outcomes, cluster),
            Phase::Throttled(..) if self.is_overdue(cluster) => Next::Finish(Err(OVERLOADED)),
            Phase::Throttled(_, reply) => Next::Finish(Ok(reply.clone())),
            Phase::OnThread(.., thread) if !thread.is_finished() => Next::Pause,
            Phase::OnThread(..) => Next::Finish(Ok(Bytes::new())),
            Phase::Commit(job) => {
                self.cancel_lost_commit(&outcomes, cluster);
                job.resume(outcomes, cluster)
            }
        };
        self.follow(phase, next, cluster)
    }

    /// Takes the next step of the job of `phase`.
    fn follow(&mut self, phase: Phase, mut next: Next, cluster: Cluster<'_>) -> Next {
        if let (Next::Finish(Ok(reply)), Phase::Commit(_)) = (&mut next, &phase) {
            // A leader may have replaced the request with a transaction that reports its wait.
            distributed::take_lock_wait(reply);
        }
        match (next, phase) {
            (Next::Finish(_), Phase::OnThread(read, reply, AssertUnwindSafe(thread))) => {
                match thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                    Some(result) => self.after_run(read, reply, result, cluster),
                    None => self.run_on_shard(read, reply),
                }
            }
            (Next::Finish(Ok(reply)), Phase::Commit(job)) if distributed::is_suspended(&reply) => {
                self.options.session = job.session();
                self.after_suspension(cluster)
            }
            (Next::Finish(Ok(reply)), phase) if is_changed(&reply) => {
                self.after_conflict(matches!(phase, Phase::Commit(_)), cluster)
            }
            (Next::Finish(Ok(_)), Phase::List(job)) => {
                let (listing, result) = job.into_result();
                self.runner.listings().insert(listing, result);
                self.start(cluster)
            }
            (Next::Finish(Ok(reply)), Phase::Read(read) | Phase::Throttled(read, _)) => {
                self.after_read(read, reply, cluster)
            }
            (Next::Finish(Ok(reply)), _) => self.after_commit(reply, cluster),
            (Next::Finish(Err(RequestError::TooLarge)), Phase::Read(_)) => {
                self.after_large_read(cluster)
            }
            (next, phase) => {
                self.phase = phase;
                next
            }
        }
    }

    fn back_off(&mut self, ticks: u64, cluster: Cluster<'_>) -> Next {
        let Some(left) = ticks.checked_sub(1) else { return self.start(cluster) };
        self.phase = Phase::Backoff(left);
        Next::Pause
    }

    fn after_large_read(&mut self, cluster: Cluster<'_>) -> Next {
        if self.runner.listings().stop_prefetching() {
            self.keys.truncate(self.declared_keys);
            self.start(cluster)
        } else if self.needs.narrow() || !self.is_batch && self.needs.become_cautious() {
            self.start(cluster)
        } else {
            self.abort(LARGE_EXCERPTS, cluster)
        }
    }

    /// Fails the request because of a limit that another attempt would exceed too.
    fn abort(&mut self, error: &str, cluster: Cluster<'_>) -> Next {
        let tries_leader = std::mem::take(&mut self.prefers_copies) && self.runs_on_leader(cluster);
        if tries_leader || self.has_stale_read || self.has_locks() {
            return self.start_over(cluster);
        }
        let first_key = self.first_key.as_deref().unwrap_or_default();
        self.settle(Scratch::abort(self.request(), first_key, error, cluster.unix_ms), cluster)
    }

    /// Repeats a request that has exceeded a limit on values that may be stale.
    fn start_over(&mut self, cluster: Cluster<'_>) -> Next {
        if self.has_locks() {
            self.release_locks(cluster);
            // A leader has fewer limits.
            self.needs_copies = Envelope::of_entry(&self.entry).has_command_call();
            self.has_waived_locks = true;
        }
        (self.allows_stale_reads, self.has_stale_read) = (false, false);
        self.keys.truncate(self.declared_keys);
        (self.needs, self.incomplete_runs) = (first_needs(cluster.server), 0);
        self.start(cluster)
    }

    fn settle(&mut self, evaluated: Evaluated, cluster: Cluster<'_>) -> Next {
        let entry = match evaluated {
            Evaluated::Final(verdict) => return self.conclude(verdict, cluster),
            Evaluated::Commit { entry, .. } => entry,
        };
        if self.prefers_copies && !self.has_locks() {
            // It was expected only to read.
            self.note_run(true, cluster);
            self.prefers_copies = false;
            if self.runs_on_leader(cluster) {
                return self.start_over(cluster);
            }
        }
        match Envelope::of_entry(&entry).slots() {
            (keys, slots) if keys <= self.request().key_limit().named => {
                self.commit(entry, slots, cluster)
            }
            _ => self.abort(KeyLimit::REFUSAL, cluster),
        }
    }

    fn after_commit(&mut self, reply: Bytes, cluster: Cluster<'_>) -> Next {
        match Verdict::of_reply(&reply) {
            Some(verdict) => {
                if matches!(verdict, Verdict::Done { .. }) && cluster.view.uses_read_leases() {
                    self.note_run(may_have_written(&reply), cluster);
                }
                self.forget_locks();
                self.needs_copies |= matches!(verdict, Verdict::NeedsKeys(_));
                self.conclude(verdict, cluster)
            }
            None if self.is_batch && distributed::has_fetched_too_much(&reply) => {
                Next::Finish(Err(RequestError::TooLarge))
            }
            // An error of the session or of the transaction.
            None => Next::Finish(Ok(reply)),
        }
    }

    fn count_incomplete_run(&mut self) {
        self.incomplete_runs += 1;
        let Some(unstable) = self.incomplete_runs.checked_sub(UNSTABLE_RUNS + 1) else { return };
        if unstable % WIDENING_RUNS == WIDENING_RUNS - 1 {
            self.needs.widen();
        }
    }

    fn conclude(&mut self, verdict: Verdict, cluster: Cluster<'_>) -> Next {
        match verdict {
            Verdict::Done { .. } if !self.options.delegates.is_empty() => {
                Next::Finish(Ok(verdict.to_reply().into()))
            }
            Verdict::Done { id, answer, messages } => {
                // Otherwise the reply is from a session, and an earlier attempt has published.
                if id == self.id {
                    publish_messages(cluster.server, messages);
                }
                Next::Finish(Ok(answer.into()))
            }
            // The connection then runs the commands one at a time.
            Verdict::Aborted { .. } if self.is_batch => Next::Finish(Err(RequestError::TooLarge)),
            Verdict::Aborted { answer } => Next::Finish(Ok(answer.into())),
            Verdict::NeedsKeys(_)
                if self.is_batch && self.incomplete_runs >= self.batch_runs_max =>
            {
                Next::Finish(Err(RequestError::TooLarge))
            }
            Verdict::NeedsKeys(more) => {
                self.first_key = self.first_key.take().or_else(|| more.first().cloned());
                self.slots.extend(more.iter().map(|key| slot_of(key)));
                self.tries_first_slot = false;
                self.count_incomplete_run();
                let declared = &self.keys[..self.declared_keys];
                let mut keys = distinct(declared.iter().chain(&more).map(Vec::as_slice));
                let limit = self.request().key_limit().copied;
                self.runner.listings().prefetch(&mut keys, &self.keys, limit);
                self.keys = keys;
                self.start(cluster)
            }
        }
    }
}

fn first_needs(server: &Server) -> Needs {
    Needs::new(if server.scripts().copies_small_values() { SMALL_BYTES } else { 0 })
}

pub(crate) fn publish_messages(server: &Server, messages: Vec<Message>) {
    for Message { is_sharded, channel, payload, .. } in messages {
        server.publish(&channel, &payload, is_sharded);
    }
}

pub(crate) fn is_changed(reply: &[u8]) -> bool {
    Answer::decode(reply) == Some(Answer::Changed)
}

fn distinct<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Vec<Vec<u8>> {
    let mut seen = BTreeSet::new();
    keys.into_iter().filter(|key| seen.insert(*key)).map(<[u8]>::to_vec).collect()
}
