//! Network partitions and link faults.

use crate::cluster::Cluster;
use crate::faults::{ActiveFault, Fault};
use crate::network::Link;
use crate::{NANOS_PER_MS, Nanos};

impl Cluster {
    pub(crate) fn disturb_network(
        &mut self,
        fault: Fault,
        node: usize,
        other: usize,
        lasts: Nanos,
    ) {
        let nodes = self.plan.nodes;
        let others = (0..nodes).filter(|n| *n != node);
        match fault {
            Fault::CutWay => self.cut(node, other, lasts),
            Fault::Isolate => others.for_each(|n| {
                self.cut(node, n, lasts);
                self.cut(n, node, lasts);
            }),
            Fault::Split => {
                let side = self.rng.next() | 1 << node;
                for (a, b) in pairs(nodes).filter(|(a, b)| side >> a & 1 != side >> b & 1) {
                    self.cut(a, b, lasts);
                }
            }
            Fault::Bridge => {
                self.cut(node, other, lasts);
                self.cut(other, node, lasts);
            }
            Fault::Deafen => others.for_each(|n| self.cut(n, node, lasts)),
            Fault::Reset => {
                let open: Vec<u64> = self.network.conns.keys().copied().collect();
                if !open.is_empty() {
                    let conn = open[self.rng.index(open.len())];
                    self.network.reset(self.now, conn, &mut self.queue);
                }
            }
            Fault::Shuffle => {
                let until = self.now + lasts;
                self.each_shard(node, |shard| {
                    shard.host.iter_mut().for_each(|host| host.shuffle.until = until);
                });
            }
            _ => {
                let delay = self.rng.between(1, 60) * NANOS_PER_MS;
                let jitter = self.rng.between(0, 60) * NANOS_PER_MS;
                let (loss, bandwidth) = (self.rng.below(200), self.rng.between(10, 10_000));
                let cut = self.network.link(node, other).cut;
                *self.network.link(node, other) = Link { cut, delay, jitter, loss, bandwidth };
                self.end_fault_after(lasts, ActiveFault::Link { from: node, to: other });
            }
        }
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize, lasts: u64) {
        if from != to {
            self.network.link(from, to).cut = true;
            self.end_fault_after(lasts, ActiveFault::Link { from, to });
        }
    }
}

/// All ordered pairs of different nodes.
fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).flat_map(move |a| (0..nodes).filter(move |b| *b != a).map(move |b| (a, b)))
}
