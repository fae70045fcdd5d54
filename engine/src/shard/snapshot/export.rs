//! Snapshots that leave the cluster: an operator has one taken and reads its file part by part.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Index, Storage};

use super::create::Creating;
use super::jobs::{OPERATOR, SnapshotJob};
use crate::api::admin::AdminError;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::{Effects, Shard};

/// Operators who may wait for a part. Each takes memory, and the thread that reads for them is the
/// one that writes snapshots.
const READERS_MAX: usize = 32;
/// When the others may ask again.
const READ_RETRY: Duration = Duration::from_millis(50);

impl<S: Storage> Shard<S> {
    /// The last index of the newest snapshot of a group; one that covers this entry is taken if
    /// that does not. Nothing if no replica runs here.
    pub(in crate::shard) fn snapshot_through(
        &mut self,
        group: GroupId,
        through: Index,
    ) -> Option<Index> {
        let replica = self.replica(group).filter(|replica| !replica.stopped)?;
        let newest = replica.snapshot;
        let covers = |creating: &Creating| creating.covers(group, through);
        if newest < through && !self.snapshots.creating.as_ref().is_some_and(covers) {
            self.want_snapshot(group);
        }
        Some(newest)
    }

    /// Has a part of a snapshot's file read for who asks.
    pub(in crate::shard) fn read_snapshot(
        &mut self,
        group: GroupId,
        index: Index,
        offset: u64,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        if self.snapshots.readers.len() >= READERS_MAX {
            return self.refuse(to, READ_RETRY, io);
        }
        self.snapshots.readers.push_back(to);
        io.snapshot(SnapshotJob::Read { to: OPERATOR, group, index, offset });
    }

    /// Gives a part to who has waited longest: files are read in the order asked.
    pub(super) fn give_part(&mut self, data: Option<Bytes>, io: &mut impl Effects) {
        if let Some(to) = self.snapshots.readers.pop_front() {
            let gone = RequestError::Refused(AdminError::NoSnapshot);
            self.reply(to, data.ok_or(gone), io);
        }
    }
}
