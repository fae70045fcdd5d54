//! The other end of a peer connection.

use raft_core::{GroupId, NodeId};

/// One shard of another node. It holds the groups whose number, modulo the node's shard count, is
/// its index.
///
/// A shard shares groups with several shards of a node whose count differs from its own. A plain
/// [`NodeId`] converts to a peer that holds all groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerShard {
    node: NodeId,
    shard: u32,
    shards: u32,
}

impl PeerShard {
    /// Returns the shard of `node` that holds group number `number`, if it runs `shards` shards.
    #[must_use]
    pub fn new(node: NodeId, number: u32, shards: u32) -> Self {
        let shards = shards.max(1);
        Self { node, shard: number % shards, shards }
    }

    /// Returns the node.
    #[must_use]
    pub const fn node(self) -> NodeId {
        self.node
    }

    /// Returns the index of the shard in its node.
    #[must_use]
    pub const fn shard(self) -> u32 {
        self.shard
    }

    /// Returns the node's shard count.
    #[must_use]
    pub const fn shards(self) -> u32 {
        self.shards
    }

    /// Returns whether `group` belongs to this shard.
    #[must_use]
    pub const fn holds(self, group: GroupId) -> bool {
        self.shards == 1 || group.number() % self.shards as u64 == self.shard as u64
    }

    /// Returns whether messages of `group` for `node` go to this shard.
    #[must_use]
    pub const fn serves(self, node: NodeId, group: GroupId) -> bool {
        self.node.0 == node.0 && self.holds(group)
    }
}

impl From<NodeId> for PeerShard {
    fn from(node: NodeId) -> Self {
        Self::new(node, 0, 1)
    }
}
