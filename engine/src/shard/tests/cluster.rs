//! The made-up world of the shard's tests: three nodes, their logs and the network between them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) use super::mem_log::MemLog;
use super::*;
use crate::api::apply_batch::ApplyBatch;
use crate::api::error::RestoreError;
use crate::api::evaluation::EvaluationBatch;
use crate::api::protocol::Ticket;
use crate::api::reply::Caller;
use crate::api::slice::SliceLength;
use crate::api::state_machine::Admission;
use crate::api::view::{GroupSpec, NodeSpec};
use crate::shard::effects::Persisted;
use crate::shard::membership::catalogue::{CATALOGUE, Catalogue};
use crate::shard::membership::control::ControlMessage;
use crate::shard::snapshot::jobs::SnapshotJob;
use bytes::Bytes;
use raft_core::{Entry, HardState, Index, Message, NodeMessage, SnapshotMeta};

pub(super) const GROUP: GroupId = GroupId(1);
/// The leader replaces this command with the number of commands before it.
pub(super) const EVALUATED: u8 = 199;

/// Remembers every command in order; the reply is how many there are.
#[derive(Default)]
pub(super) struct Journal(pub(super) Rc<RefCell<Vec<Bytes>>>);

impl StateMachine for Journal {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            self.0.borrow_mut().push(command.clone());
            reply.push(self.0.borrow().len() as u8);
        }
    }
    /// Commands from 200 on need command version 1.
    fn command_version(&self, command: &[u8]) -> u8 {
        u8::from(command[0] >= 200)
    }
    fn admit(&self, op: &Op, _: u64) -> Admission {
        match op {
            Op::Write(command) if command[..] == [EVALUATED] => Admission::default().evaluate(),
            Op::Read(query) if query == "logged" => Admission::default().propose(vec![60].into()),
            Op::Read(query) if query == "stale" => Admission::default().may_be_stale(),
            _ => Admission::default(),
        }
    }
    fn evaluate(&mut self, batch: &mut EvaluationBatch<'_>) {
        for before in self.0.borrow().len().. {
            match batch.next_write() {
                Some(write) if write[..] == [EVALUATED] => batch.replace(vec![before as u8].into()),
                Some(_) => {}
                None => break,
            }
        }
    }
    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        let copies = if query == b"twice" { 2 } else { 1 };
        reply.extend(vec![self.0.borrow().len() as u8; copies]);
    }
    /// Writes in flight may change an answer of zero.
    fn is_final(&self, answer: &[u8]) -> bool {
        answer != [0]
    }
    fn digest(&self) -> u64 {
        self.0.borrow().len() as u64
    }
    fn begin_snapshot(&mut self) -> bool {
        true
    }
    fn snapshot_chunk(&mut self, _: usize, piece: &mut Vec<u8>) -> bool {
        piece.extend(self.0.borrow().iter().flatten());
        false
    }
    fn restore_chunk(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.0.borrow_mut().extend(piece.iter().map(|byte| Bytes::from(vec![*byte])));
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct World {
    pub(super) sent: Vec<(NodeId, GroupId, Message)>,
    pub(super) beats: Vec<(NodeId, NodeMessage)>,
    pub(super) outcomes: BTreeMap<u64, Outcome>,
    pub(super) log: MemLog,
    /// The logs of the groups that do not use `log`.
    pub(super) logs: BTreeMap<GroupId, MemLog>,
    pub(super) mark: u64,
    /// While set, the disk syncs nothing after this mark.
    pub(super) stalled_at: Option<u64>,
    pub(super) log_fails: bool,
    pub(super) log_is_full: bool,
    /// A full log still accepts catalogue records, deletions, hard states and no-ops.
    pub(super) log_has_reserve: bool,
    pub(super) prepares_segment: bool,
    pub(super) jobs: Vec<SnapshotJob>,
    pub(super) has_urgent_snapshots: bool,
    pub(super) kept: Vec<SnapshotMeta>,
    pub(super) compacted: Vec<Index>,
    /// The positions at which logs were reset. The contents of such logs are not kept here.
    pub(super) restarts: Vec<LogId>,
    /// The catalogue records.
    pub(super) records: Vec<Entry>,
    pub(super) deleted: Vec<GroupId>,
    pub(super) notes: Vec<(NodeId, ControlMessage)>,
    /// The peer connections have no room for control messages.
    pub(super) lanes_are_full: bool,
    /// The clock advances by this much whenever it is read.
    pub(super) clock_step: Duration,
    pub(super) clock: Duration,
}

impl Effects for World {
    fn clock(&mut self) -> Duration {
        self.clock += self.clock_step;
        self.clock
    }
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message) {
        self.sent.push((to, group, message.clone()));
    }
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        self.beats.push((to, message));
    }
    fn is_preparing_segment(&self) -> bool {
        self.prepares_segment
    }
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        if self.log_fails {
            return Persisted::Failed;
        }
        let is_no_op = |entry: &Entry| entry.kind == raft_core::EntryKind::NoOp;
        let may_use_reserve = group == CATALOGUE || entries.iter().all(is_no_op);
        if self.log_is_full && !(self.log_has_reserve && may_use_reserve) {
            return Persisted::Later;
        }
        self.mark += 1;
        if group == CATALOGUE {
            self.records.extend_from_slice(entries);
            return Persisted::At(self.mark);
        }
        self.restarts.extend(restart);
        let mut log = self.logs.get(&group).unwrap_or(&self.log).stored.borrow_mut();
        if let Some(hard) = hard_state {
            log.0 = hard;
        }
        if let Some(first) = entries.first().filter(|_| self.restarts.is_empty()) {
            log.1.truncate(first.id.index.0 as usize - 1);
            log.1.extend_from_slice(entries);
        }
        Persisted::At(self.mark)
    }
    fn snapshot(&mut self, job: SnapshotJob) {
        self.jobs.push(job);
    }
    fn set_snapshots_urgent(&mut self, is_urgent: bool) {
        self.has_urgent_snapshots = is_urgent;
    }
    fn keep_snapshot(&mut self, _: GroupId, meta: &SnapshotMeta) {
        self.kept.push(meta.clone());
    }
    fn compact(&mut self, group: GroupId, through: Index) {
        if group == CATALOGUE {
            return self.records.retain(|record| record.id.index > through);
        }
        self.compacted.push(through);
    }
    fn delete(&mut self, group: GroupId) -> Persisted {
        if self.log_is_full && !self.log_has_reserve {
            return Persisted::Later;
        }
        self.deleted.push(group);
        *self.log.stored.borrow_mut() = Default::default();
        self.mark += 1;
        Persisted::At(self.mark)
    }
    fn drop_snapshot(&mut self, _: GroupId) {
        self.kept.clear();
    }
    fn send_control(&mut self, to: NodeId, note: &ControlMessage) -> bool {
        let has_room = !self.lanes_are_full;
        self.notes.extend(has_room.then(|| (to, note.clone())));
        has_room
    }
    fn reply(&mut self, to: ReplyTo, outcome: Outcome) {
        let ReplyTo::Shard { caller: Caller::Connection { ticket, .. }, .. } = to else {
            panic!("the tests ask as connections");
        };
        let before = self.outcomes.insert(ticket.0, outcome);
        assert!(before.is_none(), "request {} was answered twice", ticket.0);
    }
}

pub(super) struct Member {
    pub(super) shard: Shard<MemLog>,
    pub(super) world: World,
    pub(super) journal: Rc<RefCell<Vec<Bytes>>>,
}

/// Three nodes; messages between nodes on different sides of a cut are lost.
pub(super) struct Cluster {
    pub(super) members: Vec<Member>,
    pub(super) disconnect: Option<usize>,
    pub(super) now: u64,
}

impl Member {
    /// A node that finds this log and these records on its disk.
    fn new(id: u64, log: MemLog, records: Vec<Entry>) -> Self {
        let nodes = (1..=3).map(|id| NodeSpec {
            id: NodeId(id),
            peer_addr: "127.0.0.1:1".parse().unwrap(),
            client_addr: None,
        });
        let replicas = vec![NodeId(1), NodeId(2), NodeId(3)];
        let groups = vec![GroupSpec { id: GROUP, replicas: replicas.clone() }];
        let limits = ShardLimits {
            tick_micros: 10_000,
            has_log_budget: false,
            leaderless_wait_ticks: 70,
            outcome_timeout_ticks: 200,
            lease_ticks: 0,
            requests_max: 100,
            parked_bytes_max: 1 << 20,
            wal_pending_bytes_max: 1 << 20,
            read_reply_bytes_max: 50,
            output_bytes_max: 512 << 20,
            unit_bytes_max: 1 << 20,
            entry_bytes_max: 1 << 20,
            whole_bytes_max: 1 << 20,
            packet_bytes_max: 1 << 10,
            snapshot_log_bytes: 1 << 20,
            command_version: 0,
            slice: SliceLength::Unlimited,
            lag_entries_max: 4096,
        };
        let synced = std::time::Duration::ZERO;
        let view = NodeView::new(NodeId(id), 1, nodes.collect(), groups, 1, Some(synced));
        (1..=3).for_each(|node| view.note_connected(NodeId(node), true));
        let mut shard = Shard::new(0, limits, Arc::new(view));
        shard.remember(&Catalogue::read(&records).unwrap());
        let (world, journal) = (World { log, records, ..World::default() }, Rc::default());
        let machine = Box::new(Journal(Rc::clone(&journal)));
        // Small batches, so that applying a log takes several turns.
        let config = Config { committed_bytes_max: 64, ..Config::new(NodeId(id)) };
        shard.create(GROUP, replicas, config, world.log.clone(), machine).unwrap();
        Self { shard, world, journal }
    }
}

/// A caller that waits for an outcome. With `follows`, it may have writes in flight.
pub(super) fn caller(ticket: u64, follows: bool) -> ReplyTo {
    let caller =
        Caller::Connection { key: 1, ticket: Ticket(ticket), bytes: 0, pipeline: None, follows };
    ReplyTo::Shard { shard: 0, caller }
}

impl Cluster {
    pub(super) fn new() -> Self {
        let member = |id| Member::new(id, MemLog::default(), Vec::new());
        Self { members: (1..=3).map(member).collect(), disconnect: None, now: 0 }
    }

    /// Crashes the node and restarts it from its log.
    pub(super) fn restart(&mut self, place: usize) {
        let World { log, records, .. } = &self.members[place].world;
        self.start(place, log.clone(), records.clone());
    }

    /// Crashes the node and restarts it with an empty disk.
    pub(super) fn wipe(&mut self, place: usize) {
        self.start(place, MemLog::default(), Vec::new());
    }

    fn start(&mut self, place: usize, log: MemLog, records: Vec<Entry>) {
        self.members[place] = Member::new(place as u64 + 1, log, records);
        self.members[place].shard.advance_to(Tick(self.now));
    }

    /// A cluster in which node 1 leads.
    pub(super) fn led() -> Self {
        let mut cluster = Self::new();
        cluster.members[0].shard.campaign_where_preferred(|_| true);
        cluster.settle();
        assert!(cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().leading);
        cluster
    }

    /// Adds a group that node 1 leads.
    pub(super) fn add_group(&mut self, group: GroupId) {
        let replicas = Vec::from_iter((1..=3).map(NodeId));
        for Member { shard, world, .. } in &mut self.members {
            let (config, log) = (Config::new(shard.ctx.node), world.logs.entry(group).or_default());
            shard.ctx.view.note_group(GroupSpec { id: group, replicas: replicas.clone() });
            let machine = Box::<Journal>::default();
            shard.create(group, replicas.clone(), config, log.clone(), machine).unwrap();
        }
        self.members[0].shard.campaign_where_preferred(|_| true);
        self.settle();
        assert!(self.members[0].shard.ctx.replicas.get_mut(group).unwrap().leading);
    }

    /// A cluster in which node 1 has been transferring leadership to a disconnected node for so
    /// long that the transfer times out within 65 ticks.
    pub(super) fn handing_over_in_vain() -> Self {
        let mut cluster = Self::led();
        cluster.disconnect = Some(1);
        cluster.pass(45);
        cluster.members[0].shard.ctx.raft.transfer_leader(GROUP, NodeId(2)).unwrap();
        cluster.pass(40);
        cluster
    }

    /// Sets whether the disks of nodes 2 and 3 are full.
    pub(super) fn fill_others(&mut self, full: bool) {
        self.members[1..].iter_mut().for_each(|member| member.world.log_is_full = full);
    }

    /// Runs all nodes until none has a message to send.
    pub(super) fn settle(&mut self) {
        for _ in 0..100 {
            if self.turn_all() {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Runs one turn on each node. Returns true if none has a message to send.
    pub(super) fn turn_all(&mut self) -> bool {
        let mut quiet = true;
        for place in 0..self.members.len() {
            let Member { shard, world, .. } = &mut self.members[place];
            shard.durable(world.stalled_at.unwrap_or(world.mark));
            if shard.has_backlog() {
                shard.run_backlog(world);
            }
            let more = shard.turn(world);
            let mut forwarded = Vec::new();
            shard.flush_forwarding(|to, bytes| {
                forwarded.push((to.node().0 as usize - 1, bytes.to_vec()));
                true
            });
            quiet &= forwarded.is_empty();
            let is_stalled = shard.ctx.failed || world.stalled_at.is_some();
            let settled = is_stalled || shard.persistence.is_idle();
            quiet &= !more && world.sent.is_empty() && settled;
            for (to, group, message) in std::mem::take(&mut world.sent) {
                let there = to.0 as usize - 1;
                if self.disconnect.is_none_or(|cut| cut != place && cut != there) {
                    self.members[there].shard.step(group, NodeId(place as u64 + 1), message);
                }
            }
            for (there, bytes) in forwarded {
                if self.disconnect.is_none_or(|cut| cut != place && cut != there) {
                    let Member { shard, world, .. } = &mut self.members[there];
                    shard.receive_forwarding(NodeId(place as u64 + 1), &bytes, 0, world).unwrap();
                }
            }
        }
        quiet
    }

    /// Runs a few turns on all nodes, for use while a log accepts no writes.
    pub(super) fn settle_stuck(&mut self) {
        for _ in 0..10 {
            self.turn_all();
        }
    }

    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for member in &mut self.members {
                member.shard.advance_to(Tick(self.now));
            }
            self.settle();
        }
    }

    /// Submits a request from a caller that may have writes in flight.
    pub(super) fn ask(&mut self, place: usize, ticket: u64, op: Op) {
        self.ask_as(place, ticket, op, true);
    }

    /// Submits a read from a caller with no writes in flight.
    pub(super) fn read_alone(&mut self, place: usize, ticket: u64) {
        self.ask_as(place, ticket, Op::Read(Bytes::new()), false);
    }

    pub(super) fn ask_as(&mut self, place: usize, ticket: u64, op: Op, follows: bool) {
        let reply_to = caller(ticket, follows);
        let Member { shard, world, .. } = &mut self.members[place];
        shard.request(Request::new(GROUP, op, reply_to), world);
    }

    pub(super) fn write(&mut self, place: usize, ticket: u64) {
        self.ask(place, ticket, Op::Write(Bytes::from(vec![ticket as u8])));
    }

    pub(super) fn outcome(&self, place: usize, ticket: u64) -> Option<&Outcome> {
        self.members[place].world.outcomes.get(&ticket)
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let cut = self.disconnect;
        let leads = |(p, m): &(usize, &Member)| {
            Some(*p) != cut && m.shard.ctx.replicas.iter().all(|r| r.leading)
        };
        self.members.iter().enumerate().find(leads).map(|(place, _)| place)
    }

    pub(super) fn assert_equal_journals(&self, expected: &[u8]) {
        for member in &self.members {
            let journal: Vec<u8> = member.journal.borrow().iter().map(|b| b[0]).collect();
            assert_eq!(journal, expected);
        }
    }
}
