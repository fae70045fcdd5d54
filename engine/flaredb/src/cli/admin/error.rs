//! Why a command failed: each variant one sentence that says what is wrong and what to do.

use std::net::SocketAddr;
use std::time::Duration;

use engine::{GroupId, NodeId};

use super::goals::GoalError;
use super::remote::AskError;
use super::run::RunError;

/// Why a command failed. What was done stays; the same command goes on from there.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// A node does not answer, or refuses.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// There is nothing to strive for.
    #[error(transparent)]
    Goal(#[from] GoalError),
    /// The groups are not as wanted.
    #[error(transparent)]
    Run(#[from] RunError),
    /// A word is neither a number nor `all`.
    #[error("`{0}` is no group: give its number, or all")]
    Group(String),
    /// A node is not of the cluster.
    #[error("node {0} is not of the cluster; `flaredb admin node list` shows who is")]
    NoNode(NodeId),
    /// Another node is at the address.
    #[error("at {at} is node {found} of cluster {cluster} with {cores} cores; it does not fit")]
    Other {
        /// The address.
        at: SocketAddr,
        /// Who is there.
        found: NodeId,
        /// Its cluster.
        cluster: String,
        /// Its cores.
        cores: u64,
    },
    /// The other node would look for keys where they are not.
    #[error(
        "node {node} spreads keys over {found} groups and the cluster over {wanted}: set its \
         `groups` to {wanted}, and start it with an empty data folder"
    )]
    Groups {
        /// The node.
        node: NodeId,
        /// Its number of groups.
        found: u64,
        /// The cluster's.
        wanted: u64,
    },
    /// Its peers would look for the other node in the wrong place.
    #[error("node {node} listens for peers at {found}, not at {given}; say --peer {found}")]
    Peer {
        /// The node.
        node: NodeId,
        /// Where it listens.
        found: SocketAddr,
        /// Where it was said to be.
        given: SocketAddr,
    },
    /// The node gives away what it leads.
    #[error(
        "node {0} wants to lead nothing: its disk is full, or it is drained, which \
         `flaredb admin node drain {0} --undo` ends"
    )]
    Unwilling(NodeId),
    /// Nobody can say what a silent node holds.
    #[error(
        "node {node} does not answer, and no node that does holds group {group}: it may be the \
         last. Start it; if it never comes back, `flaredb admin node remove {node} --lost`"
    )]
    Last {
        /// The node.
        node: NodeId,
        /// The first such group.
        group: GroupId,
    },
    /// A node holds replicas still.
    #[error("node {node} holds replicas of {groups} groups; drain it first")]
    Holds {
        /// The node.
        node: NodeId,
        /// How many.
        groups: usize,
    },
    /// Nodes must answer before a number can be used again.
    #[error("node {0} does not answer, and may know of an earlier group of this number; start it")]
    Silent(NodeId),
    /// The group is there already.
    #[error("group {0} is there already; see `flaredb admin status`")]
    There(GroupId),
    /// Leadership does not move.
    #[error("node {node} still leads {left} groups after {} s", patience.as_secs())]
    Leads {
        /// The node.
        node: NodeId,
        /// How many.
        left: usize,
        /// How long was waited.
        patience: Duration,
    },
    /// It cannot be undone.
    #[error("group {0} and all its data would be gone for good; say --yes if that is wanted")]
    Sure(u64),
}
