//! Three nodes with two shards each: one for a group that splits, and one for its child.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use raft_core::{
    Config, Entry, GroupId, HardState, Index, InitialState, LogId, Message, NodeId, NodeMessage,
    SnapshotMeta, Storage, Tick,
};

use super::cluster::caller;
use super::seeding_cluster::{Disk, Log, begin_run};
use crate::api::admin::AdminOp;
use crate::api::apply_batch::ApplyBatch;
use crate::api::config::EngineConfig;
use crate::api::cut::CutRequest;
use crate::api::error::RestoreError;
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::seeding::SeedingRequest;
use crate::api::splits::Splits;
use crate::api::state_machine::StateMachine;
use crate::api::view::{NodeSpec, NodeView, shard_of};
use crate::shard::{
    Arrived, CATALOGUE, Catalogue, ControlMessage, Effects, InactiveReplica, Persisted, Shard,
    SnapshotEvent, SnapshotJob, limits,
};

pub(super) const PARENT: GroupId = GroupId(1);
pub(super) const CHILD: GroupId = GroupId(2);
pub(super) const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SHARDS: usize = 2;

/// A command is appended to the text. A split gives away the text from the letter in its argument.
struct Text {
    text: Vec<u8>,
    splits: Splits,
    parts: BTreeMap<GroupId, Vec<u8>>,
    snapshot: Vec<u8>,
}

impl Text {
    fn boxed(text: Vec<u8>) -> Box<dyn StateMachine + Send> {
        let splits = Splits::new(b"\0");
        Box::new(Self { text, splits, parts: BTreeMap::new(), snapshot: Vec::new() })
    }
}

impl StateMachine for Text {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, command, reply)) = batch.next_entry() {
            let is_split = self.splits.apply(id, command, reply, |child, letter| {
                let at = self.text.iter().position(|it| letter.contains(it));
                self.parts.extend(at.map(|at| (child, self.text.split_off(at))));
                at.is_some()
            });
            if !is_split {
                self.text.extend_from_slice(command);
            }
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.text);
    }
    fn digest(&self) -> u64 {
        crc32c::crc32c(&self.text).into()
    }
    fn splits(&self) -> Option<&Splits> {
        Some(&self.splits)
    }
    fn take_part(&mut self, child: GroupId) -> Option<Box<dyn StateMachine + Send>> {
        self.parts.remove(&child).map(Self::boxed)
    }
    fn begin_snapshot(&mut self) -> bool {
        self.snapshot.clear();
        self.splits.encode(&mut self.snapshot);
        self.snapshot.extend_from_slice(&self.text);
        true
    }
    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.text = self.splits.restore(chunk)?.to_vec();
        Ok(())
    }
}

fn empty_machine(_: GroupId) -> Box<dyn StateMachine> {
    Text::boxed(Vec::new())
}

#[derive(Default)]
struct World {
    disk: Rc<RefCell<Disk>>,
    position: u64,
    messages: Vec<(NodeId, Message)>,
    notes: Vec<(NodeId, ControlMessage)>,
    writing: Option<(GroupId, SnapshotMeta)>,
    events: Vec<SnapshotEvent>,
    outcomes: Vec<Outcome>,
    /// With the place of each packet in `Nodes::packets`.
    mail_outcomes: Vec<(u64, Outcome)>,
}

impl Effects for World {
    fn send(&mut self, to: NodeId, _: GroupId, message: &Message) {
        self.messages.push((to, message.clone()));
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
    fn reply(&mut self, to: ReplyTo, outcome: Outcome) {
        match to {
            ReplyTo::Shard { caller: Caller::Mail { ticket }, .. } => {
                self.mail_outcomes.push((ticket, outcome));
            }
            _ => self.outcomes.push(outcome),
        }
    }
    fn snapshot(&mut self, job: SnapshotJob) {
        match job {
            SnapshotJob::Begin { group, meta } => self.writing = Some((group, meta)),
            SnapshotJob::Piece(chunk) => self.disk.borrow_mut().file = chunk,
            SnapshotJob::End => {
                let (group, meta) = self.writing.take().unwrap();
                self.keep_snapshot(group, &meta);
                self.events.push(SnapshotEvent::Taken { group, meta });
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
        let log = &mut self.disk.borrow_mut().log;
        if let Some(term) = log.term_at(through).ok().filter(|_| group != CATALOGUE) {
            let last = LogId::new(term, through);
            log.compact(SnapshotMeta { last, ..SnapshotMeta::default() }).unwrap();
        }
    }
    fn delete(&mut self, group: GroupId) -> Persisted {
        assert_eq!(self.disk.borrow().log.last_index(), Index(0), "group {group} has lost its log");
        self.position += 1;
        Persisted::At(self.position)
    }
    fn drop_snapshot(&mut self, group: GroupId) {
        assert!(self.disk.borrow().file.is_empty(), "group {group} has dropped its snapshot");
    }
    fn send_control(&mut self, to: NodeId, note: &ControlMessage) -> bool {
        self.notes.push((to, note.clone()));
        true
    }
}

/// Adds the replica that is on a shard's disk, in the same steps as the host.
fn recover(shard: &mut Shard<Log>, disk: &Rc<RefCell<Disk>>) {
    let (node, shared) = (shard.ctx.node, Rc::clone(disk));
    let catalogue = Catalogue::read(&disk.borrow().records).unwrap();
    shard.remember(&catalogue);
    shard.set_machines(Rc::new(empty_machine));
    shard.set_replica_factory(Rc::new(move |_, hard, conf| {
        (Config::new(node), Log(Rc::clone(&shared), InitialState { hard, conf }))
    }));
    for origin in catalogue.origins() {
        let hard = origin.hard_state(Some(disk.borrow().log.hard_state()));
        let log = || Log(Rc::clone(disk), InitialState { hard, conf: origin.conf.clone() });
        let mut machine = empty_machine(origin.group);
        if disk.borrow().snapshot.last.index > Index(0) {
            machine.restore_chunk(&disk.borrow().file).unwrap();
        }
        if shard.create(origin.group, Vec::new(), Config::new(node), log(), machine).is_err() {
            let inactive = InactiveReplica::new(node, (hard, origin.conf.clone()), &log(), false);
            shard.add_inactive(origin.group, inactive, empty_machine(origin.group));
        }
    }
}

#[derive(Default)]
pub(super) struct Nodes {
    /// By node and shard.
    shards: BTreeMap<(u64, usize), (Shard<Log>, World)>,
    now: u64,
    /// The nodes on which offers are lost.
    without_offers: Vec<u64>,
    /// The replicas that receive nothing from their peers.
    deaf: Vec<(u64, GroupId)>,
    /// The shards that receive no packets.
    silent: Vec<(u64, usize)>,
    /// The group of each snapshot that has crossed the network.
    copies: Vec<GroupId>,
    /// The sender and the ticket of each packet.
    packets: Vec<(u64, GroupId, u64)>,
    /// The ticks for which a Raft message travels.
    latency: u64,
    /// By time of arrival, sender and group.
    in_transit: BTreeMap<(u64, u64, GroupId), Vec<(NodeId, Message)>>,
}

impl Nodes {
    /// Node 1 leads the parent, whose text is `abcd`.
    pub(super) fn new() -> Self {
        let mut nodes = Self::default();
        nodes.restart();
        for node in 1..=3 {
            nodes.admin(node, AdminOp::Create(VOTERS.to_vec())).unwrap();
        }
        nodes.admin(1, AdminOp::Campaign).unwrap();
        nodes.pass(20);
        nodes.write(PARENT, "abcd");
        nodes
    }

    /// Crashes and starts all nodes.
    pub(super) fn restart(&mut self) {
        let peer_addr = "127.0.0.1:1".parse().unwrap();
        let specs = VOTERS.map(|id| NodeSpec { id, peer_addr, client_addr: None });
        for node in VOTERS {
            let config = EngineConfig::new(node, specs.to_vec(), "unused");
            let view = Arc::new(NodeView::new(node, 1, specs.to_vec(), Vec::new(), SHARDS, None));
            VOTERS.into_iter().for_each(|id| view.note_connected(id, true));
            for index in 0..SHARDS {
                let old = self.shards.remove(&(node.0, index));
                let disk = old.map(|(_, world)| world.disk).unwrap_or_default();
                let mut shard = Shard::new(index, limits(&config), Arc::clone(&view));
                shard.advance_to(Tick(self.now));
                recover(&mut shard, &disk);
                self.shards.insert((node.0, index), (shard, World { disk, ..World::default() }));
            }
        }
    }

    /// Enables repair on the child's shards, and connects them.
    pub(super) fn connect_for_repair(&mut self) {
        for node in 1..=3 {
            let now = Tick(self.now);
            let (shard, world) = self.host(node, CHILD);
            shard.enable_repair(begin_run(&world.disk.borrow(), now), false);
            for peer in VOTERS.into_iter().filter(|peer| peer.0 != node) {
                shard.open_repair(peer);
            }
        }
        self.pass(5);
    }

    pub(super) fn lose_offers_on(&mut self, nodes: &[u64]) {
        self.without_offers = nodes.to_vec();
    }

    pub(super) fn lose_messages_to(&mut self, replicas: &[(u64, GroupId)]) {
        self.deaf = replicas.to_vec();
    }

    pub(super) fn lose_packets_to(&mut self, node: u64, group: GroupId) {
        self.silent.push((node, shard_of(group, SHARDS)));
    }

    /// Restarts all nodes without a trace of the child, as after a restore of only the parent.
    pub(super) fn restart_without_child(&mut self) {
        self.shards.retain(|(_, shard), _| *shard != shard_of(CHILD, SHARDS));
        self.restart();
    }

    pub(super) fn set_latency(&mut self, ticks: u64) {
        self.latency = ticks;
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Makes a reserved replica one whose log was found to be corrupt.
    pub(super) fn corrupt_child(&mut self, node: u64) {
        let shard = self.shard(node, CHILD);
        let (_, log) = shard.membership.inactive_log(&shard.ctx, CHILD).unwrap();
        let inactive = InactiveReplica::new(NodeId(node), Default::default(), &log, true);
        shard.add_inactive(CHILD, inactive, empty_machine(CHILD));
    }

    pub(super) fn copies(&self) -> &[GroupId] {
        &self.copies
    }

    fn host(&mut self, node: u64, group: GroupId) -> &mut (Shard<Log>, World) {
        self.shards.get_mut(&(node, shard_of(group, SHARDS))).unwrap()
    }

    pub(super) fn shard(&mut self, node: u64, group: GroupId) -> &mut Shard<Log> {
        &mut self.host(node, group).0
    }

    /// Runs all nodes. A write, and by default a message, takes at most one tick.
    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for node in 1..=3 {
                self.turn(node, PARENT);
                self.deliver_mail(node, PARENT);
                self.turn(node, CHILD);
                self.deliver_mail(node, CHILD);
            }
        }
    }

    fn deliver_mail(&mut self, node: u64, group: GroupId) {
        while let Some(packet) = self.shard(node, group).take_mail() {
            if !self.without_offers.contains(&node) {
                let caller = Caller::Mail { ticket: self.packets.len() as u64 };
                self.packets.push((node, group, packet.ticket));
                let receiver = match SeedingRequest::decode(&packet.command) {
                    Some(request) => request.node,
                    None => CutRequest::decode(&packet.command).unwrap().0,
                };
                if self.silent.contains(&(receiver.0, shard_of(packet.group, SHARDS))) {
                    continue;
                }
                let (shard, world) = self.host(receiver.0, packet.group);
                let to = ReplyTo::Shard { shard: 0, caller };
                shard.request(Request::new(packet.group, Op::Write(packet.command), to), world);
            }
        }
        for (place, outcome) in std::mem::take(&mut self.host(node, group).1.mail_outcomes) {
            let (node, group, ticket) = self.packets[place as usize];
            self.shard(node, group).mail_outcome(ticket, &outcome);
        }
    }

    fn turn(&mut self, node: u64, group: GroupId) {
        let (from, now) = (NodeId(node), Tick(self.now));
        let (shard, world) = self.host(node, group);
        shard.advance_to(now);
        shard.durable(world.position);
        for event in std::mem::take(&mut world.events) {
            shard.snapshot_news(event, world);
        }
        shard.turn(world);
        let (mut messages, notes) =
            (std::mem::take(&mut world.messages), std::mem::take(&mut world.notes));
        let (file, mut repairs) = (world.disk.borrow().file.clone(), Vec::new());
        shard.flush_repair(|to, _, bytes| {
            repairs.push((to, bytes));
            true
        });
        messages.retain(|(to, _)| !self.deaf.contains(&(to.0, group)));
        self.in_transit.insert((now.0 + self.latency, node, group), messages);
        for (to, message) in self.in_transit.remove(&(now.0, node, group)).unwrap_or_default() {
            let (shard, world) = self.host(to.0, group);
            match message {
                Message::InstallSnapshot(install) => {
                    let (term, meta) = (install.term, *install.snapshot);
                    let arrived = Arrived { from, term, group, meta, file_bytes: 1 };
                    world.disk.borrow_mut().file.clone_from(&file);
                    world.events.push(SnapshotEvent::Arrived(arrived));
                    self.copies.push(group);
                }
                message => shard.step(group, from, message),
            }
        }
        for (to, note) in notes {
            let (shard, world) = self.host(to.0, group);
            shard.noted(from, note, world);
        }
        for (to, bytes) in repairs {
            let (shard, world) = self.host(to.0, group);
            assert!(shard.receive_repair(from, &bytes, world));
        }
    }

    /// Submits a request, and runs the nodes until it has an outcome.
    pub(super) fn call(
        &mut self,
        node: u64,
        request: impl FnOnce(&NodeView) -> (GroupId, Op),
    ) -> Outcome {
        let (group, op) = request(&self.shard(node, PARENT).ctx.view);
        let (shard, world) = self.host(node, group);
        shard.request(Request::new(group, op, caller(1, false)), world);
        for _ in 0..1000 {
            if let Some(outcome) = self.host(node, group).1.outcomes.pop() {
                return outcome;
            }
            self.pass(1);
        }
        panic!("the request has no outcome");
    }

    pub(super) fn admin(&mut self, node: u64, op: AdminOp) -> Outcome {
        self.call(node, |_| (PARENT, Op::Admin(Box::new(op))))
    }

    /// Writes through node 1, which must lead the group.
    pub(super) fn write(&mut self, group: GroupId, text: &'static str) {
        self.call(1, |_| (group, Op::Write(text.into()))).unwrap();
    }

    /// Returns the text of each replica, or `-` if that does not run.
    pub(super) fn texts(&mut self, group: GroupId) -> [String; 3] {
        [1, 2, 3].map(|node| {
            let mut text = Vec::new();
            match self.shard(node, group).ctx.replicas.get_mut(group).filter(|it| !it.stopped) {
                Some(replica) => replica.machine.read(&[], &mut text),
                None => text.push(b'-'),
            }
            String::from_utf8(text).unwrap()
        })
    }
}
