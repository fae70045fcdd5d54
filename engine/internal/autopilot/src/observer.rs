//! Turns the reports of all nodes into the planner's [`Observation`].

use std::collections::{BTreeMap, BTreeSet};

use engine::placement::plan::Seen;
use engine::{GroupId, GroupReport, NodeId, Term};

use crate::host::{Cluster, Keys};
use crate::message::{GroupUsage, Stamp, Usage};
use crate::planner::{GroupState, NodeState, Observation, Status};
use crate::record::Record;
use crate::wire::Parsed;

/// A node is absent if it has not reported for this long.
pub(crate) const ABSENT_MS: u64 = 3000;

/// The latest report of a node.
#[derive(Debug)]
struct Received<K> {
    at_ms: u64,
    stamp: Stamp,
    replicas: BTreeMap<GroupId, GroupReport>,
    is_draining: bool,
    usage: Usage<K>,
    next_id: Option<u64>,
}

/// The state that is kept for a group between observations.
#[derive(Debug, Default)]
struct History<K> {
    /// The configuration index, whether it is busy, the keys, and the broken and stray replicas.
    shape: (u64, bool, K, [Vec<u64>; 2]),
    changed_at: u64,
    /// The leader, its operation count and the time, at the start of the current rate interval.
    sample: Option<(NodeId, u64, u64)>,
    ops_per_second: Option<u64>,
}

/// The reports of the present nodes.
#[derive(Debug, Default)]
pub struct Observer<K> {
    present: BTreeMap<NodeId, Received<K>>,
    groups: BTreeMap<GroupId, History<K>>,
}

impl<K: Keys> Observer<K> {
    /// Replaces a node's report. `at_ms` is the monotonic time of its arrival.
    pub fn receive(&mut self, node: NodeId, report: Parsed<K>, at_ms: u64) {
        let Parsed { stamp, replicas: (replicas, is_draining), usage, next_id } = report;
        let replicas = replicas.into_iter().map(|report| (report.group, report)).collect();
        self.present.insert(node, Received { at_ms, stamp, replicas, is_draining, usage, next_id });
    }

    /// Forgets the reports that are too old.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.present.retain(|_, received| now_ms < received.at_ms + ABSENT_MS);
    }

    /// Returns the nodes that have reported recently.
    pub fn present(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.present.keys().copied()
    }

    pub(crate) fn stamp(&self, node: NodeId) -> Option<Stamp> {
        Some(self.present.get(&node)?.stamp)
    }

    /// Returns the term in which `node` led `group` at its latest report.
    pub(crate) fn leading_term(&self, node: NodeId, group: GroupId) -> Option<Term> {
        let report = self.present.get(&node)?.replicas.get(&group)?;
        report.leads.then_some(report.term)
    }

    /// Returns the ID for a new group with this number, once every present node has been asked.
    pub fn next_id(&self, number: u64) -> Option<GroupId> {
        let id = |from: &Received<K>| from.next_id.map(GroupId).filter(|id| id.number() == number);
        self.present.values().map(id).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Returns the state of one group. A leader that is known to be deposed does not count as one.
    pub fn seen(&self, group: GroupId) -> Seen {
        let mut seen = Seen::default();
        for (node, received) in &self.present {
            seen.reachable.insert(*node);
            seen.draining.extend(received.is_draining.then_some(*node));
            seen.reports.extend(received.replicas.get(&group).map(|r| (*node, r.clone())));
        }
        let reports = Vec::from_iter(seen.reports.iter().map(|(node, report)| (*node, report)));
        let leader = leader_of(&reports).map(|(node, _)| node);
        seen.reports.iter_mut().for_each(|(node, report)| report.leads &= Some(*node) == leader);
        seen
    }

    /// Returns what `leader` reports about the contents of `group`.
    pub fn usage(&self, leader: NodeId, group: GroupId) -> Option<&GroupUsage<K>> {
        self.present.get(&leader)?.usage.groups.get(&group.number())
    }

    /// Describes the cluster, whose nodes are `members` and any that a group or a move names.
    pub fn observe(
        &mut self,
        members: impl Iterator<Item = NodeId>,
        record: &Record,
        cluster: &Cluster,
        now_ms: u64,
    ) -> Observation<K> {
        let mut ids: BTreeSet<u64> = members.map(|node| node.0).collect();
        let replicas = cluster.replicas.min(ids.len());
        // The target of a move may have been removed from the cluster since.
        ids.extend(record.moves.values().filter_map(|change| change.add));
        let mut by_group: BTreeMap<GroupId, Vec<(NodeId, &GroupReport)>> = BTreeMap::new();
        for (node, received) in &self.present {
            for (group, report) in &received.replicas {
                by_group.entry(*group).or_default().push((*node, report));
            }
        }
        // Replicas of an earlier generation are about to be destroyed.
        let latest: BTreeMap<u64, GroupId> = by_group.keys().map(|id| (id.number(), *id)).collect();
        let mut earlier = std::mem::take(&mut self.groups);
        let interval_ms = (record.policy.cooldown_ms / 2).clamp(1000, 60_000);
        let mut groups = Vec::with_capacity(latest.len());
        for id in latest.into_values() {
            let (mut state, progress) = self.describe(id, &by_group[&id]);
            let new = || History { changed_at: now_ms, ..History::default() };
            let mut history = earlier.remove(&id).unwrap_or_else(new);
            if let Some(progress) = progress {
                history.update(&mut state, progress, interval_ms, now_ms);
            }
            self.groups.insert(id, history);
            ids.extend(state.voters.iter().filter(|_| state.has_leader));
            groups.push(state);
        }
        let nodes = ids.into_iter().map(|id| self.node(id, record)).collect();
        Observation { nodes, groups, initial_groups: cluster.initial_groups as u64, replicas }
    }

    fn node(&self, id: u64, record: &Record) -> NodeState {
        let Some(Received { usage, is_draining, .. }) = self.present.get(&NodeId(id)) else {
            let status = if record.dead.contains(&id) { Status::Dead } else { Status::Absent };
            let zone = record.zones.get(&id).cloned();
            return NodeState { id, status, zone, cores: 0, memory_limit: 0 };
        };
        let is_draining = *is_draining || record.drained.contains(&id);
        let status = if is_draining { Status::Draining } else { Status::Up };
        let Usage { cores, memory_limit, .. } = *usage;
        NodeState { id, status, zone: usage.zone.clone(), cores, memory_limit }
    }

    fn describe(
        &self,
        id: GroupId,
        reports: &[(NodeId, &GroupReport)],
    ) -> (GroupState<K>, Option<Progress>) {
        let numbers = |nodes: &[NodeId]| Vec::from_iter(nodes.iter().map(|node| node.0));
        let led = leader_of(reports).filter(|(_, report)| report.established);
        let Some((leader, report, usage)) =
            led.and_then(|(node, report)| Some((node, report, self.usage(node, id)?)))
        else {
            let latest = reports.iter().max_by_key(|(_, report)| report.epoch);
            let voters = latest.map(|(_, report)| numbers(&report.conf.voters)).unwrap_or_default();
            return (GroupState { id: id.0, voters, ..GroupState::default() }, None);
        };
        let conf = &report.conf;
        let works = |node: &NodeId| reports.iter().any(|(at, r)| at == node && !r.stopped);
        let broken = conf.voters.iter().filter(|id| self.present.contains_key(id) && !works(id));
        let hosts = reports.iter().map(|(node, _)| *node).filter(|node| !conf.contains(*node));
        let state = GroupState {
            id: id.0,
            has_leader: true,
            voters: numbers(&conf.voters),
            broken: broken.map(|node| node.0).collect(),
            strays: hosts.chain(conf.learners.iter().copied()).map(|node| node.0).collect(),
            bytes: usage.bytes,
            keys: usage.keys.clone(),
            is_busy: usage.is_busy || conf.is_joint(),
            ..GroupState::default()
        };
        let ops = usage.lookups + if K::COUNTS_ENTRIES { report.commit.0 } else { 0 };
        (state, Some(Progress { leader, epoch: report.epoch.0, ops }))
    }
}

/// The counters of a group that has a leader.
#[derive(Clone, Copy)]
struct Progress {
    leader: NodeId,
    epoch: u64,
    ops: u64,
}

impl<K: Keys> History<K> {
    /// Notes `state`, and fills in the fields that depend on earlier observations.
    fn update(&mut self, state: &mut GroupState<K>, now: Progress, interval_ms: u64, now_ms: u64) {
        let replicas = [state.broken.clone(), state.strays.clone()];
        let shape = (now.epoch, state.is_busy, state.keys.clone(), replicas);
        if shape != self.shape {
            *self = Self { shape, changed_at: now_ms, ..Self::default() };
        }
        let sample =
            self.sample.filter(|(leader, ops, _)| *leader == now.leader && *ops <= now.ops);
        let is_complete = |(.., at): &(NodeId, u64, u64)| now_ms >= at + interval_ms;
        if let Some((_, ops, at)) = sample.filter(is_complete) {
            self.ops_per_second = Some((now.ops - ops) * 1000 / (now_ms - at));
        }
        self.sample = sample.filter(|s| !is_complete(s)).or(Some((now.leader, now.ops, now_ms)));
        (state.ops_per_second, state.quiet_ms) = (self.ops_per_second, now_ms - self.changed_at);
    }
}

/// Returns the leader, unless a member or another leader has reported a later term.
fn leader_of<'a>(reports: &[(NodeId, &'a GroupReport)]) -> Option<(NodeId, &'a GroupReport)> {
    let leaders = reports.iter().filter(|(_, report)| report.leads && !report.stopped);
    let (node, leader) = *leaders.max_by_key(|(_, report)| report.term)?;
    let deposes = |(other, report): &(NodeId, &GroupReport)| {
        let is_member = leader.conf.contains(*other) || report.commit > leader.last;
        report.term > leader.term && !report.stopped && is_member
    };
    (!reports.iter().any(deposes)).then_some((node, leader))
}
