//! Changes the nodes and groups of a whole cluster, from a thread that may block.

mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_lite::future;
use net::transfers::SnapshotTransfer;
use raft_core::{ConfChange, GroupId, NodeId, Term};

use super::client::Client;
use super::comparison;
use crate::api::admin_step::AdminStep;
use crate::api::digest::ReplicaDigests;
use crate::api::nodes::NodeRecord;
use crate::api::view::NodeSpec;
use crate::placement::goals::{self, GoalError, Goals};
use crate::placement::plan::{Seen, Step};
use crate::placement::{self, Executor, POLL_INTERVAL};
use crate::procedure::error::ClusterAdminError;
use crate::procedure::{Procedures, Result};
use crate::telemetry::blocking;

/// The time in which a change of the node table should reach every connected node.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds, drains and replaces nodes, and creates, restores and recovers groups, through any node.
/// Created by [`Client::cluster_admin`].
///
/// Every call blocks, and keeps each group available. It stores nothing of its own, so repeat it
/// after an error or a crash.
#[derive(Clone, Debug)]
pub struct ClusterAdmin {
    client: Client,
    timeout: Duration,
}

impl Client {
    /// Returns an interface for changes that take several steps. A change fails after `timeout`
    /// without progress. The bytes of a snapshot count as progress.
    #[must_use]
    pub fn cluster_admin(&self, timeout: Duration) -> ClusterAdmin {
        ClusterAdmin { client: self.clone(), timeout }
    }
}

impl ClusterAdmin {
    /// Adds a node without replicas, and waits until all of its shards respond. Start it with
    /// [`EngineConfig::join`](crate::EngineConfig::join) and the addresses of the others.
    pub fn add_node(&self, spec: &NodeSpec) -> Result {
        let view = self.client.view();
        let is_other = view.node_spec(spec.id).is_some_and(|it| it.peer_addr != spec.peer_addr);
        if is_other && view.is_connected(spec.id) {
            return Err(ClusterAdminError::Usage("a node with this ID runs at another address"));
        }
        self.retry(|| self.run(view.node(), GroupId(0), self.record_step(spec, false)?))?;
        // The first connection reveals the number of shards. The others may open later.
        self.retry(|| self.run(spec.id, GroupId(0), AdminStep::nodes()))?;
        self.retry(|| block_on(self.procedures().reports(spec.id)).map(drop))
    }

    /// Moves every replica of a node, which may be down, to the other nodes.
    pub fn drain_node(&self, node: NodeId) -> Result {
        self.retry(|| self.known_record(node))?;
        self.drain(node, None)
    }

    /// Removes a drained node from the cluster.
    pub fn remove_node(&self, node: NodeId) -> Result {
        let view = self.client.view();
        self.retry(|| {
            let spec = self.known_record(node)?.spec;
            let seen = self.observe()?;
            for group in self.groups(&seen)? {
                let leader = seen.get(&group).and_then(Seen::leader);
                let (_, report) = leader.ok_or(GoalError::NoLeader(group))?;
                if report.conf.contains(node) || report.epoch > report.commit {
                    return Err(ClusterAdminError::NotDrained(node, group));
                }
            }
            let removal = self.record_step(&spec, true)?;
            if node != view.node() {
                return self.run(view.node(), GroupId(0), removal);
            }
            // A node cannot remove itself, and the one that removes it then disconnects.
            let nodes = view.nodes();
            let responds =
                |other: &NodeId| self.run(*other, GroupId(0), AdminStep::nodes()).is_ok();
            let other = nodes.iter().map(|it| it.id).filter(|other| *other != node).find(responds);
            let other = other.ok_or(ClusterAdminError::Usage("no other node responds"))?;
            let Err(error) = self.run(other, GroupId(0), removal) else { return Ok(()) };
            // If the other nodes stay connected, it may have crashed before it stored the record.
            let started = Instant::now();
            while nodes.iter().any(|it| it.id != node && view.is_connected(it.id)) {
                if started.elapsed() > GOSSIP_TIMEOUT {
                    return Err(error);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            Ok(())
        })
    }

    /// [Adds](Self::add_node) `new`, moves the replicas of `old` to it, and removes `old`, which
    /// may be down. Call it on any node that is in the cluster already.
    pub fn replace_node(&self, old: NodeId, new: &NodeSpec) -> Result {
        if old == new.id {
            return Err(ClusterAdminError::Usage("the replacement needs another node ID"));
        }
        self.retry(|| self.known_record(old))?;
        self.add_node(new)?;
        self.drain(old, Some(new.id))?;
        self.remove_node(old)
    }

    /// Gives a group a voter on `added` and no replica on `removed`. The group needs a leader.
    /// With both, it fails if a concurrent change alters the resulting number of voters.
    pub fn change_replicas(
        &self,
        group: GroupId,
        added: Option<NodeId>,
        removed: Option<NodeId>,
    ) -> Result {
        let (basis, goals) = self.plan(|seen| {
            let groups = goals::chosen(seen, Some(group.number()))?;
            groups.iter().try_for_each(|group| self.check_running(*group, &seen[group]))?;
            Ok(goals::changed(seen, &groups, added, removed)?)
        })?;
        Ok(placement::reach_from(&mut &*self, &basis, goals, self.timeout).map(drop)?)
    }

    /// Fails if the replicas of all voters have stopped, so that waiting for a leader is useless.
    fn check_running(&self, group: GroupId, seen: &Seen) -> Result {
        let mut voters = seen.reports.values().flat_map(|report| &report.conf.voters);
        let Some(&first) = voters.clone().next() else { return Ok(()) };
        if voters.all(|node| seen.reports.get(node).is_some_and(|report| report.stopped)) {
            return Err(future::block_on(self.procedures().replica_failure(first, group)));
        }
        Ok(())
    }

    /// Compares the digests of a group's replicas at one log index, while writes continue. A member
    /// that is down, or does not reach the index within the timeout, is listed as unchecked.
    pub fn compare_replicas(&self, group: GroupId) -> Result<ReplicaDigests> {
        let status = || {
            let leader = self.client.view().leader(group).ok_or(GoalError::NoLeader(group))?;
            let report = self.run(leader, group, AdminStep::status())?;
            if report.leads { Ok(report) } else { Err(GoalError::NoLeader(group).into()) }
        };
        comparison::compare(&self.client, self.timeout, || self.retry(status))
    }

    /// Returns the replicas of each group on the nodes that respond.
    pub fn observe(&self) -> Result<BTreeMap<GroupId, Seen>> {
        block_on(self.procedures().observe())
    }

    /// Returns all groups, including those whose replicas do not respond.
    fn groups(&self, seen: &BTreeMap<GroupId, Seen>) -> Result<Vec<GroupId>, GoalError> {
        let mut groups = goals::chosen(seen, None)?;
        let numbers = BTreeSet::from_iter(groups.iter().map(|group| group.number()));
        let known = self.client.view().groups();
        groups.extend(known.iter().map(|it| it.id).filter(|it| !numbers.contains(&it.number())));
        Ok(groups)
    }

    fn drain(&self, node: NodeId, replacement: Option<NodeId>) -> Result {
        let goals = |seen: &BTreeMap<GroupId, Seen>| {
            let up = seen.values().take(1).flat_map(|it| it.reachable.difference(&it.draining));
            let candidates = up.copied().filter(|other| *other != node).collect();
            Ok(goals::drained(seen, &self.groups(seen)?, node, replacement, &candidates, false)?)
        };
        Ok(placement::drain(&mut &*self, self.timeout, |admin| admin.plan(goals))?.map(drop)?)
    }

    /// Returns an observation, and the goals for it.
    fn plan(
        &self,
        goals: impl Fn(&BTreeMap<GroupId, Seen>) -> Result<Goals>,
    ) -> Result<(BTreeMap<GroupId, Seen>, Goals)> {
        self.retry(|| {
            let seen = self.observe()?;
            goals(&seen).map(|goals| (seen, goals))
        })
    }

    /// Returns a node's record, also after its removal.
    fn record(&self, node: NodeId) -> Result<Option<NodeRecord>> {
        let records = self.run(self.client.view().node(), GroupId(0), AdminStep::nodes())?;
        Ok(records.into_iter().find(|record| record.spec.id == node))
    }

    fn known_record(&self, node: NodeId) -> Result<NodeRecord> {
        self.record(node)?.ok_or(ClusterAdminError::UnknownNode(node))
    }

    /// Returns the step that stores a node's record. The node that runs it tells the others.
    fn record_step(&self, spec: &NodeSpec, removed: bool) -> Result<AdminStep<()>> {
        // Records of version 0 come from a node's configuration, and stay on that node.
        let version = self.record(spec.id)?.map_or(1, |known| {
            let is_same = (&known.spec, known.removed) == (spec, removed);
            (known.version + u64::from(!is_same)).max(1)
        });
        let record = NodeRecord { spec: spec.clone(), version, removed };
        Ok(AdminStep::set_node(record))
    }

    fn procedures(&self) -> Procedures<'_, Client> {
        Procedures::new(&self.client, self.timeout)
    }

    fn run<T>(&self, node: NodeId, group: GroupId, step: AdminStep<T>) -> Result<T> {
        future::block_on(self.procedures().run(node, group, step))
    }

    /// Repeats `attempt` while it fails for a reason that may pass, until the timeout.
    fn retry<T>(&self, attempt: impl Fn() -> Result<T>) -> Result<T> {
        block_on(self.procedures().retry(async || attempt()))
    }
}

/// Runs a procedure to its end, unless this is a shard's thread.
fn block_on<T>(procedure: impl Future<Output = Result<T>>) -> Result<T> {
    if blocking::refuse("ClusterAdmin") {
        return Err(ClusterAdminError::Usage("this call would block a shard's thread"));
    }
    future::block_on(procedure)
}

impl Executor for &ClusterAdmin {
    fn observe(&mut self) -> BTreeMap<GroupId, Seen> {
        ClusterAdmin::observe(self).unwrap_or_default()
    }

    fn transfers(&mut self, group: GroupId, node: NodeId) -> Vec<SnapshotTransfer> {
        self.run(node, group, AdminStep::transfers()).unwrap_or_default()
    }

    fn replica_fault(&mut self, group: GroupId, node: NodeId) -> Option<String> {
        self.run(node, group, AdminStep::fault()).ok()?
    }

    fn execute(&mut self, group: GroupId, step: &Step) -> Result<Option<Term>, String> {
        tracing::info!(%group, ?step, "changing the placement");
        let change =
            |leader, change, epoch| self.run(leader, group, AdminStep::change(change, epoch));
        let done = match *step {
            Step::Join(node) => {
                return self
                    .run(node, group, AdminStep::join())
                    .map(Some)
                    .map_err(|it| it.to_string());
            }
            Step::Drop(node, epoch) => self.run(node, group, AdminStep::drop_replica(epoch)),
            Step::Transfer(leader, to) => self.run(leader, group, AdminStep::transfer(to)),
            Step::Leave(leader) => change(leader, ConfChange::Leave, None).map(drop),
            Step::Change(leader, epoch, ref steps) => {
                change(leader, ConfChange::new(steps.iter().copied()), Some(epoch)).map(drop)
            }
            Step::Done | Step::Wait(_) | Step::Blocked(_) => Ok(()),
        };
        done.map(|()| None).map_err(|error| error.to_string())
    }
}
