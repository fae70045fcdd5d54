//! Decides which groups are due for a snapshot.
//!
//! A snapshot costs as much as the state is large, so a group waits for at least that much log.
//! This bounds the write amplification. Many small groups share one budget instead of each having
//! its own, which bounds the WAL and its replay.

use std::cmp::Reverse;

use raft_core::{GroupId, LogId, Storage};

use super::Snapshots;
use crate::shard::apply::replay::Replays;
use crate::shard::cut::Cuts;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Context, Shard};

/// The groups of a shard that have more log than state share this many times `snapshot_log_bytes`.
const SHARED_FACTOR: u64 = 16;
/// A failed snapshot is retried after the log grows by the threshold divided by this number.
const RETRY_PART: u64 = 16;
/// The WAL's request for a snapshot is granted once log size x this number reaches the state size.
const SUGGESTED_PART: u64 = 2;
/// The `log_bytes` of a state machine without snapshots.
pub(super) const UNSUPPORTED: u64 = u64::MAX;

impl Replica {
    /// The size of the newest snapshot that this replica has taken since its start.
    fn state_bytes(&self) -> u64 {
        u64::from(self.snapshot_kib) << 10
    }

    fn set_state_bytes(&mut self, bytes: u64) {
        self.snapshot_kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
    }

    /// The log that makes it due on its own.
    fn log_bytes_max(&self, configured: u64) -> u64 {
        configured.max(self.state_bytes())
    }

    fn is_overdue(&self, configured: u64) -> bool {
        (self.log_bytes_max(configured)..UNSUPPORTED).contains(&self.log_bytes)
    }
}

impl Snapshots {
    /// Records that `bytes` more bytes of log, up to `last`, are applied.
    #[inline(always)]
    pub(in crate::shard) fn note_applied(
        &mut self,
        ctx: &mut Context<impl Storage>,
        cuts: &mut Cuts,
        replays: &mut Replays,
        group: GroupId,
        last: LogId,
        bytes: u64,
    ) {
        if self.has_work() && self.adds_to_lag(ctx, replays, group) {
            self.lag.add_log(bytes);
        }
        let (configured, is_delayed) = (self.log_bytes_max, cuts.retains(bytes));
        if let Some(replica) = ctx.replicas.get_mut(group) {
            replica.applied = last;
            let (before, most) = (replica.log_bytes, replica.log_bytes_max(configured));
            replica.log_bytes = before.saturating_add(bytes);
            let has_crossed = before < most && replica.log_bytes >= most;
            // A snapshot in progress changes the threshold, which is checked again at its end.
            if has_crossed && !is_delayed && !self.is_writing_for(group) {
                self.want(group);
            }
        }
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes >= configured && !is_delayed {
            self.check_shared_budget(ctx);
        }
        replays.note_replayed(ctx, group, last, bytes);
    }

    /// Whether a snapshot is in progress or due.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.is_writing() || !self.due.is_empty()
    }

    /// Whether the entries that `group` applies grow a log that waits for the snapshot queue. With
    /// on-disk state machines, only the group that is being exported waits for it.
    fn adds_to_lag(&self, ctx: &Context<impl Storage>, replays: &Replays, group: GroupId) -> bool {
        let waits = !ctx.is_on_disk || self.is_writing_for(group);
        waits && !replays.contains(group)
    }

    /// Schedules the groups with the most log until the others fit into the shared budget.
    #[cold]
    fn check_shared_budget(&mut self, ctx: &Context<impl Storage>) {
        // The groups that are already due may be enough.
        if !self.due.is_empty() {
            return;
        }
        self.unchecked_bytes = 0;
        let sharing = ctx.replicas.iter().filter(|replica| {
            !replica.stopped && (replica.state_bytes()..UNSUPPORTED).contains(&replica.log_bytes)
        });
        let sharing = sharing.filter(|replica| !self.is_writing_for(replica.id));
        let mut logs = Vec::from_iter(sharing.map(|replica| (replica.log_bytes, replica.id)));
        let budget = self.log_bytes_max.saturating_mul(SHARED_FACTOR);
        let mut excess = logs.iter().map(|(bytes, _)| bytes).sum::<u64>().saturating_sub(budget);
        if excess > 0 {
            logs.sort_unstable_by_key(|log| Reverse(*log));
        }
        for (bytes, group) in logs {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(bytes);
            self.due.push_back(group);
        }
    }

    /// Schedules a snapshot of the group, regardless of its log size.
    pub(in crate::shard) fn want(&mut self, group: GroupId) {
        if !self.due.contains(&group) {
            self.due.push_back(group);
        }
    }

    /// Schedules the snapshots that a cut has delayed.
    pub(in crate::shard) fn want_overdue(&mut self, ctx: &Context<impl Storage>) {
        let configured = self.log_bytes_max;
        let groups =
            ctx.replicas.iter().filter(|replica| replica.is_overdue(configured)).map(|r| r.id);
        Vec::from_iter(groups).into_iter().for_each(|group| self.want(group));
    }

    /// Records the size of a new snapshot. The log that was applied while it was written counts
    /// toward the next one.
    pub(super) fn schedule_next(
        &mut self,
        ctx: &mut Context<impl Storage>,
        cuts: &Cuts,
        group: GroupId,
        bytes: u64,
    ) {
        let configured = self.log_bytes_max;
        let Some(replica) = ctx.replicas.get_mut(group) else { return };
        replica.set_state_bytes(bytes);
        // If the log is past the threshold already, no entry will cross it.
        if replica.is_overdue(configured) && !cuts.delays_snapshots() {
            self.want(group);
        }
    }

    /// Arranges an early retry: on a full disk, a snapshot may be the only way to free space.
    pub(super) fn schedule_retry(&mut self, ctx: &mut Context<impl Storage>, group: GroupId) {
        let configured = self.log_bytes_max;
        if let Some(replica) = ctx.replicas.get_mut(group) {
            let most = replica.log_bytes_max(configured);
            replica.log_bytes = replica.log_bytes.max(most - configured / RETRY_PART);
            if replica.is_overdue(configured) {
                self.want(group);
            }
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Handles the WAL's request for a snapshot of a group whose entries keep old segments in use.
    /// Without a snapshot the WAL copies these entries, which is cheaper for a large state.
    pub(crate) fn suggest_snapshot(&mut self, group: GroupId) {
        let needs_space = self.ctx.limits.has_log_budget || self.persistence.is_stuck();
        let is_cheap = |r: &Replica| r.log_bytes >= r.state_bytes() / SUGGESTED_PART;
        if needs_space || self.ctx.replicas.get(group).is_some_and(is_cheap) {
            self.snapshots.want(group);
        }
    }
}
