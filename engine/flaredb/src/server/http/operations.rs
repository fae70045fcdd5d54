//! The parts of `/v1/state` about the disk, the autopilot and scheduled backups.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::ClusterHealth;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};

use super::Source;
use crate::autopilot::Record;
use crate::register::home;
use crate::state::Server;

/// A disk that takes longer to report its size is left out of the state.
const DISK_TIMEOUT: Duration = Duration::from_millis(100);

/// The file system of the data directory.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct DiskState {
    used_bytes: u64,
    free_bytes: u64,
}

/// Measures the disk on another thread, so that a hung file system cannot block the probes. That
/// thread holds the lock, so there is at most one.
#[derive(Clone, Debug)]
pub(crate) struct DiskGauge(Arc<Mutex<PathBuf>>);

impl DiskGauge {
    pub(crate) fn new(data: &Path) -> Self {
        Self(Arc::new(Mutex::new(data.to_owned())))
    }

    pub(super) async fn read(&self) -> Option<DiskState> {
        let measurement = async {
            let path = Arc::clone(&self.0).lock_owned().await;
            let (sender, receiver) = oneshot::channel();
            let measure = move || _ = sender.send(rustix::fs::statvfs(path.as_path()));
            std::thread::Builder::new().name("disk-space".into()).spawn(measure).ok()?;
            receiver.await.ok()?.ok()
        };
        let found = tokio::time::timeout(DISK_TIMEOUT, measurement).await.ok()??;
        let blocks = [found.f_blocks.saturating_sub(found.f_bfree), found.f_bavail];
        let [used_bytes, free_bytes] = blocks.map(|count| count.saturating_mul(found.f_frsize));
        Some(DiskState { used_bytes, free_bytes })
    }
}

/// The latest record of the autopilot that a node has seen.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct AutopilotState {
    enabled: bool,
    /// Whether an admin command or another operation keeps new changes from starting.
    paused: bool,
    /// The group of the record, if this node sees no quorum in it. The autopilot then changes
    /// nothing, and the other fields may be outdated.
    group_without_quorum: Option<u64>,
    /// The nodes that have been absent for the grace period.
    dead: Vec<u64>,
    /// The running moves, splits and merges.
    changes: Vec<String>,
}

impl AutopilotState {
    pub(super) fn of(source: &Source, health: &ClusterHealth) -> Option<Self> {
        let record = Record::parse(&source.server.exchange().agent.latest_value()).ok()?;
        let without_quorum = health.groups.iter().filter(|group| !group.has_quorum);
        let home = home(&source.view).map(|group| group.number());
        Some(Self {
            group_without_quorum: without_quorum
                .map(|it| it.group.number())
                .find(|number| Some(*number) == home),
            enabled: record.enabled,
            paused: record.holds > 0 || record.paused_by.is_some(),
            dead: record.dead.iter().copied().collect(),
            changes: record.changes(),
        })
    }
}

/// The scheduled backups that a node takes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct BackupState {
    interval_seconds: u64,
    /// The age of the newest backup, if there is one.
    age_seconds: Option<u64>,
    running: bool,
    /// Whether the last attempt failed.
    failed: bool,
}

impl BackupState {
    /// Returns `None` if the node has no schedule.
    pub(super) fn of(server: &Server) -> Option<Self> {
        let status = server.backups();
        (!status.interval().is_zero()).then(|| Self {
            interval_seconds: status.interval().as_secs(),
            age_seconds: status.newest().map(|_| status.age(Duration::ZERO).as_secs()),
            running: status.is_running(),
            failed: status.has_failed(),
        })
    }

    pub(super) fn age_seconds(&self) -> Option<u64> {
        self.age_seconds
    }

    /// Whether the last attempt failed, or the newest backup is older than two intervals.
    pub(super) fn is_behind(&self) -> bool {
        let limit = self.interval_seconds.saturating_mul(2);
        self.failed || self.age_seconds.is_some_and(|age| age > limit)
    }
}
