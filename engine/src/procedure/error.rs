//! The errors of [`ClusterAdmin`](crate::ClusterAdmin).

use std::path::{Path, PathBuf};

use raft_core::{GroupId, NodeId};
use wal::snapshot::FileError;

use crate::api::admin::AdminError;
use crate::api::admin_step::AdminStepError;
use crate::api::cut::is_address;
use crate::api::request::RequestError;
use crate::placement::Unfinished;
use crate::placement::goals::GoalError;

/// The reason that a call of [`ClusterAdmin`](crate::ClusterAdmin) did not complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterAdminError {
    /// A step failed on this node.
    #[error("node {0}: {1}")]
    Step(NodeId, AdminStepError),
    /// This node is needed, but does not respond.
    #[error("node {0} is unreachable; check that it runs with the right address and cluster ID")]
    Unreachable(NodeId),
    /// The cluster has never had this node.
    #[error("node {0} is not in the cluster")]
    UnknownNode(NodeId),
    /// The node cannot be removed, because it may be a member of this group.
    #[error("node {0} may still be a member of group {1}; drain the node first")]
    NotDrained(NodeId, GroupId),
    /// The arguments or the calling thread are wrong.
    #[error("{0}")]
    Usage(&'static str),
    /// The requested placement is not possible.
    #[error(transparent)]
    Goal(#[from] GoalError),
    /// The replicas did not finish moving.
    #[error(transparent)]
    Unfinished(#[from] Unfinished),
    /// The replica of this group on this node does not run, for the given cause.
    #[error("the replica of group {1} on node {0} has failed: {2}; see that node's log output")]
    ReplicaFailed(NodeId, GroupId, String),
    /// The caller's snapshot file is corrupt, or cannot be read or written, for the given cause.
    #[error("snapshot file {0:?}: {1}")]
    File(PathBuf, String),
    /// This node has refused the snapshot file.
    #[error(
        "node {0} failed to store the snapshot file; check its log output, its free disk space and \
         its limit on the size of snapshot files"
    )]
    Upload(NodeId),
    /// The group exists, and a majority of the given voters was not created from this file.
    #[error(
        "group {0} exists with another state or other voters; destroy it or use another number"
    )]
    Exists(GroupId),
    /// This generation of the group no longer exists.
    #[error(
        "group {0} was destroyed or recovered; name its current generation, or resume its recovery \
         with the file of the first attempt"
    )]
    Destroyed(GroupId),
    /// The group needs no recovery.
    #[error("group {0} still has a quorum; replace its lost replicas instead of recovering it")]
    HasQuorum(GroupId),
    /// The group cannot be recovered from the nodes that respond.
    #[error("no node that responds has an entry of group {0}; check the ID, or restore a backup")]
    NoSurvivor(GroupId),
    /// A recovery would delete entries that only the stopped replica on this node has.
    #[error(
        "the latest replica of group {1}, on node {0}, has stopped; repair and restart that node, \
         or shut it down to recover without it"
    )]
    SurvivorStopped(NodeId, GroupId),
    /// The state machine of this group on this node does not use [`Splits`](crate::Splits).
    #[error(
        "cannot split group {1}: its state machine on node {0} does not support splits; implement \
         `splits` and call `Splits::apply`, or upgrade that node"
    )]
    SplitUnsupported(NodeId, GroupId),
    /// This group is unchanged, and the new group's number is free again.
    #[error(
        "group {0} was not split: its state machine has refused, or its voters have changed; check \
         the argument and try again"
    )]
    SplitRefused(GroupId),
    /// The timeout has expired while the call waited for the given condition.
    #[error(
        "group {0}: timed out waiting for {1}; check the nodes' log output and repeat the call"
    )]
    Stalled(GroupId, &'static str),
}

impl ClusterAdminError {
    /// Converts the failure of a request to a shard address of `node`.
    pub(super) fn of_request(node: NodeId, error: RequestError) -> Self {
        match error {
            // A shard that has failed serves its address no longer.
            RequestError::UnknownGroup(group) if is_address(group) => Self::Unreachable(node),
            RequestError::Stopped => Self::Unreachable(node),
            error => Self::Step(node, error.into()),
        }
    }

    pub(super) fn of_file(path: &Path, error: impl Into<FileError>) -> Self {
        Self::File(path.to_owned(), error.into().to_string())
    }

    fn request_error(&self) -> Option<RequestError> {
        let Self::Step(_, AdminStepError::Request(error)) = self else { return None };
        Some(*error)
    }

    /// Whether a node has not responded.
    pub(super) fn is_silence(&self) -> bool {
        matches!(self, Self::Unreachable(_)) || self.request_error() == Some(RequestError::LOST)
    }

    /// Whether an entry may or may not have been applied.
    pub(super) fn is_uncertain(&self) -> bool {
        matches!(self.request_error(), Some(RequestError::Uncertain { .. }))
    }

    /// Whether a node has attempted a step, and failed.
    pub(super) fn is_local_failure(&self) -> bool {
        self.request_error() == Some(RequestError::Refused(AdminError::NotMade))
    }

    /// Returns whether the cause may end by itself, as when a call times out without a leader.
    /// Repeat the call with the same arguments then.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self.request_error() {
            Some(RequestError::Refused(why)) => {
                matches!(why, AdminError::Life | AdminError::Deleting | AdminError::NoSnapshot)
            }
            Some(error) => error.is_retryable() || error == RequestError::LOST,
            None => matches!(
                self,
                Self::Unreachable(_) | Self::Stalled(..) | Self::Goal(GoalError::NoLeader(_))
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cut::address;

    #[test]
    fn a_failed_shard_counts_as_unreachable() {
        let refusal = RequestError::UnknownGroup(address(0, 1));
        let error = ClusterAdminError::of_request(NodeId(2), refusal);
        assert!(matches!(error, ClusterAdminError::Unreachable(NodeId(2))));
        assert!(error.is_retryable() && error.is_silence());
    }
}
