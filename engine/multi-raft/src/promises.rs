//! The inputs for read leases on every voter; see [`RaftCore::lease_read_index`].
//!
//! Those that produce no output leave a quiesced replica asleep.

use raft_core::{GroupId, Index, NodeId, RaftCore, ReadId, Storage};

use crate::error::ReadError;
use crate::multi::MultiRaft;

impl<S: Storage> MultiRaft<S> {
    /// Calls [`RaftCore::withhold_votes`] on the local replica of `group`, if there is one.
    pub fn withhold_votes(&mut self, group: GroupId) {
        self.running_mut(group).into_iter().for_each(RaftCore::withhold_votes);
    }

    /// Calls [`RaftCore::release_votes`] on the local replica of `group`, if there is one.
    pub fn release_votes(&mut self, group: GroupId) {
        self.update(group, RaftCore::has_withheld_vote, RaftCore::release_votes);
    }

    /// Calls [`RaftCore::add_lease_holder`] on the local replica of `group`, if there is one.
    pub fn add_lease_holder(&mut self, group: GroupId, node: NodeId) -> Option<Index> {
        self.running_mut(group)?.add_lease_holder(node)
    }

    /// Calls [`RaftCore::remove_lease_holder`] on the local replica of `group`, if there is one.
    pub fn remove_lease_holder(&mut self, group: GroupId, node: NodeId) {
        self.update(group, may_commit, |core| core.remove_lease_holder(node));
    }

    /// Calls [`RaftCore::handle_holder_received`] on the local replica of `group`, if there is one.
    pub fn holder_received(&mut self, group: GroupId, node: NodeId, index: Index) {
        self.update(group, may_commit, |core| core.handle_holder_received(node, index));
    }

    /// Starts a read on a leader that has a lease; see [`RaftCore::handle_leased_read`].
    ///
    /// # Errors
    /// [`ReadError`] if the group is unknown or rejects the read.
    pub fn leased_read(&mut self, group: GroupId, id: ReadId) -> Result<(), ReadError> {
        self.touch(group, |core| core.handle_leased_read(id))?.map_err(ReadError::Refused)
    }

    fn running_mut(&mut self, group: GroupId) -> Option<&mut RaftCore<S>> {
        let slot = &mut self.slots[self.router.slot(group)? as usize];
        slot.core.as_mut().filter(|_| !slot.stopped)
    }

    /// Passes an input to a replica, and wakes it only if `may_have_output` is true.
    fn update(
        &mut self,
        group: GroupId,
        may_have_output: impl FnOnce(&RaftCore<S>) -> bool,
        input: impl FnOnce(&mut RaftCore<S>),
    ) {
        let Some(core) = self.running_mut(group) else { return };
        if may_have_output(core) {
            // Cannot fail: the replica is running.
            let _ = self.touch(group, input);
        } else {
            input(core);
        }
    }
}

fn may_commit<S: Storage>(core: &RaftCore<S>) -> bool {
    core.quorum_index().is_some_and(|index| index > core.commit())
}
