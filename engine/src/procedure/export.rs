//! Copies a replica's snapshot to a file of the caller.

use std::path::Path;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, NodeId};

use super::progress::Progress;
use super::snapshot_file::{PartialFile, VerifiedFile};
use super::{ClusterAdminError, Io, Procedures, Result};
use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::admin_step::AdminStep;
use crate::api::cut::CutRequest;
use crate::api::shard_request::ShardRequest;
use crate::placement::goals::GoalError;

/// The size of a downloaded part.
const PART_BYTES: usize = 1 << 20;
/// How often a failed download of a part is repeated.
const PART_RETRIES: usize = 2;

impl<I: Io> Procedures<'_, I> {
    /// Saves a snapshot with every acknowledged write, and returns its last entry.
    pub async fn export_group(&self, group: GroupId, path: &Path) -> Result<LogId> {
        let leader = || self.io.view().leader(group).ok_or(GoalError::NoLeader(group));
        let committed = self.retry(async || self.read_commit(leader()?, group).await).await?;
        let export = async |progress: &mut Progress| {
            self.try_export(leader()?, committed, path, progress).await
        };
        Ok(self.retry_with_progress(export).await?.last())
    }

    /// Returns a group's ID with its generation, and an index that covers its acknowledged writes.
    async fn read_commit(&self, leader: NodeId, group: GroupId) -> Result<(GroupId, Index)> {
        let group = self.run(leader, group, AdminStep::status()).await?.group;
        // A deposed leader may lack acknowledged writes, and fails this request.
        self.ask_replica(leader, group, CutRequest::ReadIndex { group }).await?;
        Ok((group, self.run(leader, group, AdminStep::status()).await?.commit))
    }

    /// Saves a snapshot that covers `through`, or has the replica on `node` begin one.
    pub(super) async fn try_export(
        &self,
        node: NodeId,
        (group, through): (GroupId, Index),
        path: &Path,
        progress: &mut Progress,
    ) -> Result<VerifiedFile> {
        let applied = self.run(node, group, AdminStep::status()).await?.applied;
        self.record(progress, node, "applied", applied.min(through).0);
        if applied < through {
            return Err(ClusterAdminError::Stalled(group, "its replica to apply the log"));
        }
        let snapshot = self.run(node, group, AdminStep::snapshot(through)).await?;
        if snapshot < through {
            self.record_transfers(progress, node, group).await;
            return Err(ClusterAdminError::Stalled(group, "a snapshot of its state machine"));
        }
        let failed = |error| ClusterAdminError::of_file(path, error);
        let (mut file, mut offset) =
            (PartialFile::create(self.io.files(), path).map_err(failed)?, 0);
        loop {
            let request = CutRequest::Part { group, snapshot, offset, bytes: Some(PART_BYTES) };
            let mut part = self.ask_replica(node, group, request).await;
            // A slow disk can exceed the timeout of one request. Do not lose the whole file.
            for _ in 0..PART_RETRIES {
                if part.is_err() {
                    part = self.ask_replica(node, group, request).await;
                }
            }
            let part = part?;
            file.append(&part).map_err(failed)?;
            offset += part.len() as u64;
            self.record(progress, node, "downloaded", offset);
            if part.is_empty() || part.len() % SNAPSHOT_PART_BYTES != 0 {
                return file.publish().map_err(|it| ClusterAdminError::of_file(path, it));
            }
        }
    }

    async fn ask_replica(
        &self,
        node: NodeId,
        group: GroupId,
        request: CutRequest,
    ) -> Result<Bytes> {
        self.receive(node, self.send(node, group, &ShardRequest::Cut { node, request })).await
    }
}
