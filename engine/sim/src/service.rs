//! Runs any [`ranges::Service`] and its workload in the simulator.
//!
//! `simulation` and `world` are the public API. The `runtime` alternates between the events of the
//! cluster and the tasks of the workload. Each node runs a `process` with the production router and
//! agent, and a `store` whose states the `ledger` compares. `recovery` has the checks after
//! healing, `backup` calls the production backup and restore, `damage` gives a node wrong rows, and
//! `remote` has clients that reach the nodes through connections.

mod backup;
mod bad_blocks;
#[cfg(feature = "scenarios")]
mod calm;
mod counts;
mod damage;
mod executor;
mod ledger;
mod outages;
mod process;
mod recovery;
#[cfg(feature = "scenarios")]
mod remote;
mod runtime;
mod simulation;
mod store;
mod world;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use engine::{EngineConfig, GroupId, NodeId, Op, Outcome};
use ranges::bare::{FIRST_RANGE, Inbox};

pub use self::backup::Backup;
use self::bad_blocks::Repairs;
pub use self::counts::ServiceCounts;
#[cfg(feature = "scenarios")]
pub(crate) use self::damage::{Damage, Victim, WRONG_VALUE, take_divergence};
use self::ledger::{Change, Ledger};
pub(crate) use self::outages::Outage;
use self::process::Process;
pub(crate) use self::process::Recipient;
use self::simulation::Settings;
pub use self::simulation::Simulation;
use self::store::Database;
pub use self::world::{Task, World};
use crate::boot::{SharedNode, learn_versions, new_view};
use crate::cluster::Cluster;
use crate::faults::{Fault, Plan};
use crate::queue::Event;
use crate::rng::Rng;
use crate::splits::Caller;
use crate::{NANOS_PER_MS, Nanos, Scenario};

/// The invariants of every simulated service.
pub(crate) const INVARIANTS: &[&str] = &[
    "Equal Replicas: The replicas of a range have equal digests at equal indexes.",
    "Results In Place: Each write set directly follows the entries that it was computed on.",
    "Old Peers Get Commands: No write set is logged while a node runs the last release.",
    "One Owner: No two ranges have the same key, and after healing every key has a range. In a \
     node's database, each row belongs to exactly one replica or part.",
    "Damage Is Contained: No merge of three voters takes a wrong row to another node.",
    "Damage Is Repaired: After healing, each replica of a damaged node is intact or rebuilt.",
    "Repair Keeps Quorum: No damaged replica stops while its group needs it for a majority.",
    "Requests End: Every request ends within its timeout.",
    "Recovery: After healing, every merge ends, dead nodes are replaced, and no request times out.",
    "Backup Is Durable: A backup that has succeeded is complete and intact after a crash.",
    "Entry Size: Each log entry fits the simulated WAL.",
    "Workload: The workload ends, none of its assertions fails, and the service never panics.",
];

/// The longest pause between two merges that the autopilot has not asked for.
const MERGE_INTERVAL_MS: u64 = 6000;

fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

/// The part of the plan that the nodes are configured from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServicePlan {
    /// The number of nodes in the node table. The later ones are spares.
    members: usize,
    command_version: u8,
    /// This many of the first nodes believe that a peer runs the last release.
    upgrading_nodes: usize,
    /// A larger write set comes in parts.
    write_set_bytes: Option<usize>,
}

impl ServicePlan {
    pub(crate) fn command_version(self) -> u8 {
        self.command_version
    }

    /// Whether the leaders on a node log commands, which every replica then runs.
    pub(crate) fn has_old_peers(self, node: NodeId) -> bool {
        node.0 <= self.upgrading_nodes as u64
    }

    pub(crate) fn write_set_bytes(self) -> Option<usize> {
        self.write_set_bytes
    }

    pub(crate) fn configure(self, config: &mut EngineConfig) {
        config.command_version = self.command_version;
        config.nodes.truncate(self.members);
        for group in &mut config.groups {
            group.replicas = (1..=group.replicas.len() as u64).map(NodeId).collect();
        }
    }
}

/// An event of a simulated service.
#[derive(Clone, Debug)]
pub(crate) enum ServiceEvent {
    /// The router and the agent of a node run, unless this was rescheduled.
    Poll(usize),
    /// A request gets an outcome other than that of its shard.
    Outcome(Recipient, Outcome),
    /// A write arrives, possibly after its sender has given up.
    LateWrite(GroupId, Op),
    /// A request arrives late, and gets its outcome.
    DelayedCall(Recipient, GroupId, Op),
    /// A random range begins to merge.
    MergeAny,
    Merge(GroupId),
    /// The victim gets some damage, and again later if this is true.
    Damage(bool),
    /// An outage of all storage ends.
    StorageReturns,
    Fault(Fault, usize),
    Heal,
}

/// The state of a simulated service in one cluster.
pub(crate) struct ServiceHost {
    settings: Settings,
    /// These two are by node, and outlast its processes.
    databases: Vec<Database>,
    inboxes: Vec<Inbox>,
    processes: BTreeMap<usize, Process>,
    /// The time of each node's next poll.
    polls: BTreeMap<usize, Nanos>,
    /// The nodes that were killed for good.
    dead: BTreeSet<usize>,
    ledger: Rc<RefCell<Ledger>>,
    /// The receivers of the operator's requests.
    replies: Vec<Option<oneshot::Sender<Outcome>>>,
    /// The victim's items at its last damage.
    earlier_items: Vec<ranges::storage::Pair>,
    repairs: Repairs,
    has_skewed_clocks: bool,
    /// A node, and the error that the workload has given its clock.
    clock_ahead_ms: (usize, u64),
    outage: Outage,
    /// The log entries that the routers of clients have sent.
    client_entries: u64,
    /// During the faults, the outcome of one write in this many is lost.
    loss_interval: u64,
    /// The faults have ended, and the cluster was found to serve.
    has_recovered: bool,
    counts: ServiceCounts,
}

impl ServiceHost {
    pub(crate) fn is_victim(&self, node: usize) -> bool {
        self.settings.victim.is_some_and(|victim| victim.is(node))
    }

    pub(crate) fn may_be_damaged(&self, node: usize) -> bool {
        let has_bad_blocks = |it: damage::Victim| it.damage == damage::Damage::BadBlocks;
        self.settings.victim.is_some_and(|it| (it.node == node) != has_bad_blocks(it))
    }

    pub(crate) fn shared_node(&self, node: usize) -> Option<&dyn SharedNode> {
        Some(self.processes.get(&node)?)
    }
}

impl Cluster {
    /// Returns a cluster without faults, whose nodes start at `now`. Each node has an inbox.
    fn for_service(seed: u64, settings: Settings, inboxes: Vec<Inbox>, now: Nanos) -> Self {
        let mut rng = Rng::new(seed.wrapping_add(now));
        let mut plan = Plan::draw(&mut rng, settings.options);
        let Settings { nodes: members, command_version, upgrading_nodes, .. } = settings;
        let write_set_bytes = settings.write_set_bytes;
        plan.service =
            Some(ServicePlan { members, command_version, upgrading_nodes, write_set_bytes });
        (plan.nodes, plan.replicas) = (inboxes.len(), members.min(3));
        plan.shards = [1, 1, 1, 2][rng.index(4)];
        (plan.groups, plan.clients, plan.objects) = (FIRST_RANGE.number(), 0, Vec::new());
        plan.member_change_ms = None;
        plan.pause_ms = plan.pause_ms.max(1500);
        plan.segment_bytes = 4 * settings.entry_bytes.next_power_of_two() as u64;
        plan.snapshot_log_bytes = [2000, 8000, 100_000][rng.index(3)];
        inboxes.iter().take(upgrading_nodes).for_each(|inbox| inbox.set_has_old_peers(true));
        let host = ServiceHost {
            databases: inboxes.iter().map(|_| Database::default()).collect(),
            inboxes,
            processes: BTreeMap::new(),
            polls: BTreeMap::new(),
            dead: BTreeSet::new(),
            ledger: Rc::default(),
            replies: Vec::new(),
            earlier_items: Vec::new(),
            repairs: Repairs::default(),
            has_skewed_clocks: rng.one_in(2),
            clock_ahead_ms: (0, 0),
            outage: Outage::default(),
            client_entries: 0,
            loss_interval: [10, 30, 300][rng.index(3)],
            has_recovered: false,
            counts: ServiceCounts::default(),
            settings,
        };
        // Only health checks notice a dead peer with which a node shares no group.
        let scenario = Scenario {
            degraded: true,
            repair: host.settings.victim.is_some(),
            ..host.settings.options.into()
        };
        let mut cluster = Self::with_plan(seed, scenario, plan, rng);
        let has_skewed_clocks = host.has_skewed_clocks;
        (cluster.service, cluster.now, cluster.healed) = (Some(host), now, Some(now));
        cluster.count("clusters", "with skewed clocks", has_skewed_clocks);
        (0..members).for_each(|node| cluster.queue.push(now, Event::Start { node }));
        cluster
    }

    fn service(&self) -> &ServiceHost {
        self.service.as_ref().unwrap_or_else(|| unreachable!("the run has a service"))
    }

    fn service_mut(&mut self) -> &mut ServiceHost {
        self.service.as_mut().unwrap_or_else(|| unreachable!("the run has a service"))
    }

    fn count(&mut self, area: &'static str, label: &'static str, value: impl Into<u64>) {
        self.service_mut().counts.add(area, label, value.into());
    }

    /// Adds a line to the trace and its hash.
    fn note(&mut self, text: String) {
        self.trace.note(self.now, &[100, crate::hash(text.as_bytes())], || text);
    }

    /// Schedules an event at a random time within `ms`.
    fn service_within(&mut self, ms: u64, event: ServiceEvent) {
        let at = self.now + self.rng.below(ms * NANOS_PER_MS);
        self.queue.push(at, Event::Service(event));
    }

    fn begin_faults(&mut self) {
        self.healed = None;
        self.plan.faults_for = self.now.saturating_add(nanos(self.service().settings.faults_for));
        self.queue.push(self.now + 500 * NANOS_PER_MS, Event::Fault);
        self.queue.push(self.plan.faults_for, Event::Service(ServiceEvent::Heal));
        self.service_within(MERGE_INTERVAL_MS, ServiceEvent::MergeAny);
        if self.service().settings.victim.is_some() {
            self.service_within(damage::INTERVAL_MS, ServiceEvent::Damage(true));
        }
    }

    pub(crate) fn service_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::Poll(node) => {
                self.poll_service(node);
                self.check_repairs(node);
            }
            ServiceEvent::StorageReturns => self.set_storage_offline(false),
            ServiceEvent::Outcome(recipient, outcome) => self.service_outcome(recipient, outcome),
            ServiceEvent::LateWrite(group, op) => {
                let node = self.draw_member();
                self.call(node, (group, op), Caller::Nobody);
            }
            ServiceEvent::DelayedCall(recipient, group, op) => {
                // Another node could die with the request, and its sender would wait for ever.
                let node = self.node_of(recipient).unwrap_or_else(|| self.draw_member());
                self.call(node, (group, op), Caller::Service(recipient));
            }
            _ if self.healed.is_some() => {}
            ServiceEvent::MergeAny => {
                self.service_within(MERGE_INTERVAL_MS, ServiceEvent::MergeAny);
                self.merge_any_range();
            }
            ServiceEvent::Merge(group) => self.merge_range(group),
            ServiceEvent::Damage(repeats) => {
                self.damage_victim();
                if repeats {
                    self.service_within(damage::INTERVAL_MS, ServiceEvent::Damage(true));
                }
            }
            ServiceEvent::Fault(fault, node) => self.inject(fault, node),
            ServiceEvent::Heal => self.heal(),
        }
    }

    fn merge_any_range(&mut self) {
        let owners = self.service().ledger.borrow().owners();
        let choice = 1 + self.rng.index(owners.len().saturating_sub(1));
        if let Some((group, _)) = owners.get(choice) {
            self.merge_range(*group);
        }
    }

    /// Whether a node of a simulated service has not been added yet, or is dead for good.
    pub(crate) fn is_absent(&self, node: usize) -> bool {
        let is_absent = |it: ServicePlan| node >= it.members || self.service().dead.contains(&node);
        self.plan.service.is_some_and(is_absent)
    }

    fn living_members(&self) -> Vec<usize> {
        (0..self.plan.nodes).filter(|node| !self.is_absent(*node)).collect()
    }

    /// Returns a random node that runs, if there is one.
    fn draw_member(&mut self) -> usize {
        let choice = self.rng.index(self.service().processes.len());
        self.service().processes.keys().nth(choice).copied().unwrap_or(0)
    }

    /// Starts the next spare node. All nodes learn of it at once.
    fn add_member(&mut self) -> Option<NodeId> {
        let plan = self.plan.service.as_mut().filter(|it| it.members < self.plan.nodes)?;
        let node = plan.members;
        plan.members += 1;
        let id = self.nodes[node].id();
        let table = new_view(id, &self.plan).nodes();
        for view in self.service().processes.values().map(Process::view) {
            view.note_nodes(table.to_vec());
            learn_versions(&view, &self.plan);
        }
        self.queue.push(self.now, Event::Start { node });
        self.note(format!("OPERATOR adds node {id}"));
        self.count("clusters", "nodes added", true);
        Some(id)
    }

    fn kill_for_good(&mut self, node: usize) {
        self.note(format!("OPERATOR loses node {} for good", node + 1));
        self.count("clusters", "nodes killed for good", true);
        self.service_mut().dead.insert(node);
        self.service_mut().has_recovered = false;
        self.kill(node, true);
    }

    /// Reacts to what the last task of a state machine has changed.
    pub(crate) fn follow_ledger(&mut self) {
        let Some(service) = &self.service else { return };
        let changes = service.ledger.borrow_mut().take_changes();
        for change in changes {
            self.note(format!("RANGE {change:?}"));
            match change {
                Change::Violation(what) => self.fail(what),
                Change::Split { child, entry, .. } => {
                    self.oracle.record_seed(child, entry);
                    self.lifecycle.active.insert(child.number(), child);
                    self.count("ranges", "splits", true);
                    self.disturb_ranges(6);
                }
                Change::Bounds { is_merging: true, has_given_locks, .. } => {
                    self.count("ranges", "pages of merges", true);
                    self.count("ranges", "pages with locks", has_given_locks);
                    self.disturb_ranges(20);
                }
                Change::Bounds { has_given_locks, .. } => {
                    self.count("ranges", "splits with locks", has_given_locks);
                }
                Change::Diverged(group) => {
                    self.count("damage", "diverged commands", true);
                    self.merge_damaged(group);
                }
                Change::Replaced => self.count("damage", "damaged replicas replaced", true),
                Change::DivergenceCopied => {
                    self.count("damage", "runs ended by a copy of a diverged replica", true);
                    return self.end();
                }
                // Two voters that differ have no majority, so the leader's page is delivered.
                Change::DivergenceMerged(_) if self.is_merging_with_two_voters() => {
                    self.count("damage", "runs ended by a merge of two differing voters", true);
                    return self.end();
                }
                Change::DivergenceMerged(group) => {
                    self.fail(format!("Damage Is Contained: group {group} has a wrong row"));
                }
                Change::Retired(group) => {
                    self.lifecycle.active.remove(&group.number());
                    self.lifecycle.destroyed += 1;
                    self.count("ranges", "merges", group != FIRST_RANGE);
                }
            }
        }
    }

    /// Aims a fault at one in `interval` steps of splits or merges.
    fn disturb_ranges(&mut self, interval: u64) {
        if self.service().settings.victim.is_some() && self.rng.one_in(interval) {
            self.service_within(2, ServiceEvent::Damage(false));
        }
        if self.rng.one_in(interval) {
            let fault = [Fault::Kill, Fault::Power, Fault::Isolate][self.rng.index(3)];
            let node = self.draw_member();
            self.service_within(10, ServiceEvent::Fault(fault, node));
        }
    }
}
