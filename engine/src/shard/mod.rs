//! A shard: the Raft groups of one core, their state machines and their pending requests.
//!
//! This layer performs no I/O. Its inputs are time, messages, requests and WAL progress, and its
//! outputs go to an [`Effects`], backed by io_uring in the host or by a simulator.
//!
//! A *turn* ([`Shard::turn`]) requests read indexes, then repeatedly polls Raft to send, persist,
//! apply, handle events and serve reads.

mod apply;
pub mod bare;
mod config;
mod cut;
pub(crate) mod disk;
mod effects;
mod forward;
mod health;
mod leadership;
mod mail;
mod membership;
mod reads;
mod repair;
mod replicas;
mod replication;
mod requests;
mod seeding;
mod snapshot;
mod split;
mod timers;
mod turn;
mod writes;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use multi_raft::{MultiRaft, MultiReady};
use raft_core::{Config, GroupId, LogId, NodeId, Storage, Term, Tick};

use self::apply::backlog::Backlog;
use self::apply::defragment::Defragmentation;
use self::apply::digests::Digests;
use self::apply::replay::Replays;
use self::config::{ShardLimits, beat_config};
pub(crate) use self::config::{core_config, limits, ticks_asleep, ticks_per_turn};
use self::cut::Cuts;
pub(crate) use self::effects::{Effects, Persisted};
use self::forward::Forwarding;
use self::health::faults::Faults;
use self::leadership::balance::Balance;
use self::leadership::lag::LaggingLeaders;
pub(crate) use self::leadership::preference::LeaderPolicy;
use self::leadership::preference::Preferences;
use self::leadership::rates::RequestRates;
use self::mail::deadlines::Deadlines;
use self::mail::outbox::Mail;
use self::membership::Membership;
pub(crate) use self::membership::ReplicaFactory;
pub(crate) use self::membership::catalogue::{CATALOGUE, Catalogue, Mark, Origin};
pub(crate) use self::membership::control::ControlMessage;
pub(crate) use self::membership::inactive::InactiveReplica;
pub(crate) use self::membership::{joining, layout};
use self::reads::follower::FollowerReads;
use self::reads::immediate::ImmediateReads;
use self::reads::leader::SpareQueues;
use self::reads::leases::Leases;
use self::replicas::panics::Panics;
use self::replicas::prefetch::CACHE;
use self::replicas::queue::Queue;
use self::replicas::replica::Replica;
use self::replicas::table::Replicas;
use self::replication::persist::Persistence;
use self::requests::deferred::Deferred;
use self::requests::pipeline::Pipelines;
use self::snapshot::Snapshots;
pub(crate) use self::snapshot::jobs::{Arrived, NO_TERM, OPERATOR, SnapshotEvent, SnapshotJob};
pub(crate) use self::timers::earliest;
use self::writes::evaluation::Evaluations;
use self::writes::staging::StagedWrites;
use self::writes::stalls::Stalls;
use crate::api::apply_batch::Replies;
use crate::api::config::EngineConfig;
use crate::api::cut::is_address;
use crate::api::error::StartError;
use crate::api::protocol::TIMER;
use crate::api::quorum::is_majority;
use crate::api::reply::{ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::slice::Slice;
use crate::api::state_machine::StateMachine;
use crate::api::view::NodeView;
use crate::telemetry::metrics::ShardMetrics;

/// Maximum preferred groups that campaign immediately.
const CAMPAIGNS_AT_ONCE: usize = 64;

/// The groups of one core.
pub(crate) struct Shard<S: Storage> {
    index: usize,
    node: NodeId,
    raft: MultiRaft<S>,
    /// The buffers of a poll, unless one is running.
    ready: Option<Box<MultiReady>>,
    replicas: Replicas,
    shards: u64,
    limits: ShardLimits,
    now: Tick,
    /// The node's wall clock. Only state machines use it.
    unix_ms: u64,
    requests: usize,
    next_read: u64,
    /// Bytes of read replies in this turn.
    read_reply_bytes: usize,
    /// Bytes of entries applied since the polls of the last full turn.
    short_turn_bytes: usize,
    /// What remains of the latest slice for entries and reads.
    slice: Slice,
    backlog: Backlog,
    panics: Panics,
    faults: Faults,
    disk: disk::DiskMachines,
    /// A reusable buffer for read replies.
    answer_scratch: Vec<u8>,
    /// Groups that received reads in this turn.
    reads_open: Vec<GroupId>,
    spare_reads: SpareQueues,
    /// The deadlines of parked requests.
    parked: BTreeSet<(Tick, GroupId)>,
    /// Bytes of all parked requests.
    parked_bytes: usize,
    /// The requests for [`TIMER`], in the order of their deadlines.
    sleepers: VecDeque<(Tick, ReplyTo)>,
    /// Deadlines, in time order, at which a group's pending writes up to a term become `Uncertain`,
    /// if its replica has applied nothing after that entry.
    outcome_deadlines: VecDeque<(Tick, GroupId, Term, raft_core::Index)>,
    persistence: Persistence,
    pipelines: Pipelines,
    deferred: Deferred,
    deadlines: Deadlines,
    /// The groups whose state machines may have garbage to free.
    garbage: BTreeSet<GroupId>,
    defragmentation: Option<Box<Defragmentation>>,
    evaluations: Evaluations,
    staged: StagedWrites,
    stalls: Stalls,
    forwarding: Forwarding,
    follower_reads: FollowerReads,
    immediate_reads: ImmediateReads,
    leases: Leases,
    digests: Digests,
    mail: Mail,
    cuts: Cuts,
    replays: Replays,
    lagging_leaders: LaggingLeaders,
    snapshots: Snapshots,
    membership: Membership<S>,
    balance: Balance,
    monitor: net::health::Monitor,
    rates: RequestRates,
    preferences: Preferences,
    /// The nodes that have connected since this shard started.
    peers_seen: BTreeSet<NodeId>,
    /// The write sampled for commit latency, and its start time.
    timed: Option<(GroupId, LogId, Duration)>,
    /// The number of groups that this shard leads.
    led: u64,
    view: Arc<NodeView>,
    metrics: Arc<ShardMetrics>,
    replies: Replies,
    /// The WAL has failed, so nothing more is acknowledged.
    failed: bool,
}

impl<S: Storage> Shard<S> {
    pub(crate) fn new(index: usize, limits: ShardLimits, view: Arc<NodeView>) -> Self {
        let shards = view.shards().len();
        let metrics = Arc::clone(&view.shards()[index]);
        let mut raft = MultiRaft::new(view.node());
        raft.set_prefetcher(CACHE);
        view.set_uses_read_leases(limits.lease_ticks > 0);
        Self {
            index,
            node: view.node(),
            raft,
            ready: None,
            replicas: Replicas::new(shards),
            shards: shards as u64,
            limits,
            now: Tick(0),
            unix_ms: 0,
            requests: 0,
            next_read: 0,
            read_reply_bytes: 0,
            short_turn_bytes: 0,
            slice: Slice::Unlimited,
            backlog: Backlog::default(),
            panics: Panics::default(),
            faults: Faults::default(),
            disk: disk::DiskMachines::new(&limits),
            answer_scratch: Vec::new(),
            reads_open: Vec::new(),
            spare_reads: SpareQueues::default(),
            parked: BTreeSet::new(),
            parked_bytes: 0,
            sleepers: VecDeque::new(),
            outcome_deadlines: VecDeque::new(),
            persistence: Persistence::default(),
            pipelines: Pipelines::default(),
            deferred: Deferred::default(),
            deadlines: Deadlines::default(),
            garbage: BTreeSet::new(),
            defragmentation: None,
            evaluations: Evaluations::default(),
            staged: StagedWrites::default(),
            stalls: Stalls::default(),
            forwarding: Forwarding::default(),
            follower_reads: FollowerReads::default(),
            immediate_reads: ImmediateReads::default(),
            leases: Leases::new(&limits),
            digests: Digests::default(),
            mail: Mail::default(),
            cuts: Cuts::default(),
            replays: Replays::default(),
            lagging_leaders: LaggingLeaders::default(),
            snapshots: Snapshots::new(limits.snapshot_log_bytes),
            membership: Membership::new(),
            // Half the outcome timeout is one election timeout.
            balance: Balance::new(limits.outcome_timeout_ticks / 2),
            monitor: Default::default(),
            rates: Default::default(),
            preferences: Preferences::default(),
            peers_seen: BTreeSet::new(),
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
        self.check_seeded_start(group, applied.index)?;
        self.raft.create(group, config, storage).map_err(|error| match error {
            multi_raft::CreateError::Boot(error) => StartError::Group { group, error },
            multi_raft::CreateError::Exists => StartError::Config("a group is listed twice"),
            buried => StartError::Buried { group, error: buried },
        })?;
        self.add(group, members.first() == Some(&self.node), applied, machine);
        if !self.apply_mark(group) {
            tracing::error!(%group, "replica not started: its log lacks or contradicts commits");
            self.note_fault(group, "its log lacks or contradicts commits");
            if let Some(replica) = self.replica(group) {
                replica.stopped = true;
            }
        }
        self.notice_splits(group);
        Ok(())
    }

    pub(crate) fn add(
        &mut self,
        group: GroupId,
        preferred: bool,
        applied: LogId,
        machine: Box<dyn StateMachine>,
    ) {
        self.forget_splits(group);
        // Requests may have waited for the child of a split to start.
        let parked = self.replica(group).map(|inactive| std::mem::take(&mut inactive.parked));
        self.replicas.insert(Replica {
            id: group,
            machine,
            leader: None,
            leading: false,
            stopped: false,
            has_old_writes: false,
            preferred,
            newest: LogId::default(),
            applied,
            snapshot: applied.index,
            log_bytes: 0,
            snapshot_kib: 0,
            writes: Queue::default(),
            reads_open: VecDeque::new(),
            reads_asked: Queue::default(),
            parked: parked.unwrap_or_default(),
            transfer_waiters: Queue::default(),
        });
        self.bind_new_replica(group);
        self.metrics.groups.add(1);
        self.publish_group(group);
    }

    /// Returns the replica of a group, if this shard has one.
    #[inline]
    pub(crate) fn replica(&mut self, group: GroupId) -> Option<&mut Replica> {
        self.replicas.get_mut(group)
    }

    /// Returns the voters of the latest local configuration; empty if there is none.
    pub(crate) fn voters(&self, group: GroupId) -> &[NodeId] {
        self.raft.replica(group).map_or(&[], |core| &core.conf().voters)
    }

    /// All replicas of this shard, in ascending order of group.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter()
    }

    /// Enables coalesced heartbeats for the groups created after this call.
    pub(crate) fn coalesce_heartbeats(&mut self, config: &EngineConfig, incarnation: u64) {
        self.raft.share_beats(beat_config(config, incarnation));
    }

    /// The time after this many election timeouts.
    fn after_timeouts(&self, election_timeouts: u64) -> Tick {
        Tick(self.now.0 + self.timeout_ticks(election_timeouts))
    }

    /// The length of this many election timeouts.
    fn timeout_ticks(&self, election_timeouts: u64) -> u64 {
        election_timeouts * self.limits.outcome_timeout_ticks / 2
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

    /// Advances Raft time and fires expired timers.
    pub(crate) fn advance_to(&mut self, now: Tick) {
        if now > self.now {
            self.now = now;
            if !self.is_founding() {
                self.raft.advance_to(now);
            }
        }
    }

    /// Sets the wall clock that is passed to [`StateMachine::admit`].
    pub(crate) fn set_unix_ms(&mut self, unix_ms: u64) {
        self.unix_ms = unix_ms;
    }

    /// Campaigns in the leaderless groups that prefer this node and have a connected quorum. This
    /// cannot disrupt a leader, because its followers reject the pre-vote.
    pub(crate) fn campaign_where_preferred(&mut self, connected: impl Fn(NodeId) -> bool) {
        let quorum_up = |r: &Replica| is_majority(self.voters(r.id), |node| connected(*node));
        let wanted: Vec<GroupId> = self
            .replicas()
            .filter(|r| r.preferred && r.leader.is_none() && !r.stopped && quorum_up(r))
            .map(|r| r.id)
            .collect();
        // These calls cannot fail: the groups exist.
        for (place, group) in wanted.into_iter().enumerate() {
            if place < CAMPAIGNS_AT_ONCE {
                let _ = self.raft.campaign(group);
            } else {
                // Schedule the rest, to avoid a thundering herd of elections.
                let _ = self.raft.campaign_at(group, Tick(self.now.0 + 1));
            }
        }
    }

    /// Postpones the first election of each new group that prefers another node, until that node
    /// has had time to campaign. Otherwise the timers of a node that started early expire first.
    fn postpone_first_elections(&mut self) {
        let others = self.replicas().filter(|r| !r.preferred && r.leader.is_none());
        let timers = others.filter_map(|r| {
            let core = self.raft.replica(r.id).filter(|core| core.status().hard.term == Term(0))?;
            Some((r.id, core.next_deadline()?, core.config().election_timeout_ticks))
        });
        let timers = Vec::from_iter(timers);
        // About one tick per batch of campaigns. A single batch starts on connecting.
        let batches = (timers.len() / CAMPAIGNS_AT_ONCE) as u64;
        if batches == 0 {
            return;
        }
        for (group, deadline, timeout) in timers {
            // The old deadline is random, which keeps the replicas from splitting the vote.
            let at = Tick(self.now.0 + batches + timeout + deadline.0 % timeout);
            // Cannot fail: the group exists.
            let _ = self.raft.campaign_at(group, at);
        }
    }

    /// Updates the leader count, given whether this node led a group before and leads it now.
    fn count_led(&mut self, before: bool, now: bool) {
        self.led = self.led + u64::from(now) - u64::from(before);
        self.metrics.groups_led.set(self.led);
    }

    /// Completes a request.
    pub(crate) fn reply(&mut self, to: ReplyTo, outcome: Outcome, io: &mut impl Effects) {
        self.requests = self.requests.saturating_sub(1);
        match to {
            ReplyTo::Forwarded(to) => self.reply_forwarded(to, outcome),
            to if self.deferred.has_holds() => self.reply_and_release(to, outcome, io),
            to => io.reply(to, outcome),
        }
    }

    /// Accepts a request for a group of this shard.
    pub(crate) fn request(&mut self, request: Request, io: &mut impl Effects) {
        self.metrics.requests.add(1);
        self.requests += 1;
        if is_address(request.group) && !matches!(request.op, Op::Admin(_)) {
            return self.addressed_request(request.group, request.op, request.reply_to, io);
        }
        self.pipelines.lift_older(request.group, &request.reply_to);
        // Writes stay pending for seconds when a quorum has full disks. Reads must continue, and
        // so must the administrative operations that free space.
        let requests_max = match request.op {
            Op::Write(_) => self.limits.requests_max,
            Op::Read(_) | Op::ReadHere(_) => 2 * self.limits.requests_max,
            Op::Admin(_) => usize::MAX,
        };
        // Deferred requests must not keep out the mail that completes them.
        if self.requests > requests_max
            && self.requests - requests_max > self.deferred.len() + self.deferred_elsewhere()
        {
            return self.refuse(request.group, request.reply_to, Duration::from_millis(10), io);
        }
        match request.op {
            Op::Admin(op) => self.admin(request.group, *op, request.reply_to, io),
            Op::ReadHere(_) if request.group == TIMER && !self.failed => {
                self.sleepers.push_back((Tick(self.now.0 + 1), request.reply_to));
            }
            op @ (Op::Write(_) | Op::Read(_)) if request.forward && !self.failed => {
                self.forward(request.group, op, request.reply_to, io);
            }
            op => self.route(self.resolve(request.group), op, request.reply_to, None, io),
        }
    }
}

#[cfg(test)]
mod tests;
