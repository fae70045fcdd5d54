//! The status of this node's scheduled backups, for `INFO` and the metrics.

use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use crate::sync::lock;

/// Written by the backup thread.
#[derive(Debug, Default)]
pub(crate) struct BackupStatus(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    interval: Duration,
    newest: Option<u64>,
    is_running: bool,
    has_failed: bool,
    failures: u64,
}

impl BackupStatus {
    /// Notes the schedule, and when the newest file in the directory was taken.
    pub(crate) fn note_schedule(&self, interval: Duration, newest: Option<u64>) {
        let inner = &mut *lock(&self.0);
        (inner.interval, inner.newest) = (interval, newest);
    }

    pub(crate) fn note_start(&self) {
        lock(&self.0).is_running = true;
    }

    pub(crate) fn note_end(&self, has_failed: bool) {
        let inner = &mut *lock(&self.0);
        (inner.is_running, inner.has_failed) = (false, has_failed);
        inner.failures += u64::from(has_failed);
    }

    /// Returns zero if this node takes no backups.
    pub(crate) fn interval(&self) -> Duration {
        lock(&self.0).interval
    }

    /// Returns when the newest backup was taken, in Unix seconds.
    pub(crate) fn newest(&self) -> Option<u64> {
        lock(&self.0).newest
    }

    /// Returns the age of the newest backup, or `uptime` while the first one is missing.
    pub(crate) fn age(&self, uptime: Duration) -> Duration {
        match self.newest() {
            _ if self.interval().is_zero() => Duration::ZERO,
            Some(time) => (UNIX_EPOCH + Duration::from_secs(time)).elapsed().unwrap_or_default(),
            None => uptime,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.0).is_running
    }

    /// Whether the last attempt failed.
    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.0).has_failed
    }

    pub(crate) fn failures(&self) -> u64 {
        lock(&self.0).failures
    }
}

impl super::Server {
    pub(crate) fn backups(&self) -> &BackupStatus {
        &self.backups
    }
}
