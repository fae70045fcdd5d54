//! One shard: the groups of one core, their state machines and the requests that wait for them.
//!
//! Pure: it is told the time, fed with messages, requests and durability, and writes its effects to
//! an [`Effects`]. The host gives it a ring; the simulator gives it a made-up world.
//!
//! A turn: ask for reads, then until nothing moves: send, persist, apply, look at events, answer
//! reads.

mod apply;
pub mod bare;
mod config;
mod effects;
mod membership;
mod peers;
mod persist;
mod proposals;
mod queue;
mod raft_events;
mod reads;
mod replay;
mod replica;
mod snapshot;
mod stop;
mod versions;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use multi_raft::{MultiRaft, MultiReady};
use raft_core::{Config, GroupId, LogId, NodeId, Storage, Term, Tick};

use self::config::{ShardLimits, beat_config};
pub(crate) use self::config::{core_config, limits, ticks_asleep, ticks_per_turn};
pub(crate) use self::effects::{Effects, Persisted};
use self::membership::Membership;
pub(crate) use self::membership::ReplicaFactory;
use self::membership::balance::Balance;
pub(crate) use self::membership::catalogue::{CATALOGUE, Catalogue, Mark, Origin};
pub(crate) use self::membership::control::ControlMessage;
pub(crate) use self::membership::inactive::InactiveReplica;
use self::persist::Persistence;
use self::queue::Queue;
use self::replay::Replays;
use self::replica::Replica;
use self::snapshot::Snapshots;
pub(crate) use self::snapshot::jobs::{Arrived, OPERATOR, SnapshotEvent, SnapshotJob};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::reply::{ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::state_machine::{Replies, StateMachine};
use crate::api::view::NodeView;
use crate::telemetry::metrics::ShardMetrics;

/// Polls of the raft per turn: applying releases reads, reads may come from applying; no more than
/// this.
const POLLS_PER_TURN: usize = 4;

/// Preferred groups that campaign as soon as they can.
const CAMPAIGNS_AT_ONCE: usize = 64;

/// The groups of one core.
pub(crate) struct Shard<S: Storage> {
    index: usize,
    node: NodeId,
    raft: MultiRaft<S>,
    ready: MultiReady,
    /// By group number divided by the number of shards.
    replicas: Vec<Option<Replica>>,
    shards: u64,
    limits: ShardLimits,
    now: Tick,
    requests: usize,
    next_read: u64,
    /// Bytes of answers to reads in this turn.
    answer_bytes: usize,
    /// Where a state machine writes the answer to a query.
    answer_scratch: Vec<u8>,
    /// Groups with reads that came in this turn.
    reads_open: Vec<GroupId>,
    /// Until when requests of a group are parked.
    parked: BTreeSet<(Tick, GroupId)>,
    /// Bytes of all parked requests.
    parked_bytes: usize,
    /// Until when the fate of a group's writes up to a term is looked for, in order of time.
    outcome_deadlines: VecDeque<(Tick, GroupId, raft_core::Term)>,
    persistence: Persistence,
    replays: Replays,
    snapshots: Snapshots,
    membership: Membership<S>,
    balance: Balance,
    /// A write of which the time until it is committed is taken, and since when.
    timed: Option<(GroupId, LogId, Duration)>,
    /// Groups led here.
    led: u64,
    view: Arc<NodeView>,
    metrics: Arc<ShardMetrics>,
    replies: Replies,
    /// The log has failed: nothing is promised any more.
    failed: bool,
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
            outcome_deadlines: VecDeque::new(),
            persistence: Persistence::default(),
            replays: Replays::default(),
            snapshots: Snapshots::new(limits.snapshot_log_bytes),
            membership: Membership::new(),
            // Twice the time a fate is looked for is the time of an election.
            balance: Balance::new(limits.outcome_timeout_ticks / 2),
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
        if !self.apply_mark(group) {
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
            transfer_waiters: Queue::default(),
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

    /// Enables coalesced heartbeats for the groups created after this call.
    pub(crate) fn coalesce_heartbeats(&mut self, config: &EngineConfig, incarnation: u64) {
        self.raft.share_beats(beat_config(config, incarnation));
    }

    /// The current Raft time.
    pub(crate) fn now(&self) -> Tick {
        self.now
    }

    /// Whether the WAL has failed. A failed shard acknowledges nothing.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// The number of requests that have no outcome yet.
    pub(crate) fn pending_requests(&self) -> usize {
        self.requests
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
        let outcome_deadlines = self.outcome_deadlines.front().map(|(at, _, _)| *at);
        let log = self.persistence.next_try(self.now);
        let balance = self.next_balance();
        [self.raft.next_deadline(), parked, outcome_deadlines, log, balance]
            .into_iter()
            .flatten()
            .min()
    }

    /// Installs the snapshots that the cores want. A replica whose snapshot is not here stops: what
    /// belongs to it is not persisted without it, and the core never hears that it was.
    fn install_snapshots(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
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
    pub(crate) fn turn(&mut self, io: &mut impl Effects) -> bool {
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
        self.request_read_indexes(io);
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
        self.report_disk_space();
        self.watch_replays();
        self.drop_unwanted(io);
        more |= self.take_snapshots(io) | self.snapshots.free_retired();
        self.expire(io);
        self.balance_leaders();
        self.flush_control(io);
        more || !self.reads_open.is_empty()
    }

    fn send(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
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

    /// This node led a group, or did not, and leads it now, or does not.
    fn count_led(&mut self, before: bool, now: bool) {
        self.led = self.led + u64::from(now) - u64::from(before);
        self.metrics.groups_led.set(self.led);
    }

    /// Gives a request its outcome.
    pub(crate) fn reply(&mut self, to: ReplyTo, outcome: Outcome, io: &mut impl Effects) {
        self.requests = self.requests.saturating_sub(1);
        io.reply(to, outcome);
    }

    /// A request for a group of this shard.
    pub(crate) fn request(&mut self, request: Request, io: &mut impl Effects) {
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
            return self.reply(request.reply_to, Err(RequestError::Busy { retry_after }), io);
        }
        match request.op {
            Op::Admin(op) => self.admin(request.group, *op, request.reply_to, io),
            op => self.route(self.resolve(request.group), op, request.reply_to, None, io),
        }
    }
}

#[cfg(test)]
mod tests;
