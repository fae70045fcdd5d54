//! The calls that create, split, restore and destroy groups. Each blocks on a procedure.

use std::path::Path;

use raft_core::{GroupId, LogId, NodeId};

use super::{ClusterAdmin, Result, block_on};
use crate::procedure::recover::GroupRecovery;

impl ClusterAdmin {
    /// Creates an empty group on `voters`, and returns its ID with its generation. A majority of
    /// them must respond. The others get their replicas when they return.
    ///
    /// Of concurrent calls with one number and different voters, one succeeds. A node that does not
    /// respond cannot report an earlier use of the number, so **take numbers from a replicated
    /// counter** if nodes may be down. If the group has entries already, the voters without a
    /// replica are added as new members.
    pub fn create_group(&self, number: u64, voters: &[NodeId]) -> Result<GroupId> {
        let (group, has_entries) = block_on(self.procedures().create_group(number, voters))?;
        if has_entries {
            // This does nothing for a voter that works or is down.
            voters.iter().try_for_each(|node| self.change_replicas(group, Some(*node), None))?;
        }
        Ok(group)
    }

    /// Destroys exactly this generation of a group, **with all its data**. Nodes that do not
    /// respond delete their replicas when they connect to one that has.
    pub fn destroy_group(&self, group: GroupId) -> Result {
        block_on(self.procedures().destroy_group(group))
    }

    /// Moves a part of the state of `parent` to a new group with the same voters, and returns the
    /// new ID once that has a leader. `argument` tells the state machine which part; see
    /// [`Splits`](crate::Splits). Choose `number` as for [`ClusterAdmin::create_group`].
    ///
    /// A majority of the voters must respond, and no state is copied between them. The others get
    /// the new group by snapshot when they return.
    ///
    /// After a timeout or a crash, **repeat the call with the same arguments**. The new group may
    /// already own the part, so do not destroy it.
    pub fn split_group(&self, parent: GroupId, number: u64, argument: &[u8]) -> Result<GroupId> {
        block_on(self.procedures().split_group(parent, number, argument))
    }

    /// Saves a snapshot of a group for [`ClusterAdmin::restore_group`], while writes continue, and
    /// returns its last entry. It has every write that was acknowledged before the call.
    ///
    /// The file replaces `path` once it is complete and durable. To save several groups at one
    /// instant, use a [`Cut`](crate::Cut).
    pub fn export_group(&self, group: GroupId, path: impl AsRef<Path>) -> Result<LogId> {
        block_on(self.procedures().export_group(group, path.as_ref()))
    }

    /// Creates a group on `voters` with the state in a snapshot file, which does not pass through
    /// the log. Returns its ID, once it has a leader and a majority of its voters has the state.
    /// The ID is `group`, or a later generation if that one was destroyed.
    ///
    /// The file may be of any group and cluster. It comes from [`ClusterAdmin::export_group`],
    /// [`CutGroup::save`](crate::CutGroup::save) or
    /// [`write_snapshot_file`](crate::write_snapshot_file). The rules of
    /// [`ClusterAdmin::create_group`] on absent nodes apply.
    ///
    /// An existing group is never changed. After an error, repeat the call with the same file and
    /// voters, or give up with [`ClusterAdmin::destroy_group`].
    pub fn restore_group(
        &self,
        group: GroupId,
        voters: &[NodeId],
        path: impl AsRef<Path>,
    ) -> Result<GroupId> {
        block_on(self.procedures().restore_group(group, voters, path.as_ref()))
    }

    /// Returns the outcome that [`ClusterAdmin::recover_group`] would have now. Changes nothing.
    pub fn preview_recovery(&self, group: GroupId) -> Result<GroupRecovery> {
        block_on(self.procedures().preview_recovery(group))
    }

    /// Replaces a group that has lost its quorum with a new generation on `voters`, which starts
    /// from the most advanced replica that responds. **Acknowledged writes may be lost.** `group`
    /// must name the exact generation, so that a repeated call does not recover the new one.
    ///
    /// The call is refused while a quorum responds. It cannot tell a lost node from one behind a
    /// partition, so **make sure that the missing nodes are down**. When they return, they delete
    /// their old replicas.
    ///
    /// The state is saved to `path` first, which must not hold a snapshot of another group, or a
    /// later state than that replica's. **For a while, that file is the only copy:** put it on a
    /// durable disk, and after an error or a crash repeat the call with the same arguments. Delete
    /// it once the call has succeeded.
    pub fn recover_group(
        &self,
        group: GroupId,
        voters: &[NodeId],
        path: impl AsRef<Path>,
    ) -> Result<GroupRecovery> {
        block_on(self.procedures().recover_group(group, voters, path.as_ref()))
    }
}
