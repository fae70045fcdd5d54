//! The requests of procedures.

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use super::{ClusterAdminError, Procedures, Result, Transport};
use crate::api::admin::AdminOp;
use crate::api::admin_step::AdminStep;
use crate::api::cut::{CutRequest, address_on, is_address};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::seeding::{SeedingOp, SeedingRequest};
use crate::api::shard_request::{ReplicaOp, ReplicaRequest, ShardRequest};
use crate::api::splits::request::SplitOp;
use crate::api::view::NodeView;

/// A request that a procedure passes to its [`Transport`].
#[derive(Clone, Debug)]
pub struct Request {
    /// If set, the request goes to the shard that has `group` on this node.
    shard_on: Option<NodeId>,
    group: GroupId,
    op: Op,
}

/// Identifies a request among those that its procedure has in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct RequestSummary {
    /// The name of the operation, such as `Reserve`.
    pub operation: &'static str,
    /// The receiver, unless that is the local node or the group's leader.
    pub node: Option<NodeId>,
    /// The group that the operation concerns, or else the address of the request.
    pub group: GroupId,
}

impl Request {
    /// Returns a request to a group, or to a shard address.
    #[must_use]
    pub fn new(group: GroupId, op: Op) -> Self {
        Self { shard_on: None, group, op }
    }

    /// Returns the request that runs an administrative step.
    #[must_use]
    pub fn of_step<T>(step: &AdminStep<T>, group: GroupId, view: &NodeView) -> Self {
        let (group, op) = step.request(group, view);
        Self::new(group, op)
    }

    /// Returns a query for the replica on `node`, which answers from its own state, however old.
    #[must_use]
    pub fn read_on(node: NodeId, group: GroupId, query: Bytes) -> Self {
        Self::for_replica(node, group, ReplicaOp::Read(query))
    }

    /// Returns the request that stops the replica on `node` because its state is wrong, and has it
    /// rebuilt from the others. It is refused without automatic repair, and fails with
    /// [`RequestError::NoLeader`] while the group needs that replica for a quorum.
    #[must_use]
    pub fn rebuild(node: NodeId, group: GroupId, cause: &str) -> Self {
        Self::for_replica(node, group, ReplicaOp::Rebuild(Bytes::from(cause.to_owned())))
    }

    /// Returns the request that has the on-disk replica on `node` avoid leading for a while.
    #[must_use]
    pub fn suspect(node: NodeId, group: GroupId, cause: &str) -> Self {
        Self::for_replica(node, group, ReplicaOp::Suspect(Bytes::from(cause.to_owned())))
    }

    fn for_replica(node: NodeId, group: GroupId, op: ReplicaOp) -> Self {
        let op = Op::Read(ReplicaRequest { node, group, op }.encode());
        Self { shard_on: Some(node), group, op }
    }

    /// Returns the arguments with which to submit the request on the node of `view`.
    #[must_use]
    pub fn route(self, view: &NodeView) -> (GroupId, Op) {
        let Self { shard_on, group, op } = self;
        (shard_on.map_or(group, |node| address_on(node, group, view)), op)
    }

    /// Returns the address and the query of a read that needs no view to be routed.
    pub(crate) fn into_read(self) -> Option<(GroupId, Bytes)> {
        let Self { shard_on: None, group, op: Op::Read(query) } = self else { return None };
        Some((group, query))
    }

    /// Describes the request.
    #[must_use]
    pub fn summary(&self) -> RequestSummary {
        let is_for_shard = self.shard_on.is_some() || is_address(self.group);
        let local = |operation| (operation, None, self.group);
        let (operation, node, group) = match &self.op {
            Op::Write(_) => local("Write"),
            Op::Admin(op) => local(admin_name(op)),
            Op::Read(query) | Op::ReadHere(query) => {
                match ShardRequest::decode(query).filter(|_| is_for_shard) {
                    Some(ShardRequest::Admin(it)) => (admin_name(&it.op), Some(it.node), it.group),
                    Some(ShardRequest::Seeding(it)) => {
                        (seeding_name(&it.op), Some(it.node), it.group)
                    }
                    Some(ShardRequest::Replica(it)) => ("Replica", Some(it.node), it.group),
                    Some(ShardRequest::Cut { node, request }) => {
                        (cut_name(request), Some(node).filter(|it| *it != NodeId(0)), self.group)
                    }
                    Some(ShardRequest::FollowerRead { .. }) | None => local("Read"),
                }
            }
        };
        RequestSummary { operation, node, group }
    }
}

fn admin_name(op: &AdminOp) -> &'static str {
    match op {
        AdminOp::Status | AdminOp::Groups | AdminOp::Life => "Status",
        AdminOp::Drop { gone: true, .. } => "Destroy",
        AdminOp::Campaign => "Campaign",
        AdminOp::Snapshot(_) => "Snapshot",
        _ => "Admin",
    }
}

fn seeding_name(op: &SeedingOp) -> &'static str {
    match op {
        SeedingOp::Inspect => "Inspect",
        SeedingOp::Claim(_) => "Claim",
        SeedingOp::Create(_) => "Create",
        SeedingOp::Upload(_) => "Upload",
        SeedingOp::Invite(_) => "Invite",
        SeedingOp::Seal => "Seal",
        SeedingOp::Split(SplitOp::Check) => "Check",
        SeedingOp::Split(SplitOp::Query(_)) => "Query",
        SeedingOp::Split(SplitOp::Reserve { .. }) => "Reserve",
        SeedingOp::Split(SplitOp::Propose { .. }) => "Propose",
        SeedingOp::Split(SplitOp::Cancel { .. }) => "Cancel",
        SeedingOp::Split(SplitOp::Offer(_) | SplitOp::Confirm { .. }) => "Handover",
    }
}

fn cut_name(request: CutRequest) -> &'static str {
    match request {
        CutRequest::PinAll { .. } => "Pin",
        CutRequest::Base { .. } => "Base",
        CutRequest::Part { .. } => "Part",
        CutRequest::Entries { .. } => "Entries",
        CutRequest::ReadIndex { .. } => "ReadIndex",
        _ => "Cut",
    }
}

impl<I: Transport> Procedures<'_, I> {
    /// Sends a request to the shard of `group` on `node`.
    pub(super) fn send(&self, node: NodeId, group: GroupId, request: &ShardRequest) -> I::Pending {
        self.io.ask(Request { shard_on: Some(node), group, op: Op::Read(request.encode()) })
    }

    pub(super) fn send_op(&self, node: NodeId, group: GroupId, op: SeedingOp) -> I::Pending {
        self.send(node, group, &ShardRequest::Seeding(SeedingRequest { node, group, op }))
    }

    pub(super) async fn outcome(&self, pending: I::Pending) -> Outcome {
        self.io.wait(pending, self.timeout).await.unwrap_or(Err(RequestError::LOST))
    }

    pub(super) async fn receive(&self, node: NodeId, pending: I::Pending) -> Result<Bytes> {
        self.outcome(pending).await.map_err(|error| ClusterAdminError::of_request(node, error))
    }

    pub(super) async fn ask(&self, node: NodeId, group: GroupId, op: SeedingOp) -> Result<Bytes> {
        self.receive(node, self.send_op(node, group, op)).await
    }

    /// Sends an operation to all `nodes` at once. Returns their results in the same order.
    pub(super) async fn ask_all(
        &self,
        nodes: &[NodeId],
        group: GroupId,
        op: &SeedingOp,
    ) -> Vec<Result<Bytes>> {
        let send = |node: &NodeId| (*node, self.send_op(*node, group, op.clone()));
        let mut results = Vec::new();
        for (node, pending) in Vec::from_iter(nodes.iter().map(send)) {
            results.push(self.receive(node, pending).await);
        }
        results
    }

    /// Has the replicas on `holders` invite the voters in `absent`.
    pub(super) async fn invite(
        &self,
        group: GroupId,
        holders: &[NodeId],
        absent: &[NodeId],
    ) -> Result {
        if absent.is_empty() {
            return Ok(());
        }
        let results = self.ask_all(holders, group, &SeedingOp::Invite(absent.to_vec())).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }
}
