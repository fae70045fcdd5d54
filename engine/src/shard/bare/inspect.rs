//! Checks on the private state of a shard, for this workspace's simulator. Not part of the API.

use raft_core::{GroupId, Storage, Tick};

use super::BareShard;

impl<S: Storage> BareShard<S> {
    /// Ages the pipeline fences beyond their lifetime, for which a simulation would wait long.
    pub fn expire_fences(&mut self) {
        self.shard.pipelines.expire_until(&self.shard.ctx, Tick(u64::MAX));
    }

    /// Describes each part of the shard's state that names a group, apart from its tombstone.
    #[must_use]
    pub fn state_naming(&self, group: GroupId) -> Vec<String> {
        self.shard.state_naming(group)
    }
}
