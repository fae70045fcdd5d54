//! The interface between a shard and its snapshot worker: jobs and their results.

use std::time::Duration;

use bytes::Bytes;
use net::Piece;
use raft_core::{GroupId, Index, LogId, NodeId, SnapshotMeta, Term};

/// The node ID that marks a read as an operator's export, and a chunk as an upload.
pub(crate) const OPERATOR: NodeId = NodeId(0);
/// The term of a repair snapshot whose sender does not lead. No leader has this term.
pub(crate) const NO_TERM: Term = Term(0);

/// An operation on snapshot files. Jobs must run in order.
#[derive(Debug)]
pub enum SnapshotJob {
    /// Starts a snapshot file. Only one is written at a time.
    Begin {
        /// The group.
        group: GroupId,
        /// The snapshot's last entry and configuration.
        meta: SnapshotMeta,
    },
    /// Appends a chunk. Completes with [`SnapshotEvent::Wrote`].
    Piece(Vec<u8>),
    /// Syncs the complete file and renames it into place.
    End,
    /// Discards the file being written.
    Abort,
    /// Reads the next chunk of a snapshot for a restore.
    Load {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// Whether to start at the first chunk.
        first: bool,
        /// The time spent restoring the previous chunk, for throttling.
        took: Duration,
    },
    /// Reads a chunk of a snapshot file for sending.
    Read {
        /// The recipient, or node 0 for an operator.
        to: NodeId,
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// The byte offset in the file.
        offset: u64,
    },
    /// Deletes all snapshots of a destroyed replica.
    Forget {
        /// The group.
        group: GroupId,
    },
    /// Stores a chunk received from a peer.
    Keep {
        /// The sender, or node 0 for an upload. The shard must get the result of each such job.
        from: NodeId,
        /// The chunk.
        piece: Piece,
    },
    /// Deletes the files that an installed snapshot makes obsolete.
    Installed {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
    },
    /// Deletes a received snapshot that failed to restore, so that it is never used.
    Reject {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
    },
}

/// The result of a [`SnapshotJob`].
#[derive(Debug)]
pub enum SnapshotEvent {
    /// A chunk of the local snapshot was written.
    Wrote,
    /// The local snapshot is durable.
    Taken {
        /// The group.
        group: GroupId,
        /// The snapshot's last entry and configuration.
        meta: SnapshotMeta,
    },
    /// The local snapshot could not be written.
    NotTaken {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
    },
    /// A chunk was read for a restore.
    Loaded {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// The chunk, or `None` after the last one.
        piece: Option<Vec<u8>>,
    },
    /// The snapshot cannot be read.
    NotLoaded {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
    },
    /// A chunk was read for sending.
    ToSend {
        /// The recipient, or node 0 for an operator.
        to: NodeId,
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// The length of the whole file, in bytes.
        file_bytes: u64,
        /// The byte offset in the file.
        offset: u64,
        /// The chunk, or `None` if the read failed.
        data: Option<Bytes>,
    },
    /// A chunk from a peer was processed.
    Kept {
        /// The sender.
        from: NodeId,
        /// The group.
        group: GroupId,
        /// The last entry of the snapshot.
        last: LogId,
        /// The offset at which the sender continues, or `None` to abort the transfer.
        next: Option<u64>,
    },
    /// A received snapshot is complete and durable.
    Arrived(Arrived),
}

/// A complete and durable snapshot received from a peer.
#[derive(Clone, Debug)]
pub struct Arrived {
    /// The sender.
    pub from: NodeId,
    /// The sender's term.
    pub term: Term,
    /// The group.
    pub group: GroupId,
    /// The snapshot's last entry and configuration.
    pub meta: SnapshotMeta,
    /// The length of its file, in bytes.
    pub file_bytes: u64,
}
