//! The shard without I/O, for simulators.
//!
//! In a node, the host connects a shard to io_uring, the WAL and sockets. A simulator implements
//! [`ShardIo`] instead and runs the same code for requests, reads, persistence and apply.

mod disk;
#[cfg(feature = "planted-bugs")]
mod inspect;
mod local_reader;
#[cfg(feature = "planted-bugs")]
mod node_table;
mod peer_shards;
mod repair;
#[cfg(feature = "planted-bugs")]
mod seeding;
mod stalls;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use multi_raft::{MultiRaft, PeerShard};
use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, LogId, Message, NodeId, NodeMessage, SnapshotMeta,
    Storage, Tick,
};

use super::config::{core_config, limits};
use super::disk::StartedRead;
use super::{Effects, Shard};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::protocol::{PipelineId, Ticket};
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::state_machine::StateMachine;
use crate::api::view::{GroupSpec, NodeView};

pub use self::repair::{IncarnationHistory, Incarnations, REPAIR_TAG};
pub use super::config::{ticks_asleep, ticks_per_turn};
pub use super::disk::{
    DiskRecovery, DiskReport, DiskRunner, DiskTask, ReplicaFiles, disk_placeholder,
};
pub use super::effects::Persisted;
pub use super::forward::ForwardingError;
pub use super::mail::MailPacket;
pub use super::membership::catalogue::{CATALOGUE, Catalogue, Origin};
pub use super::membership::control::ControlMessage;
pub use super::membership::layout::{Layout, LayoutError, ShardFiles, StoredLog, change_shards};
pub use super::snapshot::jobs::{Arrived, SnapshotEvent, SnapshotJob};
pub use crate::api::cut::follower_read;

/// The I/O that a [`BareShard`] requests from its driver.
pub trait ShardIo {
    /// Sends a Raft message to the group's replica on node `to`. It may be lost.
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message);

    /// Sends a coalesced heartbeat or its reply. It may be lost, and it replaces an unsent message
    /// of the same kind.
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage);

    /// Like [`ShardIo::send_to_node`], for a peer reported by [`BareShard::peer_shard_up`].
    fn send_to_shard(&mut self, to: PeerShard, message: NodeMessage) {
        self.send_to_node(to.node(), message);
    }

    /// Appends one atomic unit to the WAL. With `restart`, the group's log is first reset to start
    /// after that entry, which a snapshot covers.
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted;

    /// Delivers the outcome of the request with this ticket. Called exactly once per request.
    fn reply(&mut self, ticket: u64, outcome: Outcome);

    /// Returns the result of [`DiskRunner::serve_immediately`] for a group that has no task. By
    /// default, each read needs a task.
    fn serve_immediately(&mut self, _group: GroupId, _query: &Bytes) -> Option<Bytes> {
        None
    }

    /// Queues a job on snapshot files. The shard stops reading chunks while two are in flight, or
    /// 64 if snapshots fall behind the log. One read of an on-disk state can add several chunks.
    fn snapshot(&mut self, job: SnapshotJob);

    /// Records a group's latest durable snapshot. Its `Storage` must report it from now on.
    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta);

    /// Allows the log of a group to be discarded up to and including `through`.
    fn compact(&mut self, group: GroupId, through: Index);

    /// Deletes all data of a group from the WAL.
    fn delete(&mut self, group: GroupId) -> Persisted;

    /// Forgets a group's snapshot. Its `Storage` must no longer report it.
    fn drop_snapshot(&mut self, group: GroupId);

    /// Sends a control message, to be passed to [`BareShard::noted`] on the same shard of node
    /// `to`, or with unequal shard counts to those that [`ControlMessage::is_for`] selects. It may
    /// be lost.
    fn send_control(&mut self, to: NodeId, message: &ControlMessage);
}

/// How [`BareShard::submit`] treats a request. The default equals [`BareShard::request`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RequestOptions {
    forward: bool,
    connection: Option<(u64, Option<PipelineId>)>,
    overtakes: bool,
    unawaited: bool,
}

impl RequestOptions {
    /// Whether the request is forwarded to the leader on any node.
    #[must_use]
    pub fn forward(self, forward: bool) -> Self {
        Self { forward, ..self }
    }

    /// The request comes from the client connection `key`, so it keeps its order among the requests
    /// of that connection. See [`Protocol::pipeline`](crate::Protocol::pipeline).
    #[must_use]
    pub fn connection(self, key: u64, pipeline: Option<PipelineId>) -> Self {
        Self { connection: Some((key, pipeline)), ..self }
    }

    /// Whether the connection may have writes in flight, which a read must not overtake. The
    /// default is true.
    #[must_use]
    pub fn follows_writes(self, follows: bool) -> Self {
        Self { overtakes: !follows, ..self }
    }

    /// Whether the connection submitted the request with [`Ticket::NOBODY`]. Its outcome is still
    /// delivered with the ticket given to [`BareShard::submit`].
    #[must_use]
    pub fn unawaited(self, unawaited: bool) -> Self {
        Self { unawaited, ..self }
    }
}

/// A shard driven by the caller, with one method per input. Call [`BareShard::turn`] after inputs
/// to produce their effects.
pub struct BareShard<S: Storage> {
    shard: Shard<S>,
}

impl<S: Storage> BareShard<S> {
    /// Creates shard `index`, without groups and with the limits of `config`.
    #[must_use]
    pub fn new(index: usize, config: &EngineConfig, view: Arc<NodeView>) -> Self {
        Self { shard: Shard::new(index, limits(config), view) }
    }

    /// Enables coalesced heartbeats for groups created after this call. `incarnation` must increase
    /// with every restart of the node.
    pub fn share_beats(&mut self, config: &EngineConfig, incarnation: u64) {
        self.shard.coalesce_heartbeats(config, incarnation);
    }

    /// Adds the local replica of a group, configured as on a real node. `group` lists the initial
    /// voters; the log may hold a later configuration.
    ///
    /// # Errors
    /// [`StartError::Group`] if the log is inconsistent. The state is unchanged.
    pub fn create(
        &mut self,
        group: &GroupSpec,
        config: &EngineConfig,
        storage: S,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StartError> {
        let core = core_config(config, group.id);
        self.shard.create(group.id, group.replicas.clone(), core, storage, machine)
    }

    /// Advances Raft time and fires expired timers.
    pub fn advance_to(&mut self, now: Tick) {
        self.shard.advance_to(now);
    }

    /// Sets the wall clock that is passed to [`StateMachine::admit`].
    pub fn set_unix_ms(&mut self, unix_ms: u64) {
        self.shard.set_unix_ms(unix_ms);
    }

    /// Returns the current Raft time.
    #[must_use]
    pub fn now(&self) -> Tick {
        self.shard.now()
    }

    /// Returns the time of the next timer.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        self.shard.next_deadline()
    }

    /// Processes a Raft message from a peer.
    pub fn step(&mut self, group: GroupId, from: NodeId, message: Message) {
        self.shard.step(group, from, message);
    }

    /// Processes a coalesced heartbeat or its reply.
    pub fn step_node(&mut self, from: NodeId, message: NodeMessage) {
        self.shard.step_node(from.into(), message);
    }

    /// Reports that a peer has connected.
    pub fn peer_up(&mut self, node: NodeId) {
        self.shard.peer_up(node);
    }

    /// Submits a request; [`ShardIo::reply`] receives its outcome with `ticket`. A read may
    /// overtake writes in flight.
    pub fn request(&mut self, group: GroupId, op: Op, ticket: u64, io: &mut impl ShardIo) {
        self.submit(group, op, ticket, RequestOptions::default(), io);
    }

    /// Like [`BareShard::request`], with options.
    pub fn submit(
        &mut self,
        group: GroupId,
        op: Op,
        ticket: u64,
        options: RequestOptions,
        io: &mut impl ShardIo,
    ) {
        let caller = match options.connection {
            Some((key, pipeline)) => {
                // The shard ignores the key of an unawaited request, so it can carry the ticket.
                let (key, ticket) = if options.unawaited {
                    (ticket, Ticket::NOBODY)
                } else {
                    (key, Ticket(ticket))
                };
                Caller::Connection { key, ticket, bytes: 0, pipeline, follows: !options.overtakes }
            }
            None => Caller::Handle { key: ticket, follows: false },
        };
        let reply_to = ReplyTo::Shard { shard: 0, caller };
        self.shard
            .request(Request { group, op, reply_to, forward: options.forward }, &mut Bridge(io));
    }

    /// Handles the next forwarding bytes of a peer. `unix_ms` is this node's wall clock.
    ///
    /// # Errors
    /// If the peer violates the protocol. The connection must be closed.
    pub fn receive_forwarding(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        unix_ms: u64,
        io: &mut impl ShardIo,
    ) -> Result<(), ForwardingError> {
        self.shard.receive_forwarding(from, bytes, unix_ms, &mut Bridge(io))
    }

    /// Takes the next mailbox packet that is due. Call it after each turn, until it returns `None`.
    pub fn take_mail(&mut self) -> Option<MailPacket> {
        self.shard.take_mail()
    }

    /// Reports the outcome of a packet from [`BareShard::take_mail`]. Every packet needs one.
    pub fn mail_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        self.shard.mail_outcome(ticket, outcome);
    }

    /// Reports that the WAL is durable up to position `mark`.
    pub fn durable(&mut self, mark: u64) {
        self.shard.durable(mark);
    }

    /// Like [`BareShard::durable`], but stops after the batches of about `groups` groups. Returns
    /// whether it has stopped early.
    pub fn durable_in_part(&mut self, mark: u64, groups: usize) -> bool {
        self.shard.durable_in_part(mark, groups)
    }

    /// Processes the result of a snapshot job.
    pub fn snapshot_news(&mut self, event: SnapshotEvent, io: &mut impl ShardIo) {
        self.shard.snapshot_news(event, &mut Bridge(io));
    }

    /// Sets the constructor of state machines. Without it, no received snapshot is installed.
    pub fn set_machines(&mut self, machines: Rc<dyn Fn(GroupId) -> Box<dyn StateMachine>>) {
        self.shard.set_machines(machines);
    }

    /// Sets the constructor of storage for new replicas. Without it, no replica is created at run
    /// time.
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

    /// Loads the catalogue at startup. The caller then creates the replicas listed by
    /// [`Catalogue::origins`].
    pub fn remember(&mut self, catalogue: &Catalogue) {
        self.shard.remember(catalogue);
    }

    /// Processes a control message that a peer sent with [`ShardIo::send_control`].
    pub fn noted(&mut self, from: NodeId, note: ControlMessage, io: &mut impl ShardIo) {
        self.shard.noted(from, note, &mut Bridge(io));
    }

    /// Queues this shard's load and leader announcements for a peer. Call it when the peer
    /// connects.
    pub fn greet(&mut self, node: NodeId) {
        self.shard.greet(node);
    }

    /// Reports that a peer has disconnected.
    pub fn lost(&mut self, node: NodeId) {
        self.shard.peer_down(node);
    }

    /// Runs one turn and passes its effects to `io`. Returns whether more work is ready.
    pub fn turn(&mut self, io: &mut impl ShardIo) -> bool {
        if self.shard.has_backlog() {
            self.shard.run_backlog(&mut Bridge(io));
        }
        self.shard.turn(&mut Bridge(io))
    }

    /// Polls Raft once and carries out its output, as the host does between the inputs of a shard
    /// with many active groups. A full [`BareShard::turn`] must follow. With leases, advance
    /// the time first.
    pub fn short_turn(&mut self, io: &mut impl ShardIo) {
        self.shard.short_turn(&mut Bridge(io));
    }

    /// Stops all replicas after a permanent WAL failure, and fails their pending requests.
    pub fn fail(&mut self, io: &mut impl ShardIo) {
        self.shard.fail(&mut Bridge(io));
    }

    /// Returns whether the WAL has failed. A failed shard acknowledges nothing.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.shard.has_failed()
    }

    /// Campaigns in the leaderless groups that prefer this node and have a connected quorum.
    pub fn campaign_where_preferred(&mut self, connected: impl Fn(NodeId) -> bool) {
        self.shard.campaign_where_preferred(connected);
    }

    /// Returns the Raft replicas, for inspection.
    #[must_use]
    pub fn raft(&self) -> &MultiRaft<S> {
        &self.shard.ctx.raft
    }

    /// Returns the Raft replicas, to force elections and transfers.
    pub fn raft_mut(&mut self) -> &mut MultiRaft<S> {
        &mut self.shard.ctx.raft
    }

    /// Returns the state machine of a group, for inspection.
    pub fn machine(&mut self, group: GroupId) -> Option<&mut dyn StateMachine> {
        self.shard.ctx.replicas.get_mut(group).map(|replica| &mut *replica.machine)
    }

    /// Returns whether the local replica of a group has stopped.
    #[must_use]
    pub fn has_stopped(&self, group: GroupId) -> bool {
        self.shard.ctx.replicas.iter().any(|replica| replica.id == group && replica.stopped)
    }
}

impl<S: Storage> std::fmt::Debug for BareShard<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BareShard").field("raft", &self.shard.ctx.raft).finish_non_exhaustive()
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

    fn send_to_shard(&mut self, to: PeerShard, message: NodeMessage) {
        self.0.send_to_shard(to, message);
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

    fn send_control(&mut self, to: NodeId, message: &ControlMessage) -> bool {
        self.0.send_control(to, message);
        true
    }

    fn read_immediately(&mut self, group: GroupId, _: u64, query: &Bytes) -> Option<StartedRead> {
        self.0.serve_immediately(group, query).map(StartedRead::Served)
    }

    fn reply(&mut self, to: ReplyTo, outcome: Outcome) {
        match to {
            ReplyTo::Shard {
                caller:
                    Caller::Handle { key, .. }
                    | Caller::Connection { key, ticket: Ticket::NOBODY, .. }
                    | Caller::Connection { ticket: Ticket(key), .. },
                ..
            } => self.0.reply(key, outcome),
            // `BareShard::request` creates no other kind of caller.
            ReplyTo::Shard { .. } | ReplyTo::Forwarded(_) => {}
            ReplyTo::Client(reply) => reply.send(outcome),
        }
    }
}
