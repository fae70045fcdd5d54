//! Measures the free space of the database for a shard, on a thread that may block.
//!
//! An idle shard measures too: another program may fill the disk before the next write.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::database::Database;
use super::pool::Spawner;
use super::{CLOSE_TIMEOUT, Wake};
use crate::api::disk_machine::DiskStore;

const INTERVAL: Duration = Duration::from_millis(50);

/// Dropping it waits until the thread has released the database.
pub(super) struct SpaceMonitor {
    is_low: Arc<AtomicBool>,
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl SpaceMonitor {
    /// `wake` is called when [`SpaceMonitor::is_low`] or [`Database::must_reopen`] has changed.
    pub(super) fn start<S: DiskStore>(
        spawner: &Spawner,
        database: Arc<Database<S>>,
        wake: Arc<Wake>,
    ) -> io::Result<Self> {
        let ((stop, stops), (running, stopped)) = (bounded::<()>(1), bounded::<()>(0));
        let is_low = Arc::new(AtomicBool::new(false));
        let published = Arc::clone(&is_low);
        spawner.spawn(move || {
            watch(&database, &published, &wake, &stops);
            drop((database, wake, running));
        })?;
        Ok(Self { is_low, stop, stopped })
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
        if self.stopped.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("`DiskStore::space` is blocked; stopping without it");
        }
    }
}

fn watch<S: DiskStore>(
    database: &Database<S>,
    published: &AtomicBool,
    wake: &Wake,
    stops: &Receiver<()>,
) {
    let (mut is_low, mut must_reopen, mut has_failed) = (false, false, false);
    loop {
        let (before, space) = ((is_low, must_reopen), database.space());
        if let Some(cause) = space.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(cause, "failed to measure the free space of the database");
        }
        has_failed = space.is_err();
        is_low = space.map_or(is_low, |space| space.is_low(is_low));
        must_reopen = database.must_reopen();
        if (is_low, must_reopen) != before {
            published.store(is_low, SeqCst);
            wake();
        }
        if stops.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}
