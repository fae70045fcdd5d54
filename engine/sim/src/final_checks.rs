//! End-of-run checks: availability, convergence, membership and linearizability.

use linearizability::{Verdict, check};
use raft_core::{ConfState, GroupId, RaftCore, Role};

use crate::cluster::Cluster;
use crate::model::{Operation, initial_state};
use crate::workload::Command;
use crate::{NANOS_PER_MS, Nanos};

/// The search limit for one object.
const SEARCH_LIMIT: usize = 100_000;
/// The maximum number of operations that are printed for a violation.
const PRINTED_MAX: usize = 24;

impl Cluster {
    pub(crate) fn run_final_checks(&mut self) {
        let mut violations = self.unrepaired();
        // Clients keep retrying a group that has lost its quorum, and then use no other.
        let is_available = self.groups().into_iter().all(|group| self.must_recover(group));
        let due = self.healed.unwrap_or_default() + self.plan.recovery_ms * NANOS_PER_MS;
        let used = |group: &GroupId| group.number() <= self.plan.objects.len() as u64;
        for group in self.groups().into_iter().filter(used).filter(|_| is_available) {
            if self.served.get(&group).is_none_or(|at| *at < due) {
                violations.push(format!("Recovery: group {group} served no request after healing"));
            }
        }
        violations.extend(self.without_uuid());
        violations.extend(self.convergence_violations());
        violations.extend(self.membership_violations());
        violations.extend(self.check_node_tables().err());
        violations.extend(match self.plan.reshard {
            Some(_) => self.check_reshard().err(),
            None => self.undelivered_mail().err(),
        });
        for node in &self.nodes {
            let open = node.host.as_ref().and_then(|h| h.pending.keys().next());
            if let Some(ticket) = open.filter(|_| is_available) {
                violations.push(format!(
                    "One Answer: request {ticket} at node {} got no reply",
                    node.node + 1
                ));
            }
        }
        for (key, history) in &self.history {
            match check(history, initial_state(history), SEARCH_LIMIT) {
                Verdict::Linearizable => {}
                Verdict::Undecided => self.stats.undecided += 1,
                Verdict::Violation => violations.push(explain_violation(key, history)),
            }
        }
        violations.into_iter().for_each(|what| self.fail(what));
        self.end();
    }

    /// Checks that all nodes run, and that each group has one leader and equal replicas. Returns
    /// the violations.
    pub(crate) fn convergence_violations(&mut self) -> Vec<String> {
        let mut violations = Vec::new();
        let absent = Vec::from_iter((0..self.plan.nodes).filter(|node| self.is_absent(*node)));
        for group in self.groups() {
            if !self.must_recover(group) {
                continue;
            }
            let mut states = Vec::new();
            let (mut leaders, mut peers) = (0, Vec::new());
            let used = self.nodes.iter_mut().filter(|node| self.plan.uses(node));
            for node in used.filter(|node| !absent.contains(&node.node)) {
                let Some(host) = &mut node.host else {
                    violations.push(format!("Recovery: node {} is not running", node.node + 1));
                    continue;
                };
                let Some(replica) = host.shard.raft().replica(group) else { continue };
                leaders += u32::from(replica.role() == Role::Leader);
                peers.extend(replica.peers());
                let applied = replica.status().applied;
                states.push((applied, host.digest(group)));
            }
            if leaders != 1 {
                violations.push(format!("Recovery: group {group} has {leaders} leaders"));
            }
            if states.windows(2).any(|pair| pair[0] != pair[1]) {
                violations.push(format!(
                    "Equal States: replicas of group {group} did not converge: (applied index, \
                     digest) = {states:?}; leader's peer progress = {peers:?}"
                ));
            }
        }
        violations
    }
}

impl Cluster {
    /// Checks that destroyed groups have no replicas, and that the others have the members that
    /// were last requested. Returns the violations.
    pub(crate) fn membership_violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for node in &self.nodes {
            let hosted = node.host.iter().flat_map(|host| host.shard.raft().groups());
            for group in hosted.filter(|group| !self.lifecycle.has(*group)) {
                let node = node.node + 1;
                violations.push(format!(
                    "The Dead Stay Dead: node {node} still hosts destroyed group {group}"
                ));
            }
        }
        for (group, goal) in self.operator.goals.iter().filter(|(g, _)| self.must_recover(**g)) {
            for node in 0..self.plan.nodes {
                let place = &self.nodes[self.plan.place_of(node, *group)];
                let Some(host) = &place.host else { continue };
                let conf = host.shard.raft().replica(*group).map(RaftCore::conf);
                let wanted = ConfState::of_voters(goal.with.iter().copied());
                let expected = Some(&wanted).filter(|_| goal.with.contains(&place.id()));
                if conf != expected {
                    violations.push(format!(
                        "Members As Wanted: group {group} should be on {:?}, but node {} has \
                         configuration {conf:?}",
                        goal.with,
                        node + 1
                    ));
                }
            }
        }
        violations
    }
}

/// Returns the shortest prefix of a history that is not linearizable.
fn shortest_violation(history: &[Operation]) -> Vec<Operation> {
    let mut ends: Vec<Nanos> = history.iter().filter_map(|o| Some(o.answer.as_ref()?.0)).collect();
    ends.sort_unstable();
    let until = |end: Nanos| -> Vec<Operation> {
        let begun = history.iter().filter(|operation| operation.started <= end).cloned();
        let cut = begun.map(|mut operation| {
            operation.answer = operation.answer.filter(|(at, _)| *at <= end);
            operation
        });
        cut.filter(|operation| operation.answer.is_some() || !operation.action.is_read()).collect()
    };
    let is_valid = |end: &Nanos| {
        let part = until(*end);
        check(&part, initial_state(&part), SEARCH_LIMIT) != Verdict::Violation
    };
    let first = ends.partition_point(is_valid);
    let mut part = ends.get(first).map_or_else(|| history.to_vec(), |end| until(*end));
    part.sort_by_key(|operation| operation.started);
    part
}

/// Formats the message for a history that is not linearizable.
fn explain_violation(object: &str, history: &[Operation]) -> String {
    let mut text = format!("Linearizability: no valid order for the history of {object}:");
    let history = shortest_violation(history);
    let sets_ttl =
        |o: &Operation| matches!(o.action.command, Command::SetFor(..) | Command::Expire(_));
    let has_ttl = history.iter().any(sets_ttl);
    for operation in &history[history.len().saturating_sub(PRINTED_MAX)..] {
        let started = operation.started / 1000;
        let (ended, reply) = match &operation.answer {
            Some((at, reply)) => ((at / 1000).to_string(), format!("{reply:?}")),
            None => ("?".to_owned(), "unknown".to_owned()),
        };
        let (client, key, command) =
            (operation.client, operation.action.key, &operation.action.command);
        let request = format!("key {key} {command:?}").replace("....", "");
        text += &format!("\n  {started:>10}..{ended:>10} us client {client}: {request} -> ");
        text += &reply.replace("....", "");
        if has_ttl {
            text += &format!(" at {}..{} ms", operation.floor_ms, operation.ceiling_ms);
        }
    }
    text
}
