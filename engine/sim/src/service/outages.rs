//! Takes one group out of service on all its nodes, and leaves the other groups alone.

use engine::GroupId;

#[cfg(feature = "scenarios")]
use super::World;
use crate::cluster::Cluster;

/// The group that is out of service, if any.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outage {
    /// Its Raft messages are lost, so it has no quorum.
    pub(crate) down: Option<GroupId>,
    /// It has a leader, but no call of its state machine returns.
    pub(crate) stuck: Option<GroupId>,
}

impl Cluster {
    pub(crate) fn outage(&self) -> Outage {
        self.service.as_ref().map(|service| service.outage).unwrap_or_default()
    }
}

#[cfg(feature = "scenarios")]
impl<S: ranges::Service> World<S> {
    /// Replaces the current outage. Requests may time out until [`World::heal`] has returned.
    pub(crate) fn set_outage(&self, outage: Outage) {
        let mut cluster = self.runtime.cluster();
        cluster.note(format!("FAULT {outage:?}"));
        (cluster.service_mut().outage, cluster.service_mut().has_recovered) = (outage, false);
    }

    /// Cuts the power of the node with this index, at once and for good.
    pub(crate) fn cut_power(&self, node: usize) {
        self.runtime.cluster().kill_for_good(node);
    }

    /// Returns each range with its first key, in the order of the keys.
    pub(crate) fn range_starts(&self) -> Vec<(GroupId, bytes::Bytes)> {
        let owners = self.runtime.cluster().service().ledger.borrow().owners();
        owners.into_iter().map(|(group, bounds)| (group, bounds.start().clone())).collect()
    }
}
