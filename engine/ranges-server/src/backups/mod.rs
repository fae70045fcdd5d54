//! Scheduled backups. The nodes take `turns`, and the `directory` of each is the only stored state.

mod directory;
mod turns;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ranges::bare::BackupReport;
use ranges::{Admin, AdminError, Config, LastBackup};
use server_common::backup_names::unix_seconds;
use server_common::backup_pace::{BackupPace, START_DELAY};
use server_common::threads::Periodic;

use self::directory::Directory;
use crate::settings::BackupSettings;

/// The longest pause before the directory and the other nodes' reports are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// That pause while a backup is due, and it is another node's turn.
const DUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a node's schedule, for its metrics.
#[derive(Debug)]
pub(crate) struct Schedule {
    pub(crate) interval: Duration,
    pub(crate) started_at: Instant,
    pub(crate) failures: AtomicU64,
}

impl Schedule {
    /// Starts the thread, unless `backup_dir` is unset. Stop the node before the thread, so that a
    /// running backup ends.
    pub(crate) fn start(
        settings: BackupSettings,
        config: &Config,
        admin: Admin,
    ) -> io::Result<(Arc<Self>, Option<Periodic>)> {
        let BackupSettings { directory, interval, keep, takes_turns } = settings;
        let schedule = Arc::new(Self { interval, started_at: Instant::now(), failures: 0.into() });
        let Some(path) = directory else { return Ok((schedule, None)) };
        let mut taker = Taker {
            node: config.node,
            takes_turns,
            directory: Directory::new(path, (&config.cluster, config.node), keep),
            admin,
            schedule: Arc::clone(&schedule),
            pace: BackupPace::new(interval),
            due: None,
            failure: None,
        };
        taker.publish(false);
        let thread = Periodic::start_paced("backup", START_DELAY, move || taker.poll())?;
        Ok((schedule, Some(thread)))
    }
}

/// The state of the thread.
struct Taker {
    node: u64,
    takes_turns: bool,
    directory: Directory,
    admin: Admin,
    schedule: Arc<Schedule>,
    pace: BackupPace,
    /// While a backup is due: the directory of the last one, and since when this node knows.
    due: Option<(Option<String>, Instant)>,
    /// The cause, if the last attempt has failed.
    failure: Option<String>,
}

impl Taker {
    /// Takes a backup if it is this node's turn. Returns the pause before the next call.
    fn poll(&mut self) -> Duration {
        self.publish(false);
        // Until it reaches a quorum, a starting node would take itself for the only one.
        if self.admin.placement().is_err() {
            return DUE_CHECK_INTERVAL;
        }
        let reports = self.admin.backup_reports();
        let until_due = turns::until_due(self.schedule.interval, &reports);
        let last = LastBackup::of(&reports).map(|last| last.directory);
        // A backup that took longer than the interval is followed by a new turn at once.
        self.due.take_if(|(known, _)| !until_due.is_zero() || *known != last);
        if !until_due.is_zero() {
            return until_due.min(CHECK_INTERVAL);
        }
        let due_for = self.due.get_or_insert_with(|| (last, Instant::now())).1.elapsed();
        match turns::delay(self.node, &reports) {
            Some(delay) if delay <= due_for => self.take_backup(),
            _ => DUE_CHECK_INTERVAL,
        }
    }

    fn take_backup(&mut self) -> Duration {
        self.publish(true);
        let saved = self.directory.save(&self.admin, unix_seconds());
        self.failure = saved.as_ref().err().map(ToString::to_string);
        self.publish(false);
        match saved {
            Ok(()) => self.pace.after_success(),
            Err(error) if matches!(error.downcast_ref(), Some(AdminError::Stopped)) => START_DELAY,
            Err(error) => {
                self.schedule.failures.fetch_add(1, Relaxed);
                self.pace.after_failure(&error)
            }
        }
    }

    fn publish(&self, is_running: bool) {
        self.admin.publish_backups(BackupReport {
            interval: self.schedule.interval,
            newest: self.directory.newest(unix_seconds()),
            takes_turns: self.takes_turns,
            is_running,
            failure: self.failure.clone(),
        });
    }
}
