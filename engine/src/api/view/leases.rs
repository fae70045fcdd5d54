//! Whether a node uses read leases, and why it has none.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use super::NodeView;

/// Why a node lacks some or all of its [read leases](crate::EngineConfig::read_leases).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LeaseObstacle {
    /// The setting is off on this node.
    Disabled,
    /// This node is shutting down.
    Stopping,
    /// This node is impaired or was so recently. It has leases only for the groups that it leads.
    Impaired,
    /// A leader has refused a lease, because this node has delayed its writes.
    Refused,
    /// The setting is off on a peer, which grants no leases for the groups that it leads.
    PeerDisabled,
}

impl LeaseObstacle {
    /// Returns a name for use in metrics, such as `peer_disabled`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Stopping => "stopping",
            Self::Impaired => "impaired",
            Self::Refused => "refused",
            Self::PeerDisabled => "peer_disabled",
        }
    }
}

impl fmt::Display for LeaseObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Disabled => "read_leases is off",
            Self::Stopping => "the node is shutting down",
            Self::Impaired => "the node is impaired",
            Self::Refused => "the node has delayed the writes of a leader",
            Self::PeerDisabled => "read_leases is off on a peer",
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct LeaseStatus {
    is_enabled: AtomicBool,
    by_shard: Mutex<BTreeMap<usize, Option<LeaseObstacle>>>,
}

impl NodeView {
    /// Returns whether [`EngineConfig::read_leases`](crate::EngineConfig::read_leases) is set.
    #[must_use]
    #[inline]
    pub fn uses_read_leases(&self) -> bool {
        self.leases.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns why this node lacks read leases. With `None`, a group gets one when it is read here,
    /// provided that it has a leader and that the local replica is an up-to-date voter.
    #[must_use]
    pub fn lease_obstacle(&self) -> Option<LeaseObstacle> {
        if !self.uses_read_leases() {
            return Some(LeaseObstacle::Disabled);
        }
        let by_shard = self.leases.by_shard.lock().unwrap_or_else(PoisonError::into_inner);
        by_shard.values().flatten().min().copied()
    }

    pub(crate) fn set_uses_read_leases(&self, is_enabled: bool) {
        self.leases.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    pub(crate) fn note_lease_obstacle(&self, shard: usize, obstacle: Option<LeaseObstacle>) {
        self.leases.by_shard.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, obstacle);
    }
}
