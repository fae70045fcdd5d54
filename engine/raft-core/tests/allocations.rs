//! In steady state a leader allocates nothing per entry: it reuses its lists and chunks.
#![expect(clippy::unwrap_used, reason = "test code")]

use raft_core::{
    AppendEntriesReply, AppendOutcome, Applied, Bytes, Config, MemStorage, Message, NodeId,
    RaftCore, Ready, RequestVoteReply, Role, Term,
};
use test_support::allocations::{self, Counting};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// A leader and its host. The simulated followers accept every append.
struct Leader {
    core: RaftCore<MemStorage>,
    ready: Ready,
    replies: Vec<(NodeId, Message)>,
    committed: u64,
    hard_states: u64,
}

impl Leader {
    fn elected() -> Self {
        let config = Config { pre_vote: false, ..Config::new(NodeId(1)) };
        // The storage stays empty: writing to it would allocate, and it is never read.
        let core = RaftCore::new(config, MemStorage::new((1..=3).map(NodeId))).unwrap();
        let (ready, replies) = (Ready::default(), Vec::new());
        let mut leader = Self { core, ready, replies, committed: 0, hard_states: 0 };
        leader.core.handle_campaign();
        leader.turn();
        let vote = RequestVoteReply { term: Term(1), granted: true };
        leader.core.handle_message(NodeId(2), Message::RequestVoteReply(vote)).unwrap();
        leader.turn();
        assert_eq!(leader.core.role(), Role::Leader);
        leader
    }

    fn turn(&mut self) {
        while self.core.has_ready() {
            self.core.poll_ready(&mut self.ready);
            for (to, message) in self.ready.messages.drain(..) {
                if let Message::AppendEntries(m) = message {
                    let matched = m.entries.last().map_or(m.prev.index, |e| e.id.index);
                    let outcome = AppendOutcome::Accepted { matched };
                    let reply = AppendEntriesReply { term: m.term, outcome };
                    self.replies.push((to, Message::AppendEntriesReply(reply)));
                }
            }
            self.hard_states += u64::from(self.ready.hard_state.is_some());
            if let Some(receipt) = self.ready.receipt.take() {
                self.core.handle_persisted(receipt);
            }
            self.committed += self.ready.committed_entries.len() as u64;
            if let Some(last) = self.ready.committed_entries.last() {
                let applied = Applied(last.id.index);
                self.ready.clear();
                self.core.handle_applied(applied);
            }
        }
        for (from, reply) in self.replies.drain(..) {
            self.core.handle_message(from, reply).unwrap();
        }
    }

    fn propose(&mut self, batch: usize, command: &Bytes) {
        for _ in 0..batch {
            self.core.handle_proposal(command.clone()).unwrap();
        }
        self.turn();
    }
}

#[test]
fn a_leader_allocates_nothing_per_entry() {
    let command = Bytes::from_static(&[7; 128]);
    for batch in [1, 8, 64] {
        let mut leader = Leader::elected();
        // Warm up until the cache is full and every list has reached its capacity.
        (0..40_960 / batch).for_each(|_| leader.propose(batch, &command));
        let (allocations, committed) = (allocations::count(), leader.committed);
        (0..8_192 / batch).for_each(|_| leader.propose(batch, &command));
        let allocations = allocations::count() - allocations;
        assert_eq!(leader.committed - committed, 8_192, "they are committed");
        assert_eq!(allocations, 0, "with {batch} commands at a time");
    }
}

/// Thousands of groups cannot each fill a cache first, nor write a hard state with every entry.
#[test]
fn a_crowded_leader_reuses_memory_at_once_and_stores_few_hard_states() {
    let command = Bytes::from_static(&[7; 128]);
    let mut leader = Leader::elected();
    leader.core.set_crowded(true);
    let mut write = |count| {
        let before = (allocations::count(), leader.hard_states);
        for _ in 0..count {
            leader.propose(1, &command);
            leader.turn();
        }
        (allocations::count() - before.0, leader.hard_states - before.1)
    };
    write(8);
    assert_eq!(write(160), (0, 10));
}
