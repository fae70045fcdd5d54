//! `raft_core::simple`: its declarations, and its loop on a storage of four methods.
//!
//! The tests of `multi_raft::simple` add snapshots and random faults.

use raft_core::simple::{
    Applied, Config, EntryKind, HardState, LogEntry, Message, NodeId, RaftCore, Ready, Role,
    Snapshot, Storage,
};
use raft_core::{ConfChange, ConfStep, Fault, Index, ProposeError, ReadId, ReadOutcome, Term};

use crate::common::id;
use crate::common::lockstep::{Member, deliver, run};
use crate::common::solo::{accepted, append, ask_vote, heartbeat, members, vote};

#[derive(Clone, Default)]
struct VecStorage {
    hard_state: HardState,
    log: Vec<LogEntry>,
}

impl Storage for VecStorage {
    fn get_hard_state(&self) -> HardState {
        self.hard_state
    }

    fn get_log_entries(&self, start: u64, end: u64) -> Vec<LogEntry> {
        self.log[start as usize - 1..end as usize - 1].to_vec()
    }

    fn last_index(&self) -> u64 {
        self.log.len() as u64
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.log.get(index as usize - 1).map(|entry| entry.term)
    }
}

struct Node {
    raft: RaftCore<VecStorage>,
    commands: Vec<Vec<u8>>,
    applied: u64,
}

impl Node {
    /// Starts node `id` of a group whose first voters are `1..=voters`.
    fn start(id: u64, voters: u64, storage: VecStorage) -> Self {
        let raft = RaftCore::new(Config::new(NodeId(id)), (1..=voters).map(NodeId), storage);
        Self { raft: raft.unwrap(), commands: Vec::new(), applied: 0 }
    }
}

impl Member for Node {
    type Message = Message;
    type Ready = Ready;

    fn tick(&mut self) -> Ready {
        self.raft.tick()
    }

    fn step(&mut self, _: NodeId, message: Message) -> Ready {
        self.raft.step(message)
    }

    fn role(&self) -> Role {
        self.raft.role()
    }

    fn handle(&mut self, ready: Ready) -> Vec<(NodeId, Message)> {
        let storage = self.raft.storage_mut();
        storage.hard_state = ready.hard_state.unwrap_or(storage.hard_state);
        for entry in ready.entries_to_persist {
            storage.log.truncate(entry.index as usize - 1);
            storage.log.push(entry);
        }
        for entry in ready.committed_entries {
            self.applied = entry.index;
            if entry.kind == EntryKind::Normal {
                self.commands.push(entry.data);
            }
        }
        self.raft.advance(Applied(self.applied));
        ready.messages
    }
}

fn cluster(size: u64) -> Vec<Node> {
    (1..=size).map(|id| Node::start(id, size, VecStorage::default())).collect()
}

fn sent_by(node: u64, body: raft_core::Message) -> Message {
    Message::from_parts(NodeId(node), body, Vec::new())
}

#[test]
fn the_declarations_keep_their_shapes() {
    fn signatures<S: Storage>() {
        let _: fn(&mut RaftCore<S>) -> Ready = RaftCore::tick;
        let _: fn(&mut RaftCore<S>, Message) -> Ready = RaftCore::step;
        let _: fn(&mut RaftCore<S>, Vec<u8>) -> Ready = RaftCore::propose;
        let _: fn(&mut RaftCore<S>, Applied) = RaftCore::advance;
    }
    signatures::<VecStorage>();
    let empty = Ready {
        messages: Vec::<(NodeId, Message)>::new(),
        entries_to_persist: Vec::<LogEntry>::new(),
        hard_state: None::<HardState>,
        committed_entries: Vec::<LogEntry>::new(),
        snapshot: None::<Snapshot>,
    };
    assert_eq!(cluster(3)[0].raft.tick(), empty);
    for message in [sent_by(2, ask_vote(7, id(0, 0))), sent_by(2, append(7, id(0, 0), 0, &[]))] {
        let origin = match message {
            Message::RequestVote(req) => (req.from, req.term),
            Message::AppendEntries(req) => (req.from, req.term),
            other => panic!("{other:?}"),
        };
        assert_eq!(origin, (NodeId(2), Term(7)));
    }
}

#[test]
fn the_loop_replicates_and_restarts_on_one_node_and_on_three() {
    for size in [1, 3] {
        let (mut nodes, mut expected) = (cluster(size), Vec::new());
        for start in 0..2 {
            let leader = run(&mut nodes);
            // More than one read of the storage returns.
            for number in 0..100 {
                let ready = nodes[leader].raft.propose(vec![start, number]);
                deliver(&mut nodes, leader, ready);
                expected.push(vec![start, number]);
            }
            run(&mut nodes);
            for (node, id) in nodes.iter_mut().zip(1..) {
                assert_eq!(node.commands, expected);
                *node = Node::start(id, size, node.raft.storage().clone());
            }
        }
    }
}

#[test]
fn a_follower_refuses_proposals_and_the_leader_serves_reads() {
    let mut nodes = cluster(3);
    let at = run(&mut nodes);
    let (leader, follower) = (Some(NodeId(at as u64 + 1)), &mut nodes[(at + 1) % 3].raft);
    assert_eq!(follower.try_propose(vec![1]), Err(ProposeError::NotLeader { leader }));
    assert_eq!(follower.propose(vec![1]), Ready::default());

    let ready = nodes[at].raft.read_index(ReadId(5)).unwrap();
    assert_eq!(nodes[at].raft.take_reads(), [], "no quorum has confirmed the leader yet");
    deliver(&mut nodes, at, ready);
    assert_eq!(nodes[at].raft.take_reads(), [(ReadId(5), ReadOutcome::Ready { index: Index(1) })]);
}

#[test]
fn a_joining_node_catches_up_and_a_durable_state_machine_skips_the_replay() {
    let mut nodes = vec![cluster(1).remove(0), Node::start(2, 0, VecStorage::default())];
    run(&mut nodes);
    let ready = nodes[0].raft.propose(vec![1]);
    deliver(&mut nodes, 0, ready);
    let change = ConfChange::new([ConfStep::AddVoter(NodeId(2))]);
    let (_, ready) = nodes[0].raft.propose_conf_change(&change).unwrap();
    deliver(&mut nodes, 0, ready);
    run(&mut nodes);
    assert_eq!(nodes[1].commands, [[1]]);

    let node = &mut nodes[1];
    node.raft = Node::start(2, 0, node.raft.storage().clone()).raft;
    node.raft.advance(Applied(node.applied));
    run(&mut nodes);
    assert_eq!(nodes[1].commands, [[1]]);
    assert_eq!(nodes[1].raft.fault(), None);
}

#[test]
fn a_snapshot_that_was_stored_without_replacing_the_log_is_installed_again() {
    struct Torn(VecStorage, Snapshot);
    impl Storage for Torn {
        fn get_hard_state(&self) -> HardState {
            self.0.get_hard_state()
        }
        fn get_log_entries(&self, start: u64, end: u64) -> Vec<LogEntry> {
            self.0.get_log_entries(start, end)
        }
        fn last_index(&self) -> u64 {
            self.0.last_index()
        }
        fn term_at(&self, index: u64) -> Option<u64> {
            self.0.term_at(index)
        }
        fn snapshot(&self) -> Option<Snapshot> {
            Some(self.1.clone())
        }
    }
    let mut node = cluster(3).remove(0);
    let ready = node.raft.step(sent_by(2, append(1, id(0, 0), 0, &[(1, 1), (1, 2), (1, 3)])));
    node.handle(ready);
    // The old log conflicts with the snapshot, or ends before it.
    for index in [2, 9] {
        let snapshot = Snapshot { index, term: 2, conf: members(&[1, 2, 3], &[]), data: vec![7] };
        let storage = Torn(node.raft.storage().clone(), snapshot.clone());
        let mut raft = RaftCore::new(Config::new(NodeId(1)), [], storage).unwrap();
        assert_eq!(raft.tick().snapshot, Some(snapshot));
    }
}

#[test]
fn a_vote_follows_advance() {
    let mut node = cluster(3).remove(0);
    let ready = node.raft.step(sent_by(2, ask_vote(1, id(0, 0))));
    assert_eq!(ready.hard_state, Some(HardState { term: 1, voted_for: Some(NodeId(2)) }));
    assert_eq!(node.raft.poll(), None);
    assert_eq!(node.handle(ready), []);
    assert_eq!(node.raft.poll().unwrap().messages, [(NodeId(2), sent_by(1, vote(1, true)))]);
}

#[test]
fn advance_does_not_confirm_a_later_ready_that_is_not_stored() {
    let mut node = cluster(3).remove(0);
    let first = node.raft.step(sent_by(2, append(1, id(0, 0), 0, &[(1, 1)])));
    let second = node.raft.step(sent_by(2, append(1, id(1, 1), 0, &[(1, 2)])));
    assert_eq!(node.raft.tick(), Ready::default());
    assert_eq!(node.handle(first), []);
    assert_eq!(node.raft.poll().unwrap().messages, [(NodeId(2), sent_by(1, accepted(1, 1)))]);
    assert_eq!(node.handle(second), []);
    assert_eq!(node.raft.poll().unwrap().messages, [(NodeId(2), sent_by(1, accepted(1, 2)))]);
}

#[test]
fn advance_does_not_confirm_an_entry_whose_replacement_is_not_stored() {
    let mut node = cluster(3).remove(0);
    let first = node.raft.step(sent_by(2, append(1, id(0, 0), 0, &[(1, 1)])));
    let second = node.raft.step(sent_by(3, append(2, id(0, 0), 0, &[(2, 1)])));
    assert_eq!(node.handle(first), []);
    assert_eq!(node.raft.poll(), None);
    assert_eq!(node.handle(second), []);
    assert_eq!(node.raft.poll().unwrap().messages, [(NodeId(3), sent_by(1, accepted(2, 1)))]);
}

#[test]
fn a_host_that_always_has_a_write_outstanding_commits() {
    let mut nodes = cluster(1);
    run(&mut nodes);
    let node = &mut nodes[0];
    let mut writing = Ready::default();
    for number in 0..100 {
        let next = node.raft.propose(vec![number]);
        node.handle(std::mem::replace(&mut writing, next));
    }
    assert_eq!(node.commands.len(), 97, "all but the commands that are still in the pipeline");
}

#[test]
fn applied_entries_can_be_reported_while_a_write_is_outstanding() {
    let mut node = cluster(3).remove(0);
    let ready = node.raft.step(sent_by(2, append(1, id(0, 0), 2, &[(1, 1), (1, 2)])));
    node.handle(ready);
    let unwritten = node.raft.step(sent_by(2, append(1, id(1, 2), 2, &[(1, 3)])));
    assert_eq!(unwritten.committed_entries.len(), 2);
    for index in [1, 2] {
        node.raft.advance(Applied(index));
        assert_eq!(node.raft.status().applied, Index(index));
    }
    assert_eq!(node.raft.poll(), None, "entry 3 is not acknowledged");
}

#[test]
#[should_panic(expected = "write each Ready to the Storage")]
fn a_forgotten_write_is_reported() {
    let mut node = cluster(3).remove(0);
    let ready = node.raft.step(sent_by(2, ask_vote(1, id(0, 0))));
    node.handle(Ready { hard_state: None, ..ready });
}

#[test]
fn an_invalid_message_is_dropped_and_a_lost_log_is_a_fault() {
    let mut node = cluster(3).remove(0);
    assert_eq!(node.raft.step(sent_by(9, vote(1, true))), Ready::default());
    assert_eq!(node.raft.fault(), None);
    assert_eq!(node.raft.step(sent_by(2, heartbeat(1, 5, 0))), Ready::default());
    let fault = Fault::CommitBeyondLog { commit: Index(5), last: Index(0) };
    assert_eq!(node.raft.fault(), Some(fault));
}
