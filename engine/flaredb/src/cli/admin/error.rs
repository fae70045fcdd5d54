//! Errors of `flaredb admin`.

use std::net::SocketAddr;
use std::time::Duration;

use engine::{GroupId, NodeId};

use super::goals::GoalError;
use super::remote::AskError;
use super::reshard::ReshardError;
use super::run::RunError;
use crate::placement::remedy;

/// Why an admin command failed. Completed steps are kept; repeating the command resumes it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// A node is unreachable or rejected a request.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The requested placement is not possible.
    #[error("{}{}", .0, remedy(.0))]
    Goal(#[from] GoalError),
    /// The placement change did not complete.
    #[error(transparent)]
    Run(#[from] RunError),
    /// A split, merge or move of slots did not complete.
    #[error(transparent)]
    Reshard(#[from] ReshardError),
    /// The group argument is neither a number nor `all`.
    #[error("invalid group `{0}`: expected a group ID or `all`")]
    Group(String),
    /// The node is not a member of the cluster.
    #[error("node {0} is not a member of the cluster; see `flaredb admin node list`")]
    NoNode(NodeId),
    /// The node to add has an unexpected ID, cluster or core count.
    #[error(
        "node mismatch at {at}: found node {found}, cluster {cluster}, {cores} cores; its `node` \
         must be the ID being added, and its `cluster` must match the other nodes. Its `cores` may \
         differ only if the counts have a common multiple up to 1024"
    )]
    Other {
        /// The client address that was queried.
        at: SocketAddr,
        /// The node ID it reported.
        found: NodeId,
        /// The cluster ID it reported, in hexadecimal.
        cluster: String,
        /// The core count it reported.
        cores: u64,
    },
    /// The node to add has a different initial group count, so it would route keys incorrectly.
    #[error(
        "group count mismatch: node {node} has {found} groups and the cluster started with \
         {wanted}; unset its `groups`, move its data directory aside and restart it with --join"
    )]
    Groups {
        /// The node.
        node: NodeId,
        /// The node's group count.
        found: u64,
        /// The cluster's group count.
        wanted: u64,
    },
    /// The handshake would refuse the node to add.
    #[error("cannot add node {0}: it runs an earlier release; upgrade it first")]
    TooOld(NodeId),
    /// `--peer` differs from the address the node listens on.
    #[error("node {node} listens for peers at {found}, not at {given}; use --peer {found}")]
    Peer {
        /// The node.
        node: NodeId,
        /// The peer address the node reported.
        found: SocketAddr,
        /// The value of `--peer`.
        given: SocketAddr,
    },
    /// The transfer target is draining or its disk is full.
    #[error(
        "node {0} cannot accept leadership: its disk is full or it is draining; free disk space \
         or run `flaredb admin node drain {0} --undo`"
    )]
    Unwilling(NodeId),
    /// An unreachable node may hold the last replica of a group.
    #[error(
        "node {node} is unreachable and may hold the last replica of group {group}; start it, or \
         if it is permanently lost, run `flaredb admin node remove {node} --lost`"
    )]
    Last {
        /// The node.
        node: NodeId,
        /// The first group without a reachable replica.
        group: GroupId,
    },
    /// The node to remove still holds replicas.
    #[error("node {node} holds replicas of {groups} groups; drain it first")]
    Holds {
        /// The node.
        node: NodeId,
        /// The number of groups.
        groups: usize,
    },
    /// Creating a group requires every node to be reachable.
    #[error(
        "cannot create the group: node {0} is unreachable and may know an earlier generation of \
         this group ID; start the node and retry"
    )]
    Silent(NodeId),
    /// The group already exists.
    #[error("group {0} already exists; see `flaredb admin status`")]
    There(GroupId),
    /// A draining node did not transfer all leadership before the timeout.
    #[error(
        "drain timed out: node {node} still leads {left} groups after {} s; check the other \
         replicas with `flaredb admin status`",
        patience.as_secs()
    )]
    Leads {
        /// The node.
        node: NodeId,
        /// The number of groups.
        left: usize,
        /// The timeout that expired.
        patience: Duration,
    },
    /// `group destroy` was run without `--yes`.
    #[error("destroying group {0} permanently deletes its data; pass --yes to confirm")]
    Sure(u64),
}
