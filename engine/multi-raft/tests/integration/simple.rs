//! `multi_raft::simple`: its declarations, its loop on three nodes, and merged output.

mod random;

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use multi_raft::CreateError;
use multi_raft::simple::{
    Applied, Config, EntryKind, GroupId, HardState, LogEntry, MemStorage, Message, MultiRaft,
    MultiReady, NodeId, RaftCore, Ready, Snapshot, Storage,
};
use raft_core::{ConfState, HeartbeatReply, Term, TimeoutNow};

use crate::common::config;

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const GROUPS: [GroupId; 4] = [GroupId(1), GroupId(2), GroupId(3), GroupId(4)];

/// Batches in flight, with their recipients.
type Network = Vec<(NodeId, Vec<(GroupId, Message)>)>;

/// The concatenation of all commands.
#[derive(Debug, Default, PartialEq)]
struct Machine {
    applied: u64,
    data: Vec<u8>,
}

impl Machine {
    fn restore(snapshot: Snapshot) -> Self {
        Self { applied: snapshot.index, data: snapshot.data }
    }
}

struct Node {
    multi: MultiRaft<MemStorage>,
    machines: BTreeMap<GroupId, Machine>,
}

impl Node {
    fn start(id: NodeId, mut storage_of: impl FnMut(GroupId) -> MemStorage) -> Self {
        let mut node = Self { multi: MultiRaft::new(), machines: BTreeMap::new() };
        // Without a cache and with small messages, lagging followers are served from the storage.
        let limits = Config { log_cache_bytes_max: 0, message_bytes_max: 8, ..config() };
        for gid in GROUPS {
            let storage = storage_of(gid);
            node.machines.insert(gid, storage.snapshot().map(Machine::restore).unwrap_or_default());
            let config = Config { id, snapshot_timeout_ticks: 20, ..limits.clone() };
            node.multi.add_group(gid, config, IDS, storage).unwrap();
        }
        node
    }

    fn restart(&mut self) {
        let id = self.replica(GROUPS[0]).status().id;
        *self = Self::start(id, |gid| self.replica(gid).storage().clone());
    }

    fn replica(&mut self, gid: GroupId) -> &mut RaftCore<MemStorage> {
        self.multi.group_mut(gid).unwrap()
    }

    fn handle(&mut self, ready: MultiReady, network: &mut Network) {
        for (gid, ready) in ready.per_group {
            let replica = self.multi.group_mut(gid).unwrap();
            replica.storage_mut().persist(&ready);
            let machine = self.machines.get_mut(&gid).unwrap();
            if let Some(snapshot) = ready.snapshot {
                *machine = Machine::restore(snapshot);
            }
            for entry in ready.committed_entries {
                machine.applied += 1;
                assert_eq!(entry.index, machine.applied, "applied in order, each once");
                machine.data.extend(entry.data);
            }
            replica.advance(Applied(machine.applied));
            assert_eq!(replica.fault(), None);
        }
        network.extend(BTreeMap::from_iter(ready.messages));
    }

    fn step(&mut self, batch: Vec<(GroupId, Message)>, ready: &mut MultiReady) {
        for (gid, message) in batch {
            ready.merge(gid, self.multi.step(gid, message));
        }
    }

    fn compact(&mut self, gid: GroupId) {
        let (replica, machine) = (self.multi.group_mut(gid).unwrap(), &self.machines[&gid]);
        assert_eq!(replica.compact(machine.applied + 1, Vec::new()), None, "not applied");
        if let Some(snapshot) = replica.compact(machine.applied, machine.data.clone()) {
            replica.storage_mut().compact(snapshot);
        }
    }
}

fn cluster() -> [Node; 3] {
    IDS.map(|id| Node::start(id, |_| MemStorage::default()))
}

/// Runs a prefix of the cluster for many election timeouts. Halfway, it proposes `command` to all
/// replicas, of which only the leaders accept it.
fn replicate(nodes: &mut [Node], command: &[u8]) {
    let mut network = Network::new();
    for tick in 0..200 {
        for node in &mut *nodes {
            let mut ready = node.multi.tick();
            for gid in GROUPS.into_iter().filter(|_| tick == 100) {
                ready.merge(gid, node.replica(gid).propose(command.to_vec()));
            }
            node.handle(ready, &mut network);
        }
        while !network.is_empty() {
            let (to, batch) = network.remove(0);
            if let Some(node) = nodes.get_mut(to.0 as usize - 1) {
                let mut ready = MultiReady::default();
                node.step(batch, &mut ready);
                node.handle(ready, &mut network);
            }
        }
    }
}

#[test]
fn the_declarations_keep_their_shapes() {
    fn signatures<S: Storage>() {
        let _: fn(&mut MultiRaft<S>) -> MultiReady = MultiRaft::tick;
        let _: fn(&mut MultiRaft<S>, GroupId, Message) -> Ready = MultiRaft::step;
        let _: fn(&mut MultiReady, GroupId, Ready) = MultiReady::merge;
    }
    signatures::<MemStorage>();
    let empty = MultiReady {
        messages: HashMap::<NodeId, Vec<(GroupId, Message)>>::new(),
        per_group: HashMap::<GroupId, Ready>::new(),
    };
    assert_eq!(MultiReady::default(), empty);
}

#[test]
fn the_loop_replicates_catches_up_by_snapshot_and_restarts() {
    let mut nodes = cluster();
    replicate(&mut nodes, b"a");
    let leaders = GROUPS.map(|gid| nodes[0].replica(gid).status().soft.leader);
    assert_ne!(leaders, [leaders[0]; 4], "each group has its own election timeouts");
    replicate(&mut nodes[..2], b"b");
    for gid in GROUPS {
        nodes[..2].iter_mut().for_each(|node| node.compact(gid));
    }
    replicate(&mut nodes, b"c");
    nodes.iter_mut().for_each(Node::restart);
    assert!(nodes[2].machines.values().all(|restored| restored.data == b"ab"));
    replicate(&mut nodes, b"d");
    for machine in nodes.iter().flat_map(|node| node.machines.values()) {
        assert_eq!(machine.data, b"abcd");
    }
}

#[test]
fn a_lost_snapshot_is_sent_again_once_the_loss_is_reported() {
    let (mut nodes, gid) = (cluster(), GROUPS[0]);
    replicate(&mut nodes[..2], b"a");
    let at = nodes[0].replica(gid).status().soft.leader.unwrap().0 as usize - 1;
    nodes[at].compact(gid);
    let leader = nodes[at].replica(gid);
    let reply = HeartbeatReply { term: Term(leader.storage().get_hard_state().term), round: 0 };
    let reply = Message::from_parts(IDS[2], raft_core::Message::HeartbeatReply(reply), Vec::new());
    let has_snapshot =
        |ready: Ready| matches!(ready.messages[..], [(_, Message::InstallSnapshot(..))]);
    assert!(has_snapshot(leader.step(reply.clone())));
    assert!(!has_snapshot(leader.step(reply.clone())), "the first may still be in flight");
    leader.report_unreachable(IDS[2]);
    assert!(has_snapshot(leader.step(reply)));
}

#[test]
fn a_group_is_added_once_and_gets_no_messages_after_its_removal() {
    let ([Node { mut multi, .. }, ..], gid) = (cluster(), GROUPS[0]);
    let again = multi.add_group(gid, config(), IDS, MemStorage::default());
    assert_eq!(again, Err(CreateError::Exists));
    assert!(multi.remove_group(gid).is_some() && multi.group(gid).is_none());
    let body = raft_core::Message::TimeoutNow(TimeoutNow { term: Term(1) });
    assert_eq!(multi.step(gid, Message::from_parts(IDS[1], body, Vec::new())), Ready::default());
}

fn entries(term: u64, indexes: RangeInclusive<u64>) -> Vec<LogEntry> {
    indexes.map(|index| LogEntry { index, term, kind: EntryKind::Normal, data: vec![] }).collect()
}

fn snapshot(term: u64, index: u64) -> Snapshot {
    Snapshot { index, term, conf: ConfState::of_voters(IDS), data: vec![7] }
}

#[test]
fn merging_drops_the_entries_that_a_truncation_or_a_snapshot_replaces() {
    let (mut ready, gid) = (MultiReady::default(), GROUPS[0]);
    let hard_state = Some(HardState { term: 2, voted_for: None });
    let first = Ready { hard_state, committed_entries: entries(1, 1..=1), ..Ready::default() };
    ready.merge(gid, Ready { entries_to_persist: entries(1, 2..=5), ..first.clone() });
    ready.merge(gid, Ready { entries_to_persist: entries(2, 4..=4), ..Ready::default() });
    let entries_to_persist = [entries(1, 2..=3), entries(2, 4..=4)].concat();
    assert_eq!(ready.per_group[&gid], Ready { entries_to_persist, ..first });

    let install = Ready { snapshot: Some(snapshot(2, 9)), ..Ready::default() };
    ready.merge(gid, install.clone());
    ready.merge(gid, Ready::default());
    assert_eq!(ready.per_group[&gid], Ready { hard_state, ..install });
}
