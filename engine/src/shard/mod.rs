//! A shard: the Raft groups of one core, their state machines and their pending requests.
//!
//! This layer performs no I/O. Its inputs are time, messages, requests and WAL progress, and its
//! outputs go to an [`Effects`], backed by io_uring in the host or by a simulator. Start reading at
//! [`Shard::turn`]. `engine/docs/internals/ARCHITECTURE.md` lists the directories.
//!
//! Each feature keeps its state in a [`Part`], whose methods get the shared [`Context`] and any
//! other part that they use as arguments. A method belongs to [`Shard`] only if the host calls it,
//! or if it joins several parts. Replying to a request does, because that may release others.

mod apply;
pub mod bare;
mod config;
mod context;
mod cut;
pub(crate) mod disk;
mod effects;
mod forward;
mod health;
mod leadership;
mod mail;
mod membership;
mod part;
mod reads;
mod repair;
mod replicas;
mod replication;
mod requests;
mod seeding;
mod snapshot;
mod split;
mod turn;
mod writes;

use std::sync::Arc;

use multi_raft::MultiReady;
use net::health::Monitor;
use raft_core::{Storage, Tick};

use self::apply::backlog::Backlog;
use self::apply::defragment::Defragmentation;
use self::apply::digests::Digests;
use self::apply::garbage::Garbage;
use self::apply::latency::CommitLatency;
use self::apply::replay::Replays;
use self::config::{ShardLimits, beat_config};
pub(crate) use self::config::{core_config, limits, ticks_asleep, ticks_per_turn};
use self::context::Context;
use self::cut::Cuts;
use self::disk::DiskMachines;
pub(crate) use self::effects::{Effects, Persisted};
use self::forward::Forwarding;
use self::leadership::Leadership;
pub(crate) use self::leadership::preference::LeaderPolicy;
use self::mail::deadlines::Deadlines;
use self::mail::outbox::Mail;
use self::mail::timers::Timers;
use self::membership::Membership;
pub(crate) use self::membership::ReplicaFactory;
pub(crate) use self::membership::catalogue::{CATALOGUE, Catalogue, Mark, Origin};
pub(crate) use self::membership::control::ControlMessage;
pub(crate) use self::membership::inactive::InactiveReplica;
pub(crate) use self::membership::{joining, layout};
use self::part::Part;
pub(crate) use self::part::earliest;
use self::reads::execute::ReplyBuffer;
use self::reads::follower::FollowerReads;
use self::reads::immediate::ImmediateReads;
use self::reads::leader::LeaderReads;
use self::reads::leases::Leases;
use self::repair::Repair;
use self::replication::persist::Persistence;
use self::requests::deferred::Deferred;
use self::requests::parking::Parking;
use self::requests::pipeline::Pipelines;
use self::requests::sleepers::Sleepers;
use self::seeding::Seeding;
use self::snapshot::Snapshots;
pub(crate) use self::snapshot::jobs::{Arrived, NO_TERM, OPERATOR, SnapshotEvent, SnapshotJob};
use self::split::{Adoptions, Handovers, Reservations};
use self::turn::Budget;
use self::writes::evaluation::Evaluations;
use self::writes::outcomes::OutcomeDeadlines;
use self::writes::staging::StagedWrites;
use self::writes::stalls::Stalls;
use crate::api::apply_batch::Replies;
use crate::api::config::EngineConfig;
use crate::api::view::NodeView;

/// The groups of one core.
pub(crate) struct Shard<S: Storage> {
    ctx: Context<S>,
    budget: Budget,

    // requests/
    parking: Parking,
    pipelines: Pipelines,
    deferred: Deferred,
    sleepers: Sleepers,

    // writes/
    evaluations: Evaluations,
    staged: StagedWrites,
    outcome_deadlines: OutcomeDeadlines,
    stalls: Stalls,

    // reads/
    leader_reads: LeaderReads,
    follower_reads: FollowerReads,
    immediate_reads: ImmediateReads,
    leases: Leases,
    reply_buffer: ReplyBuffer,

    // replication/
    persistence: Persistence,
    /// The buffers of a poll, unless one is running.
    ready: Option<Box<MultiReady>>,

    // apply/
    backlog: Backlog,
    replays: Replays,
    digests: Digests,
    commit_latency: CommitLatency,
    garbage: Garbage,
    defragmentation: Defragmentation,
    /// The reusable replies of a batch of entries.
    replies: Replies,

    // mail/
    mail: Mail,
    timers: Timers,
    deadlines: Deadlines,

    // split/
    handovers: Handovers,
    adoptions: Adoptions,
    reservations: Reservations,

    // The directories that have one part each.
    forwarding: Forwarding,
    disk: DiskMachines,
    snapshots: Snapshots,
    cuts: Cuts,
    membership: Membership,
    repair: Repair,
    seeding: Seeding,
    leadership: Leadership,
    monitor: Monitor,
}

impl<S: Storage> Shard<S> {
    pub(crate) fn new(index: usize, limits: ShardLimits, view: Arc<NodeView>) -> Self {
        Self {
            ctx: Context::new(index, limits, view),
            budget: Budget::new(),
            parking: Parking::default(),
            pipelines: Pipelines::default(),
            deferred: Deferred::default(),
            sleepers: Sleepers::default(),
            evaluations: Evaluations::default(),
            staged: StagedWrites::default(),
            outcome_deadlines: OutcomeDeadlines::default(),
            stalls: Stalls::default(),
            leader_reads: LeaderReads::default(),
            follower_reads: FollowerReads::default(),
            immediate_reads: ImmediateReads::default(),
            leases: Leases::new(&limits),
            reply_buffer: ReplyBuffer::default(),
            persistence: Persistence::default(),
            ready: None,
            backlog: Backlog::default(),
            replays: Replays::default(),
            digests: Digests::default(),
            commit_latency: CommitLatency::default(),
            garbage: Garbage::default(),
            defragmentation: Defragmentation::default(),
            replies: Replies::default(),
            mail: Mail::default(),
            timers: Timers::default(),
            deadlines: Deadlines::default(),
            handovers: Handovers::default(),
            adoptions: Adoptions::default(),
            reservations: Reservations::default(),
            forwarding: Forwarding::default(),
            disk: DiskMachines::new(&limits),
            snapshots: Snapshots::new(limits.snapshot_log_bytes),
            cuts: Cuts::default(),
            membership: Membership::new(),
            repair: Repair::default(),
            seeding: Seeding::default(),
            leadership: Leadership::new(&limits),
            monitor: Monitor::default(),
        }
    }

    /// Enables coalesced heartbeats for the groups created after this call.
    pub(crate) fn coalesce_heartbeats(&mut self, config: &EngineConfig, incarnation: u64) {
        self.ctx.raft.share_beats(beat_config(config, incarnation));
    }

    /// The current Raft time.
    pub(crate) fn now(&self) -> Tick {
        self.ctx.now
    }

    /// Whether the WAL has failed. A failed shard acknowledges nothing.
    pub(crate) fn has_failed(&self) -> bool {
        self.ctx.failed
    }

    /// The number of requests that have no outcome yet.
    pub(crate) fn pending_requests(&self) -> usize {
        self.ctx.requests
    }

    /// Advances Raft time and fires expired timers.
    pub(crate) fn advance_to(&mut self, now: Tick) {
        if now > self.ctx.now {
            self.ctx.now = now;
            if !self.repair.is_founding() {
                self.ctx.raft.advance_to(now);
            }
        }
    }

    /// Sets the wall clock that is passed to [`StateMachine::admit`].
    pub(crate) fn set_unix_ms(&mut self, unix_ms: u64) {
        self.ctx.unix_ms = unix_ms;
    }
}

#[cfg(test)]
mod tests;
