//! One group with far too much to do does not hold up another of the same shard: what a group does
//! in a turn is bounded, in bytes. Counted in turns, without a clock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use engine::bare::{BareShard, Note, Persisted, SnapshotJob, Surroundings};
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

/// Counts the bytes it was given.
struct Scale(Rc<Cell<usize>>);

impl StateMachine for Scale {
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
struct World {
    logs: BTreeMap<GroupId, MemLog>,
    mark: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

impl Surroundings for World {
    fn send(&mut self, to: NodeId, _: GroupId, message: &Message) {
        panic!("{message:?} to {to}, who is not there");
    }
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        panic!("{message:?} to {to}, who is not there");
    }
    fn delete(&mut self, group: GroupId) -> Persisted {
        panic!("nobody gave up group {group}");
    }
    fn drop_snapshot(&mut self, _: GroupId) {}
    fn note(&mut self, _: NodeId, _: &Note) {}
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
        assert!(self.outcomes.insert(ticket, outcome).is_none(), "{ticket} is answered twice");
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
    let (mut world, hot_bytes) = (World::default(), Rc::new(Cell::new(0)));
    for group in &config.groups {
        let hot = group.id == HOT;
        let log = log_with(if hot { BACKLOG } else { 0 });
        world.logs.insert(group.id, log.clone());
        let bytes = if hot { Rc::clone(&hot_bytes) } else { Rc::default() };
        shard.create(group, &config, log, Box::new(Scale(bytes))).unwrap();
    }
    shard.campaign_where_preferred(|_| true);

    // While the hot group applies what it has, and takes as many writes as it may, the cold one
    // answers each write within a few turns.
    let (mut ticket, mut asked, mut slowest, mut turns) = (0, None, 0, 0);
    let mut most = 0;
    while hot_bytes.get() < 2 * BACKLOG as usize * ENTRY_BYTES {
        turns += 1;
        assert!(turns < 10_000, "{} bytes were applied", hot_bytes.get());
        shard.durable(world.mark);
        for _ in 0..400 {
            ticket += 2;
            let write = Op::Write(Bytes::from(vec![7; ENTRY_BYTES]));
            shard.request(HOT, write, ticket, &mut world);
        }
        if asked.is_none() {
            ticket += 1;
            asked = Some((ticket, turns));
            ticket += 1;
            shard.request(COLD, Op::Write(Bytes::from_static(b"x")), ticket - 1, &mut world);
        }
        let before = hot_bytes.get();
        shard.turn(&mut world);
        most = most.max(hot_bytes.get() - before);
        if let Some((of, since)) = asked {
            if let Some(outcome) = world.outcomes.remove(&of) {
                assert!(outcome.is_ok(), "{outcome:?}");
                slowest = slowest.max(turns - since);
                asked = None;
            }
        }
        world.outcomes.clear();
    }
    println!("{turns} turns; {most} bytes of the hot group in one at most; waited {slowest}");
    // A turn polls four times.
    assert!(most <= 4 * (config.limits.group_apply_bytes + ENTRY_BYTES), "{most} bytes in a turn");
    assert!(slowest <= 4, "the cold group waited {slowest} turns");
}
