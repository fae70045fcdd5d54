//! Snapshots, which allow a group's log to be compacted.
//!
//! [`schedule`] decides when one is due, and [`create`] reads one chunk per turn from the state
//! machine, or more if the [`lag`] is excessive.
//! [`install`] restores received snapshots, and [`export`] serves the files to operators.
//! [`replace`] takes snapshots in place of corrupt files, and [`failures`] reports those that fail.
//! [`reload`] restarts a replica from its own snapshot, and [`shrink`] drops whole logs.
//! All file I/O runs as [`jobs`] on a worker thread per shard, so the shard never blocks on it.
//! `transport::snapshots` sends snapshots to followers.

mod create;
mod export;
mod failures;
mod install;
pub(super) mod jobs;
mod lag;
mod reload;
mod replace;
mod schedule;
mod shrink;

use std::collections::VecDeque;

use raft_core::{GroupId, Storage, Tick};

use self::create::Creating;
use self::failures::Failures;
use self::install::{Source, Staging};
use self::jobs::Arrived;
use self::lag::Lag;
use self::reload::Reloads;
use self::replace::Replacements;
use self::shrink::Shrinking;
use super::{Context, Effects, Part, Shard, earliest};

/// The snapshot state of a shard.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// Bytes of applied log that trigger a snapshot of a small state.
    pub(super) log_bytes_max: u64,
    /// Bytes of log applied since the shared budget was checked.
    unchecked_bytes: u64,
    /// Groups that are due for a snapshot.
    due: VecDeque<GroupId>,
    creating: Option<Creating>,
    lag: Lag,
    replacements: Replacements,
    shrinking: Shrinking,
    failures: Failures,
    reloads: Reloads,
    arrived: VecDeque<(Arrived, Source)>,
    staging: Option<Staging>,
    /// Received snapshots that failed to restore, to be reported to their senders.
    refused: Vec<Arrived>,
    /// The pending export reads, in the order of their jobs.
    readers: VecDeque<export::Reader>,
}

impl Snapshots {
    pub(crate) fn new(log_bytes_max: u64) -> Self {
        Self {
            log_bytes_max,
            unchecked_bytes: 0,
            due: VecDeque::new(),
            creating: None,
            lag: Lag::new(log_bytes_max),
            replacements: Replacements::new(),
            shrinking: Shrinking::default(),
            failures: Failures::default(),
            reloads: Reloads::default(),
            arrived: VecDeque::new(),
            staging: None,
            refused: Vec::new(),
            readers: VecDeque::new(),
        }
    }

    fn pending(&self) -> impl Iterator<Item = (&Arrived, Source)> {
        let waiting = self.arrived.iter().map(|(arrived, source)| (arrived, *source));
        self.staging.iter().filter_map(Staging::unfinished).chain(waiting)
    }

    /// The snapshots that are being restored or wait for their turn, including those of reloads.
    pub(super) fn pending_files(&self) -> impl Iterator<Item = &Arrived> {
        self.pending().map(|(arrived, _)| arrived)
    }
}

/// Forgetting a replica needs the snapshot worker, so [`Shard::unstage_group`] does it.
impl Part for Snapshots {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        let next = earliest([self.reloads.next_deadline(ctx.now), self.failures.next_deadline()]);
        next.filter(|_| !ctx.failed)
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.shrinking.forget(group);
    }
}

impl<S: Storage> Shard<S> {
    /// Advances the reloads, and retries the failed snapshots that are due.
    #[inline]
    pub(super) fn recover_from_failures(&mut self, io: &mut impl Effects) {
        self.advance_reloads(io);
        self.snapshots.check_failures(&self.ctx, &self.cuts);
    }

    /// The snapshots that are being restored or wait for their turn, including those of reloads.
    pub(crate) fn pending_snapshots(&self) -> impl Iterator<Item = &Arrived> {
        self.snapshots.pending_files()
    }

    /// Takes the received snapshots that failed to restore since the last call.
    pub(crate) fn take_rejected_snapshots(&mut self) -> Vec<Arrived> {
        std::mem::take(&mut self.snapshots.refused)
    }

    /// Whether any received snapshot is pending or rejected.
    pub(crate) fn is_receiving_snapshots(&self) -> bool {
        let Snapshots { staging, arrived, refused, .. } = &self.snapshots;
        staging.is_some() || !arrived.is_empty() || !refused.is_empty()
    }
}
