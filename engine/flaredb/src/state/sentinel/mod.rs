//! The cluster as Sentinel clients see it. The master is the standalone port of one elected node,
//! and the other nodes are its replicas.

mod election;
#[cfg(test)]
mod simulation;

use std::net::IpAddr;

use engine::{GroupId, NodeId, NodeView};
use server_common::address::Address;

use self::election::Observation;
pub(crate) use self::election::{DOWN_AFTER_MS, MINORITY_DOWN_AFTER_MS};
pub(super) use self::election::{Election, Report};
use super::clients::ClientEntry;
use super::peers::serious_impairment;
use super::topology::Endpoint;
use super::{Port, Server};

/// One port of a node.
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

/// The way in which a client has reached this node. The addresses that it gets depend on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Audience {
    pub(crate) port: Port,
    pub(crate) ip: Option<IpAddr>,
}

impl ClientEntry {
    pub(crate) fn audience(&self) -> Audience {
        let addr = self.stats.local_addr.filter(|_| self.port != Port::Cluster);
        Audience { port: self.port, ip: addr.map(|addr| addr.ip().to_canonical()) }
    }
}

impl Server {
    /// Does this node's part in the election of the master. Call it every `interval_ms`.
    pub(crate) fn poll_election(&self, view: &NodeView, interval_ms: u64) {
        let audience = Audience { port: Port::Standalone, ip: None };
        let seen = Sentinel::new(self, view, audience).observe();
        let mut election = self.election();
        // Under the lock, so that the first report on a new connection is not dropped.
        election.keep_reports_of(&self.messenger().peers());
        let report = election.poll(&seen, interval_ms);
        drop(election);
        report.into_iter().for_each(|report| self.announce_report(report));
    }
}

/// This node's answers to one client.
pub(crate) struct Sentinel<'a> {
    server: &'a Server,
    view: &'a NodeView,
    audience: Audience,
}

impl<'a> Sentinel<'a> {
    pub(crate) fn new(server: &'a Server, view: &'a NodeView, audience: Audience) -> Self {
        Self { server, view, audience }
    }

    /// Returns `None` if the node has no such port, or has not announced it.
    pub(crate) fn instance(&self, node: NodeId, port: Port) -> Option<Instance> {
        let address = self.server.advertised_addr(self.view, node, port, self.audience.ip)?;
        Some(Instance { node, address })
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.view.nodes().iter().map(|node| node.id).collect()
    }

    /// Returns the replicas of a master, including those that are down.
    pub(crate) fn replicas(&self, master: NodeId) -> Vec<Instance> {
        let others = self.nodes().into_iter().filter(|node| *node != master);
        others.filter_map(|node| self.replica(node)).collect()
    }

    /// Returns the replica port of a node. If it has none, its standalone port is listed instead,
    /// except on the Sentinel port: its clients check `ROLE`, and that port reports a master.
    pub(crate) fn replica(&self, node: NodeId) -> Option<Instance> {
        let substitute = || match self.audience.port {
            Port::Sentinel => None,
            _ => self.instance(node, Port::Standalone),
        };
        self.instance(node, Port::Replica).or_else(substitute)
    }

    /// Returns the port of a node that is a Sentinel of the same kind as the client's.
    pub(crate) fn sentinel(&self, node: NodeId) -> Option<Instance> {
        match self.audience.port {
            Port::Sentinel => self.instance(node, Port::Sentinel),
            _ => self.instance(node, Port::Standalone),
        }
    }

    /// Returns the other Sentinels, including those that are down.
    pub(crate) fn other_sentinels(&self) -> Vec<Instance> {
        let others = self.nodes().into_iter().filter(|node| *node != self.view.node());
        others.filter_map(|node| self.sentinel(node)).collect()
    }

    /// Returns the replica ports that follow this node, which has none unless it is the master.
    pub(crate) fn own_replicas(&self) -> Vec<Instance> {
        let own = self.view.node();
        if self.audience.port != Port::Standalone || self.server.election().master() != Some(own) {
            return Vec::new();
        }
        let others = self.nodes().into_iter().filter(|node| *node != own && self.is_up(*node));
        others.filter_map(|node| self.instance(node, Port::Replica)).collect()
    }

    /// Returns whether clients should use a node.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        match node == self.view.node() {
            true => self.server.reason_not_to_serve(self.view).is_none(),
            false => self.is_healthy(node) && !self.server.election().has_declined(node),
        }
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        self.view.is_connected(node) && serious_impairment(self.view, node).is_none()
    }

    /// Returns the number of nodes that must report the master as down.
    pub(crate) fn quorum(&self) -> usize {
        self.view.node_count() / 2 + 1
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.server.election().epoch()
    }

    /// Returns the result of the last election, even if that node is down.
    pub(crate) fn elected(&self) -> Option<Instance> {
        let node = self.server.election().master()?;
        self.instance(node, Port::Standalone)
    }

    /// Returns `None` if the client should ask the next Sentinel.
    ///
    /// While the elected node is down, the Sentinel port names it until the next election, as Redis
    /// does. The other ports name its likely successor at once, so their clients need no retry.
    pub(crate) fn master(&self) -> Option<Instance> {
        let seen = self.observe();
        let election = self.server.election();
        let node = match election.master() {
            Some(elected) if self.audience.port == Port::Sentinel && seen.is_serving => elected,
            _ if election.awaits_reports(&seen) => return None,
            _ => election.best(&seen)?,
        };
        drop(election);
        self.instance(node, Port::Standalone)
    }

    /// Returns the master for a reply that must have one, and whether it is up. Returns `None` only
    /// on a node without a standalone port.
    pub(crate) fn described_master(&self) -> Option<(Instance, bool)> {
        let named = self.master();
        let is_up = named.as_ref().is_some_and(|master| self.is_up(master.node));
        Some((named.or_else(|| self.last_master())?, is_up))
    }

    /// Returns the result of the last election, or this node before the first one.
    pub(crate) fn last_master(&self) -> Option<Instance> {
        self.elected().or_else(|| self.instance(self.view.node(), Port::Standalone))
    }

    fn observe(&self) -> Observation {
        let (own, nodes) = (self.view.node(), self.nodes());
        let is_peer = |node: &NodeId| *node != own && self.view.is_connected(*node);
        // A probe ends as soon as the stream of node messages does.
        let reachable = [&self.server.messenger().peers()[..], &[own]].concat();
        let is_eligible = |node: &NodeId| {
            reachable.contains(node)
                && self.is_healthy(*node)
                && self.instance(*node, Port::Standalone).is_some()
        };
        Observation {
            own,
            is_serving: self.is_up(own),
            node_count: nodes.len(),
            connected: nodes.iter().copied().filter(is_peer).collect(),
            eligible: nodes.into_iter().filter(is_eligible).collect(),
        }
    }
}
