//! Delays, errors and panics in the methods of on-disk state machines, and rolled-back databases.
//!
//! Reads, digests and snapshots sometimes fail on every node. In addition, either one node is
//! faulty, or the databases of all nodes but one are rolled back.

use std::collections::BTreeMap;
use std::panic::resume_unwind;

use engine::{GroupId, MachineResult};
use raft_core::Storage;

use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::on_disk::DurableState;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Scenario};

pub(crate) const INVARIANTS: &[&str] =
    &["Healthy Majority Serves: While one node's state machines block or fail, or after all \
     databases but one were rolled back, each group completes a read and a write every 40 s."];

const SECOND: Nanos = 1000 * NANOS_PER_MS;
const FAULT_AT: Nanos = 4 * SECOND;
const ROLLBACK_AT: Nanos = 10 * SECOND;
/// A blocked snapshot keeps its leader for 30 election timeouts.
const OUTAGE_MAX: Nanos = 40 * SECOND;
const HEALED_AT: Nanos = ROLLBACK_AT + OUTAGE_MAX + 4 * SECOND;
/// One in this many reads, digests and snapshots fails on a healthy node.
const QUERY_FAILURES: u64 = 40;

/// A method of a state machine or its store. Those before `Summary` fail on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Method {
    Read,
    Digest,
    Snapshot,
    NextChunk,
    /// `mailbox`, `timer_command` and `is_settled`.
    Summary,
    Open,
    AppliedIndex,
    Apply,
    Commit,
    Sync,
    Restore,
    FinishRestore,
    Destroy,
}

const METHODS: usize = Method::Destroy as usize + 1;

/// Decides which calls of a task fail.
#[derive(Debug)]
pub(crate) struct Injector {
    rng: Rng,
    /// For each method: one in this many calls fails.
    rates: [Option<u64>; METHODS],
}

/// The result that was chosen for a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Injected {
    #[default]
    Success,
    Error,
    Panic,
}

impl Injector {
    pub(crate) fn choose(&mut self, method: Method) -> Injected {
        match self.rates[method as usize].is_some_and(|rate| self.rng.one_in(rate)) {
            true => [Injected::Error, Injected::Panic][self.rng.index(2)],
            false => Injected::Success,
        }
    }
}

impl Injected {
    pub(crate) fn result(self) -> MachineResult {
        if self == Self::Error {
            return Err("injected error".into());
        }
        self.panic_on_failure();
        Ok(())
    }

    pub(crate) fn panic_on_failure(self) {
        if self != Self::Success {
            resume_unwind(Box::new("injected panic"));
        }
    }
}

/// The state of the scenario.
#[derive(Debug)]
pub(crate) struct MachineFaults {
    /// The faulty node or, with `backups`, the one that is not rolled back.
    node: usize,
    /// The failure rates of a faulty node, and the rate and the limit of its delays.
    rates: [Option<u64>; METHODS],
    delays: Option<(u64, Nanos)>,
    has_restarts: bool,
    /// The states at [`FAULT_AT`], by shard.
    backups: Option<Vec<BTreeMap<GroupId, DurableState>>>,
    /// When each group last completed a write (false) and a read (true).
    served: BTreeMap<(GroupId, bool), Nanos>,
}

impl MachineFaults {
    pub(crate) fn new(scenario: Scenario, plan: &mut Plan, rng: &mut Rng) -> Option<Self> {
        if !scenario.machine_faults || scenario.reshard || scenario.has_transactions() {
            return None;
        }
        (plan.nodes, plan.replicas) = [(3, 3), (3, 3), (5, 5)][rng.index(3)];
        plan.groups = plan.groups.min(3).min(plan.objects.len() as u64);
        (plan.shards, plan.member_change_ms, plan.new_disk) = (plan.shards.min(2), None, false);
        (plan.faults, plan.faults_for, plan.recovery_ms) = (Vec::new(), HEALED_AT, 15_000);
        (plan.clients, plan.think_ms) = (6, 150);
        let delays = [(1, 100 * HEALED_AT), (300, HEALED_AT), (20, 12 * SECOND), (1, 3 * SECOND)];
        Some(Self {
            node: rng.index(plan.nodes),
            rates: std::array::from_fn(|_| [1, 10, 300].get(rng.index(12)).copied()),
            delays: delays.get(rng.index(7)).copied(),
            has_restarts: rng.one_in(2),
            backups: rng.one_in(4).then(Vec::new),
            served: BTreeMap::new(),
        })
    }

    pub(crate) fn is_faulty(&self, node: usize) -> bool {
        self.backups.is_none() && node == self.node
    }

    pub(crate) fn note_served(&mut self, group: GroupId, is_read: bool, now: Nanos) {
        self.served.insert((group, is_read), now);
    }

    /// Returns the failures of a task that runs now.
    pub(crate) fn injector(&self, node: usize, now: Nanos, rng: &mut Rng) -> Option<Injector> {
        let rates = std::array::from_fn(|method| {
            let usual = (method < Method::Summary as usize).then_some(QUERY_FAILURES);
            self.rates[method].filter(|_| self.is_faulty(node)).or(usual)
        });
        (FAULT_AT..HEALED_AT).contains(&now).then(|| Injector { rng: Rng::new(rng.next()), rates })
    }

    /// Returns when a task ends that would otherwise end at `at`.
    pub(crate) fn delay(&self, node: usize, at: Nanos, rng: &mut Rng) -> Nanos {
        let is_active = self.is_faulty(node) && (FAULT_AT..HEALED_AT).contains(&at);
        let delays = self.delays.filter(|(rate, _)| is_active && rng.one_in(*rate));
        delays.map_or(at, |(_, longest)| (at + rng.below(longest)).min(HEALED_AT))
    }
}

impl Cluster {
    pub(crate) fn start_machine_faults(&mut self) {
        if self.machine_faults.is_some() {
            for at in (FAULT_AT..=HEALED_AT).step_by(SECOND as usize) {
                self.queue.push(at, Event::MachineFaults);
            }
        }
    }

    /// Runs once a second while the faults last.
    pub(crate) fn advance_machine_faults(&mut self) {
        self.check_served();
        let (node, group) =
            (self.rng.index(self.plan.nodes), self.rng.between(1, self.plan.groups));
        let place = self.plan.place_of(node, GroupId(group));
        if let Some(host) = &mut self.nodes[place].host {
            host.shard.request_digest(GroupId(group));
            self.wake(place, self.now);
        }
        let Some(faults) = &mut self.machine_faults else { return };
        let (chosen, restarts) = (faults.node, faults.has_restarts && self.rng.one_in(8));
        match (&mut faults.backups, self.now) {
            (Some(backups), FAULT_AT) => {
                backups.extend(self.nodes.iter().map(|it| it.store.borrow().states.clone()));
            }
            (Some(backups), ROLLBACK_AT) => {
                let backups = std::mem::take(backups);
                self.roll_back_databases(chosen, backups);
            }
            (Some(_), now) if restarts && now > ROLLBACK_AT => self.kill(node, false),
            // A stopped replica needs a restart.
            (None, now) if restarts || now == HEALED_AT => self.kill(chosen, false),
            _ => {}
        }
    }

    fn check_served(&mut self) {
        let Some(MachineFaults { served, .. }) = &self.machine_faults else { return };
        let mut all = self.groups().into_iter().flat_map(|group| [(group, false), (group, true)]);
        let last = |key: &(GroupId, bool)| served.get(key).copied().unwrap_or(FAULT_AT);
        if let Some((group, is_read)) = all.find(|key| last(key) + OUTAGE_MAX < self.now) {
            let kind = if is_read { "read" } else { "write" };
            self.fail(format!("Healthy Majority Serves: group {group} completes no {kind}"));
        }
    }

    fn roll_back_databases(
        &mut self,
        survivor: usize,
        backups: Vec<BTreeMap<GroupId, DurableState>>,
    ) {
        let mut lost = Vec::new();
        for (place, states) in backups.into_iter().enumerate() {
            let node = self.nodes[place].node;
            for (group, state) in states.into_iter().filter(|_| node != survivor) {
                // No replica could supply compacted entries that the survivor has not synced.
                let first = self.replica_at(node, group).map(|it| it.storage().first_index());
                let kept = self.replica_at(survivor, group).map(|it| it.storage().snapshot_meta());
                if first.zip(kept).is_some_and(|(first, kept)| first <= kept.last.index.next()) {
                    lost.push((place, group, state));
                }
            }
        }
        for (place, group, backup) in lost {
            self.kill(place, false);
            let mut store = self.nodes[place].store.borrow_mut();
            store.states.entry(group).or_default().roll_back(backup, self.rng.one_in(2));
        }
    }
}
