//! Measures the free space of the database for a shard, on a thread that may block.
//!
//! An idle shard measures too, but less often: another program may fill or free the disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::database::Database;
use super::pool::Spawner;
use super::{CLOSE_TIMEOUT, Wake};
use crate::api::disk_machine::DiskStore;

/// The shortest pause between two measurements.
const INTERVAL: Duration = Duration::from_millis(50);
/// The pause continues for this long, unless a measurement is requested.
const IDLE_INTERVAL: Duration = Duration::from_millis(950);

/// Dropping it waits until the thread has released the database.
pub(super) struct SpaceMonitor {
    is_low: Arc<AtomicBool>,
    request: Sender<()>,
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl SpaceMonitor {
    /// `wake` is called when [`SpaceMonitor::is_low`] has changed.
    pub(super) fn start<S: DiskStore>(
        spawner: &Spawner,
        database: Arc<Database<S>>,
        wake: Arc<Wake>,
    ) -> io::Result<Self> {
        let ((stop, stops), (running, stopped)) = (bounded::<()>(1), bounded::<()>(0));
        let (request, requests) = bounded::<()>(1);
        let is_low = Arc::new(AtomicBool::new(false));
        let published = Arc::clone(&is_low);
        spawner.spawn(move || {
            watch(&database, &published, &wake, &requests, &stops);
            drop((database, wake, running));
        })?;
        Ok(Self { is_low, request, stop, stopped })
    }

    /// Call it whenever the state machines get work.
    pub(super) fn request_measurement(&self) {
        // Fails if a request is pending.
        let _ = self.request.try_send(());
    }

    /// Whether the database has less than its reserve left.
    pub(super) fn is_low(&self) -> bool {
        self.is_low.load(SeqCst)
    }
}

impl Drop for SpaceMonitor {
    fn drop(&mut self) {
        // Cannot fail: the thread runs until it gets this message.
        let _ = self.stop.send(());
        // Ends an idle pause.
        self.request_measurement();
        if self.stopped.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("`DiskStore::space` is blocked; stopping without it");
        }
    }
}

fn watch<S: DiskStore>(
    database: &Database<S>,
    published: &AtomicBool,
    wake: &Wake,
    requests: &Receiver<()>,
    stops: &Receiver<()>,
) {
    let (mut is_low, mut has_failed) = (false, false);
    loop {
        let space = database.space();
        if let Some(cause) = space.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(cause, "failed to measure the free space of the database");
        }
        has_failed = space.is_err();
        is_low = space.map_or(is_low, |space| space.is_low(is_low));
        if published.swap(is_low, SeqCst) != is_low {
            wake();
        }
        if stops.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        // Both a request and the timeout lead to the next measurement.
        let _ = requests.recv_timeout(IDLE_INTERVAL);
    }
}
