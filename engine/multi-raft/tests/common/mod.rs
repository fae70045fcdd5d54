//! An in-memory node: a shard, its simulated disk, and state machines that record log IDs.
#![allow(dead_code, reason = "each test program uses its own part")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]

pub(crate) mod random;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use multi_raft::{BeatConfig, MultiRaft, MultiReady, PeerBatch, Receipt};
use raft_core::{
    Applied, Bytes, Config, Entries, Entry, Event, GroupId, HardState, Index, InitialState, LogId,
    MemStorage, Message, NodeId, NodeMessage, RaftCore, ReadId, ReadOutcome, SnapshotMeta, Storage,
    StorageError, Term,
};

/// The storage of one group. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    log: Rc<RefCell<MemStorage>>,
    /// While set, reading entries returns `Pending`.
    is_cold: Rc<Cell<bool>>,
}

impl Store {
    pub(crate) fn new(voters: &[u64]) -> Self {
        let log = MemStorage::new(voters.iter().copied().map(NodeId));
        Self { log: Rc::new(RefCell::new(log)), is_cold: Rc::default() }
    }

    /// An empty log whose hard state has this term.
    pub(crate) fn in_term(voters: &[u64], term: u64) -> Self {
        let store = Self::new(voters);
        store.write(None, Some(HardState { term: Term(term), ..HardState::default() }), &[]);
        store
    }

    pub(crate) fn log(&self) -> Vec<LogId> {
        self.log.borrow().log().iter().map(|e| e.id).collect()
    }

    fn write(&self, snapshot: Option<&SnapshotMeta>, hard: Option<HardState>, entries: &[Entry]) {
        self.log.borrow_mut().write(snapshot, hard, entries).unwrap();
    }

    /// Replaces the entries that `snapshot` covers with it.
    pub(crate) fn compact(&self, snapshot: SnapshotMeta) {
        self.log.borrow_mut().compact(snapshot).unwrap();
    }

    pub(crate) fn set_cold(&self, is_cold: bool) {
        self.is_cold.set(is_cold);
    }
}

impl Storage for Store {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.log.initial_state()
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        if self.is_cold.get() {
            return Err(StorageError::Pending);
        }
        self.log.entries(from, to, bytes_max, out)
    }

    fn conf_entries(&self, from: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        self.log.conf_entries(from, out)
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        self.log.term_at(index)
    }

    fn first_index(&self) -> Index {
        self.log.first_index()
    }

    fn last_index(&self) -> Index {
        self.log.last_index()
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.log.snapshot_meta()
    }
}

/// One poll's persist batch, not yet durable.
struct Write {
    receipt: Receipt,
    hard_states: Vec<(GroupId, HardState)>,
    snapshots: Vec<(GroupId, SnapshotMeta)>,
    entries: Vec<(GroupId, Entry)>,
}

/// A shard and the state of its host.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) multi: MultiRaft<Store>,
    pub(crate) stores: BTreeMap<GroupId, Store>,
    pub(crate) machines: BTreeMap<GroupId, Vec<LogId>>,
    pub(crate) outbox: Vec<PeerBatch>,
    pub(crate) node_messages: Vec<(NodeId, NodeMessage)>,
    pub(crate) reads: Vec<(GroupId, ReadId, ReadOutcome)>,
    pub(crate) events: Vec<(GroupId, Event)>,
    pub(crate) ready: MultiReady,
    writes: VecDeque<Write>,
    config: Config,
    /// Ticks that have passed while the node was paused.
    pub(crate) missed_ticks: u64,
    /// The node's incarnation, if it uses coalesced heartbeats.
    incarnation: Option<u64>,
}

pub(crate) fn config() -> Config {
    Config { election_timeout_ticks: 10, heartbeat_interval_ticks: 2, ..Config::new(NodeId(1)) }
}

impl Node {
    pub(crate) fn new(id: u64) -> Self {
        Self::on(id, BTreeMap::new())
    }

    /// Starts a node from these stores.
    pub(crate) fn on(id: u64, stores: BTreeMap<GroupId, Store>) -> Self {
        Self::with(id, stores, config(), None)
    }

    /// Starts a node. Passing an incarnation enables coalesced heartbeats.
    pub(crate) fn with(
        id: u64,
        stores: BTreeMap<GroupId, Store>,
        config: Config,
        incarnation: Option<u64>,
    ) -> Self {
        let mut multi = MultiRaft::new(NodeId(id));
        if let Some(incarnation) = incarnation {
            multi.share_beats(BeatConfig {
                incarnation,
                interval_ticks: config.heartbeat_interval_ticks,
                patience_ticks: config.election_timeout_ticks,
                elections_max: 64,
            });
        }
        for (group, store) in &stores {
            multi.create(*group, config.clone(), store.clone()).unwrap();
        }
        Self {
            id: NodeId(id),
            multi,
            stores,
            machines: BTreeMap::new(),
            outbox: Vec::new(),
            node_messages: Vec::new(),
            reads: Vec::new(),
            events: Vec::new(),
            ready: MultiReady::default(),
            writes: VecDeque::new(),
            config,
            missed_ticks: 0,
            incarnation,
        }
    }

    /// A node with groups `1..=count` of these voters.
    pub(crate) fn with_groups(id: u64, count: u64, voters: &[u64]) -> Self {
        Self::on(id, (1..=count).map(|g| (GroupId(g), Store::new(voters))).collect())
    }

    /// Polls once and dispatches the output. Returns whether there was any.
    pub(crate) fn poll(&mut self) -> bool {
        let mut ready = std::mem::take(&mut self.ready);
        let any = self.multi.poll_ready(&mut ready);
        assert_eq!(any, !ready.is_empty());
        check_shape(&ready);
        if let Some(receipt) = ready.receipt.take() {
            let hard_states = std::mem::take(&mut ready.hard_states);
            let snapshots = std::mem::take(&mut ready.snapshots);
            let entries = each_of(&ready.entries_to_persist);
            self.writes.push_back(Write { receipt, hard_states, snapshots, entries });
        }
        for (group, entry) in each_of(&ready.committed_entries) {
            let machine = self.machines.entry(group).or_default();
            machine.push(entry.id);
            assert_eq!(entry.id.index.0, machine.len() as u64, "applied in order, each once");
            self.multi.applied(group, Applied(entry.id.index)).unwrap();
        }
        self.reads.append(&mut ready.reads);
        self.events.append(&mut ready.events);
        self.outbox.append(&mut ready.messages);
        self.node_messages.append(&mut ready.nodes);
        self.ready = ready;
        any
    }

    pub(crate) fn writes(&self) -> usize {
        self.writes.len()
    }

    /// Syncs the oldest `count` writes and returns only the last receipt to the shard.
    pub(crate) fn sync(&mut self, count: usize) {
        if let Some(receipt) = self.write_to_stores(count) {
            self.multi.persisted(receipt);
        }
    }

    fn write_to_stores(&mut self, count: usize) -> Option<Receipt> {
        let mut newest = None;
        for write in self.writes.drain(..count) {
            for (group, hard) in write.hard_states {
                // The group may have been destroyed since.
                let Some(store) = self.stores.get(&group) else { continue };
                store.write(None, Some(hard), &[]);
            }
            for (group, snapshot) in write.snapshots {
                // The snapshot's contents are placeholders: no test inspects them.
                let applied = vec![LogId::default(); snapshot.last.index.0 as usize];
                self.machines.insert(group, applied);
                self.stores[&group].write(Some(&snapshot), None, &[]);
            }
            for (group, entry) in write.entries {
                let Some(store) = self.stores.get(&group) else { continue };
                store.write(None, None, &[entry]);
            }
            newest = Some(write.receipt);
        }
        newest
    }

    /// Polls and syncs until there is no more output.
    pub(crate) fn settle(&mut self) {
        while self.poll() || self.writes() > 0 {
            self.sync(self.writes());
        }
    }

    /// Crashes and restarts. Of the unsynced writes, only the oldest `kept` survive.
    pub(crate) fn crash(&mut self, kept: usize) {
        let _ = self.write_to_stores(kept);
        let stores = std::mem::take(&mut self.stores);
        let incarnation = self.incarnation.map(|incarnation| incarnation + 1);
        *self = Self::with(self.id.0, stores, self.config.clone(), incarnation);
    }

    pub(crate) fn deliver(&mut self, from: NodeId, messages: Vec<(GroupId, Message)>) {
        for (group, message) in messages {
            self.multi.step(group, from, message).unwrap();
        }
    }

    /// The group's replica.
    pub(crate) fn replica(&self, group: u64) -> &RaftCore<Store> {
        self.multi.replica(GroupId(group)).unwrap()
    }

    pub(crate) fn propose(&mut self, group: u64, data: &str) -> LogId {
        self.multi.propose(GroupId(group), Bytes::from(data.to_owned())).unwrap()
    }
}

/// Exchanges messages among `nodes` until idle. Messages to other nodes are dropped.
pub(crate) fn exchange(nodes: &mut [&mut Node]) {
    loop {
        let (mut batches, mut node_messages) = (Vec::new(), Vec::new());
        for node in &mut *nodes {
            node.settle();
            batches.extend(node.outbox.drain(..).map(|batch| (node.id, batch)));
            node_messages.extend(node.node_messages.drain(..).map(|sent| (node.id, sent)));
        }
        if batches.is_empty() && node_messages.is_empty() {
            return;
        }
        for (from, batch) in batches {
            let Some(node) = nodes.iter_mut().find(|node| node.id == batch.to) else { continue };
            node.deliver(from, batch.messages);
        }
        for (from, (to, message)) in node_messages {
            let Some(node) = nodes.iter_mut().find(|node| node.id == to) else { continue };
            node.multi.step_node(from, message);
        }
    }
}

/// Checks the documented invariants of `MultiReady`.
fn check_shape(ready: &MultiReady) {
    assert!(ready.messages.is_sorted_by(|a, b| a.to < b.to), "one batch per node, ascending");
    assert!(ready.messages.iter().all(|b| !b.messages.is_empty()), "no empty batch");
    assert!(ready.hard_states.is_sorted_by(|a, b| a.0 < b.0), "groups ascend");
    assert!(ready.snapshots.is_sorted_by(|a, b| a.0 < b.0), "groups ascend, each once");
    assert!(is_in_runs(&ready.entries_to_persist) && is_in_runs(&ready.committed_entries));
    let persists = !ready.hard_states.is_empty()
        || !ready.snapshots.is_empty()
        || !ready.entries_to_persist.is_empty();
    assert_eq!(persists, ready.receipt.is_some());
}

/// Whether groups ascend, and each group's entries are consecutive.
fn is_in_runs(parts: &[(GroupId, Entries)]) -> bool {
    each_of(parts).windows(2).all(|pair| {
        let [(g, a), (h, b)] = pair else { return false };
        g < h || g == h && a.id.index.next() == b.id.index
    })
}

fn each_of(parts: &[(GroupId, Entries)]) -> Vec<(GroupId, Entry)> {
    assert!(parts.iter().all(|(_, part)| !part.is_empty()));
    parts.iter().flat_map(|(group, part)| part.iter().map(|e| (*group, e.clone()))).collect()
}
