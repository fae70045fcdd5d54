//! Creates and destroys groups. A restore shares the steps that do not concern the state.

use raft_core::{ConfState, GroupId, Index, NodeId};

use super::survey::require_quorum;
use super::{ClusterAdminError, Io, Procedures, Result};
use crate::api::admin_step::{AdminStep, AdminStepError};
use crate::api::cut::encode;
use crate::api::report::GroupReport;
use crate::api::request::RequestError;
use crate::api::seeding::SeedingOp;
use crate::api::view::GroupSpec;

/// Returns the claim of a group with these sorted voters. Calls with equal arguments share it.
pub(super) fn claim(voters: &[NodeId], fingerprint: Option<u64>) -> SeedingOp {
    let arguments = encode(voters.iter().map(|node| node.0).chain(fingerprint));
    SeedingOp::Claim(crc32c::crc32c(&arguments).into())
}

impl<I: Io> Procedures<'_, I> {
    /// Returns the group's ID, and whether it had entries already. If so, it gets no replica.
    pub(crate) async fn create_group(
        &self,
        number: u64,
        voters: &[NodeId],
    ) -> Result<(GroupId, bool)> {
        let sorted = self.check_voters(voters)?;
        self.retry(async || self.try_create(GroupId(number), voters, &sorted).await).await
    }

    /// Destroys exactly this generation of a group, on all nodes that respond.
    pub async fn destroy_group(&self, group: GroupId) -> Result {
        let destroy = async |node| self.run(node, group, AdminStep::destroy_group()).await;
        self.retry(async || {
            destroy(self.io.view().node()).await?;
            self.ask_each(&self.all_nodes(), &destroy).await.map(drop)
        })
        .await
    }

    async fn try_create(
        &self,
        number: GroupId,
        voters: &[NodeId],
        sorted: &[NodeId],
    ) -> Result<(GroupId, bool)> {
        let nodes = self.all_nodes();
        let generation = async |node| self.run(node, number, AdminStep::generation()).await;
        let ids = self.ask_each(&nodes, generation).await?;
        let group = ids.values().copied().fold(number, GroupId::max);
        let responding = Vec::from_iter(ids.into_keys());
        require_quorum(sorted, &responding)?;
        // The first check reports a conflict without waiting for the other caller's claim to end.
        self.find_replicas(group, sorted, &responding).await?;
        for node in &responding {
            self.ask(*node, group, claim(sorted, None)).await?;
        }
        let (mut holders, has_entries) = self.find_replicas(group, sorted, &responding).await?;
        let (present, absent): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().copied().partition(|node| responding.contains(node));
        if !has_entries {
            for node in &present {
                self.run(*node, group, AdminStep::create(sorted.iter().copied())).await?;
            }
            self.run(present[0], group, AdminStep::campaign()).await?;
            holders = present;
        }
        self.invite(group, &holders, &absent).await?;
        Ok((group, has_entries))
    }

    /// Returns the nodes that have a replica, and whether any of these has entries. Fails if the
    /// group may exist with other voters.
    async fn find_replicas(
        &self,
        group: GroupId,
        voters: &[NodeId],
        responding: &[NodeId],
    ) -> Result<(Vec<NodeId>, bool)> {
        let (mut holders, mut reports) = (Vec::new(), Vec::new());
        for node in responding {
            let report = match self.run(*node, group, AdminStep::status()).await {
                Err(ClusterAdminError::Step(_, error)) if is_missing(error) => continue,
                report => report?,
            };
            holders.push(*node);
            reports.push(report);
        }
        if holders.is_empty() {
            self.check_not_listed(group, responding)?;
        }
        let has_entries = reports.iter().any(|report| report.last > Index(0));
        // An interrupted call may have removed a voter, in order to add it again.
        let fits = |report: &GroupReport| {
            let known = &report.conf.voters;
            known[..] == *voters || has_entries && known.iter().all(|node| voters.contains(node))
        };
        if !reports.iter().all(fits) {
            return Err(ClusterAdminError::Usage("the group exists with other voters"));
        }
        Ok((holders, has_entries))
    }

    /// Returns the voters of a new group in ascending order.
    pub(super) fn check_voters(&self, voters: &[NodeId]) -> Result<Vec<NodeId>> {
        let view = self.io.view();
        if let Some(node) = voters.iter().find(|node| view.node_spec(**node).is_none()) {
            return Err(ClusterAdminError::UnknownNode(*node));
        }
        let conf = ConfState::of_voters(voters.iter().copied());
        if conf.voters.is_empty() {
            return Err(ClusterAdminError::Usage("a group needs a voter"));
        }
        if !conf.is_valid() {
            return Err(ClusterAdminError::Usage("the group has too many voters"));
        }
        Ok(conf.voters)
    }

    /// Fails if this node has heard of this or a later generation on a node that does not respond.
    pub(super) fn check_not_listed(&self, group: GroupId, responding: &[NodeId]) -> Result {
        let listed = self.io.view().with_group(group, GroupSpec::clone);
        let Some(listed) = listed.filter(|spec| spec.id >= group) else { return Ok(()) };
        let may_have_it =
            |node: &NodeId| listed.replicas.contains(node) && !responding.contains(node);
        match self.all_nodes().into_iter().find(may_have_it) {
            Some(node) => Err(ClusterAdminError::Unreachable(node)),
            None => Ok(()),
        }
    }
}

fn is_missing(error: AdminStepError) -> bool {
    matches!(error, AdminStepError::Request(RequestError::UnknownGroup(_)))
}
