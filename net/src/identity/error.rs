//! The reasons for which a handshake fails.

use super::IDENTITY_FILE;
use crate::error::Refusal;

/// A handshake failed. Close the connection; none of its frames may be processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The hello is invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The nodes have different cluster UUIDs.
    #[error(
        "cluster UUID mismatch: the peer belongs to another cluster of the same name, with UUID \
         {theirs:032x}, and this node to {ours:032x}; check the peer addresses and the data \
         directories. If the nodes do belong together, as can happen after a downgrade, stop the \
         one whose UUID differs from that of most nodes, and delete its file {IDENTITY_FILE}"
    )]
    OtherCluster {
        /// The peer's value.
        theirs: u128,
        /// This node's value.
        ours: u128,
    },
    /// Each node remembers a run of the other that the other does not know.
    #[error(
        "the peer belongs to another cluster of the same name, or to a copy of this one: each node \
         has met a run of the other that the other does not know. Check the peer addresses. If \
         they are right and one data directory is an old copy, empty it"
    )]
    Diverged,
    /// The peer reports a rollback, although that node has accepted this run before.
    #[error(
        "the peer has met a run of this node that the data directory lacks, although it has \
         accepted this run before, and no second peer confirms that. It may belong to a copy of \
         this cluster, or another process has this node's ID; check the peer addresses"
    )]
    Contradiction,
    /// The peer remembers a run that this node does not know, and one of them has no UUID.
    #[error(
        "the peer may belong to another cluster of the same name: it has met a run of this node \
         that the data directory does not list, and one of the two has no cluster UUID yet. Check \
         the peer addresses. If they are right, upgrade the peer, or empty this node's data \
         directory if it is an old copy"
    )]
    Unverified,
    /// The peer has refused this node.
    #[error("the peer doubts that this node belongs to its cluster; its log has the cause")]
    RefusedByPeer,
    /// One of the nodes does not know yet whether the other belongs to its cluster.
    #[error("the nodes have not agreed on the cluster UUID yet")]
    Pending,
}

impl HandshakeError {
    /// Returns whether this is a normal part of a first start, and not worth a warning.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        *self == Self::Pending
    }
}
