//! The autopilot: replaces dead replicas, balances nodes, and splits and merges groups.
//!
//! Every node runs an [`Autopilot`]. While the [`Record`] is active, it reports to the leader of
//! its *home* group and executes the orders in the reply. The leader's node also runs the
//! `coordinator`: `observer` turns the reports into an observation, `planner` chooses changes, and
//! the coordinator records them and orders their steps. Nothing here performs I/O, so the simulator
//! runs it too. See `engine/docs/PROTOCOLS.md`.
//!
//! # Invariants
//! - A change is in the record before its first step, and the record changes by compare-and-set.
//! - Orders leave a node only in a linearizable read of the record version they were planned for.
//! - Orders are executed only by the process whose report they were planned from, and only soon.

mod backoff;
mod coordinator;
mod message;
pub(crate) mod observer;
pub(crate) mod planner;
mod record;
mod reshard;
mod wire;

use std::collections::BTreeMap;

use engine::{AdminOp, AdminStep, GroupId, NodeView, Op, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::coordinator::Coordinator;
use self::message::{Command, Orders, Stamp};
pub(crate) use self::message::{Report, Usage};
use self::observer::ABSENT_MS;
pub use self::record::{Move, Policy, Reason, Record, Reshard};
use crate::kv::{Answer, RELEASE_0_1_1};
use crate::register::{AUTOPILOT_VERSION, FIRST_HOME, HeartbeatReply, Register, SECOND_HOME, home};
use crate::state::Server;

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
enum Purpose {
    Replicas,
    NextId,
    Heartbeat,
    Command(GroupId),
    /// A write of the record.
    Store,
    /// One page of the sizes of a group that is about to be split.
    SlotBytes,
}

/// A node's part of the autopilot. The caller supplies time and submits the requests.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Autopilot {
    process: u64,
    in_flight: BTreeMap<u64, Purpose>,
    last_ticket: u64,
    requests: Vec<(u64, GroupId, Op)>,
    /// The latest record that this node knows, and its version.
    record: (u64, Record),
    /// The group that it came from.
    source: GroupId,
    /// The group that the last heartbeat went to.
    home: GroupId,
    /// The report that is being collected from the shards.
    report: Option<Report>,
    reply: Option<HeartbeatReply>,
    /// When the last heartbeat began.
    heartbeat_at: Option<u64>,
    /// The size of the text that the shards wrote for the last report.
    report_bytes: u64,
    busy_until: u64,
    probe: Option<u64>,
    /// The last command for each group, and when it was submitted.
    executed: BTreeMap<GroupId, (Command, u64)>,
    coordinator: Option<Coordinator>,
}

impl Autopilot {
    /// Creates the state of a starting node. `process` must differ between runs of the node.
    #[must_use]
    pub fn new(process: u64) -> Self {
        Self { process, ..Self::default() }
    }

    /// Returns the requests to submit with forwarding, each with a ticket for
    /// [`Autopilot::outcome`]. `now_ms` is a monotonic time.
    pub fn poll(
        &mut self,
        server: &Server,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(u64, GroupId, Op)> {
        let reply = self.reply.take();
        reply.iter().for_each(|reply| server.exchange().publish(self.home, &reply.register));
        self.load_record(server);
        if let Some(reply) = reply {
            if let Some(orders) = reply.orders.and_then(|text| serde_json::from_str(&text).ok()) {
                self.execute(orders, server.command_version(view), now_ms);
            }
            self.coordinate(server, view, now_ms);
        }
        self.send_heartbeat(server, view, now_ms);
        if !self.awaits(Purpose::SlotBytes) {
            if let Some((group, op)) = self.coordinator.as_ref().and_then(Coordinator::next_read) {
                self.request(Purpose::SlotBytes, group, op);
            }
        }
        std::mem::take(&mut self.requests)
    }

    /// Reports the outcome of a request from [`Autopilot::poll`].
    pub fn outcome(&mut self, ticket: u64, outcome: Outcome) {
        match (self.in_flight.remove(&ticket), &mut self.report, &mut self.coordinator) {
            (Some(Purpose::Replicas), Some(report), _) => match outcome {
                Ok(text) => report.replicas.push_str(&String::from_utf8_lossy(&text)),
                // The replicas of that shard would count as missing.
                Err(_) => self.report = None,
            },
            (Some(Purpose::NextId), Some(report), _) => {
                report.next_id = AdminStep::generation().decode(outcome).ok().map(|id| id.0);
            }
            (Some(Purpose::Heartbeat), ..) => self.reply = from_json(&outcome),
            (Some(Purpose::Store), _, Some(coordinator)) => {
                let answer = outcome.as_deref().ok().and_then(Answer::decode);
                coordinator.stored(matches!(answer, Some(Answer::Status(_))));
            }
            (Some(Purpose::SlotBytes), _, Some(coordinator)) => {
                coordinator.read(from_json(&outcome));
            }
            (Some(Purpose::Command(group)), ..) => {
                if let Err(error) = outcome {
                    tracing::debug!(%group, %error, "autopilot step failed");
                }
            }
            _ => {}
        }
    }

    /// Returns how long the caller may wait before the next [`Autopilot::poll`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        if self.in_flight.is_empty() {
            self.due_at(now_ms).saturating_sub(now_ms).max(1)
        } else {
            10
        }
    }

    /// For the simulator: returns whether `op` is a heartbeat of `node` that carries a report.
    #[cfg(feature = "planted-bugs")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_report(node: engine::NodeId, op: &Op) -> bool {
        let empty = Register::heartbeat(node, &[]);
        matches!(op, Op::Read(query) if query.len() > empty.len() && query.starts_with(&empty))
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

    fn request(&mut self, purpose: Purpose, group: GroupId, op: Op) {
        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, purpose);
        self.requests.push((self.last_ticket, group, op));
    }

    fn awaits(&self, purpose: Purpose) -> bool {
        self.in_flight.values().any(|sent| *sent == purpose)
    }

    fn load_record(&mut self, server: &Server) {
        let state = server.exchange().lock();
        let register = &state.register;
        if (state.source, register.version) != (self.source, self.record.0) {
            self.source = state.source;
            let record = Record::parse(&register.value).unwrap_or_else(|error| {
                tracing::error!(%error, "autopilot stopped on this node: its record is malformed");
                Record::default()
            });
            self.record = (register.version, record);
        }
    }

    /// Collects a report from the shards when one is due, and sends it once it is complete.
    fn send_heartbeat(&mut self, server: &Server, view: &NodeView, now_ms: u64) {
        if [Purpose::Replicas, Purpose::NextId, Purpose::Heartbeat].iter().any(|p| self.awaits(*p))
        {
            return;
        }
        let home = home(view).unwrap_or(FIRST_HOME);
        self.home = home;
        if let Some(report) = self.report.take() {
            self.report_bytes = report.replicas.len() as u64;
            let report = Report { usage: Usage::of(server, view), ..report };
            let report = report.encode(server.command_version(view)).unwrap_or_default();
            let query = Register::heartbeat(view.node(), &report);
            return self.request(Purpose::Heartbeat, home, Op::Read(query));
        }
        if now_ms < self.due_at(now_ms) {
            return;
        }
        self.heartbeat_at = Some(now_ms);
        if !self.record.1.is_active() {
            self.coordinator = None;
            if must_ask_for_record(server, view, home) {
                let query = Register::heartbeat(view.node(), &[]);
                self.request(Purpose::Heartbeat, home, Op::Read(query));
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

    fn execute(&mut self, orders: Orders, command_version: u8, now_ms: u64) {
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
                self.request(Purpose::Command(group), group, command.op(command_version));
                self.executed.insert(group, (command, now_ms));
            }
        }
    }

    /// Runs one round of the coordinator if this node's own replica has served its heartbeat.
    fn coordinate(&mut self, server: &Server, view: &NodeView, now_ms: u64) {
        let reports = std::mem::take(&mut server.exchange().lock().reports);
        let is_leader = reports.contains_key(&view.node()) && self.record.1.is_active();
        // Nodes cannot report while the home has no leader, so that time does not count as absence.
        let is_current = |running: &Coordinator| now_ms <= running.last_round() + ABSENT_MS;
        let Some(mut coordinator) = self.coordinator.take().filter(|c| is_leader && is_current(c))
        else {
            // The reports may date from an earlier term.
            self.coordinator = is_leader.then(|| Coordinator::new(now_ms));
            server.exchange().lock().orders.clear();
            return;
        };
        for (node, report) in reports {
            match Report::decode(&report) {
                Some(report) => coordinator.receive(node, report, now_ms),
                None => tracing::warn!(%node, "malformed autopilot report"),
            }
        }
        let (version, record) = &self.record;
        let can_store = !self.awaits(Purpose::Store);
        let round = coordinator.round(record, view, server.slots().groups(), can_store, now_ms);
        let orders = round.orders.iter().map(|(node, orders)| (*node, (*version, to_json(orders))));
        server.exchange().lock().orders = orders.collect();
        if !round.orders.is_empty() || round.record.is_some() {
            self.busy_until = now_ms + HEARTBEAT_MS;
        }
        if let Some(record) = round.record {
            let write = Register { version: *version, value: record.encode() };
            self.request(Purpose::Store, self.source, Op::Write(write.compare_and_set()));
        }
        self.coordinator = Some(coordinator);
    }
}

/// Returns the command version that a node needs to send heartbeats to the current home.
pub(crate) fn version_for(view: &NodeView) -> u8 {
    let is_second = home(view).is_some_and(|home| home.number() == SECOND_HOME.number());
    if is_second { RELEASE_0_1_1 } else { AUTOPILOT_VERSION }
}

/// Whether this node would miss that the autopilot is turned on, unless it asks `home`.
fn must_ask_for_record(server: &Server, view: &NodeView, home: GroupId) -> bool {
    let votes = view.with_group(home, |group| group.replicas.contains(&view.node()));
    let may_have_stopped = view.shards().iter().any(|shard| shard.groups_faulted.read() > 0);
    let applies = votes == Some(true) && server.exchange().has_replica(home) && !may_have_stopped;
    // A node without a replica may not know the leader. Forwarding then searches for it.
    let leader_version = view.leader(home).and_then(|leader| view.command_version(leader));
    !applies && votes.is_some() && leader_version.is_none_or(|known| known >= AUTOPILOT_VERSION)
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| unreachable!("every key is a number or a name"))
}

fn from_json<T: DeserializeOwned>(outcome: &Outcome) -> Option<T> {
    let Answer::Bulk(json) = Answer::decode(outcome.as_ref().ok()?)? else { return None };
    serde_json::from_slice(json).ok()
}
