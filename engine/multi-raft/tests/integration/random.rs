//! Three nodes and many groups under seeded faults: lost and late messages, late receipts, crashes.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use multi_raft::PeerBatch;
use raft_core::{GroupId, NodeId};

use crate::common::Node;
use crate::common::random::{History, Random, is_settled};

const NODES: u64 = 3;
const GROUPS: u64 = 12;

struct Run {
    random: Random,
    nodes: Vec<Node>,
    /// The batches in flight, with their senders.
    network: Vec<(NodeId, PeerBatch)>,
    history: History,
    trace: DefaultHasher,
}

impl Run {
    fn new(seed: u64) -> Self {
        let voters: Vec<u64> = (1..=NODES).collect();
        Self {
            random: Random::new(seed),
            nodes: voters.iter().map(|n| Node::with_groups(*n, GROUPS, &voters)).collect(),
            network: Vec::new(),
            history: History::default(),
            trace: DefaultHasher::new(),
        }
    }

    fn step(&mut self) {
        let n = self.random.below(self.nodes.len());
        let group = GroupId(1 + self.random.below(GROUPS as usize) as u64);
        match self.random.below(1000) {
            0..60 => self.nodes[n].multi.tick(),
            60..400 => self.deliver_one(),
            400..600 => {
                let count = self.random.below(self.nodes[n].writes() + 1);
                self.nodes[n].sync(count);
            }
            600..800 => self.history.propose(&mut self.nodes[n], group),
            800..900 => self.history.read(&mut self.nodes[n], group),
            900..902 => self.history.crash(&mut self.nodes[n], &mut self.random),
            _ => {}
        }
        if self.random.below(2) == 0 {
            self.poll(n);
        }
    }

    fn deliver_one(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = if self.random.below(4) > 0 { 0 } else { self.random.below(self.network.len()) };
        let (from, batch) = self.network.remove(at);
        if self.random.below(20) > 0 {
            self.deliver(from, batch);
        }
    }

    fn deliver(&mut self, from: NodeId, batch: PeerBatch) {
        self.nodes[batch.to.0 as usize - 1].deliver(from, batch.messages);
    }

    fn poll(&mut self, n: usize) -> bool {
        let node = &mut self.nodes[n];
        let any = node.poll();
        for batch in node.outbox.drain(..) {
            format!("{} {:?}", node.id, batch).hash(&mut self.trace);
            self.network.push((node.id, batch));
        }
        self.history.check(node);
        any
    }

    /// Stops the faults and checks that every group elects a leader and converges.
    fn recover(&mut self) {
        for _ in 0..300 {
            for n in 0..self.nodes.len() {
                self.nodes[n].multi.tick();
            }
            loop {
                let mut busy = false;
                for n in 0..self.nodes.len() {
                    busy |= self.poll(n) || self.nodes[n].writes() > 0;
                    let writes = self.nodes[n].writes();
                    self.nodes[n].sync(writes);
                }
                let waiting = std::mem::take(&mut self.network);
                busy |= !waiting.is_empty();
                waiting.into_iter().for_each(|(from, batch)| self.deliver(from, batch));
                if !busy {
                    break;
                }
            }
            if (1..=GROUPS).all(|g| is_settled(&self.nodes, GroupId(g))) {
                return assert!(self.history.reads.is_empty(), "every read has an outcome");
            }
        }
        panic!("no progress");
    }
}

#[test]
fn groups_on_one_shard_are_independent_under_faults() {
    let (mut commits, mut reads) = (0, 0);
    for seed in test_support::settings::seeds(15) {
        let mut run = Run::new(seed);
        (0..4000).for_each(|_| run.step());
        run.recover();
        commits += run.history.committed.values().map(Vec::len).sum::<usize>();
        reads += run.history.reads_ready;
    }
    println!("{commits} committed, {reads} reads");
    assert!(commits > 0 && reads > 0);
}

#[test]
fn a_seed_gives_one_history() {
    let run = |seed| {
        let mut run = Run::new(seed);
        (0..3000).for_each(|_| run.step());
        run.recover();
        run.trace.finish()
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}
