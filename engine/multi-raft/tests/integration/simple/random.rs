//! Seeded faults: lost, repeated and reordered messages, partitions, crashes and compaction.
//!
//! The host sends before it persists, and keeps several outputs outstanding, merged or not.

use std::collections::{BTreeMap, VecDeque};

use multi_raft::simple::{GroupId, MultiReady, NodeId};
use raft_core::{ReadId, ReadOutcome};

use super::{GROUPS, Machine, Network, Node, cluster, replicate};
use crate::common::random::Random;

#[derive(Default)]
struct Run {
    nodes: Vec<Node>,
    /// The output that each node has sent, but not yet persisted or applied.
    outstanding: [VecDeque<MultiReady>; 3],
    network: Network,
    isolated: NodeId,
    /// The longest state of each group that any replica has had.
    committed: BTreeMap<GroupId, Vec<u8>>,
    reads: usize,
    snapshots: usize,
}

impl Run {
    fn step(&mut self, random: &mut Random) {
        let (at, gid) = (random.below(3), GROUPS[random.below(GROUPS.len())]);
        match random.below(1000) {
            0..2 => {
                self.outstanding[at].clear();
                self.nodes[at].restart();
            }
            2..4 => self.isolated = NodeId(random.below(6) as u64),
            4..30 => self.nodes[at].compact(gid),
            30..400 => self.handle_oldest(at),
            _ => self.input(at, gid, random),
        }
    }

    fn input(&mut self, at: usize, gid: GroupId, random: &mut Random) {
        let (node, id) = (&mut self.nodes[at], NodeId(at as u64 + 1));
        let earlier = if random.below(5) > 0 { self.outstanding[at].pop_back() } else { None };
        let mut ready = earlier.unwrap_or_default();
        match random.below(10) {
            0 => GROUPS.into_iter().for_each(|gid| ready.merge(gid, node.replica(gid).tick())),
            1 => ready.merge(gid, node.replica(gid).propose(vec![random.below(256) as u8; 3])),
            2 => {
                // The ID is the length of the state that the read must at least see.
                let read = ReadId(self.committed.get(&gid).map_or(0, Vec::len) as u64);
                if let Ok(output) = node.replica(gid).read_index(read) {
                    ready.merge(gid, output);
                }
            }
            3 => node.replica(gid).poll().into_iter().for_each(|output| ready.merge(gid, output)),
            _ => self.network.retain(|(to, batch)| {
                if *to != id || random.below(3) == 0 {
                    return true;
                }
                let is_cut = [id, batch[0].1.sender()].contains(&self.isolated);
                if !is_cut && random.below(20) > 0 {
                    node.step(batch.clone(), &mut ready);
                }
                random.below(20) == 0
            }),
        }
        self.network.extend(BTreeMap::from_iter(ready.messages.drain()));
        self.outstanding[at].push_back(ready);
        for (read, outcome) in node.replica(gid).take_reads() {
            if outcome != ReadOutcome::Lost {
                assert!(node.machines[&gid].data.len() as u64 >= read.0, "a stale read");
                self.reads += 1;
            }
        }
    }

    fn handle_oldest(&mut self, at: usize) {
        let Some(ready) = self.outstanding[at].pop_front() else { return };
        self.snapshots += ready.per_group.values().filter(|it| it.snapshot.is_some()).count();
        self.nodes[at].handle(ready, &mut self.network);
        for (gid, machine) in &self.nodes[at].machines {
            let known = self.committed.entry(*gid).or_default();
            let same = known.len().min(machine.data.len());
            assert_eq!(known[..same], machine.data[..same], "State Machine Safety in {gid}");
            known.extend_from_slice(&machine.data[same..]);
        }
    }
}

#[test]
fn faults_lose_no_committed_command_and_cause_no_stale_read() {
    let (mut bytes, mut reads, mut snapshots) = (0, 0, 0);
    for seed in test_support::settings::seeds(15) {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let mut run = Run { nodes: cluster().into(), ..Run::default() };
        (0..10_000).for_each(|_| run.step(&mut random));
        run.nodes.iter_mut().for_each(Node::restart);
        replicate(&mut run.nodes, b"end");
        assert!(run.nodes.iter().all(|node| node.machines == run.nodes[0].machines));
        for (gid, Machine { data, .. }) in &run.nodes[0].machines {
            assert!(data.starts_with(&run.committed[gid]) && data.ends_with(b"end"));
            bytes += run.committed[gid].len();
        }
        reads += run.reads;
        snapshots += run.snapshots;
    }
    println!("{bytes} bytes committed, {reads} reads, {snapshots} snapshots installed");
    assert!(bytes > 0 && reads > 0 && snapshots > 0);
}
