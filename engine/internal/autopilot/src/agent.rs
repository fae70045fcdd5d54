//! A node's part of the autopilot: sends heartbeats, executes orders, and runs the coordinator.

use std::collections::BTreeMap;

use engine::{AdminOp, AdminStep, GroupId, NodeView, Op, Outcome};

use crate::coordinator::Coordinator;
use crate::host::{Host, Resharder};
use crate::message::{Command, Orders, Report, Stamp};
use crate::observer::ABSENT_MS;
use crate::record::Record;
use crate::register::{HeartbeatReply, Register};
use crate::to_json;

/// The target that operators name in log filters.
const LOG_TARGET: &str = "flaredb::autopilot";
/// The interval between heartbeats.
const HEARTBEAT_MS: u64 = 500;
/// The interval between the heartbeats of a node that takes part in a change.
const BUSY_HEARTBEAT_MS: u64 = 50;
/// A node with many replicas sends those less often, to keep their text below this rate.
const REPORT_BYTES_PER_MS: u64 = 1000;
/// While the autopilot is off, a node checks the record this often.
const OFF_INTERVAL_MS: u64 = 2000;
/// Orders that were planned from an older report of this node are dropped.
const ORDERS_VALID_MS: u64 = 2000;
/// The same command is not executed again for this long. Reports need time to show its effect.
const REPEAT_MS: u64 = 1000;

/// What to do with the outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose<T> {
    Replicas,
    NextId,
    Heartbeat,
    Command(GroupId),
    /// A write of the record.
    Store,
    Reshard(T),
}

/// A node's part of the autopilot. The caller supplies time and submits the requests.
#[derive(Debug)]
pub struct Agent<R: Resharder> {
    process: u64,
    in_flight: BTreeMap<u64, Purpose<R::Request>>,
    last_ticket: u64,
    requests: Vec<(u64, GroupId, Op)>,
    /// The latest record that this node knows, and its version.
    record: (u64, Record),
    /// The group that it came from.
    source: GroupId,
    /// The group that the last heartbeat went to.
    home: GroupId,
    /// The report that is being collected from the shards.
    report: Option<Report<R::Keys>>,
    reply: Option<HeartbeatReply>,
    /// When the last heartbeat began.
    heartbeat_at: Option<u64>,
    /// The size of the text that the shards wrote for the last report.
    report_bytes: u64,
    busy_until: u64,
    probe: Option<u64>,
    /// The last command for each group, and when it was submitted.
    executed: BTreeMap<GroupId, (Command<R::Step>, u64)>,
    coordinator: Option<Coordinator<R>>,
}

impl<R: Resharder> Default for Agent<R> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<R: Resharder> Agent<R> {
    /// Creates the state of a starting node. `process` must differ between runs of the node.
    #[must_use]
    pub fn new(process: u64) -> Self {
        Self {
            process,
            in_flight: BTreeMap::new(),
            last_ticket: 0,
            requests: Vec::new(),
            record: (0, Record::default()),
            source: GroupId::default(),
            home: GroupId::default(),
            report: None,
            reply: None,
            heartbeat_at: None,
            report_bytes: 0,
            busy_until: 0,
            probe: None,
            executed: BTreeMap::new(),
            coordinator: None,
        }
    }

    /// Returns the requests to submit with forwarding, each with a ticket for
    /// [`Agent::outcome`]. `now_ms` is a monotonic time.
    pub fn poll(
        &mut self,
        host: &mut impl Host<R>,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(u64, GroupId, Op)> {
        let reply = self.reply.take();
        reply.iter().for_each(|reply| host.exchange().publish(self.home, &reply.register));
        self.load_record(host);
        if let Some(reply) = reply {
            if let Some(orders) = reply.orders.and_then(|text| serde_json::from_str(&text).ok()) {
                self.execute(orders, host, now_ms);
            }
            self.coordinate(host, view, now_ms);
        }
        self.send_heartbeat(host, view, now_ms);
        let wanted = self.coordinator.as_mut().map(|it| it.resharder().requests(view));
        for (request, group, op) in wanted.unwrap_or_default() {
            if !self.awaits(Purpose::Reshard(request)) {
                self.request(Purpose::Reshard(request), group, op);
            }
        }
        std::mem::take(&mut self.requests)
    }

    /// Reports the outcome of a request from [`Agent::poll`].
    pub fn outcome<H: Host<R>>(&mut self, ticket: u64, outcome: Outcome) {
        match (self.in_flight.remove(&ticket), &mut self.report, &mut self.coordinator) {
            (Some(Purpose::Replicas), Some(report), _) => match outcome {
                Ok(text) => report.replicas.push_str(&String::from_utf8_lossy(&text)),
                // The replicas of that shard would count as missing.
                Err(_) => self.report = None,
            },
            (Some(Purpose::NextId), Some(report), _) => {
                report.next_id = AdminStep::generation().decode(outcome).ok().map(|id| id.0);
            }
            (Some(Purpose::Heartbeat), ..) => {
                self.reply = outcome.ok().and_then(|reply| H::parse_heartbeat(&reply));
            }
            (Some(Purpose::Store), _, Some(coordinator)) => {
                coordinator.stored(outcome.is_ok_and(|reply| H::is_stored(&reply)));
            }
            (Some(Purpose::Reshard(request)), _, Some(coordinator)) => {
                coordinator.resharder().outcome(request, outcome);
            }
            (Some(Purpose::Command(group)), ..) => {
                if let Err(error) = outcome {
                    tracing::debug!(target: LOG_TARGET, %group, %error, "autopilot step failed");
                }
            }
            _ => {}
        }
    }

    /// Returns how long the caller may wait before the next [`Agent::poll`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        if self.in_flight.is_empty() {
            self.due_at(now_ms).saturating_sub(now_ms).max(1)
        } else {
            10
        }
    }

    /// Returns the version of the latest record that this node knows; zero if it knows none.
    pub fn record_version(&self) -> u64 {
        self.record.0
    }

    fn due_at(&self, now_ms: u64) -> u64 {
        let interval = match self.record.1.is_active() {
            false => OFF_INTERVAL_MS,
            true if now_ms < self.busy_until => {
                (self.report_bytes / REPORT_BYTES_PER_MS).clamp(BUSY_HEARTBEAT_MS, HEARTBEAT_MS)
            }
            true => HEARTBEAT_MS,
        };
        self.heartbeat_at.map_or(0, |at| at + interval)
    }

    fn request(&mut self, purpose: Purpose<R::Request>, group: GroupId, op: Op) {
        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, purpose);
        self.requests.push((self.last_ticket, group, op));
    }

    fn awaits(&self, purpose: Purpose<R::Request>) -> bool {
        self.in_flight.values().any(|sent| *sent == purpose)
    }

    fn load_record(&mut self, host: &impl Host<R>) {
        let state = host.exchange().lock();
        let register = &state.register;
        if (state.source, register.version) != (self.source, self.record.0) {
            self.source = state.source;
            let record = Record::parse(&register.value).unwrap_or_else(|error| {
                tracing::error!(
                    target: LOG_TARGET,
                    %error,
                    "autopilot stopped on this node: its record is malformed"
                );
                Record::default()
            });
            self.record = (register.version, record);
        }
    }

    /// Collects a report from the shards when one is due, and sends it once it is complete.
    fn send_heartbeat<H: Host<R>>(&mut self, host: &H, view: &NodeView, now_ms: u64) {
        if [Purpose::Replicas, Purpose::NextId, Purpose::Heartbeat].iter().any(|p| self.awaits(*p))
        {
            return;
        }
        let home = host.home();
        self.home = home;
        if let Some(report) = self.report.take() {
            self.report_bytes = report.replicas.len() as u64;
            let report = Report { usage: host.usage(), ..report };
            let report = report.encode().unwrap_or_default();
            return self.request(Purpose::Heartbeat, home, H::heartbeat(view.node(), &report));
        }
        if now_ms < self.due_at(now_ms) {
            return;
        }
        self.heartbeat_at = Some(now_ms);
        if !self.record.1.is_active() {
            self.coordinator = None;
            if host.must_ask_for_record(home) {
                self.request(Purpose::Heartbeat, home, H::heartbeat(view.node(), &[]));
            }
            return;
        }
        let stamp = Stamp { process: self.process, at_ms: now_ms };
        self.report = Some(Report { stamp, ..Report::default() });
        for shard in 0..view.shards().len() as u64 {
            self.request(Purpose::Replicas, GroupId(shard), Op::Admin(Box::new(AdminOp::Groups)));
        }
        if let Some(number) = self.probe.filter(|_| now_ms < self.busy_until) {
            self.request(Purpose::NextId, GroupId(number), Op::Admin(Box::new(AdminOp::Life)));
        }
    }

    fn execute(&mut self, orders: Orders<R::Step>, host: &mut impl Host<R>, now_ms: u64) {
        let Orders { basis, commands, probe } = orders;
        (self.busy_until, self.probe) = (now_ms + HEARTBEAT_MS, probe);
        // An earlier process may have had a disk that is gone.
        if basis.process != self.process || now_ms.saturating_sub(basis.at_ms) > ORDERS_VALID_MS {
            return;
        }
        self.executed.retain(|_, (_, at)| now_ms < *at + REPEAT_MS);
        for (group, command) in commands.into_iter().map(|(id, command)| (GroupId(id), command)) {
            let is_repeat = self.executed.get(&group).is_some_and(|(last, _)| *last == command);
            if !is_repeat && !self.awaits(Purpose::Command(group)) {
                if let Some(op) = command.op(|step| host.execute(group, step)) {
                    self.request(Purpose::Command(group), group, op);
                }
                self.executed.insert(group, (command, now_ms));
            }
        }
    }

    /// Runs one round of the coordinator if this node's own replica has served its heartbeat.
    fn coordinate<H: Host<R>>(&mut self, host: &H, view: &NodeView, now_ms: u64) {
        let reports = std::mem::take(&mut host.exchange().lock().reports);
        let is_leader = reports.contains_key(&view.node()) && self.record.1.is_active();
        // Nodes cannot report while the home has no leader, so that time does not count as absence.
        let is_current = |running: &Coordinator<R>| now_ms <= running.last_round() + ABSENT_MS;
        let Some(mut coordinator) = self.coordinator.take().filter(|c| is_leader && is_current(c))
        else {
            // The reports may date from an earlier term.
            self.coordinator = is_leader.then(|| Coordinator::new(now_ms));
            host.exchange().lock().orders.clear();
            return;
        };
        for (node, report) in reports {
            match Report::decode(&report) {
                Some(report) => coordinator.receive(node, report, now_ms),
                None => tracing::warn!(target: LOG_TARGET, %node, "malformed autopilot report"),
            }
        }
        let (version, record) = &self.record;
        let can_store = !self.awaits(Purpose::Store);
        let round = coordinator.round(record, view, &host.cluster(), can_store, now_ms);
        let orders = round.orders.iter().map(|(node, orders)| (*node, (*version, to_json(orders))));
        host.exchange().lock().orders = orders.collect();
        if !round.orders.is_empty() || round.record.is_some() {
            self.busy_until = now_ms + HEARTBEAT_MS;
        }
        if let Some(record) = round.record {
            let write = Register { version: *version, value: record.encode() };
            self.request(Purpose::Store, self.source, H::compare_and_set(&write));
        }
        self.coordinator = Some(coordinator);
    }
}
