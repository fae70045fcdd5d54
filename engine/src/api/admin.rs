//! What an operator may ask of a node: the single steps. Who wants more carries them out one after
//! the other; each may be asked for again.

use raft_core::{ConfChange, ConfChangeError, Index, NodeId, TransferError};

use super::nodes::NodeRecord;
use super::state_machine::CHUNK_BYTES;
use super::view::GROUP_NUMBER_MAX;

/// The line of [`AdminOp::Groups`] by which a shard says that it wants to lead nothing.
pub const DRAINING: &str = "draining";

/// How much of a snapshot's file [`AdminOp::SnapshotPart`] gives at once, in bytes.
pub const SNAPSHOT_PART_BYTES: usize = CHUNK_BYTES;

/// One step. It goes to the shard of the group it names; the answer is text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminOp {
    /// How the replica here is: a [`crate::GroupReport`].
    Status,
    /// How all replicas of the shard are, a line each; and [`DRAINING`], if that is so.
    Groups,
    /// Changes the members of a group led here. Answered when it is committed, with its index.
    Change {
        /// The change.
        change: ConfChange,
        /// Refused unless this entry holds the newest configuration: what is right for the members
        /// that somebody saw may leave others without a quorum.
        epoch: Option<Index>,
    },
    /// Hands leadership of a group led here over. Answered when it is over.
    Transfer(NodeId),
    /// Which life the group of a number is in here, or would be made in: its identity.
    Life,
    /// Makes the replica here of a new group of these voters. Every voter is to be told the same.
    /// Answered when it is durable.
    Create(Vec<NodeId>),
    /// Makes an empty replica here of a group that is elsewhere: the leader may then add this node,
    /// which must not be a member now. One that lost its disk is removed before it joins again.
    /// Answered when it is durable, with the term it begins in: the leader must be in a later one
    /// before it adds this node, or it steps down when it does.
    Join,
    /// Destroys the replica here. Answered when it is durable.
    Drop {
        /// Refused if the node is a member by this entry or a later one.
        epoch: Index,
        /// The group itself is to be destroyed: every node is to be told.
        gone: bool,
    },
    /// Lets this replica campaign.
    Campaign,
    /// Takes in what is true of a node from now on. Answered when it is durable.
    Node(NodeRecord),
    /// All nodes that are known of, a line each.
    Nodes,
    /// Leads nothing from now on, or may lead again. Lasts until the node ends.
    Drain(bool),
    /// Takes a snapshot of the replica here unless the newest one covers this entry, which must be
    /// applied here. Answered with the last index of the newest: ask again until it is far enough.
    Snapshot(Index),
    /// Reads the file of a snapshot, whose last index this is, from a byte on. Answered with
    /// [`SNAPSHOT_PART_BYTES`], or with what is left. [`wal::snapshot::FileReader`] reads it.
    SnapshotPart {
        /// Its last index.
        index: Index,
        /// Where in the file.
        offset: u64,
    },
}

/// Why a step was not taken. State unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The members cannot be changed like this. State unchanged.
    #[error("the members cannot be changed: {0}")]
    Change(#[from] ConfChangeError),
    /// The change was decided on for other members. State unchanged.
    #[error("the members have changed meanwhile; look at them and ask again")]
    Changed,
    /// Leadership cannot be handed over. State unchanged.
    #[error("leadership cannot be handed over: {0}")]
    Transfer(#[from] TransferError),
    /// The other node gives away what it leads. State unchanged.
    #[error("node {0} wants to lead nothing: it is drained, or its disk is full")]
    Unwilling(NodeId),
    /// The other node did not take over in time. State unchanged.
    #[error("node {0} did not take over in time; see that it is up and not behind")]
    NotTaken(NodeId),
    /// There is such a group, or another life of its number. State unchanged.
    #[error("the group is here already, with other members or in another life; see its status")]
    Exists,
    /// The group was destroyed. State unchanged.
    #[error("the group was destroyed and does not come back; make one in its next life")]
    Destroyed,
    /// The group is not known in this life, or not to be over in an earlier one. State unchanged.
    #[error(
        "the group is not known in this life, or one of an earlier life is not known to be \
         destroyed; see that the number is right, and ask again in a moment"
    )]
    Life,
    /// The number is none that a group may have. State unchanged.
    #[error("groups are numbered from 1 to {}", GROUP_NUMBER_MAX)]
    Number,
    /// The new group must have a replica here. State unchanged.
    #[error("this node is not among the voters, or one of them is not in the cluster")]
    Voters,
    /// The replica here is still a member of its group. State unchanged.
    #[error("the replica here is a member of its group; remove it from the group first")]
    Member,
    /// What the old replica left is still being deleted. State unchanged.
    #[error("the old replica is still being deleted; ask again in a moment")]
    Deleting,
    /// The replica does not start. State unchanged.
    #[error("the replica cannot be made here; see the log of the node")]
    NotMade,
    /// There is no such snapshot, or not any more. State unchanged.
    #[error("the snapshot is not here, or not any more; ask for another")]
    NoSnapshot,
    /// A record of this node would say that it is removed, or is older than what is known.
    /// State unchanged.
    #[error("what is known of the node is newer; look at the nodes and ask again")]
    OldNews,
}
