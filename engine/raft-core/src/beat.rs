//! Coalesced heartbeats: one message per node pair replaces the heartbeats of all idle groups.
//!
//! The multi-group layer runs this protocol and informs each core through
//! [`crate::RaftCore::hang`], [`crate::RaftCore::try_sleep`] and related methods.

use alloc::vec::Vec;

use crate::ids::{GroupId, Term};

/// Identifies one coalesced heartbeat session. If either side loses its state, the epoch ends and
/// its messages become invalid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch {
    /// The incarnation of the leader's node, which increases on every start.
    pub incarnation: u64,
    /// A session counter within that incarnation.
    pub session: u64,
}

/// A change to the set of groups that a [`Beat`] covers. Each change is one version of the set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoverChange {
    /// Adds a group that the sender leads in `term`.
    Cover {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
    },
    /// Removes a group.
    Uncover {
        /// The group.
        group: GroupId,
    },
}

/// A coalesced heartbeat: a heartbeat (thesis 3.4) for every group in the covered set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The session this message belongs to.
    pub epoch: Epoch,
    /// The sequence number, increasing within the epoch.
    pub seq: u64,
    /// The version that `changes` follow: the newest the receiver is known to have.
    pub base: u64,
    /// One per version after `base`.
    pub changes: Vec<CoverChange>,
}

/// The reply to a [`Beat`]. It confirms that the sender follows the recipient, with the recorded
/// term durable, in every group of the set at `version` except those in `left`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeatReply {
    /// The session this message belongs to.
    pub epoch: Epoch,
    /// The incarnation of the replying node.
    pub incarnation: u64,
    /// The sequence number of the heartbeat being acknowledged.
    pub seq: u64,
    /// The version of the set that the sender has.
    pub version: u64,
    /// Whether the sender knows the set. If false, the reply confirms nothing.
    pub known: bool,
    /// The groups of the set that the sender has left, in ascending order.
    pub left: Vec<GroupId>,
}

/// A node-to-node message that applies to many groups at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeMessage {
    /// A coalesced heartbeat from the leaders' node.
    Beat(Beat),
    /// The reply from the followers' node.
    BeatReply(BeatReply),
}
