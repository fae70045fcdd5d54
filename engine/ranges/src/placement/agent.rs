//! A node's part in placement: the autopilot, and the duties that continue while that is off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::{GroupId, NodeView, Op, Outcome};

use super::host::{LocalNode, destroy, leads};
use super::resharder::RangeResharder;
use super::{Placement, parse_record, read_record, write_record};
use crate::agreement::Reporter;
use crate::bounds::HOME;
use crate::registry::Registry;
use crate::router::Router;

/// The interval between checks for merging and retired ranges.
const CHECK_INTERVAL_MS: u64 = 250;
/// The longest pause while an outcome is awaited.
const BUSY_PAUSE_MS: u64 = 10;

/// Who awaits the outcome of a request, and under which ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Autopilot(u64),
    Router(u64),
    Reporter,
    /// The next check repeats the request to this group if it has had no effect.
    Check(GroupId),
    /// Reads the record, to learn whether this retired range can be destroyed.
    Retired(GroupId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Merge(GroupId),
    Locks(GroupId),
}

/// Does all placement for one node. The caller supplies time and submits the requests.
pub struct Agent {
    autopilot: autopilot::agent::Agent<RangeResharder>,
    router: Router<Duty>,
    reporter: Reporter,
    registry: Arc<Registry>,
    configured: Placement,
    zone: Option<String>,
    replicas: usize,
    /// The jobs that the router runs.
    duties: BTreeSet<Duty>,
    /// The ranges that were retired at the last check.
    retired: BTreeSet<GroupId>,
    next_check_ms: u64,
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
            router: router(process, &configured).with_registry(Arc::clone(&registry)),
            reporter: Reporter::default(),
            registry,
            configured,
            zone,
            replicas,
            duties: BTreeSet::new(),
            retired: BTreeSet::new(),
            next_check_ms: 0,
            in_flight: BTreeMap::new(),
            last_ticket: 0,
            requests: Vec::new(),
        }
    }

    /// Returns the requests to submit with forwarding, each with a ticket for [`Agent::outcome`].
    /// `now_ms` is the monotonic time of the node's routers.
    pub fn poll(&mut self, view: &NodeView, now_ms: u64, unix_ms: u64) -> Vec<(u64, GroupId, Op)> {
        let mut node = LocalNode::new(view, &self.registry, self.zone.as_deref(), self.replicas);
        let requests = self.autopilot.poll(&mut node, view, now_ms);
        if let Some(group) = node.ordered_merge() {
            self.begin_merge(group);
        }
        for (ticket, group, op) in requests {
            self.request(Sender::Autopilot(ticket), group, op);
        }
        if let Some(op) = self.reporter.poll(self.registry.agreement(), view, now_ms, unix_ms) {
            self.request(Sender::Reporter, HOME, op);
        }
        if now_ms >= self.next_check_ms {
            self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
            self.check(view);
        }
        for (ticket, group, op) in self.router.poll(view, now_ms, unix_ms) {
            self.request(Sender::Router(ticket), group, op);
        }
        for (duty, _) in self.router.take_finished() {
            self.duties.remove(&duty);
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
            Some(Sender::Reporter) => self.reporter.outcome(outcome),
            Some(Sender::Retired(group)) => {
                // A recorded split may have reserved a child, which needs the parent's verdict.
                let stored = outcome.ok().and_then(|reply| parse_record(&reply));
                if stored.is_some_and(|(_, it)| it.splits.iter().all(|it| it.parent != group.0)) {
                    self.request_unless_in_flight(Sender::Check(group), group, destroy());
                }
            }
            Some(Sender::Check(_)) | None => {}
        }
    }

    /// Returns how long the caller may wait before the next [`Agent::poll`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        let deadlines = [self.router.next_deadline_ms(), self.reporter.next_deadline_ms()];
        let deadline = deadlines.into_iter().flatten().fold(self.next_check_ms, u64::min);
        let longest =
            if self.in_flight.is_empty() { self.autopilot.pause_ms(now_ms) } else { BUSY_PAUSE_MS };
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

    fn begin_merge(&mut self, group: GroupId) {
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
        let retired_earlier = std::mem::take(&mut self.retired);
        for (group, info) in self.registry.ranges() {
            if info.locks > 0 && leads(view, group) && self.duties.insert(Duty::Locks(group)) {
                self.router.release_abandoned_locks(group, Duty::Locks(group));
            }
            if info.is_retired {
                self.retired.insert(group);
                // The delay lets the range answer the requests that it has already logged.
                if retired_earlier.contains(&group) {
                    self.request_unless_in_flight(Sender::Retired(group), HOME, read_record());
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
