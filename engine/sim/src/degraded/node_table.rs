//! Changes of the node table during a lasting fault. The records name nodes that never run.

use engine::{AdminOp, GroupId, NodeId, NodeRecord, NodeSpec};
use net::Bulk;

use super::LastingFault;
use crate::cluster::Cluster;
use crate::node::Host;
use crate::operator::Purpose;
use crate::oracle::CheckResult;

impl Cluster {
    /// Adds, changes or removes a few records, each through one node. Some of them conflict.
    pub(super) fn change_node_table(&mut self) {
        // The writes would lengthen queues that the probes already wait for.
        if self.lasting_fault() == Some(LastingFault::AllDisksSlow) {
            return;
        }
        let healthy = self.healthy_nodes();
        for port in 1..=3 {
            let id = NodeId(self.rng.between(101, 108));
            let spec = NodeSpec { id, peer_addr: ([127, 0, 0, 1], port).into(), client_addr: None };
            let record = NodeRecord { spec, version: self.now, removed: self.rng.one_in(4) };
            let node = self.nodes[healthy[self.rng.index(healthy.len())]].id();
            self.send_admin(node, GroupId(0), AdminOp::Node(record), Purpose::Step);
        }
    }

    /// Sends a shard's changes to its peers, whose queues are sometimes full.
    pub(crate) fn broadcast_node_changes(&mut self, host: &mut Host) {
        let own = host.view.node();
        let peers = (1..=self.plan.nodes as u64).map(NodeId).filter(|node| *node != own);
        host.shard.broadcast_node_changes(peers, |to, update| {
            let has_room = !self.rng.one_in(4);
            if has_room {
                let message = Bulk::Note(update.encode());
                host.links.push_bulk(|peer| peer.node() == to && update.is_for(peer), &message);
            }
            has_room
        });
    }

    pub(crate) fn check_node_tables(&self) -> CheckResult {
        let table =
            |node: usize| Some((node, self.nodes[node].host.as_ref()?.shard.node_records()));
        let tables = Vec::from_iter(self.healthy_nodes().into_iter().filter_map(table));
        for (a, own) in &tables {
            let mut linked = tables.iter().filter(|(b, _)| self.network.connects(*a, *b));
            if let Some((b, other)) = linked.find(|(_, other)| other != own) {
                let nodes = [a + 1, b + 1];
                return Err(format!("Node Tables Agree: nodes {nodes:?} have {own:?}, {other:?}"));
            }
        }
        Ok(())
    }

    fn healthy_nodes(&self) -> Vec<usize> {
        let fault = self.lasting_fault().filter(|_| self.healed.is_none());
        let impaired = fault.and_then(LastingFault::impaired_node);
        (0..self.plan.nodes).filter(|node| Some(*node) != impaired).collect()
    }
}
