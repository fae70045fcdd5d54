//! One shard: the groups of one core, their state machines and the requests that wait for them.
//!
//! Pure: it is told the time, fed with messages, requests and durability, and writes its effects to
//! an [`Outlet`]. The host gives it a ring; the simulator gives it a made-up world.
//!
//! A turn: ask for reads, then until nothing moves: send, persist, apply, look at events, answer
//! reads.

mod outlet;
mod queue;
mod replica;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use multi_raft::{MultiRaft, MultiReady};
use raft_core::{Config, GroupId, LogId, Message, NodeId, NodeMessage, Storage, Term, Tick};

pub(crate) use self::outlet::Outlet;
use self::queue::Queue;
pub(crate) use self::replica::{Parked, ReadBatch, Replica, WaitingRead, WaitingWrite};
use crate::error::StartError;
use crate::membership::balance::Balance;
use crate::membership::{Ack, Membership};
use crate::mesh::{ReplyTo, Request};
use crate::metrics::ShardMetrics;
use crate::persist::Persistence;
use crate::replay::Replays;
use crate::request::{Op, Outcome, RequestError};
use crate::snapshots::Snapshots;
use crate::state_machine::{Replies, StateMachine};
use crate::view::NodeView;

/// Polls of the raft per turn: applying releases reads, reads may come from applying; no more than
/// this.
const POLLS_PER_TURN: usize = 4;

/// Preferred groups that campaign as soon as they can.
const CAMPAIGNS_AT_ONCE: usize = 64;

/// The limits of a shard, in ticks and numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLimits {
    /// How long a request waits for a leader.
    pub(crate) leaderless_wait_ticks: u64,
    /// How long the fate of a proposal is looked for after leadership was lost.
    pub(crate) fate_wait_ticks: u64,
    /// Requests under way.
    pub(crate) requests_max: usize,
    /// Bytes of requests that wait for a leader.
    pub(crate) parked_bytes_max: usize,
    /// Bytes that are not durable yet.
    pub(crate) log_fill_bytes_max: usize,
    /// Answers to reads in one turn, in bytes; the one that passes it is still given.
    pub(crate) answer_bytes_max: usize,
    /// One unit of the log, in bytes.
    pub(crate) unit_bytes_max: usize,
    /// A log longer than this since the last snapshot is due for the next, in bytes.
    pub(crate) snapshot_log_bytes: u64,
    /// The newest version of commands that is understood here.
    pub(crate) command_version: u8,
}

/// The groups of one core.
pub(crate) struct Shard<S: Storage> {
    pub(crate) index: usize,
    pub(crate) node: NodeId,
    pub(crate) raft: MultiRaft<S>,
    ready: MultiReady,
    /// By group number divided by the number of shards.
    pub(crate) replicas: Vec<Option<Replica>>,
    pub(crate) shards: u64,
    pub(crate) limits: ShardLimits,
    pub(crate) now: Tick,
    pub(crate) requests: usize,
    pub(crate) next_read: u64,
    /// Bytes of answers to reads in this turn.
    pub(crate) answer_bytes: usize,
    /// Where a state machine writes the answer to a query.
    pub(crate) answer_scratch: Vec<u8>,
    /// Groups with reads that came in this turn.
    pub(crate) reads_open: Vec<GroupId>,
    /// Until when requests of a group are parked.
    pub(crate) parked: BTreeSet<(Tick, GroupId)>,
    /// Bytes of all parked requests.
    pub(crate) parked_bytes: usize,
    /// Until when the fate of a group's writes up to a term is looked for, in order of time.
    pub(crate) fates: VecDeque<(Tick, GroupId, raft_core::Term)>,
    pub(crate) persistence: Persistence,
    pub(crate) replays: Replays,
    pub(crate) snapshots: Snapshots,
    pub(crate) membership: Membership<S>,
    pub(crate) balance: Balance,
    /// A write of which the time until it is committed is taken, and since when.
    pub(crate) timed: Option<(GroupId, LogId, Duration)>,
    /// Groups led here.
    pub(crate) led: u64,
    pub(crate) view: Arc<NodeView>,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) replies: Replies,
    /// The log has failed: nothing is promised any more.
    pub(crate) failed: bool,
}

impl<S: Storage> Shard<S> {
    pub(crate) fn new(index: usize, limits: ShardLimits, view: Arc<NodeView>) -> Self {
        let shards = view.shards().len();
        let metrics = Arc::clone(&view.shards()[index]);
        Self {
            index,
            node: view.node(),
            raft: MultiRaft::new(view.node()),
            ready: MultiReady::default(),
            replicas: Vec::new(),
            shards: shards as u64,
            limits,
            now: Tick(0),
            requests: 0,
            next_read: 0,
            answer_bytes: 0,
            answer_scratch: Vec::new(),
            reads_open: Vec::new(),
            parked: BTreeSet::new(),
            parked_bytes: 0,
            fates: VecDeque::new(),
            persistence: Persistence::default(),
            replays: Replays::default(),
            snapshots: Snapshots::new(limits.snapshot_log_bytes),
            membership: Membership::new(),
            // Twice the time a fate is looked for is the time of an election.
            balance: Balance::new(limits.fate_wait_ticks / 2),
            timed: None,
            led: 0,
            view,
            metrics,
            replies: Replies::default(),
            failed: false,
        }
    }

    /// Adds this node's replica of a group, with a state machine that has applied the log up to the
    /// storage's newest snapshot.
    pub(crate) fn create(
        &mut self,
        group: GroupId,
        members: Vec<NodeId>,
        config: Config,
        storage: S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StartError> {
        let applied = storage.snapshot_meta().last;
        self.raft.create(group, config, storage).map_err(|error| match error {
            multi_raft::CreateError::Boot(error) => StartError::Group { group, error },
            multi_raft::CreateError::Exists => StartError::Config("a group is listed twice"),
            buried => StartError::Buried { group, error: buried },
        })?;
        self.add(group, members.first() == Some(&self.node), applied, machine);
        if !self.heed_mark(group) {
            tracing::error!(%group, "the replica does not run: it contradicts its group");
            self.note_fault(group);
            if let Some(replica) = self.replica(group) {
                replica.stopped = true;
            }
        }
        Ok(())
    }

    pub(crate) fn add(
        &mut self,
        group: GroupId,
        preferred: bool,
        applied: LogId,
        machine: Box<dyn StateMachine>,
    ) {
        let place = (group.number() / self.shards) as usize;
        if self.replicas.len() <= place {
            self.replicas.resize_with(place + 1, || None);
        }
        self.replicas[place] = Some(Replica {
            id: group,
            machine,
            leader: None,
            leading: false,
            stopped: false,
            preferred,
            newest: LogId::default(),
            applied,
            snapshot: applied.index,
            log_bytes: 0,
            writes: Queue::default(),
            reads_open: VecDeque::new(),
            reads_asked: Queue::default(),
            parked: Queue::default(),
            handing_over: Queue::default(),
        });
        self.metrics.groups.add(1);
    }

    /// This node's replica of a group, if it lives on this shard.
    pub(crate) fn replica(&mut self, group: GroupId) -> Option<&mut Replica> {
        let place = usize::try_from(group.number() / self.shards).ok()?;
        self.replicas.get_mut(place)?.as_mut().filter(|r| r.id == group)
    }

    /// Who votes in a group as of the newest configuration here; nobody if none is known.
    pub(crate) fn voters(&self, group: GroupId) -> &[NodeId] {
        self.raft.replica(group).map_or(&[], |core| &core.conf().voters)
    }

    /// All replicas of this shard, in ascending order of group.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().flatten()
    }

    /// Moves time on; deadlines that passed fire.
    pub(crate) fn advance_to(&mut self, now: Tick) {
        if now > self.now {
            self.now = now;
            self.raft.advance_to(now);
        }
    }

    /// When something is due next, if nothing else happens.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        let parked = self.parked.first().map(|(at, _)| *at);
        let fates = self.fates.front().map(|(at, _, _)| *at);
        let log = self.persistence.next_try(self.now);
        let balance = self.next_balance();
        [self.raft.next_deadline(), parked, fates, log, balance].into_iter().flatten().min()
    }

    /// Whether a group has a replica here that takes snapshots. Members change, and this replica
    /// may not know of it: any node of the cluster may lead.
    pub(crate) fn takes_snapshots(&mut self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|r| !r.stopped) || self.wants_past(group)
    }

    /// Whether a term of a group is over, as far as this node knows: then its leader is none.
    pub(crate) fn is_over(&self, group: GroupId, term: Term) -> bool {
        self.raft.status(group).is_some_and(|status| status.hard.term > term)
    }

    /// A message from the same group on another node.
    pub(crate) fn step(&mut self, group: GroupId, from: NodeId, message: Message) {
        self.metrics.messages_received.add(1);
        if self.replica(group).is_none() {
            return self.step_unknown(group, from, &message);
        }
        if matches!(message, Message::PreVote(_) | Message::RequestVote(_)) {
            self.ask_for_members(group, from);
        }
        if let Some(replica) = self.replica(group).filter(|r| r.stopped) {
            // It takes no part any more, but it can say where to go.
            if matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_)) {
                replica.leader = Some(from);
                self.view.note_leader(group, Some(from));
                self.ask_for_past(group, from);
            }
            return;
        }
        if matches!(message, Message::InstallSnapshot(_)) {
            // Only with its content, which comes another way and makes the message itself.
            self.metrics.peers_refused.add(1);
            return tracing::debug!(%group, %from, "a snapshot without its content is refused");
        }
        if self.persistence.bytes() > 2 * self.limits.log_fill_bytes_max
            && matches!(&message, Message::AppendEntries(m) if !m.entries.is_empty())
        {
            // The disk cannot keep up: the leader sends them again when it hears from here next.
            return self.metrics.entries_deferred.add(1);
        }
        if let Err(error) = self.raft.step(group, from, message) {
            self.metrics.peers_refused.add(1);
            tracing::debug!(%group, %from, %error, "message refused");
        }
    }

    /// What another node says for all groups at once.
    pub(crate) fn step_node(&mut self, from: NodeId, message: NodeMessage) {
        self.metrics.beats_received.add(1);
        self.raft.step_node(from, message);
    }

    /// Installs the snapshots that the cores want. A replica whose snapshot is not here stops: what
    /// belongs to it is not persisted without it, and the core never hears that it was.
    fn install_snapshots(&mut self, ready: &mut MultiReady, io: &mut impl Outlet) {
        for (group, snapshot) in ready.snapshots.drain(..) {
            if self.install_snapshot(group, &snapshot, io) {
                self.persistence.restart(group, snapshot.last);
                continue;
            }
            let last = snapshot.last;
            tracing::error!(%group, %last, "the replica stops: a snapshot is not here");
            if self.raft.stop(group).is_err() {
                tracing::error!(%group, "a snapshot for a group that is not here");
            }
            self.note_fault(group);
            self.stop_replica(group, io);
            ready.hard_states.retain(|(of, _)| *of != group);
            ready.entries_to_persist.retain(|(of, _)| *of != group);
        }
    }

    /// Campaigns for the groups that this node should lead at first and that have no leader, now
    /// that a quorum of each can be reached. Nobody who hears a leader grants a pre-vote: it cannot
    /// disturb.
    pub(crate) fn campaign_where_preferred(&mut self, connected: impl Fn(NodeId) -> bool) {
        let quorum_up = |r: &Replica| {
            let voters = self.voters(r.id);
            2 * voters.iter().filter(|m| connected(**m)).count() > voters.len()
        };
        let wanted: Vec<GroupId> = self
            .replicas()
            .filter(|r| r.preferred && r.leader.is_none() && !r.stopped && quorum_up(r))
            .map(|r| r.id)
            .collect();
        // The groups were just found here; they cannot be unknown.
        for (place, group) in wanted.into_iter().enumerate() {
            if place < CAMPAIGNS_AT_ONCE {
                let _ = self.raft.campaign(group);
            } else {
                // When it is their turn: the rest of a herd would only be in each other's way.
                let _ = self.raft.campaign_at(group, Tick(self.now.0 + 1));
            }
        }
    }

    /// One turn: writes all that is due to `io`. True if more is due at once.
    pub(crate) fn turn(&mut self, io: &mut impl Outlet) -> bool {
        if self.failed {
            return false;
        }
        self.metrics.turns.add(1);
        self.answer_bytes = 0;
        self.settle_acks(io);
        if !self.persist_backlog(io) {
            self.fail(io);
            return false;
        }
        self.ask_for_reads(io);
        let mut ready = std::mem::take(&mut self.ready);
        let mut more = true;
        for _ in 0..POLLS_PER_TURN {
            more = self.raft.poll_ready(&mut ready);
            if !more {
                break;
            }
            self.send(&mut ready, io);
            self.mark_successors(&ready, io);
            self.install_snapshots(&mut ready, io);
            if !self.persist(&mut ready, io) {
                self.fail(io);
                more = false;
                break;
            }
            self.apply_timed(&mut ready, io);
            self.observe(&mut ready, io);
            self.settle_reads(&mut ready, io);
        }
        self.ready = ready;
        self.tell_of_room();
        self.watch_replays();
        self.drop_unwanted(io);
        more |= self.take_snapshots(io) | self.snapshots.free_retired();
        self.expire(io);
        self.spread_leaders();
        self.flush_notes(io);
        more || !self.reads_open.is_empty()
    }

    fn send(&mut self, ready: &mut MultiReady, io: &mut impl Outlet) {
        for (to, message) in ready.nodes.drain(..) {
            self.metrics.beats_sent.add(1);
            io.send_to_node(to, message);
        }
        for batch in &ready.messages {
            self.metrics.messages_sent.add(batch.messages.len() as u64);
            for (group, message) in &batch.messages {
                io.send(batch.to, *group, message);
            }
        }
    }

    /// The log has failed for good: whoever waits learns what can be known.
    pub(crate) fn fail(&mut self, io: &mut impl Outlet) {
        self.failed = true;
        tracing::error!("the log of this shard has failed; its groups stop here");
        self.end(io);
    }

    /// The node ends: whoever still waits learns what can be known.
    pub(crate) fn end(&mut self, io: &mut impl Outlet) {
        let groups: Vec<GroupId> = self.replicas().map(|r| r.id).collect();
        for group in groups {
            self.stop_replica(group, io);
        }
        // What is not durable yet may be found at the next start or not.
        let unknown = LogId::default();
        let acks = self.persistence.take_acks();
        for ack in acks.chain(self.membership.take_acked()).collect::<Vec<_>>() {
            if let Ack::Reply(to, _) = ack {
                self.answer(to, Err(RequestError::Uncertain { id: unknown }), io);
            }
        }
        self.parked.clear();
        self.parked_bytes = 0;
        self.fates.clear();
        self.reads_open.clear();
    }

    /// Stops one replica: nothing is read or promised any more, and every caller is told.
    pub(crate) fn stop_replica(&mut self, group: GroupId, io: &mut impl Outlet) {
        let Some(replica) = self.replica(group) else {
            return;
        };
        replica.stopped = true;
        replica.leader = None;
        let led = std::mem::take(&mut replica.leading);
        let writes = std::mem::take(&mut replica.writes);
        let asked = std::mem::take(&mut replica.reads_asked).into_iter().flat_map(|b| b.reads);
        let open = std::mem::take(&mut replica.reads_open);
        let parked = std::mem::take(&mut replica.parked);
        let handing_over =
            std::mem::take(&mut replica.handing_over).into_iter().map(|(_, reply_to)| reply_to);
        self.parked_bytes -= parked.iter().map(|p| p.op.bytes()).sum::<usize>();
        for write in writes {
            self.answer(write.reply_to, Err(RequestError::Uncertain { id: write.id }), io);
        }
        let waiting =
            asked.chain(open).map(|r| r.reply_to).chain(parked.into_iter().map(|p| p.reply_to));
        for reply_to in waiting.chain(handing_over).collect::<Vec<_>>() {
            self.answer(reply_to, Err(RequestError::Stopped), io);
        }
        self.view.note_leader(group, None);
        self.count_led(led, false);
        self.end_replay(group);
    }

    /// This node led a group, or did not, and leads it now, or does not.
    pub(crate) fn count_led(&mut self, before: bool, now: bool) {
        self.led = self.led + u64::from(now) - u64::from(before);
        self.metrics.groups_led.set(self.led);
    }

    /// Gives a request its outcome.
    pub(crate) fn answer(&mut self, to: ReplyTo, outcome: Outcome, io: &mut impl Outlet) {
        self.requests = self.requests.saturating_sub(1);
        io.reply(to, outcome);
    }

    /// A request for a group of this shard.
    pub(crate) fn request(&mut self, request: Request, io: &mut impl Outlet) {
        self.metrics.requests.add(1);
        self.requests += 1;
        // Writes may wait for as long as a quorum has no room for them. Reads go on, and so does
        // the operator who makes room.
        let requests_max = match request.op {
            Op::Write(_) => self.limits.requests_max,
            Op::Read(_) | Op::ReadHere(_) => 2 * self.limits.requests_max,
            Op::Admin(_) => usize::MAX,
        };
        if self.requests > requests_max {
            self.metrics.requests_refused.add(1);
            let retry_after = Duration::from_millis(10);
            return self.answer(request.reply_to, Err(RequestError::Busy { retry_after }), io);
        }
        match request.op {
            Op::Admin(op) => self.admin(request.group, *op, request.reply_to, io),
            op => self.route(self.resolve(request.group), op, request.reply_to, None, io),
        }
    }
}

#[cfg(test)]
mod tests;
