//! Copies a replica's snapshot to a file of the caller.

use std::path::Path;

use raft_core::{GroupId, Index, LogId, NodeId};

use super::progress::Progress;
use super::{ClusterAdmin, ClusterAdminError, Result};
use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::admin_step::AdminStep;
use crate::api::cut::CutRequest;
use crate::node::snapshot_file::{PartialFile, VerifiedFile};
use crate::placement::goals::GoalError;

/// The size of a downloaded part.
const PART_BYTES: usize = 1 << 20;

impl ClusterAdmin {
    /// Saves a snapshot of a group for [`ClusterAdmin::restore_group`], while writes continue, and
    /// returns its last entry. It has every write that was acknowledged before the call.
    ///
    /// The file replaces `path` once it is complete and durable. To save several groups at one
    /// instant, use a [`Cut`](crate::Cut).
    pub fn export_group(&self, group: GroupId, path: impl AsRef<Path>) -> Result<LogId> {
        let leader = || self.client.view().leader(group).ok_or(GoalError::NoLeader(group));
        let (group, through) = self.retry(|| {
            let node = leader()?;
            let report = self.run(node, group, AdminStep::status())?;
            // A deposed leader may lack acknowledged writes, and fails this request.
            let confirm = CutRequest::ReadIndex { group: report.group }.encode(node);
            self.receive(node, &self.send(node, group, confirm))?;
            Ok((report.group, self.run(node, report.group, AdminStep::status())?.commit))
        })?;
        let file = self.retry_with_progress(|progress| {
            self.try_export(leader()?, (group, through), path.as_ref(), progress)
        })?;
        Ok(file.last())
    }

    /// Saves a snapshot that covers `through`, or has the replica on `node` begin one.
    pub(super) fn try_export(
        &self,
        node: NodeId,
        (group, through): (GroupId, Index),
        path: &Path,
        progress: &mut Progress,
    ) -> Result<VerifiedFile> {
        let applied = self.run(node, group, AdminStep::status())?.applied;
        progress.record(node, "applied", applied.min(through).0);
        if applied < through {
            return Err(ClusterAdminError::Stalled(group, "its replica to apply the log"));
        }
        let snapshot = self.run(node, group, AdminStep::snapshot(through))?;
        if snapshot < through {
            self.record_transfers(node, group, progress);
            return Err(ClusterAdminError::Stalled(group, "a snapshot of its state machine"));
        }
        let file = PartialFile::create(path).map_err(|it| ClusterAdminError::of_file(path, it))?;
        let mut offset = 0;
        loop {
            let request = CutRequest::Part { group, snapshot, offset, bytes: Some(PART_BYTES) };
            let read = || self.receive(node, &self.send(node, group, request.encode(node)));
            // A slow disk can exceed the timeout of one request. Do not lose the whole file.
            let part = read().or_else(|_| read()).or_else(|_| read())?;
            file.write_at(&part, offset).map_err(|it| ClusterAdminError::of_file(path, it))?;
            offset += part.len() as u64;
            progress.record(node, "downloaded", offset);
            if part.is_empty() || part.len() % SNAPSHOT_PART_BYTES != 0 {
                return file.publish().map_err(|it| ClusterAdminError::of_file(path, it));
            }
        }
    }
}
