//! Turns the operations of clients into requests for ranges. It performs no I/O, so the simulator
//! runs it too.
//!
//! Each operation is a *job*: an async function in `transaction`, `session`, `read`, `scan`,
//! `snapshot`, `watch`, `clear`, `failures`, `delivery`, `merge` or `upkeep`. A job makes one
//! *call* at a time, or starts a job for each of several. The calls for one range share a *batch*.

mod abandoned;
mod batches;
mod call;
mod claims;
mod clear;
mod contention;
mod delivery;
mod failures;
mod feeds;
mod heartbeats;
mod jobs;
mod link;
mod merge;
mod new_ranges;
mod operation;
mod read;
mod receipt;
mod reported;
mod scan;
mod session;
mod snapshot;
mod start;
mod survey;
#[cfg(test)]
mod tests;
mod transaction;
mod unlock;
mod upkeep;
mod waiting;
mod watch;

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use engine::internal::procedure::Request;
use engine::{AdminStep, GroupId, NodeId, NodeView, Op, Outcome, RequestError};

use self::batches::{Batch, Batcher};
pub(crate) use self::claims::{Claims, ScanRead, Span};
pub(crate) use self::delivery::Errand;
pub(crate) use self::failures::FailedItem;
use self::jobs::Jobs;
use self::link::{Event, Link, Wait, WaitId};
pub use self::operation::Completion;
use self::operation::oldest_peer;
pub(crate) use self::operation::{EncodedPage, Operation, Output, OwnedSingle, Scan};
pub(crate) use self::read::Source;
pub(crate) use self::session::{Goal, Session, Submission};
pub(crate) use self::snapshot::Cut;
use self::start::start;
use self::survey::Answers;
pub(crate) use self::watch::{Until, Waiting, digest_of};
use crate::counters::{COUNTERS, Counters};
use crate::range_table::RangeTable;
use crate::registry::{RangeInfo, Registry};
use crate::wire::ReleaseCause;

/// After a redirect, a router asks the groups that it does not know for their bounds, at most this
/// often. Following the links alone would take a round trip per range, and need each to be up.
const DISCOVERY_INTERVAL_MS: u64 = 500;
const MAINTENANCE_TIMEOUT_MS: u64 = 60_000;
const MERGE_PAGE_BYTES: usize = 256 << 10;

/// A job of the placement agent or the courier, for one range.
pub(crate) enum Maintenance {
    Merge(ReleaseCause),
    /// Succeeds if a majority of the range has retired.
    ConfirmRetirement,
    /// Ends the locks that their routers have left, until the range has none.
    Locks,
    /// Succeeds if the replicas need no further comparison.
    Compare,
    Sweep,
    Rewrite,
    /// Succeeds if the range can do without the replicas that are about to be rebuilt.
    ConfirmStop,
    Errand(Errand),
}

/// The use of an outcome.
enum Purpose {
    Batch(Batch),
    /// It ends the wait with this ID.
    Job(WaitId),
    /// Likewise, but the request went to one replica, so its outcome says nothing about the group.
    Replica(WaitId),
    /// It is this node's answer for the wait with this ID.
    Answer(WaitId, NodeId),
    Discovery,
}

/// Routes operations, and repeats them through failovers, splits and merges. `T` identifies their
/// callers. Call [`Router::poll`] after any other input.
pub struct Router<T> {
    link: Link,
    jobs: Jobs<T>,
    batcher: Batcher,
    /// The next poll starts these operations, which have timeouts, and this maintenance.
    submitted: Vec<(Operation, Duration, T)>,
    maintenance: Vec<(GroupId, Maintenance, T)>,
    in_flight: BTreeMap<u64, (GroupId, Purpose)>,
    /// The answers so far, by the ID of the wait.
    surveys: BTreeMap<WaitId, Answers>,
    /// An empty buffer for the waits that have begun.
    spare_waits: Vec<WaitId>,
    last_ticket: u64,
    requests: Vec<(u64, GroupId, Op)>,
    /// The groups that are being asked for their bounds.
    discovering: BTreeSet<GroupId>,
    needs_discovery: bool,
    next_discovery_ms: u64,
    next_new_ranges_ms: u64,
    /// See [`new_ranges`].
    is_scout: bool,
    merge_page_bytes: usize,
}

impl<T> Router<T> {
    /// Creates a router. `nonce` must be unique among all routers of the cluster, past and present.
    /// Its writes make ranges delete the receipts that are older than `retention`.
    #[must_use]
    pub fn new(nonce: u64, retention: Duration) -> Self {
        let link = Link::new(nonce, millis(retention));
        Self {
            jobs: Jobs::new(link.clone()),
            link,
            batcher: Batcher::default(),
            submitted: Vec::new(),
            maintenance: Vec::new(),
            in_flight: BTreeMap::new(),
            surveys: BTreeMap::new(),
            spare_waits: Vec::new(),
            last_ticket: 0,
            requests: Vec::new(),
            discovering: BTreeSet::new(),
            needs_discovery: false,
            next_discovery_ms: 0,
            next_new_ranges_ms: 0,
            is_scout: false,
            merge_page_bytes: MERGE_PAGE_BYTES,
        }
    }

    /// Makes the router use the time and the entry format that the node's agent learns.
    #[must_use]
    pub fn with_registry(self, registry: Arc<Registry>) -> Self {
        self.link.shared().registry = registry;
        self
    }

    /// Makes it look for new ranges also without work, for all routers with the same registry.
    pub(crate) fn into_scout(self) -> Self {
        Self { is_scout: true, ..self }
    }

    /// Has `waker` woken when a watched key may have changed. The router must then be polled.
    pub fn set_waker(&self, waker: Waker) {
        let shared = self.link.shared();
        shared.registry.mail().set_router_waker(shared.router, waker);
    }

    /// Returns the owners of keys, as far as the router knows them.
    pub(crate) fn table(&self) -> RefMut<'_, RangeTable> {
        RefMut::map(self.link.shared(), |shared| &mut shared.table)
    }

    pub(crate) fn submit(&mut self, operation: Operation, timeout: Duration, caller: T) {
        self.submitted.push((operation, timeout, caller));
    }

    /// Continues the merge of `group` into the preceding range, for up to a minute. With `start`,
    /// it also begins one, if that is the first key of the range.
    pub fn merge(&mut self, group: GroupId, start: Option<Bytes>, caller: T) {
        let cause = start.map_or(ReleaseCause::Resume, ReleaseCause::Begin);
        self.needs_discovery = true;
        self.maintenance.push((group, Maintenance::Merge(cause), caller));
    }

    pub(crate) fn maintain(&mut self, group: GroupId, work: Maintenance, caller: T) {
        self.maintenance.push((group, work, caller));
    }

    /// Makes the pages of later merges smaller than the default of 256 KiB.
    pub fn limit_merge_pages(&mut self, bytes: u64) {
        self.merge_page_bytes = bytes.min(MERGE_PAGE_BYTES as u64) as usize;
    }

    /// Returns the requests to submit with forwarding, each with a ticket for [`Router::outcome`].
    /// `now_ms` is the monotonic time of the node's agent, and `unix_ms` the node's wall clock.
    pub fn poll(&mut self, view: &NodeView, now_ms: u64, unix_ms: u64) -> Vec<(u64, GroupId, Op)> {
        {
            let shared = &mut *self.link.shared();
            shared.node = view.node().0;
            shared.has_reached_cluster = shared.has_reached_cluster || !is_isolated(view);
            shared.has_old_peers = view.has_old_peers();
            shared.set_clocks(now_ms, unix_ms);
            feeds::receive(shared);
            if now_ms >= self.next_new_ranges_ms && (self.is_scout || self.has_work()) {
                self.next_new_ranges_ms = now_ms + new_ranges::INTERVAL_MS;
                self.needs_discovery |= new_ranges::learn_local(shared, view);
            }
            if self.is_scout && shared.registry.scouted().version() != shared.table.version() {
                shared.registry.scouted().clone_from(&shared.table);
            }
        }
        heartbeats::send_due(&self.link);
        for (operation, timeout, caller) in self.submitted.drain(..) {
            start(&mut self.jobs, &self.link, view, operation, millis(timeout), caller);
        }
        for (group, work, caller) in self.maintenance.drain(..) {
            let (link, page_bytes) = (self.link.clone(), self.merge_page_bytes);
            let oldest = matches!(work, Maintenance::Merge(_)).then(|| oldest_peer(view)).flatten();
            let version_max = oldest.map_or(u8::MAX, |(version, _)| version);
            let job = Box::pin(async move {
                let result = match work {
                    Maintenance::Merge(cause) => {
                        Box::pin(merge::run(&link, group, cause, page_bytes, version_max)).await
                    }
                    Maintenance::ConfirmRetirement => merge::confirm_retirement(&link, group).await,
                    Maintenance::Locks => abandoned::release(&link, group).await,
                    Maintenance::Compare => upkeep::compare(&link, group).await,
                    Maintenance::Sweep => upkeep::sweep(&link, group).await,
                    Maintenance::Rewrite => upkeep::rewrite(&link, group).await,
                    Maintenance::ConfirmStop => upkeep::confirm_stop(&link, group).await,
                    Maintenance::Errand(errand) => delivery::run(&link, group, errand).await,
                };
                link.complete(Completion::empty(result));
            });
            self.jobs.start(job, MAINTENANCE_TIMEOUT_MS, caller);
        }
        let mut begun = std::mem::take(&mut self.spare_waits);
        loop {
            self.jobs.run(&mut begun);
            begun.drain(..).for_each(|id| self.begin_wait(id, view));
            // A survey without connected voters has ended at once.
            if self.link.shared().woken.is_empty() {
                break;
            }
        }
        self.spare_waits = begun;
        let batches = self.batcher.flush(&mut self.jobs, &self.link.shared());
        for (group, batch) in batches {
            self.send_addressed(group, batch.request(group, view), Purpose::Batch(batch));
        }
        if self.needs_discovery && now_ms >= self.next_discovery_ms {
            self.needs_discovery = false;
            self.next_discovery_ms = now_ms + DISCOVERY_INTERVAL_MS;
            let unknown = new_ranges::unknown(&self.link.shared(), view);
            unknown.into_iter().for_each(|group| self.discover(GroupId(group.number())));
        }
        std::mem::take(&mut self.requests)
    }

    /// Reports the outcome of a request from [`Router::poll`].
    pub fn outcome(&mut self, ticket: u64, outcome: Outcome) {
        let Some((group, purpose)) = self.in_flight.remove(&ticket) else { return };
        match purpose {
            Purpose::Replica(id) => {
                return self.link.shared().woken.push((id, Event::Outcome(outcome)));
            }
            Purpose::Answer(id, node) => {
                self.surveys.entry(id).and_modify(|answers| answers.add(node, outcome));
                return self.close_ballot(id);
            }
            _ => {}
        }
        if let (Err(error), Purpose::Batch(_) | Purpose::Job(_)) = (&outcome, &purpose) {
            self.suspect(group, *error);
        }
        let shared = &mut *self.link.shared();
        shared.table.set_down(group, outcome.as_ref().is_err_and(link::is_outage));
        match purpose {
            Purpose::Batch(batch) => {
                self.needs_discovery |= self.batcher.receive(group, batch, outcome, shared);
            }
            Purpose::Job(id) => shared.woken.push((id, Event::Outcome(outcome))),
            Purpose::Replica(_) | Purpose::Answer(..) => unreachable!("these were handled"),
            Purpose::Discovery => {
                self.discovering.remove(&group);
                match outcome.map(|reply| RangeInfo::decode(&reply)) {
                    Ok(Some(info)) => shared.table.learn(group, info.bounds.as_ref()),
                    Err(RequestError::UnknownGroup(_)) => shared.table.learn(group, None),
                    _ => {}
                }
            }
        }
    }

    /// Returns the operations that have ended.
    pub fn take_finished(&mut self) -> Vec<(T, Completion)> {
        self.drain_finished().collect()
    }

    pub(crate) fn drain_finished(&mut self) -> impl Iterator<Item = (T, Completion)> {
        self.jobs.drain_finished()
    }

    /// Returns the time of the next poll if no input arrives. `None` if there is no work.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let heartbeat_ms = self.link.shared().heartbeats.next_timer_ms();
        let timers = [self.jobs.next_timer_ms(), self.batcher.next_timer_ms(), heartbeat_ms];
        timers.into_iter().flatten().min()
    }

    /// Makes the operations of some callers time out. A commit that was sent still takes effect.
    pub fn cancel_where(&mut self, is_cancelled: impl FnMut(&T) -> bool) {
        self.jobs.cancel_where(is_cancelled);
    }

    /// Returns the name and the value of each counter.
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let counters = &self.link.shared().counters;
        (0..).zip(COUNTERS).map(|(index, (name, _))| (name, counters.get(index))).collect()
    }

    pub(crate) fn with_counters(self, counters: Arc<Counters>) -> Self {
        self.link.shared().counters = counters;
        self
    }

    fn has_work(&self) -> bool {
        let has_new_jobs = !self.submitted.is_empty() || !self.maintenance.is_empty();
        has_new_jobs || self.jobs.next_timer_ms().is_some()
    }

    fn begin_wait(&mut self, id: WaitId, view: &NodeView) {
        match self.jobs.wait(id) {
            Some(Wait::Call(call)) => self.batcher.enqueue(id, call, &self.link.shared()),
            Some(Wait::Request(group, op)) => self.send(*group, op.clone(), Purpose::Job(id)),
            Some(Wait::ReadOn(node, group, query)) => {
                let request = Request::read_on(*node, *group, query.clone()).route(view);
                self.send_addressed(*group, request, Purpose::Replica(id));
            }
            Some(Wait::ReadOnAny(group, choice, query)) => match hosts(view, *group).nth(*choice) {
                Some((node, group)) => {
                    let request = Request::read_on(node, group, query.clone()).route(view);
                    self.send_addressed(group, request, Purpose::Replica(id));
                }
                None => self.link.shared().woken.push((id, Event::Ready)),
            },
            Some(Wait::StatusOn(node, group)) => {
                let request = Request::of_step(&AdminStep::status().on(*node), *group, view);
                self.send_addressed(*group, request.route(view), Purpose::Replica(id));
            }
            Some(Wait::Answers(survey)) => {
                let (group, (answers, requests)) = (survey.group, survey.open(view));
                self.surveys.insert(id, answers);
                for (node, request) in requests {
                    self.send_addressed(group, request, Purpose::Answer(id, node));
                }
                self.close_ballot(id);
            }
            Some(Wait::Sleep(_) | Wait::Turn | Wait::Children(_)) | None => {}
        }
    }

    /// Resumes the job of a survey if that has finished.
    fn close_ballot(&mut self, id: WaitId) {
        if self.surveys.get(&id).is_some_and(Answers::is_finished) {
            let answers = self.surveys.remove(&id).unwrap_or_default();
            self.link.shared().woken.push((id, Event::Answers(Box::new(answers))));
        }
    }

    fn send(&mut self, group: GroupId, op: Op, purpose: Purpose) {
        self.send_addressed(group, (group, op), purpose);
    }

    fn send_addressed(&mut self, group: GroupId, (address, op): (GroupId, Op), purpose: Purpose) {
        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, (group, purpose));
        self.requests.push((self.last_ticket, address, op));
    }

    fn discover(&mut self, group: GroupId) {
        if self.discovering.insert(group) {
            self.send(group, Op::Read(RangeInfo::query()), Purpose::Discovery);
        }
    }

    /// A group has failed a request. Its keys may have gone to a new range or to the preceding one.
    fn suspect(&mut self, group: GroupId, error: RequestError) {
        if error.busy_cause().is_some() {
            return;
        }
        self.needs_discovery = true;
        let Some(start) = self.link.shared().table.start_of(group).cloned() else { return };
        if matches!(error, RequestError::UnknownGroup(_)) {
            return self.link.shared().table.learn(group, None);
        }
        let preceding = self.link.shared().table.owner_before(&start);
        self.discover(preceding);
    }
}

impl<T> fmt::Debug for Router<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").field("in_flight", &self.in_flight.len()).finish_non_exhaustive()
    }
}

/// Returns the connected nodes, each with a group that it hosts. The voters of `group` come first,
/// and this node before the others.
fn hosts(view: &NodeView, group: GroupId) -> impl Iterator<Item = (NodeId, GroupId)> {
    let voters = view.with_group(group, |spec| spec.replicas.clone()).unwrap_or_default();
    let mut nodes = Vec::from_iter(view.nodes().iter().map(|node| node.id));
    nodes.retain(|node| *node == view.node() || view.is_connected(*node));
    nodes.sort_by_key(|node| (!voters.contains(node), *node != view.node()));
    nodes.into_iter().filter_map(move |node| Some((node, hosted_group(view, node, group)?)))
}

/// Returns `group` if the node is one of its voters, and otherwise any group that the node hosts.
pub(crate) fn hosted_group(view: &NodeView, node: NodeId, group: GroupId) -> Option<GroupId> {
    if view.with_group(group, |spec| spec.replicas.contains(&node)) == Some(true) {
        return Some(group);
    }
    view.groups().iter().find(|it| it.replicas.contains(&node)).map(|it| GroupId(it.id.number()))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns whether the node has peers, reaches none of them, and leads no group.
fn is_isolated(view: &NodeView) -> bool {
    let peers = view.node_count().saturating_sub(1);
    peers > 0
        && view.disconnected_count() == peers
        && view.shards().iter().all(|shard| shard.groups_led.read() == 0)
}
