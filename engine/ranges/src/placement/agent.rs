//! A node's part in placement: the autopilot, and the duties that continue while that is off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use engine::{GroupId, NodeView, Op, Outcome};

use super::host::{LocalNode, destroy, leads};
use super::resharder::RangeResharder;
use super::{Placement, parse_record, read_record, write_record};
use crate::agreement::Reporter;
use crate::bounds::HOME;
use crate::courier::Courier;
use crate::health::{Check, Checks, LocalDatabase, Repair, RepairRequest, Scrubber};
use crate::plant::Plant;
use crate::registry::{Registry, local_warnings};
use crate::router::{Maintenance, Router};
use crate::wire::Query;

/// The interval between checks for merging and retired ranges.
const CHECK_INTERVAL_MS: u64 = 250;
/// The interval at which a node that has warnings sends them.
const WARNINGS_INTERVAL_MS: u64 = 1000;
/// The longest pause while an outcome is awaited.
const BUSY_PAUSE_MS: u64 = 10;

/// Who awaits the outcome of a request, and under which ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Autopilot(u64),
    Router(u64),
    Courier(u64),
    Reporter,
    Warnings,
    Scrubber,
    Repair(RepairRequest),
    /// The next check repeats the request to this group if it has had no effect.
    Check(GroupId),
    /// Reads the record, to learn whether this retired range can be destroyed.
    Retired(GroupId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Merge(GroupId),
    Locks(GroupId),
    /// Asks the voters whether this range has retired.
    Retirement(GroupId),
    Check(GroupId, Check),
    /// Asks the voters whether the local replica of this range can stop for its rebuild.
    Stop(GroupId),
}

/// Does all placement for one node. The caller supplies time and submits the requests.
pub struct Agent {
    autopilot: autopilot::agent::Agent<RangeResharder>,
    router: Router<Duty>,
    courier: Courier,
    reporter: Reporter,
    checks: Checks,
    scrubber: Scrubber,
    repair: Repair,
    registry: Arc<Registry>,
    configured: Placement,
    zone: Option<String>,
    replicas: usize,
    /// The jobs that the router runs.
    duties: BTreeSet<Duty>,
    /// The ranges that were retired at the last check.
    retired: BTreeSet<GroupId>,
    /// The time of the last poll.
    now_ms: u64,
    next_check_ms: u64,
    next_warnings_ms: u64,
    in_flight: BTreeMap<u64, Sender>,
    last_ticket: u64,
    requests: Vec<(u64, GroupId, Op)>,
}

impl Agent {
    /// Creates the agent of a starting node. `process` must be unique, like the nonce of a router.
    /// `configured` applies only if the cluster has no record yet. Groups are refilled to
    /// `replicas` voters.
    #[must_use]
    pub fn new(
        process: u64,
        configured: Placement,
        zone: Option<String>,
        replicas: usize,
        registry: Arc<Registry>,
    ) -> Self {
        Self {
            autopilot: autopilot::agent::Agent::new(process),
            router: router(process, &configured).with_registry(Arc::clone(&registry)).into_scout(),
            courier: Courier::new(!process, Arc::clone(&registry), configured.split_bytes),
            reporter: Reporter::default(),
            checks: Checks::default(),
            scrubber: Scrubber::new(process),
            repair: Repair::default(),
            registry,
            configured,
            zone,
            replicas,
            duties: BTreeSet::new(),
            retired: BTreeSet::new(),
            now_ms: 0,
            next_check_ms: 0,
            next_warnings_ms: 0,
            in_flight: BTreeMap::new(),
            last_ticket: 0,
            requests: Vec::new(),
        }
    }

    /// Has the agent verify all local replicas once per `interval_ms`. Zero turns that off.
    #[must_use]
    pub fn with_scrub_interval(mut self, interval_ms: u64) -> Self {
        self.scrubber.set_interval(interval_ms);
        self
    }

    /// Has `waker` woken when a range has new timers, messages or changes for its subscribers. The
    /// agent must then be polled.
    pub fn set_waker(&self, waker: Waker) {
        self.registry.mail().set_courier_waker(waker);
    }

    /// Has the agent act on the damage that the database finds.
    pub(crate) fn with_database(mut self, database: LocalDatabase) -> Self {
        self.repair.set_database(database);
        self
    }

    /// Returns the requests to submit with forwarding, each with a ticket for [`Agent::outcome`].
    /// `now_ms` is the monotonic time of the node's routers.
    pub fn poll(&mut self, view: &NodeView, now_ms: u64, unix_ms: u64) -> Vec<(u64, GroupId, Op)> {
        self.now_ms = now_ms;
        // Without heartbeats, the node counts as absent, so the autopilot moves nothing to it.
        if !self.repair.is_database_corrupt() {
            self.poll_autopilot(view);
        }
        if let Some(op) = self.reporter.poll(self.registry.agreement(), view, now_ms, unix_ms) {
            self.request(Sender::Reporter, HOME, op);
        }
        if now_ms >= self.next_check_ms {
            self.courier.check_now();
            self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
            self.registry.pins().expire(now_ms, self.registry.agreement().time(now_ms, unix_ms));
            self.check(view);
            self.check_health(view);
        }
        if let Some((group, op)) = self.scrubber.poll(&self.registry, now_ms) {
            self.request(Sender::Scrubber, group, op);
        }
        for (ticket, group, op) in self.router.poll(view, now_ms, unix_ms) {
            self.request(Sender::Router(ticket), group, op);
        }
        for (ticket, group, op) in self.courier.poll(view, now_ms, unix_ms) {
            self.request(Sender::Courier(ticket), group, op);
        }
        for (duty, completion) in self.router.take_finished() {
            self.duties.remove(&duty);
            let has_passed = completion.failure().is_none();
            match duty {
                Duty::Retirement(group) if has_passed => {
                    self.request_unless_in_flight(Sender::Retired(group), HOME, read_record());
                }
                Duty::Check(group, check) => self.checks.finish(group, check, has_passed, now_ms),
                Duty::Stop(group) => self.repair.answer(&self.registry, group, has_passed),
                _ => {}
            }
        }
        std::mem::take(&mut self.requests)
    }

    /// Reports the outcome of a request. Poll at once afterwards: during a merge, keys are waiting.
    pub fn outcome(&mut self, ticket: u64, outcome: Outcome) {
        match self.in_flight.remove(&ticket) {
            Some(Sender::Autopilot(ticket)) => {
                self.autopilot.outcome::<LocalNode<'_>>(ticket, outcome);
            }
            Some(Sender::Router(ticket)) => self.router.outcome(ticket, outcome),
            Some(Sender::Courier(ticket)) => self.courier.outcome(ticket, outcome),
            Some(Sender::Reporter) => self.reporter.outcome(outcome),
            Some(Sender::Retired(group)) => {
                // A recorded split may have reserved a child, which needs the parent's verdict.
                let stored = outcome.ok().and_then(|reply| parse_record(&reply));
                if stored.is_some_and(|(_, it)| it.splits.iter().all(|it| it.parent != group.0)) {
                    self.request_unless_in_flight(Sender::Check(group), group, destroy());
                }
            }
            Some(Sender::Scrubber) => self.scrubber.outcome(outcome, self.now_ms),
            Some(Sender::Repair(request)) => {
                self.repair.outcome(&self.registry, request, &outcome, self.now_ms)
            }
            Some(Sender::Check(_) | Sender::Warnings) | None => {}
        }
    }

    /// Returns how long the caller may wait before the next [`Agent::poll`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        let deadlines = [
            self.router.next_deadline_ms(),
            self.courier.next_deadline_ms(),
            self.reporter.next_deadline_ms(),
            self.scrubber.next_deadline_ms(),
        ];
        let deadline = deadlines.into_iter().flatten().fold(self.next_check_ms, u64::min);
        let is_idle = self.in_flight.is_empty() && !self.repair.is_database_corrupt();
        let longest = if is_idle { self.autopilot.pause_ms(now_ms) } else { BUSY_PAUSE_MS };
        deadline.saturating_sub(now_ms).clamp(1, longest)
    }

    fn request(&mut self, sender: Sender, group: GroupId, op: Op) {
        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, sender);
        self.requests.push((self.last_ticket, group, op));
    }

    fn request_unless_in_flight(&mut self, sender: Sender, group: GroupId, op: Op) {
        if !self.in_flight.values().any(|other| *other == sender) {
            self.request(sender, group, op);
        }
    }

    fn poll_autopilot(&mut self, view: &NodeView) {
        let mut node = LocalNode::new(view, &self.registry, self.zone.as_deref(), self.replicas);
        let requests = self.autopilot.poll(&mut node, view, self.now_ms);
        if let Some(group) = node.ordered_merge() {
            self.begin_merge(group);
        }
        for (ticket, group, op) in requests {
            self.request(Sender::Autopilot(ticket), group, op);
        }
    }

    /// Begins the checks and the repairs that are due, and reports the node's warnings.
    fn check_health(&mut self, view: &NodeView) {
        let (registry, now_ms) = (Arc::clone(&self.registry), self.now_ms);
        registry.cluster_warnings().advance(now_ms);
        registry.incidents().advance(now_ms, |group| leads(view, group));
        for (group, check) in self.checks.due(&registry, view, now_ms) {
            let work = match check {
                Check::Compare if Plant::NoComparison.is_enabled() => Maintenance::Sweep,
                Check::Compare => Maintenance::Compare,
                Check::Sweep => Maintenance::Sweep,
                Check::Rewrite => Maintenance::Rewrite,
            };
            self.router.maintain(group, work, Duty::Check(group, check));
        }
        for (request, address, op) in self.repair.poll(&registry, view, now_ms) {
            self.request(Sender::Repair(request), address, op);
        }
        for group in self.repair.take_questions() {
            self.router.maintain(group, Maintenance::ConfirmStop, Duty::Stop(group));
        }
        if now_ms >= self.next_warnings_ms {
            self.next_warnings_ms = now_ms + WARNINGS_INTERVAL_MS;
            let warnings = local_warnings(&registry, view);
            if !warnings.is_empty() {
                let query = Query::Warnings(Some((view.node().0, warnings))).encode();
                self.request_unless_in_flight(Sender::Warnings, HOME, Op::Read(query));
            }
        }
    }

    fn begin_merge(&mut self, group: GroupId) {
        // The merge would destroy all states but one.
        if self.registry.incidents().has_difference(group) {
            return;
        }
        let range = self.registry.ranges().into_iter().find(|(id, _)| *id == group);
        let Some(bounds) = range.and_then(|(_, info)| info.bounds) else { return };
        if self.duties.insert(Duty::Merge(group)) {
            self.router.merge(group, Some(bounds.start().clone()), Duty::Merge(group));
        }
    }

    /// Writes the first record, continues interrupted merges, and destroys retired ranges.
    fn check(&mut self, view: &NodeView) {
        if self.autopilot.record_version() == 0 && leads(view, HOME) {
            let write = write_record(0, &self.configured.first_record());
            self.request_unless_in_flight(Sender::Check(HOME), HOME, write);
        }
        self.router.cancel_where(|duty| matches!(duty, Duty::Locks(group) if !leads(view, *group)));
        let retired_earlier = std::mem::take(&mut self.retired);
        for (group, info) in self.registry.ranges() {
            if info.locks > 0 && leads(view, group) && self.duties.insert(Duty::Locks(group)) {
                self.router.maintain(group, Maintenance::Locks, Duty::Locks(group));
            }
            if info.is_retired {
                self.retired.insert(group);
                // The delay lets the range answer the requests that it has already logged.
                if retired_earlier.contains(&group) && self.duties.insert(Duty::Retirement(group)) {
                    self.router.maintain(
                        group,
                        Maintenance::ConfirmRetirement,
                        Duty::Retirement(group),
                    );
                }
            } else if info.is_merging
                && leads(view, group)
                && self.duties.insert(Duty::Merge(group))
            {
                self.router.merge(group, None, Duty::Merge(group));
            }
        }
    }
}

/// Returns a router that leaves the expiry of receipts to those of the clients.
fn router(nonce: u64, configured: &Placement) -> Router<Duty> {
    let mut router = Router::new(nonce, Duration::MAX);
    if configured.merge_bytes > 0 {
        // With the small thresholds of a test, a merge still has several pages.
        router.limit_merge_pages(configured.merge_bytes.div_ceil(4));
    }
    router
}
