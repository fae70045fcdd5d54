//! Snapshot export: an operator requests a snapshot and reads its file in chunks.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Index, Storage};

use super::create::Creating;
use super::jobs::{OPERATOR, SnapshotJob};
use crate::api::admin::AdminError;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::{Effects, Shard};

/// Maximum pending export reads. Each uses memory and delays the worker, which also writes
/// snapshots.
const READERS_MAX: usize = 32;
/// The retry delay for reads over that limit.
const READ_RETRY: Duration = Duration::from_millis(50);

impl<S: Storage> Shard<S> {
    /// Returns the last index of the latest snapshot, and schedules a new one unless it covers
    /// `through`. Returns `None` if no replica runs here.
    pub(in crate::shard) fn snapshot_through(
        &mut self,
        group: GroupId,
        through: Index,
        io: &mut impl Effects,
    ) -> Option<Index> {
        let replica = self.replica(group).filter(|replica| !replica.stopped)?;
        let newest = replica.snapshot;
        if self.disk.is_enabled() {
            return Some(self.request_export(group, through, io).unwrap_or_default());
        }
        // The caller polls until a corrupt snapshot has been replaced.
        let newest = if self.is_snapshot_corrupt(group, newest) { Index(0) } else { newest };
        let covers = |creating: &Creating| creating.covers(group, through);
        if newest < through && !self.snapshots.creating.as_ref().is_some_and(covers) {
            self.want_snapshot(group);
        }
        Some(newest)
    }

    /// Queues the read of a snapshot chunk for an operator.
    pub(in crate::shard) fn read_snapshot(
        &mut self,
        group: GroupId,
        index: Index,
        offset: u64,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if self.snapshots.readers.len() >= READERS_MAX {
            self.metrics.requests_refused.add(1);
            return self.reply(to, Err(RequestError::Busy { retry_after: READ_RETRY }), io);
        }
        if self.is_snapshot_corrupt(group, index) {
            return self.reply(to, Err(RequestError::Refused(AdminError::NoSnapshot)), io);
        }
        self.renew_export(group);
        self.snapshots.readers.push_back(to);
        io.snapshot(SnapshotJob::Read { to: OPERATOR, group, index, offset });
    }

    /// Replies to the oldest pending export read. The worker completes reads in order.
    pub(super) fn give_part(&mut self, data: Option<Bytes>, io: &mut impl Effects) {
        if let Some(to) = self.snapshots.readers.pop_front() {
            let gone = RequestError::Refused(AdminError::NoSnapshot);
            self.reply(to, data.ok_or(gone), io);
        }
    }
}
