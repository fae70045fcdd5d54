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
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    #[inline]
    pub(in crate::shard) fn is_sealed(&self, group: GroupId) -> bool {
        self.membership.annotations.is_sealed(group)
    }

    /// Seals a replica. It commits its log once the seal is durable. A restart may undo that
    /// commit, so the caller repeats the request until it has its snapshot.
    pub(super) fn seal(
        &mut self,
        group: GroupId,
        io: &mut impl Effects,
    ) -> Result<(), RequestError> {
        let replica = self.replicas.get(group).ok_or(RequestError::UnknownGroup(group))?;
        if replica.stopped {
            return Err(RequestError::Stopped);
        }
        // Applying a waiting write would acknowledge it without a quorum.
        if replica.leading || !replica.writes.is_empty() {
            return Err(NOT_NOW);
        }
        if !self.is_sealed(group) {
            self.check_snapshot_support(group)?;
            tracing::warn!(%group, "replica sealed for a recovery; it has left its group");
            self.annotate(group, Annotation::Sealed, io);
        }
        if self.persistence.behind_records(Ack::Sealed(group)).is_some() {
            self.commit_sealed(group);
        }
        Ok(())
    }

    /// Fails if the state could not be exported, in which case a seal would only do harm.
    fn check_snapshot_support(&mut self, group: GroupId) -> Result<(), RequestError> {
        let is_writing = self.is_writing_snapshot();
        let replica = self.replicas.get_mut(group).ok_or(RequestError::UnknownGroup(group))?;
        if self.disk.is_enabled() || replica.snapshot > Index(0) {
            return Ok(());
        }
        if is_writing {
            return Err(NOT_NOW);
        }
        // The snapshot of the export abandons this one.
        match self.panics.query(group, || replica.machine.begin_snapshot()) {
            Some(true) => Ok(()),
            _ => Err(RequestError::Refused(AdminError::NotMade)),
        }
    }

    /// Commits the whole log of a replica whose seal is durable.
    pub(in crate::shard) fn commit_sealed(&mut self, group: GroupId) {
        if self.is_sealed(group) && !self.failed && !Plant::SealCommitsNothing.is_enabled() {
            // Fails only for an inactive replica, which has no core.
            let _ = self.raft.force_commit(group);
        }
    }
}
