//! The cluster as Sentinel clients see it. Each standalone port is a Sentinel, which names itself
//! as the master unless another node would serve better, and the other nodes as replicas.

use std::net::IpAddr;

use engine::{GroupId, NodeId, NodeView};
use server_common::address::Address;

use super::Server;
use super::clients::ClientEntry;
use super::peers::serious_impairment;
use super::topology::Endpoint;

/// A node with a standalone port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) node: NodeId,
    pub(crate) address: Address,
}

impl Instance {
    pub(crate) fn run_id(&self, view: &NodeView) -> String {
        Endpoint::of(view, self.node, GroupId(0)).name(view)
    }
}

impl ClientEntry {
    /// Returns the IP address at which the client has reached the standalone port, if it has.
    pub(crate) fn reached_standalone_ip(&self) -> Option<IpAddr> {
        self.stats.local_addr.filter(|_| self.standalone).map(|addr| addr.ip().to_canonical())
    }
}

/// This node's answers to one client.
pub(crate) struct Sentinel<'a> {
    server: &'a Server,
    view: &'a NodeView,
    reached: Option<IpAddr>,
}

impl<'a> Sentinel<'a> {
    /// `reached` is the client's [`ClientEntry::reached_standalone_ip`].
    pub(crate) fn new(server: &'a Server, view: &'a NodeView, reached: Option<IpAddr>) -> Self {
        Self { server, view, reached }
    }

    /// Returns `None` if the node has no standalone port, or has not announced it.
    pub(crate) fn instance(&self, node: NodeId) -> Option<Instance> {
        let address = self.server.standalone_addr_of(self.view, node, self.reached)?;
        Some(Instance { node, address })
    }

    /// Returns all instances, including this node and those that are down.
    pub(crate) fn instances(&self) -> Vec<Instance> {
        self.view.nodes().iter().filter_map(|node| self.instance(node.id)).collect()
    }

    pub(crate) fn instances_except(&self, node: NodeId) -> Vec<Instance> {
        self.instances().into_iter().filter(|it| it.node != node).collect()
    }

    /// Returns whether clients should use a node.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        match node == self.view.node() {
            true => self.server.reason_not_to_serve(self.view).is_none(),
            false => self.view.is_connected(node) && serious_impairment(self.view, node).is_none(),
        }
    }

    /// Returns `None` if the client should ask the next Sentinel. Only an impaired node names a
    /// peer: the peers of one that is cut off are no better.
    pub(crate) fn master(&self) -> Option<Instance> {
        let own = self.view.node();
        if self.is_up(own) {
            return self.instance(own);
        }
        let conditions = self.view.conditions();
        let is_healthy = |id| conditions.iter().any(|it| it.node == id && it.impairment.is_none());
        self.instances().into_iter().find(|it| !is_healthy(own) && is_healthy(it.node))
    }
}
