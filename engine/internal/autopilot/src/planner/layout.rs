//! The placement that results once all running and planned moves have finished.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use engine::GroupId;

use super::{GroupState, Observation, SETTLE_MS, Status};
use crate::host::Keys;
use crate::plant::AutopilotPlant;
use crate::record::{Move, Reason, Record};

/// A smaller replica counts as this large, so that small groups are balanced by their number.
const WEIGHT_MIN: u64 = 64 << 10;
/// No move fills a node beyond this share of its memory limit.
const FILL_PERCENT_MAX: u64 = 90;

#[derive(Debug, Default)]
struct Node {
    /// Equal for the nodes of one zone. A node without a zone shares it with no other.
    zone: usize,
    bytes: u64,
    /// The sum of the weights of its voters.
    load: u64,
    groups: BTreeSet<usize>,
}

/// Nodes and groups are named by their index in the observation.
pub(super) struct Layout<'a, K> {
    pub(super) observation: &'a Observation<K>,
    pub(super) record: &'a Record,
    nodes: Vec<Node>,
    voters: Vec<Vec<usize>>,
    /// The groups that are healthy and have no running or planned change.
    is_free: Vec<bool>,
    moves: Vec<(u64, Move)>,
    /// The numbers of the groups that cannot be repaired, by cause.
    problems: BTreeMap<&'static str, Vec<u64>>,
}

fn weight<K>(group: &GroupState<K>) -> u64 {
    group.bytes.max(WEIGHT_MIN)
}

/// The first candidate of the lowest rank among those that fit. `fits` costs more than `rank`, so
/// it is called only for a candidate that would be the best so far.
fn best_fit<R: Ord>(
    mut candidates: impl Iterator<Item = usize>,
    rank: impl Fn(&usize) -> R,
    fits: impl Fn(&usize) -> bool,
) -> Option<usize> {
    let mut best = candidates.find(&fits)?;
    let mut best_rank = rank(&best);
    for candidate in candidates {
        let candidate_rank = rank(&candidate);
        if candidate_rank < best_rank && fits(&candidate) {
            (best, best_rank) = (candidate, candidate_rank);
        }
    }
    Some(best)
}

impl<'a, K: Keys> Layout<'a, K> {
    pub(super) fn new(observation: &'a Observation<K>, record: &'a Record) -> Self {
        let mut zones = BTreeMap::new();
        let nodes = observation.nodes.iter().enumerate().map(|(index, node)| {
            let zone = node.zone.as_ref().map_or(index, |name| *zones.entry(name).or_insert(index));
            Node { zone, ..Node::default() }
        });
        let (nodes, voters) = (nodes.collect(), vec![Vec::new(); observation.groups.len()]);
        let (is_free, moves, problems) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut layout = Self { observation, record, nodes, voters, is_free, moves, problems };
        for (group, state) in observation.groups.iter().enumerate() {
            let running = record.moves.get(&state.id);
            let stays = |id: &u64| running.is_none_or(|change| !change.remove.contains(id));
            for id in state.voters.iter().copied().filter(stays).chain(running.and_then(|m| m.add))
            {
                layout.index_of(id).into_iter().for_each(|node| layout.add(group, node));
            }
            let is_present = |node: &usize| layout.status(*node) != Status::Dead;
            let is_healthy = state.has_leader
                && state.broken.is_empty()
                && state.strays.is_empty()
                && layout.voters[group].iter().all(is_present);
            let is_changing = running.is_some() || state.is_busy || record.is_resharding(state.id);
            layout.is_free.push(is_healthy && !is_changing);
        }
        layout
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.observation.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    pub(super) fn status(&self, node: usize) -> Status {
        self.observation.nodes[node].status
    }

    pub(super) fn voters(&self, group: usize) -> &[usize] {
        &self.voters[group]
    }

    pub(super) fn groups_on(&self, node: usize) -> impl Iterator<Item = usize> + '_ {
        self.nodes[node].groups.iter().copied()
    }

    pub(super) fn is_free(&self, group: usize) -> bool {
        self.is_free[group]
    }

    /// Whether a group has a leader, a working majority, and no running or planned change.
    pub(super) fn can_split_in_place(&self, group: usize) -> bool {
        let state = &self.observation.groups[group];
        let is_moving = self.record.moves.contains_key(&state.id)
            || self.moves.iter().any(|(id, _)| *id == state.id);
        let is_changing = is_moving || state.is_busy || self.record.is_resharding(state.id);
        state.has_leader && !is_changing && 2 * self.working_voters(group) > state.voters.len()
    }

    fn working_voters(&self, group: usize) -> usize {
        let broken = &self.observation.groups[group].broken;
        let nodes = self.voters[group].iter().map(|node| &self.observation.nodes[*node]);
        let present = nodes.filter(|node| matches!(node.status, Status::Up | Status::Draining));
        present.filter(|node| !broken.contains(&node.id)).count()
    }

    /// Keeps the rest of the plan away from a group.
    pub(super) fn occupy(&mut self, group: usize) {
        self.is_free[group] = false;
    }

    /// The number of planned moves.
    pub(super) fn moves(&self) -> usize {
        self.moves.len()
    }

    /// Whether `node` may take `bytes` more.
    pub(super) fn accepts(&self, node: usize, bytes: u64) -> bool {
        let limit = self.observation.nodes[node].memory_limit;
        self.status(node) == Status::Up
            && (limit == 0 || self.nodes[node].bytes + bytes <= limit / 100 * FILL_PERCENT_MAX)
    }

    fn add(&mut self, group: usize, node: usize) {
        let (state, host) = (&self.observation.groups[group], &mut self.nodes[node]);
        if host.groups.insert(group) {
            (host.bytes, host.load) = (host.bytes + state.bytes, host.load + weight(state));
            self.voters[group].push(node);
        }
    }

    fn remove(&mut self, group: usize, node: usize) {
        let (state, host) = (&self.observation.groups[group], &mut self.nodes[node]);
        if host.groups.remove(&group) {
            (host.bytes, host.load) = (host.bytes - state.bytes, host.load - weight(state));
            self.voters[group].retain(|voter| *voter != node);
        }
    }

    /// Plans to replace the voter on `from` with one on `to`, which may be the same node.
    fn plan_move(&mut self, group: usize, from: usize, to: usize, reason: Reason) {
        let (id, nodes) = (self.observation.groups[group].id, &self.observation.nodes);
        let voters = self.voters[group].len();
        let new = Move::new(None, BTreeSet::new(), voters, reason);
        let mut change = self.record.moves.get(&id).cloned().unwrap_or(new);
        change.remove.insert(nodes[from].id);
        change.remove.remove(&nodes[to].id);
        change.add = Some(nodes[to].id);
        self.remove(group, from);
        self.add(group, to);
        self.is_free[group] = false;
        self.moves.push((id, change));
    }

    /// The number of voters other than `except` in the zone of `node`.
    fn neighbours(&self, group: usize, node: usize, except: usize) -> usize {
        let zone = self.nodes[node].zone;
        self.voters[group].iter().filter(|v| **v != except && self.nodes[**v].zone == zone).count()
    }

    /// The best node for the voter on `from`.
    fn replacement(&self, group: usize, from: usize) -> Option<usize> {
        self.best_target(group, Some(from))
    }

    /// The best node for a new voter: in the least used zone, and then the least loaded.
    fn best_target(&self, group: usize, leaving: Option<usize>) -> Option<usize> {
        let bytes = self.observation.groups[group].bytes;
        let fits = |node: &usize| !self.voters[group].contains(node) && self.accepts(*node, bytes);
        let mut voters_by_zone = vec![0usize; self.nodes.len()];
        for voter in self.voters[group].iter().filter(|voter| Some(**voter) != leaving) {
            voters_by_zone[self.nodes[*voter].zone] += 1;
        }
        let rank = |to: &usize| {
            let node = &self.nodes[*to];
            (voters_by_zone[node.zone], node.load)
        };
        best_fit(0..self.nodes.len(), rank, fits)
    }

    fn note(&mut self, group: usize, problem: &'static str) {
        let number = GroupId(self.observation.groups[group].id).number();
        self.problems.entry(problem).or_default().push(number);
    }

    /// Gives another target to each running move whose target cannot take the replica any more.
    pub(super) fn redirect_moves(&mut self) {
        for (group, state) in self.observation.groups.iter().enumerate() {
            let Some(change) = self.record.moves.get(&state.id) else { continue };
            let Some((id, target)) = change.add.and_then(|id| Some((id, self.index_of(id)?)))
            else {
                continue;
            };
            let has_failed = match self.status(target) {
                Status::Up => false,
                Status::Draining | Status::Absent => !state.voters.contains(&id),
                Status::Dead => true,
            };
            if !has_failed || !state.has_leader {
                continue;
            }
            // The old voter has the data already.
            let works = |id: &&u64| state.voters.contains(id) && !state.broken.contains(id);
            let old = change.remove.iter().filter(works).filter_map(|id| self.index_of(*id));
            let mut old = old.filter(|node| self.status(*node) == Status::Up);
            match old.next().or_else(|| self.replacement(group, target)) {
                Some(to) => self.plan_move(group, target, to, change.reason),
                None => self.note(group, "wait for a node that can take a replica; add a node"),
            }
        }
    }

    /// Replaces dead and broken voters, in the groups with the fewest working ones first, and then
    /// removes stray replicas.
    pub(super) fn restore_replicas(&mut self, limit: usize) {
        let (mut damaged, mut untidy) = (Vec::new(), Vec::new());
        for (group, state) in self.observation.groups.iter().enumerate() {
            let may_be_new_or_retired = K::SPLITS_IN_PLACE && self.record.is_resharding(state.id);
            if !state.has_leader && !may_be_new_or_retired {
                self.note(group, "have no leader; the autopilot never forces a quorum");
            }
            if !state.has_leader || self.is_free[group] || self.record.moves.contains_key(&state.id)
            {
                continue;
            }
            let is_broken = |node: usize| state.broken.contains(&self.observation.nodes[node].id);
            let is_settled = state.quiet_ms >= SETTLE_MS;
            let voters = || self.voters[group].iter().copied();
            let working = self.working_voters(group);
            // A broken replica first: its repair needs no other node.
            let lost = voters().find(|node| is_settled && is_broken(*node));
            match lost.or_else(|| voters().find(|node| self.status(*node) == Status::Dead)) {
                Some(node) if 2 * working > state.voters.len() => {
                    damaged.push((working, Reverse(state.bytes), group, node));
                }
                Some(_) => self.note(group, "have no working majority; start their nodes"),
                None if is_settled && !state.strays.is_empty() => untidy.push(state),
                None => {}
            }
        }
        damaged.sort_unstable();
        for (.., group, from) in damaged {
            if self.moves.len() >= limit {
                return;
            }
            let (to, reason) = match self.status(from) {
                Status::Up => (Some(from), Reason::Repair),
                Status::Dead => (self.replacement(group, from), Reason::DeadNode),
                _ => (self.replacement(group, from), Reason::Repair),
            };
            match to {
                Some(to) => self.plan_move(group, from, to, reason),
                None => self.note(group, "wait for a node that can take a replica; add a node"),
            }
        }
        for state in untidy.into_iter().take(limit.saturating_sub(self.moves.len())) {
            let (remove, voters) = (state.strays.iter().copied().collect(), state.voters.len());
            self.moves.push((state.id, Move::new(None, remove, voters, Reason::Cleanup)));
        }
    }

    /// Adds a voter to each group that has too few and needs no other repair, fewest first.
    pub(super) fn refill(&mut self, limit: usize) {
        let Observation { groups, nodes, replicas, .. } = self.observation;
        let is_short =
            |group: &usize| self.is_free[*group] && self.voters[*group].len() < *replicas;
        let mut short = Vec::from_iter((0..groups.len()).filter(is_short));
        short.sort_by_key(|group| self.voters[*group].len());
        for group in short {
            let Some(to) = self.best_target(group, None) else {
                self.note(group, "have too few voters, and no node can take one; add a node");
                continue;
            };
            // Another change may be about to add the voter.
            if groups[group].quiet_ms >= SETTLE_MS && self.moves.len() < limit {
                self.add(group, to);
                let change = Move::refill(nodes[to].id, self.voters[group].len());
                self.moves.push((groups[group].id, change));
            }
            self.is_free[group] = false;
        }
    }

    /// Moves a voter wherever that leaves it with fewer voters in its zone.
    pub(super) fn spread_over_zones(&mut self, limit: usize) {
        let zones = self.observation.nodes.iter().filter_map(|node| node.zone.as_ref());
        if zones.collect::<BTreeSet<_>>().len() < 2 {
            return;
        }
        let up = (0..self.nodes.len()).filter(|node| self.status(*node) == Status::Up);
        let usable = up.map(|node| self.nodes[node].zone).collect::<BTreeSet<_>>().len().max(1);
        for group in 0..self.voters.len() {
            let crowd = |node: usize| (self.neighbours(group, node, node), self.nodes[node].load);
            let voters = self.voters[group].iter().copied();
            let Some(from) = voters.max_by_key(|node| crowd(*node)) else { continue };
            let (neighbours, count) = (crowd(from).0, self.voters[group].len());
            if neighbours == 0 || !self.is_free[group] {
                continue;
            }
            // With every zone at its share, the search would find nothing.
            let to = (neighbours >= count.div_ceil(usable) || count > 3)
                .then(|| self.replacement(group, from))
                .flatten();
            match to.filter(|to| self.neighbours(group, *to, from) < neighbours) {
                Some(_) if self.moves.len() >= limit => return,
                Some(to) => self.plan_move(group, from, to, Reason::Zones),
                None if 2 * (neighbours + 1) > count => {
                    self.note(group, "have a majority in one zone; add nodes in another zone");
                }
                None => {}
            }
        }
    }

    /// Moves replicas from full to empty nodes. Returns whether balancing goes on afterwards.
    ///
    /// Every move lowers the sum of the squared loads by a margin, so a sequence of them ends.
    pub(super) fn balance(&mut self, limit: usize) -> bool {
        let mut up =
            Vec::from_iter((0..self.nodes.len()).filter(|n| self.status(*n) == Status::Up));
        let total: u64 = up.iter().map(|node| self.nodes[*node].load).sum();
        let mean = total / up.len().max(1) as u64;
        let (mut is_balancing, mut has_moved) = (self.record.is_balancing, false);
        // The pairs of nodes that have no replica to exchange.
        let mut is_stuck = vec![false; self.nodes.len() * self.nodes.len()];
        loop {
            let permille = self.record.policy.tolerance_percent * if is_balancing { 5 } else { 10 };
            up.sort_by_key(|node| self.nodes[*node].load);
            let is_uneven = |from: usize, to: usize| {
                let [from, to] = [from, to].map(|node| u128::from(self.nodes[node].load));
                from * 1000 > to * u128::from(1000 + permille)
            };
            let mut pairs = up.iter().rev().flat_map(|from| {
                up.iter().take_while(|to| is_uneven(*from, **to)).map(|to| (*from, *to))
            });
            let found = pairs.find_map(|(from, to)| {
                let is_stuck = &mut is_stuck[from * self.nodes.len() + to];
                let group = if *is_stuck { None } else { self.replica_to_move(from, to, mean) };
                *is_stuck = group.is_none();
                Some((group?, from, to))
            });
            let Some((group, from, to)) = found else {
                // The groups that are moving now may have to move again.
                return is_balancing && (has_moved || !self.record.moves.is_empty());
            };
            if self.moves.len() >= limit {
                return true;
            }
            self.plan_move(group, from, to, Reason::Balance);
            (is_balancing, has_moved) = (true, true);
        }
    }

    /// The group whose move brings one of the two nodes closest to the mean.
    fn replica_to_move(&self, from: usize, to: usize, mean: u64) -> Option<usize> {
        let (high, low) = (self.nodes[from].load, self.nodes[to].load);
        let margin = low / 800 * self.record.policy.tolerance_percent.min(100);
        let below = match AutopilotPlant::EndlessRebalancing.is_enabled() {
            true => u64::MAX,
            false => (high - low).saturating_sub(margin),
        };
        let to_mean = high.saturating_sub(mean).min(mean.saturating_sub(low));
        let ideal = if to_mean > 0 { to_mean } else { (high - low) / 2 };
        let groups = &self.observation.groups;
        let is_same_zone = self.nodes[from].zone == self.nodes[to].zone;
        let fits = |group: &usize| {
            self.is_free[*group]
                && weight(&groups[*group]) < below
                && !self.voters[*group].contains(&to)
                && (is_same_zone
                    || self.neighbours(*group, to, from) <= self.neighbours(*group, from, from))
                && self.accepts(to, groups[*group].bytes)
        };
        // Moving the home group may move the coordinator, which restarts its timers.
        let rank = |g: &usize| {
            (K::may_be_home(GroupId(groups[*g].id)), weight(&groups[*g]).abs_diff(ideal))
        };
        best_fit(self.groups_on(from), rank, fits)
    }

    /// Returns the planned moves and the warnings.
    pub(super) fn finish(self) -> (Vec<(u64, Move)>, Vec<String>) {
        let warn = |(problem, groups): (&&str, &Vec<u64>)| {
            let first = Vec::from_iter(groups.iter().take(8).map(u64::to_string)).join(",");
            let more = if groups.len() > 8 { ",..." } else { "" };
            format!("{} groups ({first}{more}) {problem}", groups.len())
        };
        (self.moves, self.problems.iter().map(warn).collect())
    }
}
