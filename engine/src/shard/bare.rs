//! A shard without a ring: the real turn, for whoever makes up the world around it.
//!
//! The host gives a shard a ring, a log and sockets. A simulator gives it [`ShardIo`] instead
//! and drives the same code: the same requests, proposals, reads, persistence and apply.

use std::rc::Rc;
use std::sync::Arc;

use multi_raft::MultiRaft;
use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, LogId, Message, NodeId, NodeMessage, SnapshotMeta,
    Storage, Tick,
};

use super::config::{core_config, limits};
use super::{Effects, Shard};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::state_machine::StateMachine;
use crate::api::view::{GroupSpec, NodeView};

pub use super::config::{ticks_asleep, ticks_per_turn};
pub use super::effects::Persisted;
pub use super::membership::catalogue::{CATALOGUE, Catalogue, Origin};
pub use super::membership::control::ControlMessage;
pub use super::snapshot::jobs::{Arrived, SnapshotEvent, SnapshotJob};

// Names of earlier releases.
#[doc(no_inline)]
pub use self::{ControlMessage as Note, ShardIo as Surroundings, SnapshotEvent as SnapshotNews};

/// Where the effects of a turn of a [`BareShard`] go.
pub trait ShardIo {
    /// Sends a message to the same group on another node. May be lost.
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message);

    /// Says something to another node for all groups at once. May be lost; a newer message of its
    /// kind takes the place of one that has not left.
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage);

    /// Adds one atomic unit to the log. With `restart` the group's log first becomes the empty one
    /// after that entry, which a snapshot includes.
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted;

    /// Answers the request with this ticket, exactly once.
    fn reply(&mut self, ticket: u64, outcome: Outcome);

    /// Takes over work on snapshot files.
    fn snapshot(&mut self, job: SnapshotJob);

    /// This durable snapshot is now a group's newest: its core is to be told so when it asks.
    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta);

    /// The log of a group is wanted no more up to this index.
    fn compact(&mut self, group: GroupId, through: Index);

    /// Deletes a group from the log, with all it has there.
    fn delete(&mut self, group: GroupId) -> Persisted;

    /// No snapshot of this group is to be told of any more.
    fn drop_snapshot(&mut self, group: GroupId);

    /// Tells the same shard of another node something: over there it is [`BareShard::noted`]. May
    /// be lost.
    fn note(&mut self, to: NodeId, note: &ControlMessage);
}

/// The groups of one core without the core: one call per thing that can happen to them.
pub struct BareShard<S: Storage> {
    shard: Shard<S>,
}

impl<S: Storage> BareShard<S> {
    /// The shard of this number, with the limits of these settings and no groups yet.
    #[must_use]
    pub fn new(index: usize, config: &EngineConfig, view: Arc<NodeView>) -> Self {
        Self { shard: Shard::new(index, limits(config), view) }
    }

    /// Lets the groups, which are created after, share heartbeats with other nodes; `incarnation`
    /// grows with every run of the node.
    pub fn share_beats(&mut self, config: &EngineConfig, incarnation: u64) {
        self.shard.coalesce_heartbeats(config, incarnation);
    }

    /// Adds this node's replica of a group, with the settings a node would give it. The replicas
    /// of the group are those that it began with: its log may know of later members.
    ///
    /// # Errors
    /// [`StartError::Group`] when its log contradicts itself. State unchanged.
    pub fn create(
        &mut self,
        group: &GroupSpec,
        config: &EngineConfig,
        storage: S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StartError> {
        let core = core_config(config, group.id);
        self.shard.create(group.id, group.replicas.clone(), core, storage, machine)?;
        self.shard.members_changed(group.id);
        Ok(())
    }

    /// Moves time on; deadlines that passed fire.
    pub fn advance_to(&mut self, now: Tick) {
        self.shard.advance_to(now);
    }

    /// The time.
    #[must_use]
    pub fn now(&self) -> Tick {
        self.shard.now()
    }

    /// When something is due next, if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        self.shard.next_deadline()
    }

    /// A message from the same group on another node.
    pub fn step(&mut self, group: GroupId, from: NodeId, message: Message) {
        self.shard.step(group, from, message);
    }

    /// What another node says for all groups at once.
    pub fn step_node(&mut self, from: NodeId, message: NodeMessage) {
        self.shard.step_node(from, message);
    }

    /// A connection to a node stands; `speaks` says whether the node understands beats.
    pub fn peer_up(&mut self, node: NodeId, speaks: bool) {
        self.shard.peer_up(node, speaks);
    }

    /// A request; its outcome comes with this ticket. A read may overtake writes that have no
    /// outcome yet.
    pub fn request(&mut self, group: GroupId, op: Op, ticket: u64, io: &mut impl ShardIo) {
        let caller = Caller::Handle { key: ticket, follows: false };
        let reply_to = ReplyTo::Shard { shard: 0, caller };
        self.shard.request(Request { group, op, reply_to }, &mut Bridge(io));
    }

    /// Everything up to this mark of the log is durable.
    pub fn durable(&mut self, mark: u64) {
        self.shard.durable(mark);
    }

    /// What became of work on snapshot files.
    pub fn snapshot_news(&mut self, event: SnapshotEvent, io: &mut impl ShardIo) {
        self.shard.snapshot_news(event, &mut Bridge(io));
    }

    /// Makes the state machines of snapshots that arrive with this; without it none is installed.
    pub fn set_machines(&mut self, machines: Rc<dyn Fn(GroupId) -> Box<dyn StateMachine>>) {
        self.shard.set_machines(machines);
    }

    /// Makes the settings and the logs of replicas that come to be with this; without it none does.
    pub fn set_founder(
        &mut self,
        replica_factory: impl Fn(GroupId, HardState, ConfState) -> S + 'static,
        config: &EngineConfig,
    ) {
        let config = config.clone();
        let found = move |group, hard, conf| {
            (core_config(&config, group), replica_factory(group, hard, conf))
        };
        self.shard.set_replica_factory(Rc::new(found));
    }

    /// Takes over what the records of an earlier run say, or of a first one what the configuration
    /// says: the caller creates the replicas of [`Catalogue::origins`], which begin as they say.
    pub fn remember(&mut self, catalogue: &Catalogue) {
        self.shard.remember(catalogue);
    }

    /// Another node has said something: a [`ShardIo::note`] of its shard.
    pub fn noted(&mut self, from: NodeId, note: ControlMessage, io: &mut impl ShardIo) {
        self.shard.noted(from, note, &mut Bridge(io));
    }

    /// The way to the same shard of a node is up.
    pub fn greet(&mut self, node: NodeId) {
        self.shard.greet(node);
    }

    /// The way to the same shard of a node is down.
    pub fn lost(&mut self, node: NodeId) {
        self.shard.peer_down(node);
    }

    /// One turn: writes all that is due to `io`. True if more is due at once.
    pub fn turn(&mut self, io: &mut impl ShardIo) -> bool {
        self.shard.turn(&mut Bridge(io))
    }

    /// The log has failed for good: whoever waits learns what can be known.
    pub fn fail(&mut self, io: &mut impl ShardIo) {
        self.shard.fail(&mut Bridge(io));
    }

    /// Whether the log has failed: nothing is promised any more.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.shard.has_failed()
    }

    /// Campaigns for the groups that this node should lead at first and that have no leader.
    pub fn campaign_where_preferred(&mut self, connected: impl Fn(NodeId) -> bool) {
        self.shard.campaign_where_preferred(connected);
    }

    /// The replicas underneath, to look at.
    #[must_use]
    pub fn raft(&self) -> &MultiRaft<S> {
        &self.shard.raft
    }

    /// The replicas underneath, to force elections and transfers.
    pub fn raft_mut(&mut self) -> &mut MultiRaft<S> {
        &mut self.shard.raft
    }

    /// The state machine of a group, to look at.
    pub fn machine(&mut self, group: GroupId) -> Option<&mut dyn StateMachine> {
        self.shard.replica(group).map(|replica| &mut *replica.machine)
    }

    /// Whether this node's replica of a group has stopped for good.
    #[must_use]
    pub fn has_stopped(&self, group: GroupId) -> bool {
        self.shard.replicas().any(|replica| replica.id == group && replica.stopped)
    }
}

impl<S: Storage> std::fmt::Debug for BareShard<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BareShard").field("raft", &self.shard.raft).finish_non_exhaustive()
    }
}

struct Bridge<'a, W>(&'a mut W);

impl<W: ShardIo> Effects for Bridge<'_, W> {
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message) {
        self.0.send(to, group, message);
    }

    fn send_to_node(&mut self, to: NodeId, message: NodeMessage) {
        self.0.send_to_node(to, message);
    }

    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted {
        self.0.persist(group, restart, hard_state, entries)
    }

    fn snapshot(&mut self, job: SnapshotJob) {
        self.0.snapshot(job);
    }

    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta) {
        self.0.keep_snapshot(group, meta);
    }

    fn compact(&mut self, group: GroupId, through: Index) {
        self.0.compact(group, through);
    }

    fn delete(&mut self, group: GroupId) -> Persisted {
        self.0.delete(group)
    }

    fn drop_snapshot(&mut self, group: GroupId) {
        self.0.drop_snapshot(group);
    }

    fn note(&mut self, to: NodeId, note: &ControlMessage) -> bool {
        self.0.note(to, note);
        true
    }

    fn reply(&mut self, to: ReplyTo, outcome: Outcome) {
        match to {
            ReplyTo::Shard { caller: Caller::Handle { key, .. }, .. } => self.0.reply(key, outcome),
            // No other caller is ever made here.
            ReplyTo::Shard { .. } => {}
            ReplyTo::Client(reply) => reply.send(outcome),
        }
    }
}
