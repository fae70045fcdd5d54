//! Checks on the private state of a shard, for this workspace's simulator. Not part of the API.

use raft_core::{GroupId, Storage};

use super::BareShard;

#[doc(hidden)]
impl<S: Storage> BareShard<S> {
    /// Describes each part of the shard's state that names a group, apart from its tombstone.
    #[must_use]
    pub fn state_naming(&self, group: GroupId) -> Vec<String> {
        self.shard.state_naming(group)
    }
}
