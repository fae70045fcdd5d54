//! Refuses writes before the databases of a group are full. See decision 0166.
//!
//! A shard *lacks space* while its database has less than its reserve left, or a state machine has
//! an [outage](super::outage) for that reason. It then avoids leading, and tells its peers in its
//! health reports.

use net::health::Monitor;
use raft_core::{GroupId, NodeId, Storage, Tick};

use super::task::Job;
use super::{DiskMachines, DiskReplica};
use crate::api::request::Op;
use crate::shard::leadership::Leadership;
use crate::shard::snapshot::Snapshots;
use crate::shard::{Context, Effects, Shard};

/// After a skipped checkpoint, no export begins for this many election timeouts.
const EXPORT_RETRY_TIMEOUTS: u64 = 10;

/// See [`DiskStateMachine::reserve_filter`](crate::DiskStateMachine::reserve_filter).
pub(crate) type ReserveFilter = fn(&[u8]) -> bool;

/// What a shard knows about the space of its database, and of those of its peers.
#[derive(Debug, Default)]
pub(super) struct Space {
    may_use_reserve: Option<ReserveFilter>,
    is_low: bool,
    /// The shared database waits for all its state machines to close.
    must_reopen: bool,
    /// The peers that lack space, and when that list was updated.
    full_peers: Vec<NodeId>,
    updated: Tick,
}

impl Space {
    pub(super) fn must_reopen(&self) -> bool {
        self.must_reopen
    }
}

impl DiskMachines {
    #[inline]
    pub(in crate::shard) fn lacks_space(&self) -> bool {
        self.space.is_low || self.outages.has_shortage()
    }

    /// Whether the database has less than its reserve left.
    #[inline]
    pub(in crate::shard) fn is_space_low(&self) -> bool {
        self.space.is_low
    }

    /// Whether a state machine is open, and has no job.
    pub(in crate::shard) fn is_idle(&self, group: GroupId) -> bool {
        let has_no_job = |it: &DiskReplica| it.task.is_none() && it.jobs.is_empty();
        self.replicas.get(&group).is_some_and(has_no_job) && !self.outages.contains(group)
    }

    /// Gives each idle state machine a task, which closes it if its database must be reopened.
    pub(super) fn close_idle_machines(&mut self) {
        for group in Vec::from_iter(self.replicas.keys().copied().filter(|it| self.is_idle(*it))) {
            self.ping(group);
        }
    }

    /// Whether a request is a write that may not use the reserve. Without a filter, any write may
    /// be the deletion that frees space.
    pub(in crate::shard) fn needs_space(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        op: &Op,
    ) -> bool {
        let Op::Write(command) = op else { return false };
        let filter = self.space.may_use_reserve;
        filter.is_some_and(|filter| ctx.panics.query(group, || filter(command)) != Some(true))
    }

    /// Whether a group that this shard leads has no room for writes.
    #[inline]
    pub(super) fn is_group_full(
        &mut self,
        ctx: &Context<impl Storage>,
        leadership: &Leadership,
        monitor: &Monitor,
        group: GroupId,
    ) -> bool {
        let space = &mut self.space;
        if std::mem::replace(&mut space.updated, ctx.now) != ctx.now {
            space.full_peers = monitor.peers_without_space().collect();
        }
        let has_full_peers = !space.full_peers.is_empty();
        // With a successor, this replica soon follows, and would apply the write anyway.
        self.lacks_space() && leadership.successors(ctx, group).next().is_none()
            || (has_full_peers || self.lacks_space()) && self.needs_full_voter(ctx, group)
    }

    /// Whether the connected voters that have space are no quorum.
    #[cold]
    fn needs_full_voter(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let is_full = |node: &NodeId| match *node == ctx.node {
            true => self.lacks_space(),
            false => self.space.full_peers.contains(node),
        };
        let is_down = |node: &NodeId| *node != ctx.node && !ctx.view.is_connected(*node);
        let voters = ctx.voters(group);
        let out = voters.iter().filter(|node| is_full(node) || is_down(node)).count();
        voters.iter().any(is_full) && 2 * out >= voters.len()
    }

    /// The runner has skipped a checkpoint, whose failure would have closed the state machine.
    pub(super) fn postpone_checkpoint(
        &mut self,
        ctx: &Context<impl Storage>,
        snapshots: &mut Snapshots,
        group: GroupId,
        io: &mut impl Effects,
    ) {
        self.abandon_export(snapshots, group, io);
        let retry_at = ctx.after_timeouts(EXPORT_RETRY_TIMEOUTS);
        let disk = self.watch(group);
        (disk.owes_checkpoint, disk.export_retry_at) = (true, retry_at);
    }

    /// Asks again for a checkpoint that a lack of space may have prevented.
    pub(super) fn retry_checkpoint(&mut self, snapshots: &mut Snapshots, group: GroupId) {
        let has_space = !self.lacks_space();
        let disk = self.replicas.get_mut(&group).filter(|_| has_space);
        if disk.is_some_and(|disk| std::mem::take(&mut disk.owes_checkpoint)) {
            snapshots.want(group);
        }
    }

    /// Ends the export of a group, if any, without asking for the next checkpoint.
    pub(super) fn abandon_export(
        &mut self,
        snapshots: &mut Snapshots,
        group: GroupId,
        io: &mut impl Effects,
    ) {
        snapshots.abort(group, io);
        let disk = self.enqueue(group);
        disk.jobs.extend(disk.export.take().map(|_| Job::EndExport));
    }
}

impl<S: Storage> Shard<S> {
    pub(crate) fn set_reserve_filter(&mut self, may_use_reserve: Option<ReserveFilter>) {
        self.disk.space.may_use_reserve = may_use_reserve;
    }

    /// Reports whether the database has less than its reserve left, and whether it waits for all
    /// its state machines to close.
    #[inline]
    pub(crate) fn set_database_state(&mut self, is_low: bool, must_reopen: bool) {
        if std::mem::replace(&mut self.disk.space.is_low, is_low) && !is_low {
            self.disk.outages.retry_at(self.ctx.now);
        }
        if !std::mem::replace(&mut self.disk.space.must_reopen, must_reopen) && must_reopen {
            self.disk.close_idle_machines();
        }
    }
}
