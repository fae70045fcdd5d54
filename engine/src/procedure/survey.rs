//! Asks the nodes of a cluster about a group number, and about their replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{GroupId, NodeId};

use super::{ClusterAdminError, Io, Procedures, Result};
use crate::api::admin_step::{AdminStep, AdminStepError};
use crate::api::quorum::is_majority;
use crate::api::report::ShardReport;
use crate::api::seeding::{NumberState, ReplicaSummary, SeedingOp};
use crate::placement::plan::Seen;

/// The time in which running peers connect to a node that has started: twice their longest backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The replies of the nodes that respond.
pub(super) struct Survey(BTreeMap<NodeId, NumberState>);

impl Survey {
    pub(super) fn new(states: BTreeMap<NodeId, NumberState>) -> Self {
        Self(states)
    }

    /// Returns those nodes, in ascending order.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.keys().copied().collect()
    }

    /// Returns the first generation that no node knows to be destroyed.
    pub(super) fn current(&self) -> GroupId {
        self.0.values().map(|state| state.current).max().unwrap_or_default()
    }

    pub(super) fn election_timeout(&self) -> Duration {
        let micros = self.0.values().map(|state| state.election_timeout_micros).max();
        Duration::from_micros(micros.unwrap_or_default())
    }

    /// Returns the replicas of exactly this generation.
    pub(super) fn replicas(&self, group: GroupId) -> BTreeMap<NodeId, &ReplicaSummary> {
        let all = self.0.iter().filter_map(|(node, state)| Some((*node, state.replica.as_ref()?)));
        all.filter(|(_, replica)| replica.group == group).collect()
    }
}

/// Fails unless a majority of `voters` is among `responding`.
pub(super) fn require_quorum(voters: &[NodeId], responding: &[NodeId]) -> Result {
    match voters.iter().find(|node| !responding.contains(node)) {
        Some(silent) if !is_majority(voters, |node| responding.contains(node)) => {
            Err(ClusterAdminError::Unreachable(*silent))
        }
        _ => Ok(()),
    }
}

impl<I: Io> Procedures<'_, I> {
    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
        self.io.view().nodes().iter().map(|node| node.id).collect()
    }

    /// Returns the replies of those of `nodes` that respond. Just after this node's start, silence
    /// does not mean that a peer is down, so all must respond.
    pub(super) async fn ask_each<T>(
        &self,
        nodes: &[NodeId],
        ask: impl AsyncFn(NodeId) -> Result<T>,
    ) -> Result<BTreeMap<NodeId, T>> {
        let is_connecting = self.io.now() < CONNECT_TIMEOUT;
        let mut replies = BTreeMap::new();
        for node in nodes {
            match ask(*node).await {
                Err(error) if error.is_silence() && !is_connecting => {}
                reply => _ = replies.insert(*node, reply?),
            }
        }
        Ok(replies)
    }

    pub(super) async fn survey(&self, group: GroupId, nodes: &[NodeId]) -> Result<Survey> {
        let inspect = async |node| {
            let state = NumberState::decode(&self.ask(node, group, SeedingOp::Inspect).await?);
            state.ok_or(ClusterAdminError::Step(node, AdminStepError::MalformedReply))
        };
        let states = self.ask_each(nodes, inspect).await?;
        if states.is_empty() {
            return Err(ClusterAdminError::Unreachable(self.io.view().node()));
        }
        Ok(Survey::new(states))
    }

    pub(super) async fn survey_all(&self, group: GroupId) -> Result<Survey> {
        self.survey(group, &self.all_nodes()).await
    }

    /// Returns the replicas of each group on the nodes that respond.
    pub async fn observe(&self) -> Result<BTreeMap<GroupId, Seen>> {
        let mut reports = Vec::new();
        for node in self.all_nodes() {
            match self.reports(node).await {
                Err(error) if error.is_retryable() => {}
                shards => reports.extend(shards?),
            }
        }
        Ok(Seen::collect(reports))
    }

    /// Returns the reports of all shards of a node.
    pub(crate) async fn reports(&self, node: NodeId) -> Result<Vec<(NodeId, ShardReport)>> {
        let mut reports = Vec::new();
        for shard in 0..self.io.view().shards_of(node) as u64 {
            reports.push((node, self.run(node, GroupId(shard), AdminStep::groups()).await?));
        }
        Ok(reports)
    }
}
