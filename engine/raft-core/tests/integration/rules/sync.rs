//! `SyncRaft` under the plain loop: tick, step or propose; persist; send; apply; advance.

use std::collections::VecDeque;

use raft_core::{
    Applied, Bytes, Config, EntryKind, Index, LogId, MemStorage, Message, NodeId, ProposeError,
    ReadId, ReadOutcome, Ready, Role, SnapshotMeta, Storage, SyncRaft,
};

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

struct Node {
    raft: SyncRaft<MemStorage>,
    commands: Vec<Bytes>,
    applied: Index,
    reads: Vec<(ReadId, ReadOutcome)>,
}

impl Node {
    fn start(id: NodeId, seed: u64, storage: MemStorage) -> Self {
        let timing = Config { election_timeout_ticks: 20, seed, ..Config::new(id) };
        let raft = SyncRaft::new(Config { heartbeat_interval_ticks: 2, ..timing }, storage);
        Self { raft: raft.unwrap(), commands: Vec::new(), applied: Index(0), reads: Vec::new() }
    }
}

struct Cluster {
    nodes: [Node; 3],
    network: VecDeque<(NodeId, NodeId, Message)>,
    isolated: Option<usize>,
    seed: u64,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let nodes = IDS.map(|id| Node::start(id, seed, MemStorage::new(IDS)));
        Self { nodes, network: VecDeque::new(), isolated: None, seed }
    }

    fn handle(&mut self, at: usize, ready: Ready) {
        let node = &mut self.nodes[at];
        node.raft.storage_mut().persist(&ready).unwrap();
        self.network.extend(ready.messages.into_iter().map(|(to, m)| (IDS[at], to, m)));
        let commands = ready.committed_entries.iter().filter(|e| e.kind == EntryKind::Normal);
        node.commands.extend(commands.map(|entry| entry.data.clone()));
        node.applied = ready.committed_entries.last().map_or(node.applied, |e| e.id.index);
        node.reads.extend(ready.reads);
        node.raft.advance(Applied(node.applied));
    }

    fn deliver(&mut self) {
        while let Some((from, to, message)) = self.network.pop_front() {
            if self.isolated.is_none_or(|at| IDS[at] != from && IDS[at] != to) {
                let at = to.0 as usize - 1;
                let ready = self.nodes[at].raft.step(from, message).unwrap();
                self.handle(at, ready);
            }
        }
    }

    /// Runs for many election timeouts without calling `poll`, and returns the leader.
    fn run(&mut self) -> usize {
        for at in (0..3).cycle().take(3 * 300) {
            let ready = self.nodes[at].raft.tick();
            self.handle(at, ready);
            self.deliver();
        }
        let leaders: Vec<_> =
            (0..3).filter(|at| self.nodes[*at].raft.core().role() == Role::Leader).collect();
        assert_eq!(leaders.len(), 1, "seed {}", self.seed);
        leaders[0]
    }

    /// Runs until there is no output, without a tick.
    fn poll(&mut self) {
        while let Some((at, ready)) = (0..3).find_map(|at| Some((at, self.nodes[at].raft.poll()?)))
        {
            self.handle(at, ready);
            self.deliver();
        }
    }

    fn propose(&mut self, at: usize, command: &'static str) -> LogId {
        let (id, ready) = self.nodes[at].raft.propose(command.into()).unwrap();
        self.handle(at, ready);
        self.deliver();
        id
    }

    fn restart(&mut self, at: usize) {
        self.nodes[at] = Node::start(IDS[at], self.seed, self.nodes[at].raft.storage_mut().clone());
    }

    #[track_caller]
    fn assert_applied(&self, commands: &[&str]) {
        for node in &self.nodes {
            assert_eq!(node.commands, commands, "seed {}", self.seed);
        }
    }
}

#[test]
fn three_nodes_elect_replicate_and_restart_from_storage() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed);
        let leader = cluster.run();
        let first = cluster.propose(leader, "a");
        cluster.run();
        cluster.assert_applied(&["a"]);

        // "b" is stored everywhere, but nobody knows yet that it is committed.
        cluster.propose(leader, "b");
        (0..3).for_each(|at| cluster.restart(at));
        cluster.assert_applied(&[]);
        let leader = cluster.run();
        assert!(cluster.propose(leader, "c").term > first.term);
        cluster.run();
        cluster.assert_applied(&["a", "b", "c"]);
    }
}

#[test]
fn a_restarted_leader_loses_its_uncommitted_entry() {
    let mut cluster = Cluster::new(0);
    let old = cluster.run();
    cluster.isolated = Some(old);
    cluster.propose(old, "lost");
    let new = cluster.run();
    cluster.propose(new, "kept");
    cluster.restart(old);
    cluster.isolated = None;
    cluster.run();
    cluster.assert_applied(&["kept"]);
    let logs = cluster.nodes.each_ref().map(|node| node.raft.core().storage().log());
    assert_eq!(logs[old], logs[new]);
}

#[test]
fn a_lagging_follower_installs_a_snapshot_and_restarts_from_it() {
    let mut cluster = Cluster::new(0);
    let leader = cluster.run();
    let follower = (leader + 1) % 3;
    cluster.isolated = Some(follower);
    let last = cluster.propose(leader, "compacted");
    cluster.run();
    let raft = &mut cluster.nodes[leader].raft;
    let meta = SnapshotMeta { last, conf: raft.core().conf_at(last.index).unwrap().clone() };
    raft.storage_mut().compact(meta.clone()).unwrap();
    raft.core_mut().handle_compacted(last.index);
    cluster.propose(leader, "after");
    cluster.isolated = None;
    for _ in 0..2 {
        cluster.run();
        assert_eq!(cluster.nodes[follower].raft.core().storage().snapshot_meta(), meta);
        assert_eq!(cluster.nodes[follower].commands, ["after"]);
        cluster.restart(follower);
    }
}

#[test]
fn polling_commits_and_reads_without_a_tick() {
    let mut cluster = Cluster::new(0);
    let leader = cluster.run();
    let id = cluster.propose(leader, "a");
    cluster.poll();
    assert_eq!(cluster.nodes[leader].commands, ["a"]);
    cluster.nodes[leader].raft.core_mut().handle_read(ReadId(1)).unwrap();
    cluster.poll();
    assert_eq!(cluster.nodes[leader].reads, [(ReadId(1), ReadOutcome::Ready { index: id.index })]);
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
