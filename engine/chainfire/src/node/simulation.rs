//! Deterministic simulation of real replicas in virtual time, with crashes, lost unsynced writes
//! and broken connections. Client histories are checked for linearizability.

mod data_loss;
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;
use linearizability::Operation;
use raft_core::{Config, Index, LogId, MemStorage, Message, NodeId, RaftCore, Receipt, Tick};
use test_support::settings::Rng;
use tokio::sync::oneshot;

use super::error::{ReadError, WriteError};
use super::pending_proposals::Responder;
use super::replica::Replica;
use super::replica_io::{Batch, ReplicaIo};
use super::rpc::{Proposal, Rpc};
use super::state_machine::StateMachine;

const NODES: u64 = 3;
const CLIENTS: usize = 5;
/// Faults are injected until this tick. The cluster is then healed and must make progress.
const FAULTS_END: u64 = 4_000;
const END: u64 = 5_000;

/// A swap register: a write returns the previous value.
#[derive(Default)]
struct Register(u64);

impl StateMachine for Register {
    type Reply = u64;

    fn apply(&mut self, _: LogId, command: &Bytes) -> u64 {
        std::mem::replace(&mut self.0, u64::from_le_bytes(command[..].try_into().unwrap()))
    }
}

/// A node's durable state.
type Disk = Rc<RefCell<MemStorage>>;

enum Packet {
    Message(Message),
    Rpc(Rpc),
}

/// Records the I/O that a replica requests.
#[derive(Default)]
struct SimIo {
    packets: Vec<(NodeId, Packet)>,
    batches: Vec<Batch>,
    /// Disconnected peers.
    disconnected: Vec<NodeId>,
}

impl ReplicaIo for SimIo {
    fn send_rpc(&mut self, to: NodeId, rpc: &Rpc) -> bool {
        self.packets.push((to, Packet::Rpc(rpc.clone())));
        !self.disconnected.contains(&to)
    }
    fn send(&mut self, to: NodeId, message: Message) {
        self.packets.push((to, Packet::Message(message)));
    }
    fn persist(&mut self, batch: Batch) {
        self.batches.push(batch);
    }
    fn fetch(&mut self, _: Index, _: Index) {
        panic!("everything is in memory");
    }
}

struct Node {
    disk: Disk,
    replica: Option<Replica<Disk, Register>>,
    /// Writes in flight, with the tick at which each becomes durable.
    writing: VecDeque<(u64, Batch)>,
    /// The durable marker that forbids voting.
    log_lost: bool,
}

/// A client operation and its result.
#[derive(Clone, Debug)]
struct Op {
    started: u64,
    ended: Option<u64>,
    /// None for a read.
    wrote: Option<u64>,
    saw: u64,
}

impl Operation for Op {
    type State = u64;

    fn started(&self) -> u64 {
        self.started
    }
    fn ended(&self) -> Option<u64> {
        self.ended
    }
    fn outcomes(&self, state: &u64, next: &mut Vec<u64>) {
        if self.ended.is_none() || self.saw == *state {
            next.push(self.wrote.unwrap_or(*state));
        }
    }
    fn changes_nothing(&self) -> bool {
        self.wrote.is_none()
    }
    fn does_the_same(&self, other: &Self) -> bool {
        self.wrote == other.wrote
    }
}

enum Wait {
    Write(u64, oneshot::Receiver<Result<u64, WriteError>>),
    Read(oneshot::Receiver<Result<u64, ReadError>>),
}

struct World {
    rng: Rng,
    now: u64,
    nodes: Vec<Node>,
    /// Packets in flight per connection, in order, with their arrival tick.
    links: BTreeMap<(NodeId, NodeId), VecDeque<(u64, Packet)>>,
    /// The tick until which each pair of nodes is partitioned.
    partitions: BTreeMap<(NodeId, NodeId), u64>,
    clients: Vec<Option<(u64, Wait)>>,
    history: Vec<Op>,
    written: u64,
    trace: std::hash::DefaultHasher,
    data_loss: Option<data_loss::DataLoss>,
}

impl World {
    fn new(seed: u64) -> Self {
        let disk = || Rc::new(RefCell::new(MemStorage::new((1..=NODES).map(NodeId))));
        let node =
            |_| Node { disk: disk(), replica: None, writing: VecDeque::new(), log_lost: false };
        let mut world = Self {
            rng: Rng::new(seed),
            now: 0,
            nodes: (0..NODES).map(node).collect(),
            links: BTreeMap::new(),
            partitions: BTreeMap::new(),
            clients: (0..CLIENTS).map(|_| None).collect(),
            history: Vec::new(),
            written: 0,
            trace: std::hash::DefaultHasher::new(),
            data_loss: None,
        };
        (0..NODES as usize).for_each(|index| world.boot(index));
        world
    }

    fn boot(&mut self, index: usize) {
        let id = NodeId(index as u64 + 1);
        let config = Config {
            election_timeout_ticks: 30,
            heartbeat_interval_ticks: 5,
            seed: self.rng.below(u64::MAX),
            ..Config::new(id)
        };
        let view = Rc::clone(&self.nodes[index].disk);
        let core = RaftCore::new_at(config, view, Tick(self.now)).unwrap();
        self.nodes[index].replica = Some(Replica::new(core, Register::default()));
        self.restrict_voting(index);
    }

    /// Crashes a node. A random prefix of its writes in flight survives.
    fn kill(&mut self, index: usize) {
        self.nodes[index].replica = None;
        let survive = self.rng.below(1 + self.nodes[index].writing.len() as u64);
        let writing = std::mem::take(&mut self.nodes[index].writing);
        for (_, batch) in writing.into_iter().take(survive as usize) {
            // The crashed replica cannot take the receipt.
            let _ = self.store(index, batch);
        }
        let id = NodeId(index as u64 + 1);
        (1..=NODES)
            .map(NodeId)
            .filter(|peer| *peer != id)
            .for_each(|peer| self.disconnect(id, peer));
    }

    /// Breaks the connection between two nodes.
    fn disconnect(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            self.links.remove(&(from, to));
            if let Some(replica) = &mut self.nodes[from.0 as usize - 1].replica {
                replica.unreachable(to);
            }
        }
    }

    fn store(&mut self, index: usize, batch: Batch) -> Receipt {
        let mut disk = self.nodes[index].disk.borrow_mut();
        disk.write(None, batch.hard_state, &batch.entries).unwrap();
        batch.receipt
    }

    fn inject_fault(&mut self) {
        let index = self.rng.below(NODES) as usize;
        let up = self.nodes[index].replica.is_some();
        match self.rng.below(400) {
            0 if up => self.kill(index),
            1..=8 if !up => self.boot(index),
            9..=10 => {
                let (one, other) =
                    (NodeId(index as u64 + 1), NodeId((index as u64 + 1) % NODES + 1));
                let deadline = self.now + self.rng.below(200);
                self.disconnect(one, other);
                self.partitions.insert((one.min(other), one.max(other)), deadline);
            }
            11 if up => {
                let to = NodeId(self.rng.below(NODES) + 1);
                // Fails unless this node is the leader.
                let _ = self.nodes[index].replica.as_mut().map(|replica| replica.transfer(to));
            }
            _ => {}
        }
    }

    fn deliver(&mut self) {
        let pairs: Vec<_> = self.links.keys().copied().collect();
        for (from, to) in pairs {
            let index = to.0 as usize - 1;
            while let Some(link) = self.links.get_mut(&(from, to)) {
                if link.front().is_none_or(|(at, _)| *at > self.now) {
                    break;
                }
                let Some((_, packet)) = link.pop_front() else { break };
                let mut out = self.out(index);
                if let Some(replica) = &mut self.nodes[index].replica {
                    match packet {
                        Packet::Message(message) => replica.handle_message(from, message),
                        Packet::Rpc(rpc) => replica.handle_rpc(from, rpc, &mut out),
                    }
                }
                self.take(index, out);
            }
        }
    }

    fn is_disconnected(&self, one: NodeId, other: NodeId) -> bool {
        let pair = (one.min(other), one.max(other));
        let partitions = self.partitions.get(&pair).is_some_and(|deadline| *deadline > self.now);
        partitions || self.nodes[other.0 as usize - 1].replica.is_none()
    }

    fn out(&self, index: usize) -> SimIo {
        let own = NodeId(index as u64 + 1);
        let disconnected =
            (1..=NODES).map(NodeId).filter(|peer| self.is_disconnected(own, *peer)).collect();
        SimIo { disconnected, ..SimIo::default() }
    }

    /// Schedules the I/O that a replica requested.
    fn take(&mut self, index: usize, out: SimIo) {
        let from = NodeId(index as u64 + 1);
        for (to, packet) in out.packets {
            if self.is_disconnected(from, to) {
                continue;
            }
            let at = self.now + 1 + self.rng.below(4);
            let link = self.links.entry((from, to)).or_default();
            // In order, as on one connection.
            let at = link.back().map_or(at, |(last, _)| at.max(*last));
            link.push_back((at, packet));
        }
        for batch in out.batches {
            let at = self.now + 1 + self.rng.below(6);
            let last = self.nodes[index].writing.back().map_or(at, |(last, _)| at.max(*last));
            self.nodes[index].writing.push_back((last, batch));
        }
    }

    fn poll(&mut self, index: usize) {
        let now = self.now;
        while self.nodes[index].writing.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, batch)) = self.nodes[index].writing.pop_front() else { break };
            let receipt = self.store(index, batch);
            if let Some(replica) = &mut self.nodes[index].replica {
                replica.persisted(receipt);
            }
        }
        let mut out = self.out(index);
        if let Some(replica) = &mut self.nodes[index].replica {
            replica.handle_time(Tick(now));
            replica.poll(&mut out);
            assert_eq!(replica.fault(), None);
            (index, replica.applied(), replica.machine().0).hash(&mut self.trace);
        }
        self.take(index, out);
        self.lift_restriction(index);
    }

    /// Collects replies and sends new requests to random nodes.
    fn clients(&mut self) {
        for client in 0..CLIENTS {
            if let Some((started, wait)) = self.clients[client].take() {
                let Some(wait) = self.answered(started, wait) else { continue };
                self.clients[client] = Some((started, wait));
                continue;
            }
            let index = self.rng.below(NODES) as usize;
            let writes = self.rng.below(2) == 0;
            if self.rng.below(10) > 0 || self.now > END - 500 {
                continue;
            }
            let Some(replica) = &mut self.nodes[index].replica else { continue };
            let deadline = Tick(self.now + 400);
            let wait = if writes {
                self.written += 1;
                let (reply_tx, reply_rx) = oneshot::channel();
                let command = Bytes::copy_from_slice(&self.written.to_le_bytes());
                replica.propose(Proposal::Command(command), Responder::Reply(reply_tx), deadline);
                Wait::Write(self.written, reply_rx)
            } else {
                let (reply_tx, reply_rx) = oneshot::channel();
                let read = move |register: Result<&mut Register, ReadError>| {
                    let _ = reply_tx.send(register.map(|register| register.0));
                };
                replica.read(Box::new(read), deadline);
                Wait::Read(reply_rx)
            };
            self.clients[client] = Some((self.now, wait));
        }
    }

    /// Records an operation's outcome, or returns it if it is still pending.
    fn answered(&mut self, started: u64, wait: Wait) -> Option<Wait> {
        let (now, ended) = (self.now, Some(self.now));
        match wait {
            Wait::Write(value, mut reply_rx) => {
                let wrote = Some(value);
                match reply_rx.try_recv() {
                    Ok(Ok(saw)) => self.history.push(Op { started, ended, wrote, saw }),
                    Ok(Err(error)) if !error.may_have_been_applied() => {}
                    Err(oneshot::error::TryRecvError::Empty) => {
                        return Some(Wait::Write(value, reply_rx));
                    }
                    // The outcome is unknown, or the node crashed.
                    Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => {
                        self.history.push(Op { started, ended: None, wrote, saw: 0 });
                    }
                }
            }
            Wait::Read(mut reply_rx) => match reply_rx.try_recv() {
                Ok(Ok(saw)) => self.history.push(Op { started, ended, wrote: None, saw }),
                Err(oneshot::error::TryRecvError::Empty) => return Some(Wait::Read(reply_rx)),
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => {}
            },
        }
        assert!(now >= started);
        None
    }

    /// Delivers due packets and polls every node.
    fn pass(&mut self) {
        self.deliver();
        (0..NODES as usize).for_each(|index| self.poll(index));
    }

    /// Runs to completion. Returns the client history and a hash of the apply trace.
    fn run(mut self) -> (Vec<Op>, u64) {
        while self.now < END {
            self.now += 1;
            if self.now < FAULTS_END {
                self.inject_fault();
                self.inject_data_loss();
            } else if self.now == FAULTS_END {
                self.partitions.clear();
                let down = |index: &usize| self.nodes[*index].replica.is_none();
                let down: Vec<usize> = (0..NODES as usize).filter(down).collect();
                down.into_iter().for_each(|index| self.boot(index));
            }
            self.pass();
            self.clients();
        }
        let applied = |node: &mut Node| {
            node.replica.as_mut().map(|replica| (replica.applied(), replica.machine().0))
        };
        let all: Vec<_> = self.nodes.iter_mut().map(applied).collect();
        assert!(all.iter().all(|one| one.is_some() && *one == all[0]), "diverged: {all:?}");
        let waiting = self.clients.iter().filter(|client| client.is_some()).count();
        assert_eq!(waiting, 0, "a client never got a reply");
        (self.history, self.trace.finish())
    }
}
