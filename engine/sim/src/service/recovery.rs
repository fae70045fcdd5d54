//! Ends the faults, and checks that the cluster recovers and converges.

use std::collections::BTreeSet;

use engine::internal::procedure::Request;
use engine::{GroupId, Op};
use ranges::bare::{HOME, RangeInfo, parse_record, read_record};

use super::ServiceEvent;
use super::damage::Damage;
use super::runtime::Runtime;
use crate::boot::SharedNode as _;
use crate::cluster::Cluster;
use crate::oracle::{CheckResult, is_quorum};
use crate::{NANOS_PER_MS, Nanos};

const RETRY_INTERVAL: Nanos = 200 * NANOS_PER_MS;
/// A reserved child tries to cancel its split every 30 election timeouts.
const RECOVERY_TIMEOUT: Nanos = 90_000 * NANOS_PER_MS;

impl Runtime {
    /// Repeats `attempt` until it succeeds. If it still fails long after the faults have ended, its
    /// error ends the run.
    pub(super) async fn eventually<T>(&self, attempt: impl AsyncFn() -> Result<T, String>) -> T {
        let started = self.now();
        loop {
            let violation = match attempt().await {
                Ok(value) => return value,
                Err(violation) => violation,
            };
            let (healed, now) = (self.healed(), self.now());
            self.cluster().trace.note(now, &[102], || format!("OPERATOR waits: {violation}"));
            if healed.is_some_and(|at| now > at.max(started) + RECOVERY_TIMEOUT) {
                self.cluster().fail(violation);
            }
            self.sleep(RETRY_INTERVAL).await;
        }
    }

    fn healed(&self) -> Option<Nanos> {
        self.cluster().healed
    }

    /// Waits until the victim's replicas equal the others.
    #[cfg(feature = "scenarios")]
    pub(super) async fn await_equal_replicas(&self) {
        self.eventually(async || {
            self.rebuild_undecided().await;
            self.cluster().check_damage_repaired()
        })
        .await;
    }

    /// Rebuilds the replicas of the victim that no majority can outvote, as an operator would.
    async fn rebuild_undecided(&self) {
        let rebuilds = self.cluster().undecided_rebuilds();
        for (node, request) in rebuilds {
            let has_begun = self.call(node, request).await.is_ok();
            self.cluster().count("damage", "replicas rebuilt by the operator", has_begun);
        }
    }

    pub(super) async fn heal(&self) {
        self.cluster().service_event(ServiceEvent::Heal);
        self.eventually(async || {
            self.cluster().check_service_recovered()?;
            self.probe_groups().await
        })
        .await;
        self.cluster().note("OPERATOR sees that the cluster has recovered".to_owned());
        self.cluster().service_mut().has_recovered = true;
    }

    /// Every node must reach every group, also if the workload sends nothing more.
    async fn probe_groups(&self) -> CheckResult {
        let nodes = self.cluster().living_members();
        let groups = self.cluster().groups();
        for (node, group) in nodes.into_iter().flat_map(|n| groups.iter().map(move |g| (n, *g))) {
            let request = (GroupId(group.number()), Op::Read(RangeInfo::query()));
            if let Err(error) = self.call(node, request).await {
                return Err(format!(
                    "Recovery: node {} cannot read group {group}: {error}",
                    node + 1
                ));
            }
        }
        Ok(())
    }

    /// Cancels the other tasks, heals the cluster, and runs the final checks.
    pub(super) async fn settle(&self) {
        self.executor().cancel_spawned();
        self.heal().await;
        let record = self
            .eventually(async || {
                let (_, record) = self.read_record().await?;
                if record.running() > 0 {
                    return Err(format!("Recovery: these never end: {:?}", record.changes()));
                }
                self.rebuild_undecided().await;
                self.cluster().check_service_converged().map(|()| record)
            })
            .await;
        let mut cluster = self.cluster();
        cluster.count("autopilot", "automatic moves", record.moves_done);
        cluster.count("autopilot", "automatic merges", record.merges_done);
        let added = cluster.service().settings.nodes..;
        let replicas = cluster.groups().into_iter().flat_map(|group| cluster.replicas_of(group));
        let on_added = replicas.filter(|node| added.contains(node)).count();
        cluster.count("autopilot", "replicas on added nodes", on_added as u64);
        cluster.service().processes.values().for_each(|process| process.store().check_rows());
        cluster.follow_ledger();
    }

    /// Waits until the cluster can lose a node. A voter that has missed a split has no replica of
    /// the child, and gets one only from a leader.
    pub(super) async fn await_redundancy(&self, node: usize) {
        self.eventually(async || {
            if let Some(split) = self.read_record().await?.1.splits.first() {
                return Err(format!("Recovery: this never ends: {split}"));
            }
            let cluster = self.cluster();
            match cluster.groups().into_iter().find(|group| !cluster.can_lose(*group, node)) {
                Some(group) => {
                    Err(format!("Workload: group {group} cannot lose node {}", node + 1))
                }
                None => Ok(()),
            }
        })
        .await;
    }

    pub(super) async fn read_record(&self) -> Result<(u64, autopilot::Record), String> {
        let node = self.cluster().draw_member();
        let outcome = self.call(node, (HOME, read_record())).await;
        let stored = outcome.as_deref().ok().and_then(parse_record).filter(|it| it.0 > 0);
        stored.ok_or_else(|| format!("Recovery: the autopilot has no record: {outcome:?}"))
    }
}

impl Cluster {
    /// Whether the other replicas that have entries are a quorum.
    fn can_lose(&self, group: GroupId, lost: usize) -> bool {
        let others = (0..self.plan.nodes).filter(|node| *node != lost);
        let replicas =
            others.filter_map(|it| Some((self.nodes[it].id(), self.replica_at(it, group)?)));
        let replicas = Vec::from_iter(replicas.filter(|(_, it)| it.status().durable.0 > 0));
        let nodes = replicas.iter().map(|(node, _)| *node).collect();
        !replicas.is_empty() && replicas.iter().all(|(_, it)| is_quorum(it.conf(), &nodes))
    }

    pub(super) fn check_service_recovered(&self) -> CheckResult {
        let (service, living) = (self.service(), self.living_members());
        let can_replace = service.settings.placement.enabled && living.len() >= self.plan.replicas;
        for group in self.groups() {
            let leader = self.leader_of(group).and_then(|node| self.replica_at(node, group));
            let conf = leader.ok_or(format!("Recovery: group {group} has no leader"))?.conf();
            let nodes = conf.voters.iter().map(|voter| voter.0 as usize - 1);
            let mut needed = nodes.filter(|node| can_replace || living.contains(node));
            if conf.voters.len() < self.plan.replicas
                || needed.any(|node| self.replica_at(node, group).is_none())
            {
                return Err(format!("Recovery: group {group} lacks a replica: {conf:?}"));
            }
        }
        if self.now < self.stalled_until {
            return Err("Recovery: a state machine is still stalled".to_owned());
        }
        service.ledger.borrow().check_complete()
    }

    /// Returns a request for each replica of the victim that differs from an unconfirmed copy.
    fn undecided_rebuilds(&self) -> Vec<(usize, (GroupId, Op))> {
        let processes = &self.service().processes;
        let victim = self.service().settings.victim.filter(|it| it.damage == Damage::Divergence);
        let Some((victim, own)) = victim.and_then(|it| processes.get_key_value(&it.node)) else {
            return Vec::new();
        };
        let mut groups = BTreeSet::new();
        for process in processes.values() {
            let differs = |group: &GroupId| {
                let states = [own, process].map(|it| it.store().stored_state(*group));
                matches!(states, [Ok((at, own)), Ok((index, other))] if at == index && own != other)
            };
            groups.extend(process.store().store().registry().copies().into_iter().filter(differs));
        }
        let view = own.view();
        let rebuild = |group| Request::rebuild(view.node(), group, "it has diverged").route(&view);
        groups.into_iter().map(|group| (*victim, rebuild(group))).collect()
    }

    /// Compares the stored state of each of the victim's replicas with that of another node.
    pub(super) fn check_damage_repaired(&self) -> CheckResult {
        if let Some((node, group)) = self.find_bad_block() {
            return Err(format!(
                "Damage Is Repaired: group {group} on node {} is damaged",
                node + 1
            ));
        }
        let processes = &self.service().processes;
        let Some((victim, process)) =
            processes.iter().find(|(node, _)| self.service().is_victim(**node))
        else {
            return Ok(());
        };
        self.check_service_recovered()?;
        for group in self.groups().into_iter().filter(|it| self.replica_at(*victim, *it).is_some())
        {
            let state = process.store().stored_state(group);
            let mut others = processes.iter().filter(|(node, _)| *node != victim);
            let is_equal =
                state.is_ok() && others.any(|(_, it)| it.store().stored_state(group) == state);
            if !is_equal || process.store().store().registry().damaged().contains(&group) {
                let node = victim + 1;
                return Err(format!(
                    "Damage Is Repaired: group {group} on node {node} has {state:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_service_converged(&mut self) -> CheckResult {
        self.check_service_recovered()?;
        self.check_damage_repaired()?;
        for (node, process) in &self.service().processes {
            if !process.is_idle() {
                return Err(format!("Requests End: the router of node {} stays busy", node + 1));
            }
            let is_left = |group: &GroupId| {
                let host = self.nodes[self.plan.place_of(*node, *group)].host.as_ref();
                host.is_some_and(|host| host.shard.has_stopped(*group))
                    || self.replica_at(*node, *group).is_none()
                        && process.store().has_leftover(*group)
            };
            if let Some(group) = process.store().groups().into_iter().find(is_left) {
                return Err(format!("The Dead Stay Dead: node {} stores group {group}", node + 1));
            }
        }
        for host in self.nodes.iter().filter_map(|node| node.host.as_ref()) {
            if let Some(ticket) = host.pending.keys().next() {
                let node = host.view.node();
                return Err(format!("One Answer: request {ticket} at node {node} got no reply"));
            }
        }
        let violations = [self.membership_violations(), self.convergence_violations()];
        violations.into_iter().flatten().next().map_or(Ok(()), Err)
    }
}
