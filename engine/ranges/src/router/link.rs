//! The interface between a router and its jobs.
//!
//! A job is an async function that the router polls itself, one job at a time. To wait, it leaves a
//! [`Wait`] in the shared state and suspends. The router leaves an [`Event`] there to resume it.

use std::borrow::Cow;
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use engine::{GroupId, NodeId, Op, Outcome, RequestError};
use futures_lite::future;

use super::survey::{Answers, Survey};
use super::{Completion, OwnedSingle};
use crate::counters::{Count, Counters};
use crate::error::Failure;
use crate::limits::{ENTRY_BYTES_MAX, check_size};
use crate::range_table::RangeTable;
use crate::registry::Registry;
use crate::wire::{self, Attempt, Class, Received, Request, Response, SINGLE_OVERHEAD_BYTES};

/// The pause after a range has refused a request.
pub(super) const RETRY_MS: u64 = 10;
/// The cause of a timeout.
pub(super) const LOCKED: &str = "other requests kept one of its keys locked";
/// This many redirects are followed without a pause. More mean that the key is in transit.
const PROMPT_REDIRECTS: u64 = 3;

/// Requests share a batch only if they have the same route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) class: Class,
    pub(super) is_logged: bool,
}

impl Route {
    pub(super) const INTERNAL: Self = Self { class: Class::INTERNAL, is_logged: true };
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
    pub(super) retention_ms: u64,
    pub(super) now_ms: u64,
    /// The agreed time. Until there is one, the node's own clock, by which nothing may expire.
    pub(super) unix_ms: u64,
    pub(super) is_time_agreed: bool,
    /// The highest time or horizon of batches so far. It may stay far ahead of `unix_ms`.
    pub(super) issued_ms: u64,
    pub(super) registry: Arc<Registry>,
    pub(super) counters: Arc<Counters>,
    pub(super) table: RangeTable,
    /// The ID of the running job's next wait.
    pub(super) wait_id: WaitId,
    pub(super) wait: Option<Wait>,
    pub(super) event: Option<Event>,
    pub(super) completion: Option<Completion>,
    /// The waits that have ended.
    pub(super) woken: Vec<(WaitId, Event)>,
    /// The attempts that want to lock each contended key, and their waits for a turn.
    lines: BTreeMap<Bytes, BTreeMap<Attempt, Option<WaitId>>>,
}

impl Shared {
    /// Returns the first attempt of the running job.
    pub(super) fn new_attempt(&self) -> Attempt {
        let serial = self.wait_id.serial;
        Attempt { started_ms: self.unix_ms, router: self.router, serial, aborts: 0 }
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

    /// Replies to the job's caller. The job then gets a new deadline, to clean up.
    pub(super) fn complete(&self, completion: Completion) {
        self.shared().completion = Some(completion);
    }

    async fn suspend(&self, wait: Wait) -> Event {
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

    /// Waits until the node knows in which format to write. It remembers the newest one.
    pub(super) async fn await_format(&self) -> Result<(), Failure> {
        while self.shared().registry.agreement().awaits_format() {
            self.sleep(RETRY_MS, "this node has not reached the others since its start").await?;
        }
        Ok(())
    }

    /// Fails unless all nodes have format 3, which `call` needs.
    pub(super) async fn require_upkeep_format(&self, call: &str) -> Result<(), Failure> {
        self.await_format().await?;
        if self.shared().registry.agreement().entry_format() < wire::UPKEEP_FORMAT {
            let cause = format!("{call} needs release 0.1.4; upgrade and start all nodes");
            return Err(Failure::TooNew(cause));
        }
        Ok(())
    }

    /// Has the owner of the request's first key serve it once. Only after a failure that
    /// [may have been applied](Failure::may_have_been_applied) is its effect unknown.
    pub(super) async fn call(&self, route: Route, request: Request) -> Result<Response, Failure> {
        self.call_until(route, request, |_| false).await?.ok_or_else(Failure::unexpected_reply)
    }

    /// Like [`Link::call`], but returns `None` after a refusal for which `gives_up` is true. The
    /// request has then had no effect.
    pub(super) async fn call_until(
        &self,
        route: Route,
        request: Request,
        gives_up: impl Fn(&RequestError) -> bool,
    ) -> Result<Option<Response>, Failure> {
        let key = request.key().cloned().unwrap_or_default();
        let encoded = Bytes::from(wire::encode(&request));
        drop(request);
        check_size("the request with its replies", encoded.len(), ENTRY_BYTES_MAX)
            .map_err(Failure::TooLarge)?;
        let (mut redirects, mut cause) = (0, Cow::from("its range did not reply"));
        loop {
            let payload = Payload::Encoded { key: key.clone(), request: encoded.clone() };
            let call = Call { route, payload, was_redirected: redirects > 0 };
            let pause_ms = match self.suspend(Wait::Call(call)).await {
                Event::Response(Received::Other(response))
                    if matches!(*response, Response::Moved) =>
                {
                    self.shared().counters.add(Count::Redirects);
                    redirects += 1;
                    u64::saturating_sub(redirects, PROMPT_REDIRECTS).min(RETRY_MS)
                }
                Event::Response(response) => return Ok(Some(response.into())),
                Event::Refused(error) if gives_up(&error) => return Ok(None),
                Event::Refused(error) => {
                    cause = error.to_string().into();
                    RETRY_MS
                }
                Event::Failed(failure) => return Err(failure),
                Event::TimedOut => return Err(Failure::Unavailable(cause.into_owned())),
                Event::Ready | Event::Outcome(_) | Event::Answers(_) => 0,
            };
            self.sleep(pause_ms, &cause).await?;
        }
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

    pub(super) async fn ask_voters(&self, survey: Survey) -> Result<Answers, Failure> {
        match self.suspend(Wait::Answers(survey)).await {
            Event::Answers(answers) => Ok(*answers),
            _ => Err(Failure::Unavailable("the voters of a range did not reply".to_owned())),
        }
    }

    /// Joins the line for a key, and waits for this router's older attempts to leave it. So a key
    /// gets one request for its lock at a time from each router. Returns whether it has waited.
    pub(super) async fn await_turn(&self, key: &Bytes, attempt: Attempt) -> Result<bool, Failure> {
        let must_wait = {
            let shared = &mut *self.shared();
            let line = shared.lines.entry(key.clone()).or_default();
            let must_wait = line.keys().next().is_some_and(|first| *first < attempt);
            line.insert(attempt, must_wait.then_some(shared.wait_id));
            must_wait
        };
        if must_wait && matches!(self.suspend(Wait::Turn).await, Event::TimedOut) {
            return Err(Failure::Unavailable(LOCKED.to_owned()));
        }
        Ok(must_wait)
    }

    pub(super) fn leave_line(&self, key: &Bytes, attempt: Attempt) {
        let shared = &mut *self.shared();
        let Some(line) = shared.lines.get_mut(key) else { return };
        line.remove(&attempt);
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
