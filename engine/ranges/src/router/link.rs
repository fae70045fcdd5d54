//! The interface between a router and its jobs.
//!
//! A job is an async function that the router polls itself, one job at a time. To wait, it leaves a
//! [`Wait`] in the shared state and suspends. The router leaves an [`Event`] there to resume it.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use engine::{AdminStep, GroupId, GroupReport, NodeId, Op, Outcome, RequestError};
use futures_lite::future;

use super::contention::Contention;
use super::feeds::Feeds;
use super::heartbeats::Heartbeats;
use super::jobs::JobFuture;
use super::reported::Reported;
use super::snapshot;
use super::survey::{Answers, Survey};
use super::{Completion, OwnedSingle};
use crate::counters::Counters;
use crate::error::Failure;
use crate::range_table::RangeTable;
use crate::registry::Registry;
use crate::wire::{Attempt, Class, Query, Received, SINGLE_OVERHEAD_BYTES};

/// The pause after a range has refused a request.
pub(super) const RETRY_MS: u64 = 10;
/// The cause of a timeout.
pub(super) const LOCKED: &str = "other requests kept one of its keys locked";
/// After its reply, a job may take this long to release its locks. Then waiters release them.
const CLEANUP_MS: u64 = 30_000;
/// If the wall clock jumps by more than this, waiting requests correct their age.
pub(super) const CLOCK_STEP_MS: u64 = 250;
/// A longer commit counts as this long.
const COMMIT_MS_MAX: u64 = 1000;
/// A query gets a time that is at most this old.
const TIME_AGE_MS_MAX: u64 = 100;

/// Requests share a batch only if they have the same route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) class: Class,
    pub(super) is_logged: bool,
}

impl Route {
    pub(super) const INTERNAL: Self = Self { class: Class::INTERNAL, is_logged: true };
    pub(super) const UNLOGGED: Self = Self { class: Class::INTERNAL, is_logged: false };
}

/// Names one wait of a job. No two waits of a router have the same serial number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitId {
    pub(super) serial: u64,
    /// The place of the job.
    pub(super) slot: usize,
}

/// A request for the owner of a key.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) route: Route,
    pub(super) payload: Payload,
    pub(super) was_redirected: bool,
    /// It has raised the log's time for its query.
    pub(super) has_ticked: bool,
}

#[derive(Debug)]
pub(super) enum Payload {
    Encoded {
        key: Bytes,
        request: Bytes,
    },
    /// The first call of a lazy job.
    Single(OwnedSingle, Attempt),
}

impl Call {
    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        match &self.payload {
            Payload::Encoded { key, .. } => key,
            Payload::Single(single, _) => single.borrow().key,
        }
    }

    /// Returns at least the size of the encoded request.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match &self.payload {
            Payload::Encoded { request, .. } => request.len(),
            Payload::Single(single, _) => single.bytes() + SINGLE_OVERHEAD_BYTES,
        }
    }

    pub(super) fn append(&self, batch: &mut Vec<u8>) {
        match &self.payload {
            Payload::Encoded { request, .. } => batch.extend_from_slice(request),
            Payload::Single(single, attempt) => single.borrow().append(*attempt, batch),
        }
    }
}

/// The reason that a job is suspended.
#[derive(Debug)]
pub(super) enum Wait {
    /// For a place in a batch, and then its response.
    Call(Call),
    /// For the outcome of a request of its own.
    Request(GroupId, Op),
    /// For the outcome of a query to one node's replica.
    ReadOn(NodeId, GroupId, Bytes),
    /// Likewise, to the nth of the nodes that may have a pin of this group.
    ReadOnAny(GroupId, usize, Bytes),
    /// For the status of one node's replica.
    StatusOn(NodeId, GroupId),
    /// For the end of this many jobs that it has started.
    Children(usize),
    /// For the answers of a group's voters.
    Answers(Survey),
    /// For this many milliseconds.
    Sleep(u64),
    /// For the older waiters of a key.
    Turn,
}

#[derive(Debug)]
pub(super) enum Event {
    Ready,
    Response(Received),
    Outcome(Outcome),
    Answers(Box<Answers>),
    /// The call had no effect, and may succeed after a pause.
    Refused(RequestError),
    Failed(Failure),
    /// The job's deadline has passed, and its call has had no effect.
    TimedOut,
}

/// The state that a router shares with its jobs.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Differs between all routers, also those of earlier processes.
    pub(super) router: u64,
    pub(super) node: u64,
    /// The node has reached another or led a group since its start. Until then, as before it has
    /// joined, logged calls wait here, because the outcome of a forwarded one would be unknown.
    pub(super) has_reached_cluster: bool,
    pub(super) has_old_peers: bool,
    pub(super) retention_ms: u64,
    pub(super) now_ms: u64,
    /// The agreed time. Until there is one, the node's own clock, by which nothing may expire.
    pub(super) unix_ms: u64,
    pub(super) is_time_agreed: bool,
    /// A request has needed the log's time, so all later batches carry `time_ms`.
    pub(super) uses_time: bool,
    pub(super) time_ms: Option<u64>,
    /// No shipment may start earlier.
    pub(super) shipment_horizon_ms: u64,
    /// The ranges that have refused their latest shipment, because their disks were full.
    pub(super) full_ranges: BTreeSet<GroupId>,
    /// The highest time or horizon of batches so far. It may stay far ahead of `unix_ms`.
    pub(super) issued_ms: u64,
    pub(super) registry: Arc<Registry>,
    pub(super) counters: Arc<Counters>,
    pub(super) table: RangeTable,
    /// The ranges whose starts have come from the scout. It misses merges, so each comes only once.
    pub(super) scouted: BTreeSet<GroupId>,
    /// The ID of the running job's next wait.
    pub(super) wait_id: WaitId,
    pub(super) wait: Option<Wait>,
    pub(super) event: Option<Event>,
    pub(super) completion: Option<Completion>,
    /// The waits that have ended.
    pub(super) woken: Vec<(WaitId, Event)>,
    /// The deadline of the running job.
    pub(super) deadline_ms: u64,
    /// The jobs to start.
    pub(super) spawned: Vec<Spawned>,
    /// When the latest logged batch that has been served was sent, until the next poll.
    pub(super) commit_sent_ms: Option<u64>,
    /// Four times the usual time of a logged batch.
    commit_ms_times_4: u64,
    pub(super) contention: Contention,
    pub(super) heartbeats: Heartbeats,
    pub(super) feeds: Feeds,
    pub(super) reported: Reported,
    pub(super) latest_snapshot: snapshot::Latest,
    /// The attempts that want to lock each contended key, and their waits for a turn. `None` is the
    /// line for a snapshot.
    lines: BTreeMap<Option<Bytes>, BTreeMap<Attempt, Option<WaitId>>>,
}

/// A job that another has started. It has no caller.
pub(super) struct Spawned {
    pub(super) future: JobFuture,
    pub(super) deadline_ms: u64,
    /// The wait that ends with this job and its siblings.
    pub(super) parent: Option<WaitId>,
}

impl fmt::Debug for Spawned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spawned").field("parent", &self.parent).finish_non_exhaustive()
    }
}

impl Shared {
    /// `unix_ms` is the node's own wall clock.
    pub(super) fn set_clocks(&mut self, now_ms: u64, unix_ms: u64) {
        let agreed_ms = self.registry.agreement().time(now_ms, unix_ms);
        let expected_ms = self.unix_ms + now_ms.saturating_sub(self.now_ms);
        (self.now_ms, self.unix_ms) = (now_ms, agreed_ms.unwrap_or(unix_ms));
        self.is_time_agreed = agreed_ms.is_some();
        self.time_ms = self.registry.log_time(now_ms, unix_ms);
        self.issued_ms = self.issued_ms.max(self.unix_ms);
        if self.unix_ms.abs_diff(expected_ms) > CLOCK_STEP_MS {
            let waits = self.lines.values_mut().flat_map(BTreeMap::values_mut);
            self.woken.extend(waits.filter_map(Option::take).map(|id| (id, Event::Ready)));
        }
        if let Some(sent_ms) = self.commit_sent_ms.take() {
            let (sample_ms, old) = ((now_ms - sent_ms).min(COMMIT_MS_MAX), self.commit_ms_times_4);
            self.commit_ms_times_4 =
                if old == 0 { 4 * sample_ms } else { old - old / 4 + sample_ms };
        }
    }

    /// Returns the first attempt of the running job.
    pub(super) fn new_attempt(&self) -> Attempt {
        let serial = self.wait_id.serial;
        Attempt { started_ms: self.unix_ms, router: self.router, serial, aborts: 0 }
    }

    /// Returns the start of a batch of queries. After a tick, any time is recent enough.
    #[inline]
    pub(super) fn read_header(&self, has_ticked: bool) -> Query {
        match self.time_ms.filter(|_| self.uses_time) {
            None => Query::Batch,
            Some(_) if has_ticked => Query::TimedBatch(1),
            Some(time_ms) => Query::TimedBatch(time_ms.saturating_sub(TIME_AGE_MS_MAX).max(1)),
        }
    }

    /// Returns the age, by `unix_ms`, at which receipts and callers' IDs expire.
    pub(super) fn expiry_age_ms(&self) -> u64 {
        if self.is_time_agreed { self.retention_ms } else { u64::MAX }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Link(Rc<RefCell<Shared>>);

impl Link {
    pub(super) fn new(router: u64, retention_ms: u64) -> Self {
        Self(Rc::new(RefCell::new(Shared { router, retention_ms, ..Shared::default() })))
    }

    pub(super) fn shared(&self) -> RefMut<'_, Shared> {
        self.0.borrow_mut()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.shared().now_ms
    }

    /// Returns the deadline of the running job, or zero if it was cancelled.
    pub(super) fn deadline_ms(&self) -> u64 {
        self.shared().deadline_ms
    }

    /// Gives the running job a new deadline, unless it was cancelled.
    pub(super) fn set_timeout(&self, ms: u64) {
        if self.deadline_ms() > 0 {
            self.shared().deadline_ms = self.now_ms().saturating_add(ms).max(1);
        }
    }

    /// Returns the usual time from sending a logged batch to its reply.
    pub(super) fn commit_ms(&self) -> u64 {
        self.shared().commit_ms_times_4 / 4
    }

    /// Starts a job for which nobody waits.
    pub(super) fn spawn(&self, timeout_ms: u64, job: impl Future<Output = ()> + 'static) {
        let deadline_ms = self.now_ms().saturating_add(timeout_ms);
        self.shared().spawned.push(Spawned { future: Box::pin(job), deadline_ms, parent: None });
    }

    /// Runs jobs at once, with the deadline of this one. They must not call this function.
    pub(super) async fn join<T: 'static>(
        &self,
        mut jobs: Vec<impl Future<Output = T> + 'static>,
    ) -> Vec<T> {
        if jobs.len() <= 1 {
            let Some(only) = jobs.pop() else { return Vec::new() };
            return vec![only.await];
        }
        let count = jobs.len();
        let results = Rc::new(RefCell::new(Vec::from_iter((0..count).map(|_| None))));
        for (index, job) in jobs.into_iter().enumerate() {
            let (results, shared) = (Rc::clone(&results), &mut *self.shared());
            let future = Box::pin(async move {
                let result = job.await;
                results.borrow_mut()[index] = Some(result);
            });
            let (deadline_ms, parent) = (shared.deadline_ms, Some(shared.wait_id));
            shared.spawned.push(Spawned { future, deadline_ms, parent });
        }
        self.suspend(Wait::Children(count)).await;
        let results = Vec::from_iter(results.take().into_iter().flatten());
        assert_eq!(results.len(), count, "a job outlasts its children");
        results
    }

    /// Replies to the job's caller. The job then gets a new deadline, to clean up.
    pub(super) fn complete(&self, completion: Completion) {
        let shared = &mut *self.shared();
        shared.completion = Some(completion);
        shared.deadline_ms = shared.now_ms + CLEANUP_MS;
    }

    pub(super) async fn suspend(&self, wait: Wait) -> Event {
        self.shared().wait = Some(wait);
        future::yield_now().await;
        self.shared().event.take().unwrap_or(Event::Ready)
    }

    /// Pauses, unless `ms` is zero. Fails with `cause` at the job's deadline.
    pub(super) async fn sleep(&self, ms: u64, cause: &str) -> Result<(), Failure> {
        if ms > 0 && matches!(self.suspend(Wait::Sleep(ms)).await, Event::TimedOut) {
            return Err(Failure::Unavailable(cause.to_owned()));
        }
        Ok(())
    }

    /// Sends a request to one group, outside any batch.
    pub(super) async fn request(&self, group: GroupId, op: Op) -> Result<Outcome, Failure> {
        match self.suspend(Wait::Request(group, op)).await {
            Event::Outcome(outcome) => Ok(outcome),
            _ => Err(Failure::Uncertain),
        }
    }

    /// Sends a query to the replica of one node, whatever its role.
    pub(super) async fn read_on(
        &self,
        node: NodeId,
        group: GroupId,
        query: Bytes,
    ) -> Result<Outcome, Failure> {
        match self.suspend(Wait::ReadOn(node, group, query)).await {
            Event::Outcome(outcome) => Ok(outcome),
            _ => Err(Failure::Unavailable(format!("node {node} did not reply"))),
        }
    }

    /// Returns the Raft state of one node's replica.
    pub(super) async fn status_on(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> Result<GroupReport, Failure> {
        let report = match self.suspend(Wait::StatusOn(node, group)).await {
            Event::Outcome(outcome) => AdminStep::status().decode(outcome).ok(),
            _ => None,
        };
        report.ok_or_else(|| Failure::Unavailable(format!("node {node} did not reply")))
    }

    /// Sends a query to the nth of the nodes that may have a pin of `group`, if there are so many.
    pub(super) async fn read_on_any(
        &self,
        group: GroupId,
        choice: usize,
        query: Bytes,
    ) -> Result<Option<Outcome>, Failure> {
        match self.suspend(Wait::ReadOnAny(group, choice, query)).await {
            Event::Outcome(outcome) => Ok(Some(outcome)),
            Event::Ready => Ok(None),
            _ => Err(Failure::Unavailable("a node with the snapshot did not reply".to_owned())),
        }
    }

    pub(super) async fn ask_voters(&self, survey: Survey) -> Result<Answers, Failure> {
        match self.suspend(Wait::Answers(survey)).await {
            Event::Answers(answers) => Ok(*answers),
            _ => Err(Failure::Unavailable("the voters of a range did not reply".to_owned())),
        }
    }

    /// Joins the line for a key, and waits for this router's older attempts to leave it. So a key
    /// gets one request for its lock at a time from each router. Returns whether it has waited.
    pub(super) async fn await_turn(
        &self,
        key: Option<&Bytes>,
        attempt: Attempt,
    ) -> Result<bool, Failure> {
        let must_wait = {
            let shared = &mut *self.shared();
            let line = shared.lines.entry(key.cloned()).or_default();
            let must_wait = line.keys().next().is_some_and(|first| *first < attempt);
            line.insert(attempt, must_wait.then_some(shared.wait_id));
            must_wait
        };
        if must_wait && matches!(self.suspend(Wait::Turn).await, Event::TimedOut) {
            return Err(Failure::Unavailable(LOCKED.to_owned()));
        }
        Ok(must_wait)
    }

    pub(super) fn leave_line(&self, key: Option<&Bytes>, attempt: Attempt) {
        let (shared, key) = (&mut *self.shared(), &key.cloned());
        let Some(line) = shared.lines.get_mut(key) else { return };
        if line.remove(&attempt).is_none() {
            return;
        }
        match line.values_mut().next() {
            Some(wait) => shared.woken.extend(wait.take().map(|id| (id, Event::Ready))),
            None => _ = shared.lines.remove(key),
        }
    }
}

/// Returns whether forwarding has tried for seconds, and found no working leader.
pub(super) fn is_outage(error: &RequestError) -> bool {
    error.is_retryable()
        && !matches!(error, RequestError::Busy { .. } | RequestError::UnknownGroup(_))
}
