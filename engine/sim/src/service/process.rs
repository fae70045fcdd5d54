//! The router and the placement agent of a running node, and the checks of its clients' requests.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Wake;
use std::time::Duration;

use engine::{GroupId, LogId, NodeView, Op, Outcome, RequestError};
use ranges::Failure;
use ranges::bare::{self, Agent, Completion, Inbox, Router};

use super::store::NodeStore;
use super::{ServiceEvent, ServiceHost};
use crate::boot::{SharedNode, new_view};
use crate::cluster::Cluster;
use crate::node::WALL_START_MS;
use crate::on_disk::SharedRunners;
use crate::oracle::CheckResult;
use crate::queue::Event;
use crate::splits::Caller;
use crate::{NANOS_PER_MS, Nanos};

/// The default timeout of clients. After healing, it must be enough.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// A node that is down fails its requests after this time.
const REFUSAL_DELAY: Nanos = 50 * NANOS_PER_MS;
/// The longest time until a write with a lost outcome arrives, and until its sender gives up.
const LOSS_DELAY_MS: u64 = 1500;
/// The longest delay of a request that is not lost.
const DELAY_MS: u64 = 150;
/// A wrong wall clock changes between right and a day ahead at this interval.
const CLOCK_JUMP_INTERVAL: Nanos = 3000 * NANOS_PER_MS;
const SCRUB_INTERVAL_MS: u64 = 10_000;
const DAY_MS: u64 = 86_400_000;

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    Router { process: u64, ticket: u64 },
    Agent { process: u64, ticket: u64 },
    Operator(usize),
}

/// A request of a client.
struct Request {
    caller: bare::Caller,
    /// Its entry in [`Process::deadlines`].
    deadline: (u64, u64),
    must_succeed: bool,
}

/// Is set when a state machine wakes the router or the agent of its node.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub(super) struct Process {
    id: u64,
    view: Arc<NodeView>,
    store: NodeStore,
    /// A merge has no request.
    router: Router<Option<Request>>,
    agent: Agent,
    agent_due_ms: u64,
    woken: Arc<Woken>,
    /// The deadline in milliseconds and the number of each unfinished request.
    deadlines: BTreeSet<(u64, u64)>,
    requests: u64,
}

impl SharedNode for Process {
    fn view(&self) -> Arc<NodeView> {
        Arc::clone(&self.view)
    }

    fn runners(&self) -> Box<dyn SharedRunners> {
        self.store.runners()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        self.store.groups()
    }
}

impl Process {
    pub(super) fn store(&self) -> &NodeStore {
        &self.store
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn is_idle(&self) -> bool {
        self.router.next_deadline_ms().is_none()
    }

    /// Returns the number of new requests.
    fn accept(&mut self, inbox: &Inbox, now_ms: u64, has_recovered: bool) -> u64 {
        let before = self.requests;
        inbox.deliver_as(&mut self.router, |caller, timeout| {
            self.requests += 1;
            let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            let deadline = (now_ms.saturating_add(timeout_ms), self.requests);
            self.deadlines.insert(deadline);
            Some(Request { caller, deadline, must_succeed: has_recovered && timeout >= TIMEOUT })
        });
        self.router.cancel_where(|it| it.as_ref().is_some_and(|it| it.caller.has_left()));
        self.requests - before
    }

    fn poll(&mut self, now_ms: u64, unix_ms: u64) -> Vec<(Recipient, GroupId, Op)> {
        let (process, mut sent) = (self.id, Vec::new());
        for (ticket, group, op) in self.router.poll(&self.view, now_ms, unix_ms) {
            sent.push((Recipient::Router { process, ticket }, group, op));
        }
        if now_ms >= self.agent_due_ms {
            for (ticket, group, op) in self.agent.poll(&self.view, now_ms, unix_ms) {
                sent.push((Recipient::Agent { process, ticket }, group, op));
            }
            self.agent_due_ms = now_ms + self.agent.pause_ms(now_ms);
        }
        sent
    }

    fn take_finished(&mut self) -> Vec<(Request, Completion)> {
        let finished = self.router.take_finished().into_iter();
        let requests = finished.filter_map(|(request, completion)| Some((request?, completion)));
        requests.inspect(|(request, _)| _ = self.deadlines.remove(&request.deadline)).collect()
    }

    /// No request is overdue, and the router will wake in time for the next deadline.
    fn check_deadlines(&self, now_ms: u64) -> CheckResult {
        let Some(&(due_ms, _)) = self.deadlines.first() else { return Ok(()) };
        if now_ms < due_ms && self.router.next_deadline_ms().is_some_and(|at| at <= due_ms) {
            return Ok(());
        }
        Err(format!("Requests End: a request on node {} outlasts its timeout", self.view.node()))
    }
}

impl Cluster {
    /// Called before the shards of a node start.
    pub(crate) fn start_service(&mut self, node: usize) {
        let Some(service) = &mut self.service else { return };
        let (id, settings) = (self.rng.next(), &service.settings);
        let database = service.databases[node].clone();
        let store = NodeStore::open(node, database, settings, Rc::clone(&service.ledger));
        let registry = Arc::clone(store.store().registry());
        let agent = Agent::new(
            self.rng.next(),
            settings.placement.clone(),
            None,
            self.plan.replicas,
            Arc::clone(&registry),
        )
        .with_scrub_interval(SCRUB_INTERVAL_MS);
        registry.set_skipped_time(settings.skipped_ms);
        let mut router = Router::new(id, settings.retention).with_registry(registry);
        let woken = Arc::<Woken>::default();
        router.set_waker(Arc::clone(&woken).into());
        agent.set_waker(Arc::clone(&woken).into());
        router.limit_merge_pages([500, 4000, 4000][self.rng.index(3)]);
        let process = Process {
            id,
            view: new_view(self.nodes[node].id(), &self.plan),
            store,
            router,
            agent,
            agent_due_ms: 0,
            woken,
            deadlines: BTreeSet::new(),
            requests: 0,
        };
        service.processes.insert(node, process);
        self.poll_service_soon(node);
    }

    /// The requests of the node's clients fail, and its database loses unsynced writes.
    pub(crate) fn stop_service(&mut self, node: usize) {
        let Some(service) = &mut self.service else { return };
        let Some(process) = service.processes.remove(&node) else { return };
        service.databases[node].crash(self.rng.next());
        for (name, value) in process.router.counters() {
            service.counts.add("routers", name, value);
        }
    }

    pub(super) fn unix_ms(&self, node: usize) -> u64 {
        match self.service().has_skewed_clocks {
            true => self.nodes[node].wall_ms(self.now),
            false => WALL_START_MS + self.now / NANOS_PER_MS,
        }
    }

    /// Returns the clock of a node's routers and agent. During the faults, that of the first of
    /// three or more nodes keeps jumping by a day.
    pub(super) fn service_clock_ms(&self, node: usize) -> u64 {
        let ServiceHost { has_skewed_clocks, settings, clock_ahead_ms, .. } = self.service();
        let can_jump = *has_skewed_clocks && node == 0 && settings.nodes >= 3;
        let is_ahead = can_jump && self.healed.is_none() && self.now / CLOCK_JUMP_INTERVAL % 2 == 1;
        let error_ms = if clock_ahead_ms.0 == node { clock_ahead_ms.1 } else { 0 };
        self.unix_ms(node) + if is_ahead { DAY_MS } else { error_ms }
    }

    /// Call it after the workload has run.
    pub(super) fn notice_requests(&mut self) {
        for node in 0..self.plan.nodes {
            if !self.service().inboxes[node].is_empty() {
                self.poll_service_soon(node);
            }
        }
    }

    /// Call it after each event.
    pub(super) fn notice_wakes(&mut self) {
        let is_woken = |(_, it): &(&usize, &mut Process)| it.woken.0.load(Relaxed);
        while let Some((&node, process)) = self.service_mut().processes.iter_mut().find(is_woken) {
            process.woken.0.store(false, Relaxed);
            process.agent_due_ms = 0;
            self.poll_service_soon(node);
        }
    }

    pub(super) fn skip_time(&mut self, ms: u64) {
        let ServiceHost { settings, processes, .. } = self.service_mut();
        settings.skipped_ms = settings.skipped_ms.saturating_add(ms);
        for process in processes.values() {
            process.store.store().registry().set_skipped_time(settings.skipped_ms);
        }
    }

    fn poll_service_soon(&mut self, node: usize) {
        let runs = self.service().processes.contains_key(&node);
        let delay = if runs { self.rng.between(1000, 100_000) } else { REFUSAL_DELAY };
        self.poll_service_at(node, self.now + delay);
    }

    fn poll_service_at(&mut self, node: usize, at: Nanos) {
        let planned = self.service_mut().polls.entry(node).or_insert(Nanos::MAX);
        if at < *planned {
            *planned = at;
            self.queue.push(at, Event::Service(ServiceEvent::Poll(node)));
        }
    }

    pub(super) fn poll_service(&mut self, node: usize) {
        let (now, unix_ms) = (self.now, self.service_clock_ms(node));
        let Some(service) = self.service.as_mut().filter(|it| it.polls.get(&node) == Some(&now))
        else {
            return;
        };
        service.polls.remove(&node);
        let (inbox, clock) = (&service.inboxes[node], &self.nodes[node]);
        let Some(process) = service.processes.get_mut(&node) else {
            // Dropping the callers fails their requests.
            return inbox.deliver(&mut Router::new(0, TIMEOUT));
        };
        if clock.paused_until > now {
            // Healing may end the pause early.
            return self.poll_service_at(node, clock.paused_until.min(now + REFUSAL_DELAY));
        }
        let now_ms = clock.clock(now) / NANOS_PER_MS;
        self.stats.operations += process.accept(inbox, now_ms, service.has_recovered);
        let (sent, finished) = (process.poll(now_ms, unix_ms), process.take_finished());
        let due_ms =
            process.router.next_deadline_ms().unwrap_or(u64::MAX).min(process.agent_due_ms);
        let (due, checked) = (clock.when(due_ms * NANOS_PER_MS), process.check_deadlines(now_ms));
        self.poll_service_at(node, due.max(now + 1000));
        self.require(checked);
        sent.into_iter().for_each(|request| self.send_for_service(node, request));
        for (request, completion) in finished {
            self.finish_service_request(node, request, completion);
        }
    }

    fn finish_service_request(&mut self, node: usize, request: Request, completion: Completion) {
        let failure = completion.failure();
        self.stats.answered += u64::from(!failure.is_some_and(Failure::may_have_been_applied));
        if let Some(failure @ Failure::Panicked(_)) =
            failure.filter(|_| self.service().settings.victim.is_none())
        {
            self.fail(format!("Workload: {failure}"));
        }
        if request.must_succeed && self.service().has_recovered && !request.caller.has_left() {
            self.count("clusters", "requests after healing", true);
            if let Some(failure @ (Failure::Unavailable(_) | Failure::Uncertain)) = failure {
                self.fail(format!("Recovery: on node {} after healing, {failure}", node + 1));
            }
        }
        request.caller.complete(completion);
    }

    fn send_for_service(&mut self, node: usize, (recipient, group, op): (Recipient, GroupId, Op)) {
        self.trace.note(self.now, &[101, node as u64, group.0], || {
            format!("node {} {recipient:?} sends to group {group}: {op:?}", node + 1)
        });
        if let Op::Write(entry) = &op {
            self.service_mut().client_entries +=
                u64::from(matches!(recipient, Recipient::Router { .. }));
            let (bytes, limit) = (entry.len(), self.service().settings.entry_bytes);
            if bytes > limit {
                return self.fail(format!(
                    "Entry Size: a log entry has {bytes} bytes, but the limit is {limit}; raise \
                     `Simulation::entry_bytes`"
                ));
            }
            if self.healed.is_none() && self.rng.one_in(self.service().loss_interval) {
                return self.lose_outcome(recipient, group, op);
            }
        }
        let may_delay = self.service().settings.delays_requests && self.healed.is_none();
        if may_delay && matches!(recipient, Recipient::Router { .. }) && self.rng.one_in(8) {
            return self.service_within(DELAY_MS, ServiceEvent::DelayedCall(recipient, group, op));
        }
        self.call(node, (group, op), Caller::Service(recipient));
    }

    /// Failovers alone leave too few writes in doubt to meet a split or a merge.
    fn lose_outcome(&mut self, recipient: Recipient, group: GroupId, op: Op) {
        self.count("clusters", "lost outcomes", true);
        let delay_ms = if self.rng.one_in(4) { LOSS_DELAY_MS } else { 1 };
        self.service_within(delay_ms, ServiceEvent::LateWrite(group, op));
        let outcome = Err(RequestError::Uncertain { id: LogId::default() });
        let delay_ms = if self.rng.one_in(4) { LOSS_DELAY_MS } else { 100 };
        self.service_within(delay_ms, ServiceEvent::Outcome(recipient, outcome));
        if delay_ms == LOSS_DELAY_MS {
            self.service_within(20, ServiceEvent::Merge(group));
        }
    }

    /// Returns the node of a router, unless its process has ended.
    pub(super) fn node_of(&self, recipient: Recipient) -> Option<usize> {
        let Recipient::Router { process, .. } = recipient else { return None };
        self.service().processes.iter().find(|(_, it)| it.id == process).map(|(node, _)| *node)
    }

    pub(crate) fn service_outcome(&mut self, recipient: Recipient, outcome: Outcome) {
        let service = self.service_mut();
        let (id, ticket) = match recipient {
            Recipient::Router { process, ticket } | Recipient::Agent { process, ticket } => {
                (process, ticket)
            }
            // The operator may have given up.
            Recipient::Operator(request) => {
                return drop(service.replies[request].take().map(|reply| reply.send(outcome)));
            }
        };
        let Some((&node, process)) = service.processes.iter_mut().find(|(_, it)| it.id == id)
        else {
            return;
        };
        if matches!(recipient, Recipient::Agent { .. }) {
            process.agent.outcome(ticket, outcome);
            process.agent_due_ms = 0;
        } else {
            #[cfg(feature = "scenarios")]
            let outcome = outcome.map(unpack_early_reply);
            process.router.outcome(ticket, outcome);
        }
        self.poll_service_soon(node);
    }

    /// Any node may merge any range at any time. So ranges merge under every workload.
    pub(super) fn merge_range(&mut self, group: GroupId) {
        let (node, owners) = (self.draw_member(), self.service().ledger.borrow().owners());
        let Some((group, bounds)) = owners.iter().skip(1).find(|it| it.0 == group) else { return };
        let Some(process) = self.service_mut().processes.get_mut(&node) else { return };
        process.router.merge(*group, Some(bounds.start().clone()), None);
        self.note(format!("FAULT node {} merges group {group}", node + 1));
        self.poll_service_soon(node);
    }
}

/// With its planted bug, the engine replies with a whole write set.
#[cfg(feature = "scenarios")]
fn unpack_early_reply(reply: engine::Bytes) -> engine::Bytes {
    let is_planted =
        engine::internal::plant_switch::is_enabled(&engine::plant::Plant::ReplyBeforeCommit);
    let unpacked = ranges::bare::reply_of_write_set(&reply).filter(|_| is_planted);
    unpacked.map(engine::Bytes::copy_from_slice).unwrap_or(reply)
}
