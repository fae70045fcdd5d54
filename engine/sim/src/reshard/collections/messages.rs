//! Carries node messages. With faults they are also lost and reordered.

use bytes::Bytes;
use engine::NodeId;

use super::Count;
use crate::cluster::Cluster;
use crate::reshard::ReshardEvent;

impl Cluster {
    /// Sends what the nodes have queued.
    pub(in crate::reshard) fn carry_node_messages(&mut self) {
        if !self.has_collections() {
            return;
        }
        let (nodes, hop) = (self.plan.nodes, self.reshard_plan().hop);
        let is_faulty = !self.plan.faults.is_empty() && self.healed.is_none();
        for from in 0..nodes {
            let Some(context) = self.reshard.context(from) else { continue };
            let (process, messenger) = (context.process, context.server.messenger().clone());
            if self.reshard.collections.connected.insert(process) {
                (0..nodes).for_each(|to| messenger.connect(id_of(to)));
            }
            for to in 0..nodes {
                while let Some(message) = messenger.take(id_of(to)) {
                    let is_lost = is_faulty && from != to && self.rng.one_in(5);
                    let count = if is_lost { Count::LostMessages } else { Count::Messages };
                    self.reshard.collections.counts.add(count);
                    if !is_lost {
                        let at = self.now + self.rng.between(hop / 8, hop);
                        self.schedule(at, ReshardEvent::NodeMessage { from, to, message });
                    }
                }
            }
        }
    }

    pub(in crate::reshard) fn receive_node_message(
        &mut self,
        from: usize,
        to: usize,
        data: &Bytes,
    ) {
        self.trace.note(self.now, &[60, from as u64, to as u64, crate::hash(data)], || {
            format!("node {} has a message from node {}: {data:?}", to + 1, from + 1)
        });
        if let Some(context) = self.reshard.context(to) {
            context.server.receive_from_node(id_of(from), data);
            self.wake_connections();
        }
    }

    pub(in crate::reshard) fn count_abandoned_wait(&mut self) {
        self.reshard.collections.counts.add(Count::Abandoned);
    }
}

fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
