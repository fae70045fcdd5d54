//! Carries node messages. With faults they are also lost, delayed and reordered.

use bytes::Bytes;
use engine::NodeId;

use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::reshard::ReshardEvent;

impl Cluster {
    fn has_node_messages(&self) -> bool {
        self.has_collections() || self.has_transactions()
    }

    /// Connects a node that has started to all others, and to itself.
    pub(super) fn connect_messengers(&mut self, node: usize) {
        if self.has_node_messages() {
            (0..self.plan.nodes).for_each(|other| self.reconnect(node, other));
        }
    }

    fn reconnect(&self, a: usize, b: usize) {
        for (own, peer) in [(a, b), (b, a)] {
            self.reshard.context(own).inspect(|it| it.server.messenger().connect(id_of(peer)));
        }
    }

    /// Sends what the nodes have queued.
    pub(super) fn carry_node_messages(&mut self) {
        if !self.has_node_messages() {
            return;
        }
        for from in 0..self.plan.nodes {
            let Some(context) = self.reshard.context(from) else { continue };
            let messenger = context.server.messenger().clone();
            for to in 0..self.plan.nodes {
                while let Some(message) = messenger.take(id_of(to)) {
                    self.carry_node_message(from, to, message);
                }
            }
        }
    }

    fn carry_node_message(&mut self, from: usize, to: usize, message: Bytes) {
        let (hop, link) = (self.reshard_plan().hop, *self.network.link(from, to));
        let mut at = self.now + self.rng.between(hop / 8, hop) + link.delay * u64::from(from != to);
        let is_faulty = !self.plan.faults.is_empty() && self.healed.is_none() && from != to;
        let odds = if self.has_collections() { 5 } else { 20 };
        let breaks = is_faulty && (link.cut || self.rng.one_in(odds));
        self.count_node_message(breaks);
        if breaks {
            // Both nodes notice. The message is lost, or waits in the receiver for a long time.
            self.reconnect(from, to);
            if self.rng.one_in(2) {
                return;
            }
            at += self.rng.below(1500 * NANOS_PER_MS);
        }
        self.schedule(at, ReshardEvent::NodeMessage { from, to, message });
    }

    pub(super) fn receive_node_message(&mut self, from: usize, to: usize, data: &Bytes) {
        self.trace.note(self.now, &[60, from as u64, to as u64, crate::hash(data)], || {
            format!("node {} has a message from node {}: {data:?}", to + 1, from + 1)
        });
        if let Some(context) = self.reshard.context(to) {
            context.server.receive_from_node(id_of(from), data);
            self.wake_connections();
        }
    }
}

fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
