//! Snapshot export: an operator requests a snapshot and reads its file in chunks.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Index, Storage};

use super::Snapshots;
use super::create::Creating;
use super::jobs::{OPERATOR, SnapshotJob};
use crate::api::admin::{AdminError, SNAPSHOT_PART_BYTES};
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::{Effects, Shard};

/// Maximum pending export reads. Each uses memory and delays the worker, which also writes
/// snapshots.
const READERS_MAX: usize = 32;
/// The retry delay for reads over that limit.
const READ_RETRY: Duration = Duration::from_millis(50);
/// The bytes that the pending reads may collect. They share them equally.
const COLLECTED_BYTES_MAX: usize = 8 << 20;

/// A request for one or more consecutive chunks of a snapshot file.
#[derive(Debug)]
pub(super) struct Reader {
    to: ReplyTo,
    snapshot: (GroupId, Index),
    offset: u64,
    wanted_bytes: usize,
    /// The chunks so far.
    data: Vec<u8>,
}

impl Snapshots {
    fn read_next_chunk(&mut self, reader: Reader, io: &mut impl Effects) {
        let ((group, index), offset) = (reader.snapshot, reader.offset + reader.data.len() as u64);
        self.readers.push_back(reader);
        io.snapshot(SnapshotJob::Read { to: OPERATOR, group, index, offset });
    }
}

impl<S: Storage> Shard<S> {
    /// Returns the last index of the latest snapshot, and schedules a new one unless it covers
    /// `through`. Returns `None` if no replica runs here.
    pub(in crate::shard) fn snapshot_through(
        &mut self,
        group: GroupId,
        through: Index,
        io: &mut impl Effects,
    ) -> Option<Index> {
        let replica = self.ctx.replicas.get(group).filter(|replica| !replica.stopped)?;
        let newest = replica.snapshot;
        if self.ctx.is_on_disk {
            return Some(self.request_export(group, through, io).unwrap_or_default());
        }
        // The caller polls until a corrupt snapshot has been replaced.
        let newest = if self.snapshots.is_corrupt(group, newest) { Index(0) } else { newest };
        let covers = |creating: &Creating| creating.covers(group, through);
        if newest < through && !self.snapshots.creating.as_ref().is_some_and(covers) {
            self.snapshots.want(group);
        }
        Some(newest)
    }

    /// Queues the read of a snapshot chunk for an operator, or of as many as `bytes` need.
    pub(in crate::shard) fn read_snapshot(
        &mut self,
        group: GroupId,
        index: Index,
        offset: u64,
        bytes: Option<usize>,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if self.snapshots.readers.len() >= READERS_MAX {
            self.ctx.metrics.requests_refused.add(1);
            return self.reply(to, Err(RequestError::Busy { retry_after: READ_RETRY }), io);
        }
        if self.snapshots.is_corrupt(group, index) {
            return self.reply(to, Err(RequestError::Refused(AdminError::NoSnapshot)), io);
        }
        self.disk.renew_export(&self.ctx, group);
        let (snapshot, wanted_bytes) = ((group, index), bytes.unwrap_or(SNAPSHOT_PART_BYTES));
        self.snapshots
            .read_next_chunk(Reader { to, snapshot, offset, wanted_bytes, data: Vec::new() }, io);
    }

    /// Gives a chunk to the oldest pending export read. The worker completes reads in order.
    pub(super) fn give_part(&mut self, data: Option<Bytes>, io: &mut impl Effects) {
        let Some(mut reader) = self.snapshots.readers.pop_front() else { return };
        let Some(chunk) = data else {
            return self.reply(reader.to, Err(RequestError::Refused(AdminError::NoSnapshot)), io);
        };
        reader.data.extend_from_slice(&chunk);
        let share = COLLECTED_BYTES_MAX / (self.snapshots.readers.len() + 1);
        let wants_more = reader.data.len() < reader.wanted_bytes.min(share);
        if chunk.len() == SNAPSHOT_PART_BYTES && wants_more {
            return self.snapshots.read_next_chunk(reader, io);
        }
        self.reply(reader.to, Ok(reader.data.into()), io);
    }
}
