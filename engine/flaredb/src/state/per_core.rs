//! The state that the client connections of one core share.

use std::sync::Mutex;

use super::Server;
use super::sequencing::Inbox;
use super::sessions::NodeSessions;

#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct PerCore {
    pub(super) sessions: Mutex<NodeSessions>,
    pub(super) inbox: Inbox,
    pub(super) batch_permits: super::permits::SharedQueues,
    pub(super) key_samples: [super::hot_keys::CoreSamples; 2],
}

impl Server {
    pub(super) fn core(&self, shard: usize) -> &PerCore {
        &self.cores[shard % self.cores.len()]
    }
}
