//! Administrative operations. Each is a single step that is safe to retry; callers compose larger
//! changes from several steps.

use raft_core::{ConfChange, ConfChangeError, Index, NodeId, TransferError};

use super::nodes::NodeRecord;
use super::state_machine::CHUNK_BYTES;
use super::view::GROUP_NUMBER_MAX;

/// The line in the reply to [`AdminOp::Groups`] that marks a shard as giving up leadership.
pub(crate) const DRAINING: &str = "draining";

/// The maximum size of a reply to [`AdminOp::SnapshotPart`], in bytes.
pub const SNAPSHOT_PART_BYTES: usize = CHUNK_BYTES;

/// An administrative operation, run by the shard that owns the addressed group. The reply is text,
/// except for [`AdminOp::SnapshotPart`]. [`AdminStep`](crate::AdminStep) gives typed results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminOp {
    /// Returns the [`crate::GroupReport`] of the local replica. Words of the form `key=value` may
    /// follow it, and the last may be the cause of a fault.
    Status,
    /// Returns one report line per replica of the shard, then `draining` if the shard is draining
    /// or its disk is full.
    Groups,
    /// Changes the membership of a group that this node leads. Replies with the index of the entry
    /// once it is committed. Unlike [`AdminStep::change`](crate::AdminStep::change), it does not
    /// check that the group stays available.
    Change {
        /// The change to propose.
        change: ConfChange,
        /// If set, the change is refused unless the latest configuration is at this index. A change
        /// planned for one configuration may leave another without a quorum.
        epoch: Option<Index>,
    },
    /// Transfers the leadership of a group that this node leads. Replies when the transfer ends.
    Transfer(NodeId),
    /// Returns the group ID, including the generation, that this group number has on this node or
    /// would be created with.
    Life,
    /// Creates the local replica of a new group with these voters. Send the same list to every
    /// voter. Replies once the replica is durable.
    Create(Vec<NodeId>),
    /// Creates an empty replica of an existing group, so that the leader can add this node. The
    /// node must not be a member yet: remove a node that lost its disk before it joins again.
    ///
    /// Replies with the replica's initial term once the replica is durable. The leader must be in a
    /// later term before it adds this node, or it steps down when it does.
    Join,
    /// Destroys the local replica. Replies once the tombstone is durable.
    Drop {
        /// The operation is refused if a configuration at or after this index includes this node.
        epoch: Index,
        /// Destroys the group itself, not just this replica. Send it to every node.
        gone: bool,
    },
    /// Starts an election on the local replica.
    Campaign,
    /// Stores a node record. Replies once it is durable. Address it to group 0, whose shard keeps
    /// the node table.
    Node(NodeRecord),
    /// Returns one line per known node. Address it to group 0.
    Nodes,
    /// With `true`, the shard transfers away every group that it leads; with `false`, it may lead
    /// again. The setting lasts until the node stops.
    Drain(bool),
    /// Starts a snapshot of the local replica unless the latest one covers this index, which must
    /// be applied locally. Replies with the last index of the latest snapshot: repeat the operation
    /// until that is high enough.
    Snapshot(Index),
    /// Reads up to [`SNAPSHOT_PART_BYTES`] of a snapshot file; a shorter reply is the end of the
    /// file. Decode the file with [`wal::snapshot::FileReader`].
    SnapshotPart {
        /// The last index of the snapshot.
        index: Index,
        /// The byte offset in the file.
        offset: u64,
    },
}

/// The reason an [`AdminOp`] was refused. The state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The Raft core rejected the membership change.
    #[error("cannot change membership: {0}")]
    Change(#[from] ConfChangeError),
    /// The change was planned for a configuration that is no longer the latest.
    #[error("membership changed concurrently; check the group's status and retry")]
    Changed,
    /// The Raft core rejected the leadership transfer.
    #[error("cannot transfer leadership: {0}")]
    Transfer(#[from] TransferError),
    /// The transfer target is giving up leadership itself.
    #[error("cannot transfer leadership: node {0} is draining or its disk is full")]
    Unwilling(NodeId),
    /// The leadership transfer timed out, or its target declined it.
    #[error("leadership transfer to node {0} failed; check that it is up and caught up")]
    NotTaken(NodeId),
    /// The group, or another generation of its number, already exists.
    #[error("group already exists with other members or another generation; check its status")]
    Exists,
    /// The group was destroyed.
    #[error("group was destroyed; create a new generation to reuse its number")]
    Destroyed,
    /// This generation of the group is unknown, or an earlier one is not known to be destroyed.
    #[error(
        "unknown group generation, or an earlier generation is not known to be destroyed; check \
         the group ID and retry shortly"
    )]
    Life,
    /// The group number is out of range.
    #[error("group number must be between 1 and {}", GROUP_NUMBER_MAX)]
    Number,
    /// The voters do not include this node, or include an unknown node.
    #[error("the voters must include this node and must all be nodes of the cluster")]
    Voters,
    /// The local replica is still a member of its group.
    #[error("this replica is still a member of its group; remove it from the group first")]
    Member,
    /// The data of the previous replica is still being deleted.
    #[error("the previous replica is still being deleted; retry shortly")]
    Deleting,
    /// The operation failed locally: a new replica did not start, or a method that changes nothing
    /// [failed](crate::StateMachine#panics) on a read or write.
    #[error("the replica failed to start or to process the request; see the node's log output")]
    NotMade,
    /// The snapshot does not exist, or was deleted.
    #[error("snapshot not found, possibly replaced by a newer one; request another snapshot")]
    NoSnapshot,
    /// The record is no newer than the stored one, or would remove the receiving node.
    #[error("node record is stale or would remove this node; list the nodes and retry")]
    OldNews,
}
