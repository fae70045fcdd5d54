//! The state that the client connections of one core share. Its locks are never contended.

use std::any::Any;
use std::sync::{Arc, Mutex, Weak};

use super::Server;
use super::sessions::NodeSessions;
use crate::sync::lock;

#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct PerCore {
    pub(super) sessions: Mutex<NodeSessions>,
    /// Its type belongs to a higher layer. It may refer to the server, so the connections own it.
    queues: Mutex<Option<Weak<dyn Any + Send + Sync>>>,
}

impl Server {
    pub(super) fn core(&self, shard: usize) -> &PerCore {
        &self.cores[shard % self.cores.len()]
    }

    /// Returns the batch queues of a core. They are created if no connection has them.
    pub(crate) fn batch_queues<T: Any + Default + Send + Sync>(&self, shard: usize) -> Arc<T> {
        let mut known = lock(&self.core(shard).queues);
        let queues = known.as_ref().and_then(Weak::upgrade).and_then(|any| any.downcast().ok());
        let queues: Arc<T> = queues.unwrap_or_default();
        *known = Some(Arc::downgrade(&queues) as _);
        queues
    }
}
