//! When a node takes its next scheduled backup.

use std::fmt::Display;
use std::time::Duration;

/// The pause before the first attempt, in which the groups elect leaders.
pub const START_DELAY: Duration = Duration::from_secs(2);
/// The longest wait before the clock and the directory are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure doubles within this range, since each attempt may pause writes.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));

/// Each method returns the pause before the next check.
#[derive(Debug)]
pub struct BackupPace {
    interval: Duration,
    retry_delay: Duration,
}

impl BackupPace {
    /// A backup is due one `interval` after the newest.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval, retry_delay: RETRY_DELAYS.0 }
    }

    /// Returns zero if a backup is due. The times are Unix seconds.
    #[must_use]
    pub fn until_due(&self, newest: Option<u64>, now: u64) -> Duration {
        let remaining = |time| self.interval.saturating_sub(Duration::from_secs(now - time));
        newest.map_or(Duration::ZERO, remaining).min(CHECK_INTERVAL)
    }

    /// Notes a finished backup.
    pub fn after_success(&mut self) -> Duration {
        self.retry_delay = RETRY_DELAYS.0;
        Duration::ZERO
    }

    /// Logs a failed backup.
    pub fn after_failure(&mut self, error: &dyn Display) -> Duration {
        let pause = self.retry_delay.min(self.interval);
        self.retry_delay = (2 * self.retry_delay).min(RETRY_DELAYS.1);
        tracing::warn!("scheduled backup failed: {error}; retrying in {pause:?}");
        pause
    }
}
