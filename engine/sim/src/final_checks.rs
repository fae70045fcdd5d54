//! End-of-run checks: availability, convergence, membership and linearizability.

use raft_core::{ConfState, GroupId, RaftCore, Role};

use crate::NANOS_PER_MS;
use crate::cluster::Cluster;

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
        violations.extend(self.unsecured_pairs());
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
        violations.extend(self.history_violations());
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
                let expected = goal.with.contains(&place.id()).then_some(&wanted);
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
