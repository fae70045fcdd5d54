//! The simulated cluster and its event loop.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{ConfState, GroupId, Index, NodeId, RaftCore, Role, Storage};

use crate::bandwidth::Bandwidth;
use crate::beyond::Beyond;
use crate::cores::Cores;
use crate::degraded::Degraded;
use crate::disk::{GroupStorage, NodeLog};
use crate::effects::TurnOutput;
use crate::faults::{Plan, Step};
use crate::key_value::KeyValue;
use crate::leases::Leases;
use crate::lifecycle::Lifecycle;
use crate::machine_faults::MachineFaults;
use crate::messaging::Messaging;
use crate::network::Network;
use crate::new_disk::{LostDisk, NewDisk};
use crate::node::{Input, Node};
use crate::operator::Operator;
use crate::oracle::{CheckResult, Observation, Oracle, is_listed};
use crate::plant::Plant;
use crate::queue::{Event, Queue};
use crate::repair::Repair;
use crate::reshard::Reshard;
use crate::rng::Rng;
use crate::service::ServiceHost;
use crate::snapshots::SnapshotStore;
use crate::splits::Splits;
use crate::stalls::Stalls;
use crate::strangers::Strangers;
use crate::trace::Trace;
use crate::{Failure, Nanos, Report, Scenario};

/// A run with more events than this is reported as a livelock.
const EVENTS_MAX: u64 = 20_000_000;

/// The whole state of a run: nodes, network, clients, faults and checkers.
///
/// `nodes` has one element per shard. Its index is called a *place*: shard `s` of node `n` is at `s
/// * plan.nodes + n`, so the index of a node is also the place of its shard 0.
pub(crate) struct Cluster {
    pub(crate) seed: u64,
    pub(crate) now: Nanos,
    pub(crate) until: Nanos,
    pub(crate) plan: Plan,
    pub(crate) plant: Option<Plant>,
    pub(crate) rng: Rng,
    pub(crate) queue: Queue,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
    pub(crate) kv: KeyValue,
    pub(crate) cores: Option<Cores>,
    pub(crate) has_short_turns: bool,
    pub(crate) has_follower_reads: bool,
    pub(crate) is_on_disk: bool,
    pub(crate) leases: Leases,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) operator: Operator,
    pub(crate) messaging: Messaging,
    pub(crate) reshard: Reshard,
    pub(crate) splits: Splits,
    pub(crate) service: Option<ServiceHost>,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Trace,
    pub(crate) next_ticket: u64,
    /// The counters of the report. [`Self::take_report`] adds those of the oracle.
    pub(crate) stats: Report,
    /// The WAL operation at which a node crashes, as counted by [`Report::log_operations`].
    dies_at: Option<u64>,
    /// Set if the run exceeds Raft's fault model.
    pub(crate) beyond: Option<Beyond>,
    pub(crate) new_disk: Option<NewDisk>,
    pub(crate) lost_disks: Vec<LostDisk>,
    pub(crate) repair: Repair,
    pub(crate) strangers: Option<Strangers>,
    pub(crate) stalls: Option<Stalls>,
    pub(crate) degraded: Option<Degraded>,
    pub(crate) bandwidth: Option<Bandwidth>,
    pub(crate) machine_faults: Option<MachineFaults>,
    /// When the faults ended.
    pub(crate) healed: Option<Nanos>,
    /// The time of the latest task of an on-disk state machine that a fault has delayed.
    pub(crate) stalled_until: Nanos,
    pub(crate) quiet: bool,
    /// For each group, the start time of the operation that succeeded last.
    pub(crate) served: BTreeMap<GroupId, Nanos>,
    pub(crate) failure: Option<Failure>,
    pub(crate) ended: bool,
}

impl Cluster {
    /// Returns a cluster whose nodes have not started. `plan` must already have its workload.
    pub(crate) fn with_plan(seed: u64, scenario: Scenario, mut plan: Plan, mut rng: Rng) -> Self {
        let options = scenario.options;
        let degraded = Degraded::new(scenario, &mut plan, &mut rng);
        let repair = Repair::new(scenario, &mut plan, &mut rng);
        let splits = Splits::new(scenario, repair.loses_disks(), &mut plan, &mut rng);
        let strangers = Strangers::new(scenario, &plan, &mut rng);
        let cores =
            scenario.cores.then(|| Cores::new(&mut plan, scenario.plant(), Rng::new(rng.next())));
        let stalls = Stalls::new(scenario, &mut plan, &mut rng);
        let has_others = degraded.is_some()
            || repair.loses_disks()
            || strangers.is_some()
            || cores.is_some()
            || stalls.is_some();
        let bandwidth = Bandwidth::new(scenario, has_others, &mut plan, &mut rng);
        let shards = (0..plan.nodes).map(|node| plan.shards_of(node)).collect();
        let network = Network::new(shards, Rng::new(rng.next()));
        let mut nodes: Vec<Node> =
            (0..plan.nodes).map(|node| Node::new(node, 0, &mut rng)).collect();
        for place in plan.nodes..plan.nodes * plan.shards {
            // All shards of a node share its clock.
            let first = &nodes[place % plan.nodes];
            let (rate, wall_skew_ms) = (first.rate, first.wall_skew_ms);
            let node = Node::new(place % plan.nodes, place / plan.nodes, &mut rng);
            nodes.push(Node { rate, wall_skew_ms, ..node });
        }
        if scenario.plant() == Some(Plant::NewestSnapshotOnly) {
            nodes.iter().for_each(|node| node.store.borrow_mut().newest_only = true);
        }
        let kv = KeyValue::new(&plan, &mut rng);
        Self {
            seed,
            now: 0,
            until: options.until,
            plant: scenario.plant(),
            queue: Queue::default(),
            network,
            nodes,
            kv,
            cores,
            has_short_turns: scenario.short_turns,
            has_follower_reads: scenario.follower_reads,
            is_on_disk: scenario.is_on_disk() && plan.reshard.is_none() || splits.is_on_disk(),
            leases: Leases::new(scenario),
            lifecycle: Lifecycle::new(plan.groups),
            operator: Operator::default(),
            messaging: Messaging::default(),
            reshard: Reshard::default(),
            splits,
            service: None,
            oracle: Oracle::default(),
            trace: Trace::new(options.trace_from, options.until),
            next_ticket: 0,
            stats: Report::default(),
            dies_at: options.dies_at,
            beyond: options.beyond.then(Beyond::default),
            new_disk: None,
            lost_disks: Vec::new(),
            repair,
            strangers,
            stalls,
            degraded,
            bandwidth,
            machine_faults: None,
            healed: None,
            stalled_until: 0,
            quiet: false,
            served: BTreeMap::new(),
            failure: None,
            ended: false,
            plan,
            rng,
        }
    }

    /// Processes the next event. Returns false instead if the run has ended.
    pub(crate) fn process_event(&mut self) -> bool {
        if self.failure.is_some() || self.ended {
            return false;
        }
        let Some((at, event)) = self.queue.pop().filter(|(at, _)| *at <= self.until) else {
            return false;
        };
        self.now = at;
        self.stats.events += 1;
        if self.stats.events > EVENTS_MAX {
            self.fail(format!("Progress: the run exceeded {EVENTS_MAX} events"));
            return false;
        }
        self.handle_event(event);
        true
    }

    pub(crate) fn fail(&mut self, what: String) {
        let counts = self.beyond.as_ref().is_none_or(|beyond| beyond.counts(&what));
        if !counts || self.failure.is_some() {
            return;
        }
        let at = self.now;
        self.trace.note(at, &[99], || format!("BROKEN {what}"));
        self.failure = Some(Failure { at, what });
    }

    pub(crate) fn require(&mut self, checked: CheckResult) {
        if let Err(what) = checked {
            self.fail(what);
        }
    }

    pub(crate) fn end(&mut self) {
        self.ended = true;
    }

    /// Returns the groups that exist and are not being destroyed.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.lifecycle.active.values().copied().collect()
    }

    /// Returns the node's replica of a group, if the node runs and has one.
    pub(crate) fn replica_at(
        &self,
        node: usize,
        group: GroupId,
    ) -> Option<&RaftCore<GroupStorage>> {
        self.nodes[self.plan.place_of(node, group)].host.as_ref()?.shard.raft().replica(group)
    }

    /// Returns the running nodes that have a replica of a group.
    pub(crate) fn replicas_of(&self, group: GroupId) -> Vec<usize> {
        (0..self.plan.nodes).filter(|node| self.replica_at(*node, group).is_some()).collect()
    }

    pub(crate) fn leads(&self, node: usize, group: GroupId) -> bool {
        self.replica_at(node, group).is_some_and(|replica| replica.role() == Role::Leader)
    }

    /// Returns the node that leads `group` in the highest term.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<usize> {
        let leaders = (0..self.plan.nodes).filter(|node| self.leads(*node, group));
        leaders.max_by_key(|node| self.replica_at(*node, group).map(RaftCore::term))
    }

    /// Returns when a message between a client and a node arrives, if it is sent now.
    pub(crate) fn client_delay(&mut self) -> Nanos {
        self.now + self.rng.between(50_000, 400_000)
    }

    /// Schedules a turn of the shard, unless an earlier one is scheduled.
    pub(crate) fn wake(&mut self, place: usize, at: Nanos) {
        let node = &mut self.nodes[place];
        let at = at.max(node.paused_until);
        if node.turn_at.is_none_or(|planned| planned > at || planned < self.now) {
            node.turn_at = Some(at);
            self.queue.push(at, Event::Turn { node: place });
        }
    }

    /// Queues an input for the shard's next turn.
    pub(crate) fn push_input(&mut self, place: usize, input: Input) {
        if let Some(host) = &mut self.nodes[place].host {
            host.inputs.push(input);
            let at = self.now + self.rng.between(1_000, 60_000);
            self.wake(place, at);
        } else if self.is_occupied(place) {
            self.give_stranger(place, input);
        }
    }

    /// Crashes the node if a crash is due at this step. Returns whether it crashed.
    pub(crate) fn crashes_at(&mut self, place: usize, step: Step) -> bool {
        let Some((due, left)) = &mut self.nodes[place].crash_at else { return false };
        if *due != step {
            return false;
        }
        if *left > 0 {
            *left -= 1;
            return false;
        }
        let silent = self.rng.one_in(2);
        self.kill(place, silent);
        true
    }

    /// Counts a crash point of `--dies-at`: a WAL operation was submitted, has completed, or was
    /// acknowledged to peers. Crashes the node at the selected one, and returns whether it did.
    pub(crate) fn crashes_at_wal_op(&mut self, place: usize) -> bool {
        if self.dies_at.is_none() || self.healed.is_some() {
            return false;
        }
        self.stats.log_operations += 1;
        let is_due = self.dies_at == Some(self.stats.log_operations);
        if is_due {
            self.kill(place, true);
        }
        is_due
    }

    /// Routes the replies of a turn, and checks the invariants on the shard's new state.
    pub(crate) fn finish_turn(&mut self, place: usize, output: TurnOutput) {
        let node = place % self.plan.nodes;
        let mut removed = Vec::new();
        self.check_ranges();
        for observation in output.observations {
            match observation {
                Observation::Installed { group, .. } if self.splits.is_abandoned(group) => continue,
                Observation::Tombstoned { group } => removed.push(group),
                _ => {}
            }
            let checked =
                self.repair.observe(node, &observation).and(self.oracle.observe(node, observation));
            self.require(checked);
        }
        self.check_changes(place);
        self.check_handoffs(place);
        for (ticket, outcome) in output.replies {
            self.route_outcome(place, ticket, outcome);
        }
        let Some(host) = &self.nodes[place].host else { return };
        let removed = removed.into_iter().filter_map(|group| host.shard.raft().tombstone(group));
        removed.for_each(|tombstone| self.oracle.record_tombstone(node, tombstone));
        let applied = std::mem::take(&mut *host.applied.borrow_mut());
        let mut violations = Vec::new();
        let mut new_commits = Vec::new();
        for group in host.shard.raft().groups() {
            let Some(replica) = host.shard.raft().replica(group) else { continue };
            violations.extend(self.oracle.check_not_removed(node, group, replica.term()).err());
            if self.splits.is_abandoned(group) {
                continue;
            }
            let stopped = host.shard.has_stopped(group) && !host.shard.has_failed();
            let lost = self.beyond.as_ref().is_some_and(|beyond| beyond.lost)
                || self.machine_faults.as_ref().is_some_and(|it| it.is_faulty(node))
                || self.service.as_ref().is_some_and(|it| it.may_be_damaged(node));
            if stopped
                && (self.nodes[place].is_corrupt || lost || self.repair.may_stop(node, group))
            {
                // The replica had a reason to stop, and its earlier actions were checked.
                continue;
            }
            if stopped {
                violations.push(format!(
                    "Sound Nodes Serve: node {} stopped its replica of group {group} although its \
                     disk is intact",
                    place + 1
                ));
            }
            // A failed shard runs no replica, and does not publish a change that its WAL refused.
            if !host.shard.has_failed() {
                violations.extend(is_listed(&host.view, group, replica.conf()).err());
            }
            let term_at = |index: Index| replica.term_at(index);
            violations.extend(
                self.oracle.check_commit_kept(node, group, replica.commit(), term_at).err(),
            );
            match self.oracle.check_commit(node, group, replica.commit(), term_at) {
                // A group that is being destroyed may already lack a quorum of replicas.
                Ok(true) if self.lifecycle.has(group) => {
                    new_commits.push((group, confs_of(replica)))
                }
                Ok(_) => {}
                Err(what) => violations.push(what),
            }
            if replica.role() == Role::Leader {
                let conf = replica.conf();
                let checked = self.oracle.check_leader(node, group, replica.term(), conf, term_at);
                violations.extend(checked.err());
            }
        }
        for entry in applied {
            // An on-disk state machine lags behind its shard, and checks the order itself.
            if self.is_on_disk {
                self.oracle.forget_applied(node, entry.group);
            }
            violations.extend(self.oracle.check_applied(node, entry).err());
        }
        for (group, confs) in new_commits {
            let holders = self.holders(group);
            violations.extend(self.oracle.record_commit(group, confs, &holders).err());
        }
        violations.into_iter().for_each(|what| self.fail(what));
    }

    /// Checks that the newest committed entry of a group is still durable on a quorum.
    pub(crate) fn check_durable(&self, group: GroupId) -> CheckResult {
        self.oracle.check_durable(group, &self.holders(group))
    }

    /// The nodes that have the newest committed entry of a group on their disks.
    fn holders(&self, group: GroupId) -> BTreeSet<NodeId> {
        let top = self.oracle.top(group);
        let holds = |log: Option<&NodeLog>, store: &SnapshotStore| {
            log.and_then(|log| log.term(group, top.index)) == Some(top.term)
                || store.last_of_all(group).index >= top.index
        };
        let current = self.nodes.iter().filter(|it| holds(it.log.as_deref(), &it.store.borrow()));
        let lost = self.lost_disks.iter().filter(|it| holds(it.log.as_deref(), &it.store));
        current.map(Node::id).chain(lost.map(|disk| disk.node)).collect()
    }

    pub(crate) fn take_report(&mut self) -> Report {
        Report {
            seed: self.seed,
            hash: self.trace.hash(),
            simulated: self.now,
            elections: self.stats.elections + self.oracle.elections,
            installs: self.stats.installs + self.oracle.installs,
            committed: self.stats.committed + self.oracle.committed() as u64,
            checked: self.stats.checked + self.oracle.checked,
            configurations: self.stats.configurations + self.oracle.configurations,
            buried: self.stats.buried + self.oracle.buried,
            destroyed: self.stats.destroyed + self.lifecycle.destroyed,
            lost: self.beyond.as_ref().is_some_and(|beyond| beyond.lost),
            failure: self.failure.take(),
            trace: self.trace.take_lines(),
            ..std::mem::take(&mut self.stats)
        }
    }
}

/// Returns the configurations under which a replica may have committed in its last turn: the
/// newest, and the previous one, because a change may have been appended after the entry.
fn confs_of(replica: &RaftCore<impl Storage>) -> Vec<ConfState> {
    let before = replica.conf_index().0.checked_sub(1).and_then(|at| replica.conf_at(Index(at)));
    [Some(replica.conf()), before].into_iter().flatten().cloned().collect()
}
