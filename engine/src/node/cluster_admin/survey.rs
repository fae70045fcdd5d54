//! Asks the nodes of a cluster about a group number, and sends them [`SeedingOp`]s.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use super::{ClusterAdmin, ClusterAdminError, Result};
use crate::api::admin_step::AdminStepError;
use crate::api::cut::address_on;
use crate::api::quorum::is_majority;
use crate::api::request::RequestError;
use crate::api::seeding::{NumberState, ReplicaSummary, SeedingOp, SeedingRequest};
use crate::node::client::Pending;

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

impl ClusterAdmin {
    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
        self.client.view().nodes().iter().map(|node| node.id).collect()
    }

    /// Returns the replies of those of `nodes` that respond. Just after this node's start, silence
    /// does not mean that a peer is down, so all must respond.
    pub(super) fn ask_each<T>(
        &self,
        nodes: &[NodeId],
        ask: impl Fn(NodeId) -> Result<T>,
    ) -> Result<BTreeMap<NodeId, T>> {
        let is_connecting = self.client.time_since_open() < CONNECT_TIMEOUT;
        let mut replies = BTreeMap::new();
        for node in nodes {
            match ask(*node) {
                Err(error) if error.is_silence() && !is_connecting => {}
                reply => _ = replies.insert(*node, reply?),
            }
        }
        Ok(replies)
    }

    pub(super) fn survey(&self, group: GroupId, nodes: &[NodeId]) -> Result<Survey> {
        let states = self.ask_each(nodes, |node| {
            let state = NumberState::decode(&self.ask(node, group, SeedingOp::Inspect)?);
            state.ok_or(ClusterAdminError::Step(node, AdminStepError::MalformedReply))
        })?;
        if states.is_empty() {
            return Err(ClusterAdminError::Unreachable(self.client.view().node()));
        }
        Ok(Survey::new(states))
    }

    pub(super) fn ask(&self, node: NodeId, group: GroupId, op: SeedingOp) -> Result<Bytes> {
        let request = SeedingRequest { node, group, op }.encode();
        self.receive(node, &self.send(node, group, request))
    }

    /// Sends a request to the shard of `group` on `node`.
    pub(super) fn send(&self, node: NodeId, group: GroupId, request: Bytes) -> Pending {
        self.client.read(address_on(node, group, self.client.view()), request)
    }

    pub(super) fn receive(&self, node: NodeId, pending: &Pending) -> Result<Bytes> {
        let outcome = pending.wait_timeout(self.timeout).unwrap_or(Err(RequestError::LOST));
        outcome.map_err(|error| ClusterAdminError::of_request(node, error))
    }
}
