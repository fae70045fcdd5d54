//! Reports the replicas whose latest snapshot has failed, until the fault ends.
//!
//! A state in memory needs snapshots to compact its log, so they are retried, also while the group
//! is idle. An on-disk state is exported only on demand, so its fault expires instead.

use std::collections::BTreeMap;

use raft_core::{GroupId, Storage, Tick};

use super::Snapshots;
use crate::shard::cut::Cuts;
use crate::shard::{Context, earliest};
use crate::telemetry::events::NodeEvent;

/// Election timeouts before the first retry. The delay doubles up to [`DOUBLINGS_MAX`] times,
/// because a large snapshot may fail only at its end.
const RETRY_TIMEOUTS: u64 = 10;
const DOUBLINGS_MAX: u32 = 5;
/// Election timeouts for which the failed export of an on-disk state is reported.
const EXPIRY_TIMEOUTS: u64 = 75;

#[derive(Clone, Copy, Debug)]
struct Failure {
    /// The time of the next retry, or of the expiry.
    due: Tick,
    doublings: u32,
}

/// Empty while all snapshots succeed.
#[derive(Debug, Default)]
pub(super) struct Failures {
    groups: BTreeMap<GroupId, Failure>,
    /// No failure is due before this time.
    next_check: Option<Tick>,
}

impl Failures {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.next_check
    }
}

impl Snapshots {
    /// Counts and publishes that a snapshot has panicked or could not be written.
    pub(in crate::shard) fn note_failure(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        let doublings = self.failures.groups.get(&group).map_or(0, |it| it.doublings);
        self.keep_failure(ctx, group, doublings);
        ctx.metrics.snapshot_failures.add(1);
        ctx.view.events().publish_to_streams(NodeEvent::SnapshotFailed { group });
    }

    fn keep_failure(&mut self, ctx: &Context<impl Storage>, group: GroupId, doublings: u32) {
        let timeouts = if ctx.is_on_disk { EXPIRY_TIMEOUTS } else { RETRY_TIMEOUTS << doublings };
        let due = ctx.after_timeouts(timeouts);
        let Failures { groups, next_check } = &mut self.failures;
        groups.insert(group, Failure { due, doublings });
        *next_check = earliest([*next_check, Some(due)]);
        ctx.metrics.snapshots_failing.set(groups.len() as u64);
    }

    pub(super) fn clear_failure(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        let groups = &mut self.failures.groups;
        groups.remove(&group);
        ctx.metrics.snapshots_failing.set(groups.len() as u64);
    }

    /// The groups whose latest snapshot has failed.
    pub(in crate::shard) fn failing_groups(&self) -> impl Iterator<Item = GroupId> {
        self.failures.groups.keys().copied()
    }

    /// Retries the failed snapshots that are due, and forgets those that are no longer needed.
    #[inline]
    pub(super) fn check_failures(&mut self, ctx: &Context<impl Storage>, cuts: &Cuts) {
        if self.failures.next_check.is_some_and(|at| at <= ctx.now) {
            self.retry_failed_snapshots(ctx, cuts);
        }
    }

    #[cold]
    fn retry_failed_snapshots(&mut self, ctx: &Context<impl Storage>, cuts: &Cuts) {
        let due = self.failures.groups.iter().filter(|(_, it)| it.due <= ctx.now);
        for (group, doublings) in Vec::from_iter(due.map(|(group, it)| (*group, it.doublings))) {
            if ctx.is_on_disk || !self.is_useful(ctx, group) {
                self.clear_failure(ctx, group);
                continue;
            }
            self.keep_failure(ctx, group, (doublings + 1).min(DOUBLINGS_MAX));
            if !self.is_writing_for(group) && !cuts.delays_snapshots() {
                self.want(group);
            }
        }
        let Failures { groups, next_check } = &mut self.failures;
        *next_check = groups.values().map(|failure| failure.due).min();
    }
}
