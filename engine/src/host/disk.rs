//! Connects a shard to its on-disk state machines.

use std::time::{Duration, Instant};

use wal::WalStorage;

use super::Host;
use super::mesh::{Mesh, ShardMessage};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::io::disk::{DiskWorkers, POLL_INTERVAL, SharedStore, StateDir};
use crate::io::snapshot::dir::SnapshotDir;
use crate::shard::{Catalogue, Shard};

/// The start of a node stops waiting for its state machines once none has opened for this time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the threads for the state machines of a shard.
pub(super) fn start_workers(
    store: &SharedStore,
    (index, mesh): (usize, Mesh),
    config: &EngineConfig,
    (shard, catalogue): (&mut Shard<WalStorage>, &Catalogue),
    snapshots: SnapshotDir,
) -> Result<Box<dyn DiskWorkers>, StartError> {
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    let dir = StateDir::open(&config.data, snapshots).map_err(failed)?;
    shard.use_disk_machines();
    for group in dir.list().map_err(failed)?.into_iter().filter(|it| catalogue.is_dead(*it)) {
        shard.destroy_leftover_state(group);
    }
    // A shard with a full queue is awake.
    let wake = Box::new(move || drop(mesh.send(index, ShardMessage::DiskReport)));
    let workers = store.start(format!("n{}-state-{index}", config.node), dir, wake);
    let workers = workers.map_err(|error| StartError::Thread(error.to_string()))?;
    shard.set_reserve_filter(workers.reserve_filter());
    Ok(workers)
}

impl Host {
    /// Blocks while the state machines open. The replicas of slow ones start later.
    pub(super) fn open_disk_machines(&mut self) {
        self.start_disk_tasks();
        let mut progressed_at = Instant::now();
        while self.shard.opening_groups().next().is_some() {
            if progressed_at.elapsed() > OPEN_TIMEOUT {
                let groups = Vec::from_iter(self.shard.opening_groups().map(|group| group.0));
                tracing::warn!(?groups, "state machines are still opening; starting without them");
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
            if self.receive_disk_reports() {
                progressed_at = Instant::now();
            }
        }
    }

    /// Returns whether there were any.
    #[inline]
    pub(super) fn receive_disk_reports(&mut self) -> bool {
        self.disk.is_some() && self.finish_disk_tasks()
    }

    #[inline(never)]
    fn finish_disk_tasks(&mut self) -> bool {
        let Some(mut disk) = self.disk.take() else { return false };
        let mut opened = Vec::new();
        let has_reports = self.with_shard(|shard, io| {
            shard.set_database_state(disk.is_space_low(), disk.must_reopen());
            disk.take_reads(&mut |(group, serial, reply)| {
                shard.finish_disk_read(group, serial, reply, io);
            });
            disk.take_rounds(&mut |round| shard.finish_evaluation(&round, io));
            disk.take_reports(&mut |report| {
                if report.has_opened() {
                    opened.push(report.group());
                }
                shard.finish_disk_task(report, io);
            })
        });
        self.disk = Some(disk);
        for group in opened {
            self.shard.begin_replay(group, |applied| self.wal.reader().rest(group, applied));
        }
        has_reports
    }

    pub(super) fn start_disk_tasks(&mut self) {
        if let Some(disk) = &mut self.disk {
            self.shard.start_disk_tasks(|task| disk.push(task));
            disk.submit();
        }
    }
}
