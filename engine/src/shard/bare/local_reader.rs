//! The immediate reads of a simulated shard.

use raft_core::Storage;

use super::BareShard;
use crate::api::local_reader::LocalReader;

impl<S: Storage> BareShard<S> {
    /// Returns the reader for the protocols of this shard. Advance the time after their input has
    /// arrived and before they read, and run a turn afterwards.
    pub fn local_reader(&mut self) -> &mut dyn LocalReader {
        &mut self.shard
    }
}
