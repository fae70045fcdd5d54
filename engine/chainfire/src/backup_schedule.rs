//! Scheduled backups: each member saves the store to its own `backup_dir`, so that any survivor
//! has a recent backup.
//!
//! The directory is the only state: a backup is due one interval after the newest file.

use std::error::Error;
use std::fs;
use std::io::{self, Write as _};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use server_common::atomic_file;
use server_common::backup_names::{BackupNames, unix_seconds};
use server_common::backup_pace::{BackupPace, START_DELAY};
use tokio::task::spawn_blocking;

use crate::backup;
use crate::config::Config;
use crate::machine::Machine;
use crate::node::{RaftNode, StartError};

const SUFFIX: &str = ".db";
/// A crash leaves a file with this suffix.
const PARTIAL_SUFFIX: &str = ".db.partial";
const DEFAULT_INTERVAL: Duration = Duration::from_hours(24);
const DEFAULT_KEEP: usize = 7;

type Failure = Box<dyn Error + Send + Sync>;

/// One member's schedule, and its newest backup.
#[derive(Debug)]
pub(crate) struct BackupSchedule {
    names: BackupNames,
    cluster_id: u64,
    interval: Duration,
    keep: usize,
    /// In Unix seconds, or 0.
    newest: AtomicU64,
}

impl BackupSchedule {
    /// Returns the schedule if `backup_dir` is set.
    pub(crate) fn new(config: &Config) -> Result<Option<Self>, StartError> {
        let Some(directory) = config.backup_dir.clone() else { return Ok(None) };
        if directory.as_os_str().is_empty() {
            let why = "`backup_dir` is empty; set it to a directory, or remove it";
            return Err(StartError::Config(why));
        }
        let interval = config.backup_interval.unwrap_or(DEFAULT_INTERVAL);
        if interval.as_secs() == 0 {
            return Err(StartError::Config("`backup_interval` must be at least 1s"));
        }
        Ok(Some(Self {
            names: BackupNames::new(directory, &config.cluster, config.node),
            cluster_id: config.cluster_id() as u64,
            interval,
            keep: config.backup_keep.map_or(DEFAULT_KEEP, NonZeroUsize::get),
            newest: AtomicU64::new(0),
        }))
    }

    pub(crate) const fn interval(&self) -> Duration {
        self.interval
    }

    /// Returns the Unix time of the newest backup, or 0 if there is none.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    /// Runs until it is aborted.
    pub(crate) async fn run(self: Arc<Self>, node: RaftNode<Machine>) {
        let mut pace = BackupPace::new(self.interval);
        self.find_newest(unix_seconds()).await;
        let mut pause = START_DELAY;
        loop {
            tokio::time::sleep(pause).await;
            let now = unix_seconds();
            pause = pace.until_due(self.find_newest(now).await, now);
            if pause.is_zero() {
                pause = match self.save(&node, now).await {
                    Ok(true) => pace.after_success(),
                    Ok(false) => START_DELAY,
                    Err(error) => pace.after_failure(&error),
                };
            }
        }
    }

    async fn find_newest(&self, now: u64) -> Option<u64> {
        let names = self.names.clone();
        // The attempt that follows reports an unreadable directory.
        let found = spawn_blocking(move || names.times(now, SUFFIX).ok()?.pop());
        let newest = found.await.ok().flatten();
        self.newest.store(newest.unwrap_or(0), Ordering::Relaxed);
        newest
    }

    /// Returns `false` for a store that has never had a key, which must displace no backup.
    async fn save(self: &Arc<Self>, node: &RaftNode<Machine>, time: u64) -> Result<bool, Failure> {
        // The read is linearizable, so a member that is cut off saves no stale state.
        if !node.read(|machine| machine.store.has_had_keys()).await? {
            return Ok(false);
        }
        let snapshot = node.snapshot().await.ok_or("no snapshot could be written")?;
        let (schedule, path) = (Arc::clone(self), self.names.path(time, SUFFIX));
        let failed = |error| format!("cannot write {}: {error}", path.display());
        spawn_blocking(move || schedule.write(&snapshot.path, time)).await?.map_err(failed)?;
        tracing::info!(file = %path.display(), "scheduled backup finished");
        Ok(true)
    }

    /// Writes a backup of a snapshot file, and then deletes the oldest ones.
    fn write(&self, snapshot: &Path, time: u64) -> io::Result<()> {
        self.names.create_directory()?;
        // A directory that cannot be listed would get a new backup at every check.
        self.prune(time, PARTIAL_SUFFIX, 0)?;
        let write = |file: &mut fs::File| {
            let mut written = Ok(());
            let saved = backup::save(snapshot, self.cluster_id, |part, _| {
                written = file.write_all(&part);
                written.is_ok()
            });
            written.and(saved)
        };
        atomic_file::replace_with(&self.names.path(time, SUFFIX), 0o600, |_, error| error, write)?;
        self.prune(time, SUFFIX, self.keep)
    }

    /// Deletes all but the `keep` newest files with this suffix. Fails if they cannot be listed.
    fn prune(&self, now: u64, suffix: &str, keep: usize) -> io::Result<()> {
        for time in self.names.times(now, suffix)?.into_iter().rev().skip(keep) {
            let path = self.names.path(time, suffix);
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(%error, file = %path.display(), "failed to delete an old backup");
            }
        }
        Ok(())
    }
}
