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
    /// The peer's hello is that of a release before 0.1.4.
    #[error(
        "the peer runs a release before 0.1.4, which this one cannot connect to (command version \
         {command_version}, missing feature bits {missing:#x}). Stop the whole cluster and start \
         all nodes with this release, or upgrade node by node to 0.1.4 first"
    )]
    OldRelease {
        /// The feature bits that the peer lacks.
        missing: u32,
        /// The peer's command version.
        command_version: u8,
    },
    /// The nodes have different cluster UUIDs.
    #[error(
        "cluster UUID mismatch: the peer belongs to another cluster of the same name, with UUID \
         {theirs:032x}, and this node to {ours:032x}; check the peer addresses and the data \
         directories. If the nodes do belong together, as can happen after a downgrade but never \
         after a restore, stop the one whose UUID differs from that of most nodes, and rename its \
         file {IDENTITY_FILE}"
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
         has met a run of the other that the other does not know. Check the peer addresses. Keep \
         both data directories, because each may hold writes that the other lacks"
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
         that each can dial the other's peer address. If this node's data directory is an old \
         copy, move it aside and keep it until the node has been rebuilt"
    )]
    Unverified,
    /// One node belongs to a restored cluster, and the other has data and no UUID.
    #[error(
        "one of the two nodes belongs to a cluster that was restored from a backup, and the other \
         may have data from before the restore. Stop that one, move its data directory aside, and \
         start it with the release that the restored cluster runs"
    )]
    BeforeRestore,
    /// Another run of the peer's node has answered at its address.
    #[error(
        "the peer is a copy: another process of its node answers at that node's address. Stop the \
         copy, or give it a configuration that does not name this cluster's addresses"
    )]
    PeerIsCopy,
    /// Neither this node nor the peer has found the peer at its address.
    #[error(
        "the peer is not at its node's address, nor at the one in its own configuration, so it may \
         be a copy. If it has moved, correct its own peer address or its host name"
    )]
    PeerNotAtAddress,
    /// Another run of this node has answered at its address.
    #[error(
        "this process is a copy: another process of this node answers at its peer address. To move \
         the node, stop the other process and restart this one. To clone the cluster, restore a \
         backup into a new one"
    )]
    Copy,
    /// Neither the peer nor this node has found this node at its address.
    #[error(
        "the peer does not find this process at this node's address, and cannot rule out that it \
         is a copy. If the node has moved, correct its own peer address or its host name, and \
         restart it"
    )]
    NotAtAddress,
    /// The peer uses plaintext, and is not a member that still may.
    #[error(
        "the peer has connected without the cluster secret or TLS. If it is a member, restart it \
         with this node's secret or with its certificate. To take a member back to plaintext, \
         first set `insecure_peers` on the others"
    )]
    Unauthenticated,
    /// The peer uses plaintext, and has not shown that it is the member that still may.
    #[error(
        "the peer has connected without the cluster secret or TLS, and it does not remember this \
         node or does not answer at its known address. If it is a member, restart it with this \
         node's secret or with its certificate"
    )]
    UnprovenPlaintext,
    /// The peer has refused this node.
    #[error("the peer doubts that this node belongs to its cluster; its log has the cause")]
    RefusedByPeer,
    /// One of the nodes does not know yet whether the other belongs to its cluster.
    #[error("the nodes have not verified each other yet")]
    Pending,
}

impl HandshakeError {
    /// Returns whether this is a normal part of a start, and not worth a warning.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        *self == Self::Pending
    }
}
