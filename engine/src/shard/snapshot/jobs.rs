//! The interface between a shard and its snapshot worker: jobs and their results.

use std::time::Duration;

use bytes::Bytes;
use net::Piece;
use raft_core::{GroupId, Index, LogId, NodeId, SnapshotMeta, Term};

/// Stands for an operator where a node is meant that a file is read for.
pub(crate) const OPERATOR: NodeId = NodeId(0);

/// Work on files, done in order.
#[derive(Debug)]
pub enum SnapshotJob {
    /// Begin the file of a snapshot of this group. One at a time.
    Begin {
        /// The group.
        group: GroupId,
        /// What it stands for.
        meta: SnapshotMeta,
    },
    /// Its next piece; answered by [`SnapshotEvent::Wrote`].
    Piece(Vec<u8>),
    /// It is whole: make it durable and give it its name.
    End,
    /// It is not wanted any more.
    Abort,
    /// Read the next piece of a snapshot for its state machine, from the first one on.
    Load {
        /// The group.
        group: GroupId,
        /// Its last index.
        index: Index,
        /// Begin with the first piece.
        first: bool,
        /// How long the state machine worked on the piece before.
        took: Duration,
    },
    /// Read a part of a snapshot's file to be sent.
    Read {
        /// For this node; node 0 is an operator.
        to: NodeId,
        /// The group.
        group: GroupId,
        /// Its last index.
        index: Index,
        /// Where in the file.
        offset: u64,
    },
    /// Remove everything of a group that is gone from here.
    Forget {
        /// The group.
        group: GroupId,
    },
    /// Keep a part of a snapshot's file that came from this node.
    Keep {
        /// The sender.
        from: NodeId,
        /// The part.
        piece: Piece,
    },
    /// A snapshot that arrived is the group's state now: drop what is kept no more.
    Installed {
        /// The group.
        group: GroupId,
        /// Its last index.
        index: Index,
    },
    /// A snapshot that arrived cannot be restored: remove it, so that it never stands for the
    /// group's state.
    Reject {
        /// The group.
        group: GroupId,
        /// Its last index.
        index: Index,
    },
}

/// What became of a job.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// A piece of the snapshot being taken is in its file.
    Wrote,
    /// The snapshot that was taken is durable.
    Taken {
        /// The group.
        group: GroupId,
        /// What it stands for.
        meta: SnapshotMeta,
    },
    /// It could not be written.
    NotTaken {
        /// The group.
        group: GroupId,
        /// Its last index.
        index: Index,
    },
    /// The next piece for a state machine; `None` after the last one.
    Loaded {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// The piece.
        piece: Option<Vec<u8>>,
    },
    /// The snapshot cannot be read.
    NotLoaded {
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
    },
    /// A part of a file to be sent.
    ToSend {
        /// To this node; node 0 is an operator.
        to: NodeId,
        /// The group.
        group: GroupId,
        /// The last index of the snapshot.
        index: Index,
        /// The length of the whole file, in bytes.
        file_bytes: u64,
        /// Where in the file.
        offset: u64,
        /// The part; `None` if it cannot be read.
        data: Option<Bytes>,
    },
    /// A part from another node was kept: it may go on from `next`, or give up.
    Kept {
        /// The sender.
        from: NodeId,
        /// The group.
        group: GroupId,
        /// The last entry of the snapshot.
        last: LogId,
        /// From where in the file.
        next: Option<u64>,
    },
    /// A snapshot from another node is whole and durable.
    Arrived(Arrived),
}

/// A snapshot from another node, whole and durable here.
#[derive(Clone, Debug)]
pub struct Arrived {
    /// The sender.
    pub from: NodeId,
    /// The sender's term.
    pub term: Term,
    /// The group.
    pub group: GroupId,
    /// What it stands for.
    pub meta: SnapshotMeta,
    /// The length of its file, in bytes.
    pub file_bytes: u64,
}
