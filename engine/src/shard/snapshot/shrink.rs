//! Compacts the logs of on-disk state machines up to a new checkpoint, and not only up to the
//! previous one. The host asks for that when its WAL is idle, or the database lacks space.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, RaftCore, Storage};

use crate::shard::disk::DiskMachines;
use crate::shard::{Context, Shard};

/// The groups whose logs are to shrink, each with the index that its checkpoint must reach.
#[derive(Debug, Default)]
pub(super) struct Shrinking(BTreeMap<GroupId, Index>);

impl Shrinking {
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.0.contains_key(&group)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.0.remove(&group);
    }

    /// Returns the index up to which a checkpoint at `newest` shrinks the log, or zero.
    pub(super) fn finish(
        &mut self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        group: GroupId,
        newest: Index,
    ) -> Index {
        if self.0.get(&group).is_none_or(|wanted| newest < *wanted) {
            return Index(0);
        }
        self.forget(group);
        if awaits_member(ctx, disk, group) {
            Index(0)
        } else {
            unneeded_through(ctx, group, newest)
        }
    }
}

/// While there is space, a group keeps its log for a member that is down, which would otherwise
/// need a snapshot.
fn awaits_member(ctx: &Context<impl Storage>, disk: &DiskMachines, group: GroupId) -> bool {
    let conf = ctx.raft.replica(group).map(RaftCore::conf);
    let mut members = conf.into_iter().flat_map(|conf| conf.voters.iter().chain(&conf.learners));
    !disk.is_space_low() && members.any(|node| *node != ctx.node && !ctx.view.is_connected(*node))
}

/// Returns the index, at most `last`, up to which no connected follower needs the log.
fn unneeded_through(ctx: &Context<impl Storage>, group: GroupId, last: Index) -> Index {
    let peers = ctx.raft.replica(group).into_iter().flat_map(RaftCore::peers);
    let followers = peers.filter(|peer| ctx.view.is_connected(peer.id));
    followers.map(|peer| peer.matched).fold(last, Index::min)
}

impl<S: Storage> Shard<S> {
    #[inline]
    pub(crate) fn database_lacks_space(&self) -> bool {
        self.disk.is_space_low()
    }

    /// Schedules a checkpoint of each group that has log to drop.
    #[cold]
    pub(crate) fn shrink_logs(&mut self) {
        let Self { ctx, disk, snapshots, cuts, .. } = self;
        if cuts.delays_snapshots() {
            return;
        }
        for replica in ctx.replicas.iter().filter(|replica| !replica.stopped) {
            let (group, applied) = (replica.id, replica.applied.index);
            let through = unneeded_through(ctx, group, applied);
            let has_log =
                ctx.raft.replica(group).is_some_and(|core| core.storage().first_index() <= through);
            let can_checkpoint = disk.is_idle(group) && !disk.lacks_checkpoint(group);
            if has_log && can_checkpoint && !awaits_member(ctx, disk, group) {
                snapshots.shrinking.0.insert(group, applied);
                snapshots.due.push_back(group);
            }
        }
    }
}
