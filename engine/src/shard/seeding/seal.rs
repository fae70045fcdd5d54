//! Makes a surviving replica the source of a recovery.
//!
//! A follower does not know which of its latest entries were acknowledged, so a recovery keeps them
//! all. The replica's state may then differ from any that its group has committed. It is therefore
//! *sealed* first: it takes no Raft message, and gives no state to a peer or a cut.

use raft_core::{GroupId, Index, Storage};

use super::NOT_NOW;
use crate::api::admin::AdminError;
use crate::api::request::RequestError;
use crate::plant::Plant;
use crate::shard::membership::Ack;
use crate::shard::membership::annotations::Annotation;
use crate::shard::snapshot::Snapshots;
use crate::shard::{Context, Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Seals a replica. It commits its log once the seal is durable. A restart may undo that
    /// commit, so the caller repeats the request until it has its snapshot.
    pub(super) fn seal(
        &mut self,
        group: GroupId,
        io: &mut impl Effects,
    ) -> Result<(), RequestError> {
        let replica = self.ctx.replicas.get(group).ok_or(RequestError::UnknownGroup(group))?;
        if replica.stopped {
            return Err(RequestError::Stopped);
        }
        // Applying a waiting write would acknowledge it without a quorum.
        if replica.leading || !replica.writes.is_empty() {
            return Err(NOT_NOW);
        }
        if !self.membership.is_sealed(group) {
            check_snapshot_support(&mut self.ctx, &self.snapshots, group)?;
            tracing::warn!(%group, "replica sealed for a recovery; it has left its group");
            self.annotate(group, Annotation::Sealed, io);
        }
        if self.persistence.behind_records(Ack::Sealed(group)).is_some() {
            self.commit_sealed(group);
        }
        Ok(())
    }

    /// Commits the whole log of a replica whose seal is durable.
    pub(in crate::shard) fn commit_sealed(&mut self, group: GroupId) {
        if self.membership.is_sealed(group)
            && !self.ctx.failed
            && !Plant::SealCommitsNothing.is_enabled()
        {
            // Fails only for an inactive replica, which has no core.
            let _ = self.ctx.raft.force_commit(group);
        }
    }
}

/// Fails if the state could not be exported, in which case a seal would only do harm.
fn check_snapshot_support(
    ctx: &mut Context<impl Storage>,
    snapshots: &Snapshots,
    group: GroupId,
) -> Result<(), RequestError> {
    let is_writing = snapshots.is_writing();
    let replica = ctx.replicas.get_mut(group).ok_or(RequestError::UnknownGroup(group))?;
    if ctx.is_on_disk || replica.snapshot > Index(0) {
        return Ok(());
    }
    if is_writing {
        return Err(NOT_NOW);
    }
    // The snapshot of the export abandons this one.
    match ctx.panics.query(group, || replica.machine.begin_snapshot()) {
        Some(true) => Ok(()),
        _ => Err(RequestError::Refused(AdminError::NotMade)),
    }
}
