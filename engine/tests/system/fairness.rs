//! An overloaded group does not delay another group of its shard, because it applies a bounded
//! number of bytes per turn of the shard's loop. The test counts turns and uses no clock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use engine::internal::bare::{BareShard, ControlMessage, Persisted, ShardIo, SnapshotJob};
use engine::{
    ApplyBatch, EngineConfig, GroupId, LogId, NodeId, NodeView, Op, Outcome, StateMachine,
};
use raft_core::{
    Bytes, Entry, HardState, Index, MemStorage, Message, NodeMessage, SnapshotMeta, Term,
};

const HOT: GroupId = GroupId(1);
const COLD: GroupId = GroupId(2);
const ENTRY_BYTES: usize = 10_000;
const BACKLOG: u64 = 4_000;

type MemLog = Rc<RefCell<MemStorage>>;

/// Returns the log of a sole voter, with `backlog` entries that are committed but not applied.
fn log_with(backlog: u64) -> MemLog {
    let data = Bytes::from(vec![7; ENTRY_BYTES]);
    let entry = |index| Entry::command(LogId::new(Term(1), Index(index)), data.clone());
    let entries: Vec<_> = (1..=backlog).map(entry).collect();
    let hard = HardState { term: Term(1), vote: None, commit: Index(backlog) };
    let mut log = MemStorage::new([NodeId(1)]);
    assert_eq!(log.write(None, Some(hard), &entries), Ok(()));
    Rc::new(RefCell::new(log))
}

/// Counts the bytes of the applied commands.
struct ByteCounter(Rc<Cell<usize>>);

impl StateMachine for ByteCounter {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, _)) = batch.next_entry() {
            self.0.set(self.0.get() + command.len());
        }
    }
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        self.0.get() as u64
    }
}

#[derive(Default)]
struct MockIo {
    logs: BTreeMap<GroupId, MemLog>,
    mark: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

impl ShardIo for MockIo {
    fn send(&mut self, to: NodeId, _: GroupId, message: &Message) {
        panic!("a sole voter sent {message:?} to {to}");
    }
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        panic!("a sole voter sent {message:?} to {to}");
    }
    fn delete(&mut self, group: GroupId) -> Persisted {
        panic!("unexpected deletion of group {group}");
    }
    fn drop_snapshot(&mut self, _: GroupId) {}
    fn send_control(&mut self, _: NodeId, _: &ControlMessage) {}
    fn persist(
        &mut self,
        group: GroupId,
        _: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        assert_eq!(self.logs[&group].borrow_mut().write(None, hard_state, entries), Ok(()));
        self.mark += 1;
        Persisted::At(self.mark)
    }
    fn reply(&mut self, ticket: u64, outcome: Outcome) {
        assert!(self.outcomes.insert(ticket, outcome).is_none(), "{ticket} got two replies");
    }
    fn snapshot(&mut self, _: SnapshotJob) {}
    fn keep_snapshot(&mut self, _: GroupId, _: &SnapshotMeta) {}
    fn compact(&mut self, _: GroupId, _: Index) {}
}

#[test]
fn a_hot_group_does_not_hold_up_another() {
    let config = EngineConfig::single("nowhere", 2);
    let (nodes, groups) = (config.nodes.clone(), config.groups.clone());
    let view = NodeView::new(NodeId(1), 1, nodes, groups, 1, None);
    let mut shard = BareShard::new(0, &config, Arc::new(view));
    let (mut io, hot_bytes) = (MockIo::default(), Rc::new(Cell::new(0)));
    for group in &config.groups {
        let hot = group.id == HOT;
        let log = log_with(if hot { BACKLOG } else { 0 });
        io.logs.insert(group.id, log.clone());
        let bytes = if hot { Rc::clone(&hot_bytes) } else { Rc::default() };
        shard.create(group, &config, log, Box::new(ByteCounter(bytes))).unwrap();
    }
    shard.campaign_where_preferred(|_| true);

    // While the hot group applies its backlog and is saturated with writes, the cold group
    // completes each write within a few turns.
    let (mut ticket, mut in_flight, mut wait_max, mut turns) = (0, None, 0, 0);
    let mut peak = 0;
    while hot_bytes.get() < 2 * BACKLOG as usize * ENTRY_BYTES {
        turns += 1;
        assert!(turns < 10_000, "{} bytes were applied", hot_bytes.get());
        shard.durable(io.mark);
        for _ in 0..400 {
            ticket += 2;
            let write = Op::Write(Bytes::from(vec![7; ENTRY_BYTES]));
            shard.request(HOT, write, ticket, &mut io);
        }
        if in_flight.is_none() {
            ticket += 1;
            in_flight = Some((ticket, turns));
            ticket += 1;
            shard.request(COLD, Op::Write(Bytes::from_static(b"x")), ticket - 1, &mut io);
        }
        let before = hot_bytes.get();
        shard.turn(&mut io);
        peak = peak.max(hot_bytes.get() - before);
        if let Some((cold_ticket, since)) = in_flight
            && let Some(outcome) = io.outcomes.remove(&cold_ticket)
        {
            assert!(outcome.is_ok(), "{outcome:?}");
            wait_max = wait_max.max(turns - since);
            in_flight = None;
        }
        io.outcomes.clear();
    }
    println!("{turns} turns, up to {peak} bytes in each; longest wait: {wait_max} turns");
    // A turn polls four times.
    assert!(peak <= 4 * (config.limits.group_apply_bytes + ENTRY_BYTES), "{peak} bytes in a turn");
    assert!(wait_max <= 4, "the cold group waited {wait_max} turns");
}
