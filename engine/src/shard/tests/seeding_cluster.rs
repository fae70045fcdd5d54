//! Three nodes that create their replicas at run time, with snapshot files and repair messages.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use raft_core::{
    Config, Entry, GroupId, HardState, Index, InitialState, LogId, MemStorage, Message, NodeId,
    NodeMessage, SnapshotMeta, Storage, StorageError, Term, Tick,
};

use super::cluster::{Journal, caller};
use crate::api::config::EngineConfig;
use crate::api::reply::{ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::state_machine::StateMachine;
use crate::api::view::{NodeSpec, NodeView};
use crate::shard::bare::{IncarnationHistory, Incarnations};
use crate::shard::{
    Arrived, CATALOGUE, Catalogue, ControlMessage, Effects, InactiveReplica, Persisted, Shard,
    SnapshotEvent, SnapshotJob, limits,
};

/// The durable data of a node, which has one replica at a time.
#[derive(Default)]
pub(super) struct Disk {
    pub(super) records: Vec<Entry>,
    pub(super) log: MemStorage,
    pub(super) snapshot: SnapshotMeta,
    /// The only chunk of the latest snapshot file.
    pub(super) file: Vec<u8>,
    history: Arc<Mutex<Option<IncarnationHistory>>>,
}

pub(super) struct Log(pub(super) Rc<RefCell<Disk>>, pub(super) InitialState);

impl Storage for Log {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(self.1.clone())
    }
    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        self.0.borrow().log.entries(from, to, bytes_max, out)
    }
    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        self.0.borrow().log.term_at(index)
    }
    fn first_index(&self) -> Index {
        self.0.borrow().log.first_index()
    }
    fn last_index(&self) -> Index {
        self.0.borrow().log.last_index()
    }
    fn snapshot_meta(&self) -> SnapshotMeta {
        self.0.borrow().snapshot.clone()
    }
}

enum Sent {
    Raft(GroupId, Message),
    Control(ControlMessage),
    Repair(bytes::Bytes),
}

#[derive(Default)]
struct World {
    disk: Rc<RefCell<Disk>>,
    position: u64,
    sent: Vec<(NodeId, Sent)>,
    events: Vec<SnapshotEvent>,
    outcome: Option<Outcome>,
}

impl World {
    fn receive_file(
        &mut self,
        from: NodeId,
        term: Term,
        group: GroupId,
        meta: SnapshotMeta,
        file: Vec<u8>,
    ) {
        let file_bytes = file.len() as u64;
        self.disk.borrow_mut().file = file;
        self.events.push(SnapshotEvent::Arrived(Arrived { from, term, group, meta, file_bytes }));
    }
}

impl Effects for World {
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message) {
        self.sent.push((to, Sent::Raft(group, message.clone())));
    }
    fn send_to_node(&mut self, _: NodeId, _: NodeMessage) {}
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        let mut disk = self.disk.borrow_mut();
        if group == CATALOGUE {
            disk.records.extend_from_slice(entries);
        } else {
            let base = restart.map(|last| SnapshotMeta { last, ..SnapshotMeta::default() });
            disk.log.write(base.as_ref(), hard_state, entries).unwrap();
        }
        self.position += 1;
        Persisted::At(self.position)
    }
    fn reply(&mut self, _: ReplyTo, outcome: Outcome) {
        self.outcome = Some(outcome);
    }
    fn snapshot(&mut self, job: SnapshotJob) {
        match job {
            SnapshotJob::Keep { from, piece } => {
                let (group, last, next) =
                    (piece.group, piece.snapshot.last, Some(piece.file_bytes));
                self.receive_file(from, piece.term, group, piece.snapshot, piece.data.to_vec());
                self.events.push(SnapshotEvent::Kept { from, group, last, next });
            }
            SnapshotJob::Load { group, index, first, .. } => {
                let piece = first.then(|| self.disk.borrow().file.clone());
                self.events.push(SnapshotEvent::Loaded { group, index, piece });
            }
            _ => {}
        }
    }
    fn keep_snapshot(&mut self, _: GroupId, meta: &SnapshotMeta) {
        self.disk.borrow_mut().snapshot = meta.clone();
    }
    fn compact(&mut self, group: GroupId, through: Index) {
        assert_eq!(group, CATALOGUE);
        self.disk.borrow_mut().records.retain(|record| record.id.index > through);
    }
    fn delete(&mut self, _: GroupId) -> Persisted {
        self.disk.borrow_mut().log = MemStorage::default();
        Persisted::At(self.position)
    }
    fn drop_snapshot(&mut self, _: GroupId) {
        self.disk.borrow_mut().snapshot = SnapshotMeta::default();
    }
    fn send_control(&mut self, to: NodeId, note: &ControlMessage) -> bool {
        self.sent.push((to, Sent::Control(note.clone())));
        true
    }
}

/// Begins a run whose incarnation comes from the clock.
pub(super) fn begin_run(disk: &Disk, now: Tick) -> Arc<Incarnations> {
    let (file, stored) = (Arc::clone(&disk.history), disk.history.lock().unwrap().clone());
    let incarnation = stored.as_ref().map_or(0, IncarnationHistory::latest).max(now.0) + 1;
    let mut history = stored.unwrap_or(IncarnationHistory::since(incarnation));
    history.add(incarnation);
    let store = move |text: String| {
        *file.lock().unwrap() = IncarnationHistory::decode(text.as_bytes());
    };
    store(history.encode());
    Arc::new(Incarnations::new(incarnation, (history, true), 1, store))
}

/// Starts a node without automatic repair, in the same steps as the host.
fn open(node: NodeId, disk: &Rc<RefCell<Disk>>, now: Tick) -> Shard<Log> {
    let peer_addr = "127.0.0.1:1".parse().unwrap();
    let spec = |id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    let config = EngineConfig::new(node, (1..=3).map(spec).collect(), "unused");
    let view = NodeView::new(node, 1, config.nodes.clone(), Vec::new(), 1, None);
    (1..=3).for_each(|id| view.note_connected(NodeId(id), true));
    let mut shard = Shard::<Log>::new(0, limits(&config), Arc::new(view));
    shard.advance_to(now);
    let catalogue = Catalogue::read(&disk.borrow().records).unwrap();
    shard.remember(&catalogue);
    shard.enable_repair(begin_run(&disk.borrow(), now), false);
    shard.set_machines(Rc::new(|_| Box::<Journal>::default()));
    let shared = Rc::clone(disk);
    shard.set_replica_factory(Rc::new(move |_, hard, conf| {
        (Config::new(node), Log(Rc::clone(&shared), InitialState { hard, conf }))
    }));
    for origin in catalogue.origins() {
        let hard = origin.hard_state(Some(disk.borrow().log.hard_state()));
        let log = || Log(Rc::clone(disk), InitialState { hard, conf: origin.conf.clone() });
        let mut machine = Box::<Journal>::default();
        machine.restore_chunk(&disk.borrow().file).unwrap();
        if shard.create(origin.group, Vec::new(), Config::new(node), log(), machine).is_err() {
            let inactive = InactiveReplica::new(node, (hard, origin.conf.clone()), &log(), false);
            shard.add_inactive(origin.group, inactive, Box::<Journal>::default());
        }
    }
    shard
}

#[derive(Default)]
pub(super) struct Nodes {
    running: BTreeMap<u64, (Shard<Log>, World)>,
    disks: BTreeMap<u64, Rc<RefCell<Disk>>>,
    now: u64,
}

impl Nodes {
    /// Starts these nodes, after crashing those that run.
    pub(super) fn start(&mut self, nodes: &[u64]) {
        self.crash(nodes);
        for &node in nodes {
            let disk = Rc::clone(self.disks.entry(node).or_default());
            let mut shard = open(NodeId(node), &disk, Tick(self.now));
            for (&peer, (other, _)) in &mut self.running {
                for (from, to) in [(&mut shard, NodeId(peer)), (other, NodeId(node))] {
                    from.greet(to);
                    from.open_repair(to);
                }
            }
            self.running.insert(node, (shard, World { disk, ..World::default() }));
        }
    }

    pub(super) fn crash(&mut self, nodes: &[u64]) {
        self.running.retain(|node, _| !nodes.contains(node));
    }

    /// Crashes a node, and empties its disk.
    pub(super) fn wipe(&mut self, node: u64) {
        self.crash(&[node]);
        self.disks.remove(&node);
    }

    /// Runs all nodes. A message takes at most one tick.
    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            (1..=3).for_each(|node| self.turn(node));
        }
    }

    fn turn(&mut self, node: u64) {
        let Some((shard, world)) = self.running.get_mut(&node) else { return };
        shard.advance_to(Tick(self.now));
        shard.durable(world.position);
        for event in std::mem::take(&mut world.events) {
            shard.snapshot_news(event, world);
        }
        shard.turn(world);
        let (from, mut sent) = (NodeId(node), std::mem::take(&mut world.sent));
        shard.flush_repair(|to, _, bytes| {
            sent.push((to, Sent::Repair(bytes)));
            true
        });
        for (to, message) in sent {
            let Some((shard, world)) = self.running.get_mut(&to.0) else { continue };
            match message {
                Sent::Raft(group, Message::InstallSnapshot(install)) => {
                    let file = self.disks[&node].borrow().file.clone();
                    world.receive_file(from, install.term, group, *install.snapshot, file);
                }
                Sent::Raft(group, message) => shard.step(group, from, message),
                Sent::Control(note) => shard.noted(from, note, world),
                Sent::Repair(bytes) => assert!(shard.receive_repair(from, &bytes, world)),
            }
        }
    }

    /// Submits a request, and runs the nodes until it has an outcome.
    pub(super) fn call(&mut self, node: u64, group: GroupId, op: Op) -> Outcome {
        let (shard, world) = self.running.get_mut(&node).unwrap();
        shard.request(Request::new(group, op, caller(1, false)), world);
        for _ in 0..1000 {
            if let Some(outcome) = self.running.get_mut(&node).unwrap().1.outcome.take() {
                return outcome;
            }
            self.pass(1);
        }
        panic!("the request has no outcome");
    }

    /// Returns the number of commands in the state of each node's replica, if that runs.
    pub(super) fn counts(&self) -> [Option<u64>; 3] {
        [1, 2, 3].map(|node: u64| {
            let replica = self.running.get(&node)?.0.ctx.replicas.iter().find(|it| !it.stopped)?;
            Some(replica.machine.digest())
        })
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let mut all = self.running.iter();
        all.find(|(_, (shard, _))| shard.ctx.replicas.iter().any(|it| it.leading))
            .map(|(node, _)| *node)
    }

    /// Returns whether a node sends `message` when node 3 connects.
    pub(super) fn greets_third_with(&mut self, node: u64, message: &[u8]) -> bool {
        let (shard, mut is_sent) = (&mut self.running.get_mut(&node).unwrap().0, false);
        shard.open_repair(NodeId(3));
        shard.flush_repair(|_, _, bytes| {
            is_sent |= bytes == message;
            false
        });
        is_sent
    }
}
