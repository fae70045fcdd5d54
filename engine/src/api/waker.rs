//! Wakes a client connection from any thread.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The queue of a shard's woken connections.
pub(crate) trait WakeQueue: Send + Sync + RefUnwindSafe {
    /// Queues the connection with this key, and wakes the shard.
    fn push(&self, key: u64);
}

impl fmt::Debug for dyn WakeQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WakeQueue")
    }
}

/// Schedules a call of [`Protocol::on_wake`](crate::Protocol::on_wake) from any thread. Cheap to
/// clone.
///
/// Get it from [`ProtocolContext::waker`](crate::ProtocolContext::waker). The default value, for
/// tests and simulators, belongs to no connection and only records the wake-up.
#[derive(Clone, Debug, Default)]
pub struct ConnectionWaker(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    /// A call is due, so further wake-ups queue nothing.
    is_woken: AtomicBool,
    connection: Option<(Arc<dyn WakeQueue>, u64)>,
}

impl ConnectionWaker {
    pub(crate) fn new(queue: Arc<dyn WakeQueue>, key: u64) -> Self {
        Self(Arc::new(Signal { is_woken: false.into(), connection: Some((queue, key)) }))
    }

    /// Schedules the call, which sees everything that this thread has done before. Wake-ups that
    /// precede one call are coalesced. Never blocks, and does nothing once the connection has
    /// closed.
    pub fn wake(&self) {
        if self.0.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        if let Some((queue, key)) = &self.0.connection {
            queue.push(*key);
        }
    }

    /// For tests and simulators: consumes a pending wake-up. If this returns true, call `on_wake`.
    #[must_use]
    pub fn take_wakeup(&self) -> bool {
        self.0.is_woken.swap(false, Ordering::AcqRel)
    }
}
