//! Moves the on-disk part of a split to its child.

use raft_core::{GroupId, SnapshotMeta, Storage};

use super::DiskMachines;
use super::recovery::DiskRecovery;
use super::task::Job;
use crate::shard::{Effects, Shard};

impl DiskMachines {
    /// Queues the adoption of a part. It ends like the opening of a state.
    pub(in crate::shard) fn adopt_part(&mut self, child: GroupId, meta: SnapshotMeta) {
        self.opening.insert(child, None);
        self.enqueue(child).jobs.push_back(Job::Adopt(Box::new(meta)));
    }

    pub(in crate::shard) fn discard_part(&mut self, parent: GroupId, child: GroupId) {
        self.enqueue(parent).jobs.push_back(Job::Discard(child));
    }
}

impl<S: Storage> Shard<S> {
    /// Handles the opened state of a seeded replica that has never run. Only an adoption puts such
    /// a state ahead of its log. If a crash has prevented the checkpoint, the next offer writes it.
    pub(super) fn finish_first_open(
        &mut self,
        group: GroupId,
        opened: Result<Box<DiskRecovery>, String>,
        io: &mut impl Effects,
    ) {
        let state = match opened {
            Ok(state) => state,
            Err(cause) => {
                tracing::error!(%group, cause, "failed to open the first state of a replica");
                self.ctx.note_fault(group, &format!("its state machine failed to open: {cause}"));
                return self.adoptions.resume_waiting(&self.ctx, &mut self.membership, group, true);
            }
        };
        let Some(meta) = state.exact_checkpoint() else {
            return self.adoptions.resume_waiting(&self.ctx, &mut self.membership, group, false);
        };
        self.start_child(group, &meta, self.ctx.placeholder(group), io);
        self.recover_on_disk(group, Some(*state), &[]);
    }
}
