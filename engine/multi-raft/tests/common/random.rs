//! The generator and the safety checks that the seeded tests share.

use std::collections::BTreeMap;

use raft_core::{Event, GroupId, LogId, NodeId, ReadId, ReadOutcome, Role, Term};

use super::Node;

/// xorshift64*, seeded through one multiplication so that small seeds differ.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self((seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        ((u128::from(self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)) * bound as u128) >> 64) as usize
    }
}

/// The requests of a run and the output of all its nodes.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) committed: BTreeMap<GroupId, Vec<LogId>>,
    /// The pending reads, each with the lowest index that it may return.
    pub(crate) reads: BTreeMap<(NodeId, ReadId), usize>,
    pub(crate) reads_ready: u64,
    pub(crate) leaders: BTreeMap<(GroupId, Term), NodeId>,
    last_id: u64,
}

impl History {
    pub(crate) fn propose(&mut self, node: &mut Node, group: GroupId) {
        self.last_id += 1;
        let _ = node.multi.propose(group, self.last_id.to_string().into());
    }

    pub(crate) fn read(&mut self, node: &mut Node, group: GroupId) {
        self.last_id += 1;
        let id = ReadId(self.last_id);
        if node.multi.read_index(group, id).is_ok() {
            self.reads.insert((node.id, id), self.committed.get(&group).map_or(0, Vec::len));
        }
    }

    /// Crashes a node, which loses its pending reads and some of its unsynced writes.
    pub(crate) fn crash(&mut self, node: &mut Node, random: &mut Random) {
        node.crash(random.below(node.writes() + 1));
        self.reads.retain(|(id, _), _| *id != node.id);
    }

    /// Checks the events, state machines and reads of a node after a poll.
    pub(crate) fn check(&mut self, node: &mut Node) {
        for (group, event) in node.events.drain(..) {
            match event {
                Event::Fault(fault) => panic!("{group} stops: {fault:?}"),
                Event::Changed { role: Role::Leader, term, .. } => {
                    let leader = *self.leaders.entry((group, term)).or_insert(node.id);
                    assert_eq!(leader, node.id, "Election Safety in {group}, term {term}");
                }
                _ => {}
            }
        }
        for (group, machine) in &node.machines {
            let known = self.committed.entry(*group).or_default();
            let same = known.len().min(machine.len());
            assert_eq!(known[..same], machine[..same], "State Machine Safety in {group}");
            known.extend_from_slice(&machine[same..]);
        }
        for (group, id, outcome) in node.reads.drain(..) {
            let needed = self.reads.remove(&(node.id, id)).expect("one outcome per read");
            if let ReadOutcome::Ready { index } = outcome {
                self.reads_ready += 1;
                assert!(index.0 >= needed as u64, "a stale read in {group}");
            }
        }
    }
}

/// Whether the group has an established leader, and all nodes have applied its whole log.
pub(crate) fn is_settled(nodes: &[Node], group: GroupId) -> bool {
    let all: Vec<_> = nodes.iter().map(|node| node.multi.status(group).unwrap()).collect();
    all.iter().any(|s| s.established)
        && all.iter().all(|s| s.applied == s.last.index && s.last == all[0].last)
        && nodes.iter().all(|node| node.stores[&group].log() == nodes[0].stores[&group].log())
}
