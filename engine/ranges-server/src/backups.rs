//! Scheduled backups. Their directory is the only state: one is due an interval after the newest.

use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ranges::{Admin, AdminError};
use server_common::atomic_file;
use server_common::backup_names::{BackupNames, unix_seconds};
use server_common::backup_pace::{BackupPace, START_DELAY};
use server_common::threads::Periodic;

use crate::Result;
use crate::settings::BackupSettings;

/// The suffix of a directory that is being written or deleted.
const PARTIAL: &str = ".partial";
/// Data that has shrunk by this factor may have been lost.
const SHRINK_FACTOR: u64 = 4;

/// The state of the schedule, for the metrics and the status page.
#[derive(Debug)]
pub(crate) struct Schedule {
    names: BackupNames,
    settings: BackupSettings,
    /// In Unix seconds: the time of the newest backup, or else that of the node's start.
    since: AtomicU64,
    failures: AtomicU64,
}

impl Schedule {
    /// Starts the thread. Stop the node before it, so that a running backup ends.
    pub(crate) fn start(
        settings: BackupSettings,
        (cluster, node): (&str, u64),
        admin: Admin,
    ) -> io::Result<(Arc<Self>, Periodic)> {
        let names = BackupNames::new(settings.directory.clone(), cluster, node);
        let mut pace = BackupPace::new(settings.interval);
        let (since, failures) = (unix_seconds().into(), AtomicU64::new(0));
        let schedule = Arc::new(Self { names, settings, since, failures });
        schedule.note_newest(unix_seconds());
        let own = Arc::clone(&schedule);
        let thread = Periodic::start_paced("backup", START_DELAY, move || {
            let now = unix_seconds();
            let pause = pace.until_due(own.note_newest(now), now);
            if !pause.is_zero() {
                return pause;
            }
            match own.save(&admin, now) {
                Ok(()) => pace.after_success(),
                Err(error) if matches!(error.downcast_ref(), Some(AdminError::Stopped)) => {
                    START_DELAY
                }
                Err(error) => {
                    own.failures.fetch_add(1, Relaxed);
                    pace.after_failure(&error)
                }
            }
        })?;
        Ok((schedule, thread))
    }

    pub(crate) fn interval(&self) -> Duration {
        self.settings.interval
    }

    /// Returns the age of the newest backup or, without one, of the process.
    pub(crate) fn age(&self) -> Duration {
        Duration::from_secs(unix_seconds().saturating_sub(self.since.load(Relaxed)))
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    /// Returns the time of the newest backup. The next attempt reports an unreadable directory.
    fn note_newest(&self, now: u64) -> Option<u64> {
        self.names.times(now, "").ok()?.pop().inspect(|time| self.since.store(*time, Relaxed))
    }

    fn save(&self, admin: &Admin, time: u64) -> Result {
        let directory = &self.settings.directory;
        let failed = |error| format!("cannot write to {}: {error}", directory.display());
        self.names.create_directory().and_then(|()| self.delete_partial()).map_err(failed)?;
        let (partial, path) = (self.names.path(time, PARTIAL), self.names.path(time, ""));
        let saved = admin.backup(&partial, drop)?;
        fs::rename(partial, &path).and_then(|()| atomic_file::sync(directory)).map_err(failed)?;
        tracing::info!(bytes = saved.bytes, path = %path.display(), "scheduled backup finished");
        if let Err(error) = self.prune(time) {
            tracing::warn!(%error, "failed to delete an old backup");
        }
        Ok(())
    }

    fn delete_partial(&self) -> io::Result<()> {
        let mut times = self.names.times(u64::MAX, PARTIAL)?.into_iter();
        times.try_for_each(|time| fs::remove_dir_all(self.names.path(time, PARTIAL)))
    }

    /// A cluster that has lost its data must not delete the backup that it needs. So the last one
    /// that is much larger than the newest stays too.
    fn prune(&self, now: u64) -> io::Result<()> {
        let mut times = self.names.times(now, "")?;
        times.reverse();
        let sizes = times.iter().map(|time| self.size(*time)).collect::<io::Result<Vec<_>>>()?;
        let spared = sizes.iter().position(|size| *size / SHRINK_FACTOR > sizes[0]);
        for (index, time) in times.into_iter().enumerate().skip(self.settings.keep) {
            if Some(index) != spared {
                // An interrupted deletion must not look like a backup.
                fs::rename(self.names.path(time, ""), self.names.path(time, PARTIAL))?;
            }
        }
        self.delete_partial()
    }

    fn size(&self, time: u64) -> io::Result<u64> {
        fs::read_dir(self.names.path(time, ""))?.map(|file| Ok(file?.metadata()?.len())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_large_backup_outlasts_those_of_an_emptied_cluster() {
        let dir = test_support::temp_dir();
        let (directory, interval) = (dir.path().to_owned(), Duration::from_secs(1));
        let names = BackupNames::new(directory.clone(), "shop", 1);
        let (settings, (since, failures)) =
            (BackupSettings { directory, interval, keep: 2 }, Default::default());
        let schedule = Schedule { names, settings, since, failures };
        let save = |time, bytes| {
            fs::create_dir(schedule.names.path(time, "")).unwrap();
            fs::write(schedule.names.path(time, "").join("range"), vec![0; bytes]).unwrap();
            schedule.prune(time).unwrap();
            schedule.names.times(time, "").unwrap()
        };
        assert_eq!([save(1, 900), save(2, 1000), save(3, 800)][2], [2, 3]);
        assert_eq!([save(4, 50), save(5, 50), save(6, 70)][2], [3, 5, 6]);
        assert_eq!(save(7, 800), [6, 7]);
    }
}
