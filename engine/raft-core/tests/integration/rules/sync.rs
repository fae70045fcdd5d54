//! `SyncRaft` under the plain loop: tick, step or propose; persist; send; apply; advance.

use raft_core::{
    Applied, Bytes, Config, EntryKind, Index, LogId, MemStorage, Message, NodeId, ProposeError,
    ReadId, ReadOutcome, Ready, Role, SnapshotMeta, Storage, SyncRaft,
};

use crate::common::FailureLabel;
use crate::common::lockstep::{Member, deliver, run};

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

struct Node {
    raft: SyncRaft<MemStorage>,
    commands: Vec<Bytes>,
    applied: Index,
    reads: Vec<(ReadId, ReadOutcome)>,
    is_isolated: bool,
}

impl Node {
    fn start(id: NodeId, seed: u64, storage: MemStorage) -> Self {
        let timing = Config { election_timeout_ticks: 20, seed, ..Config::new(id) };
        let raft =
            SyncRaft::new(Config { heartbeat_interval_ticks: 2, ..timing }, storage).unwrap();
        Self {
            raft,
            commands: Vec::new(),
            applied: Index(0),
            reads: Vec::new(),
            is_isolated: false,
        }
    }

    /// Starts again from the storage, connected to the others.
    fn restart(&mut self) {
        let Config { id, seed, .. } = *self.raft.core().config();
        *self = Self::start(id, seed, self.raft.storage_mut().clone());
    }
}

impl Member for Node {
    type Message = Message;
    type Ready = Ready;

    fn tick(&mut self) -> Ready {
        self.raft.tick()
    }

    fn step(&mut self, from: NodeId, message: Message) -> Ready {
        self.raft.step(from, message).unwrap()
    }

    fn handle(&mut self, ready: Ready) -> Vec<(NodeId, Message)> {
        self.raft.storage_mut().persist(&ready).unwrap();
        let commands = ready.committed_entries.iter().filter(|e| e.kind == EntryKind::Normal);
        self.commands.extend(commands.map(|entry| entry.data.clone()));
        self.applied = ready.committed_entries.last().map_or(self.applied, |e| e.id.index);
        self.reads.extend(ready.reads);
        self.raft.advance(Applied(self.applied));
        ready.messages
    }

    fn role(&self) -> Role {
        self.raft.core().role()
    }

    fn is_isolated(&self) -> bool {
        self.is_isolated
    }
}

fn cluster(seed: u64) -> [Node; 3] {
    IDS.map(|id| Node::start(id, seed, MemStorage::new(IDS)))
}

/// Runs until there is no output, without a tick.
fn poll(nodes: &mut [Node]) {
    while let Some((at, ready)) = (0..3).find_map(|at| Some((at, nodes[at].raft.poll()?))) {
        deliver(nodes, at, ready);
    }
}

fn propose(nodes: &mut [Node], at: usize, command: &'static str) -> LogId {
    let (id, ready) = nodes[at].raft.propose(command.into()).unwrap();
    deliver(nodes, at, ready);
    id
}

#[track_caller]
fn assert_applied(nodes: &[Node], commands: &[&str]) {
    for node in nodes {
        assert_eq!(node.commands, commands);
    }
}

#[test]
fn three_nodes_elect_replicate_and_restart_from_storage() {
    for seed in 0..10 {
        let _label = FailureLabel(format!("seed {seed}"));
        let mut nodes = cluster(seed);
        let leader = run(&mut nodes);
        let first = propose(&mut nodes, leader, "a");
        run(&mut nodes);
        assert_applied(&nodes, &["a"]);

        // "b" is stored everywhere, but nobody knows yet that it is committed.
        propose(&mut nodes, leader, "b");
        nodes.iter_mut().for_each(Node::restart);
        assert_applied(&nodes, &[]);
        let leader = run(&mut nodes);
        assert!(propose(&mut nodes, leader, "c").term > first.term);
        run(&mut nodes);
        assert_applied(&nodes, &["a", "b", "c"]);
    }
}

#[test]
fn a_restarted_leader_loses_its_uncommitted_entry() {
    let mut nodes = cluster(0);
    let old = run(&mut nodes);
    nodes[old].is_isolated = true;
    propose(&mut nodes, old, "lost");
    let new = run(&mut nodes);
    propose(&mut nodes, new, "kept");
    nodes[old].restart();
    run(&mut nodes);
    assert_applied(&nodes, &["kept"]);
    let logs = nodes.each_ref().map(|node| node.raft.core().storage().log());
    assert_eq!(logs[old], logs[new]);
}

#[test]
fn a_lagging_follower_installs_a_snapshot_and_restarts_from_it() {
    let mut nodes = cluster(0);
    let leader = run(&mut nodes);
    let follower = (leader + 1) % 3;
    nodes[follower].is_isolated = true;
    let last = propose(&mut nodes, leader, "compacted");
    run(&mut nodes);
    let raft = &mut nodes[leader].raft;
    let meta = SnapshotMeta { last, conf: raft.core().conf_at(last.index).unwrap().clone() };
    raft.storage_mut().compact(meta.clone()).unwrap();
    raft.core_mut().handle_compacted(last.index);
    propose(&mut nodes, leader, "after");
    nodes[follower].is_isolated = false;
    for _ in 0..2 {
        run(&mut nodes);
        assert_eq!(nodes[follower].raft.core().storage().snapshot_meta(), meta);
        assert_eq!(nodes[follower].commands, ["after"]);
        nodes[follower].restart();
    }
}

#[test]
fn polling_commits_and_reads_without_a_tick() {
    let mut nodes = cluster(0);
    let leader = run(&mut nodes);
    let id = propose(&mut nodes, leader, "a");
    poll(&mut nodes);
    assert_eq!(nodes[leader].commands, ["a"]);
    nodes[leader].raft.core_mut().handle_read(ReadId(1)).unwrap();
    poll(&mut nodes);
    assert_eq!(nodes[leader].reads, [(ReadId(1), ReadOutcome::Ready { index: id.index })]);
}

#[test]
fn nothing_counts_as_durable_before_advance() {
    let mut raft = SyncRaft::new(Config::new(IDS[0]), MemStorage::new([IDS[0]])).unwrap();
    raft.core_mut().handle_campaign();
    let ready = raft.poll().unwrap();
    raft.storage_mut().persist(&ready).unwrap();
    assert_eq!(raft.core().role(), Role::Candidate);
    raft.advance(Applied(Index(0)));
    assert_eq!(raft.core().role(), Role::Leader);
}

#[test]
fn a_rejected_input_needs_no_advance() {
    let mut node = Node::start(IDS[0], 0, MemStorage::new(IDS));
    let rejected = node.raft.propose("a".into()).err();
    assert_eq!(rejected, Some(ProposeError::NotLeader { leader: None }));
    assert!(node.raft.poll().is_none());
    assert!(node.raft.tick().messages.is_empty());
}

#[test]
#[should_panic(expected = "call SyncRaft::advance after each Ready")]
fn a_forgotten_advance_is_reported() {
    let mut node = Node::start(IDS[0], 0, MemStorage::new(IDS));
    let _ = (node.raft.tick(), node.raft.tick());
}
