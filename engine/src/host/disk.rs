//! Connects a shard to its on-disk state machines.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, SnapshotMeta};
use wal::{Wal, WalStorage};

use super::Host;
use super::mesh::{Mesh, ShardMessage};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::io::disk::{DiskWorkers, SharedStore, StateDir};
use crate::io::snapshot::dir::SnapshotDir;
use crate::shard::disk::DiskRecovery;
use crate::shard::{Catalogue, Shard};

/// The on-disk state machines of a shard that is starting.
pub(super) struct DiskStartup {
    workers: DiskWorkers,
    snapshots: SnapshotDir,
    opened: BTreeMap<GroupId, Result<DiskRecovery, String>>,
    /// The destroyed replicas that still have a directory.
    leftovers: Vec<GroupId>,
}

impl DiskStartup {
    /// Opens the state machine of each replica in the catalogue.
    pub(super) fn open(
        store: SharedStore,
        (index, mesh): (usize, Mesh),
        config: &EngineConfig,
        (catalogue, wal): (&Catalogue, &Wal),
        snapshots: SnapshotDir,
    ) -> Result<Self, StartError> {
        let failed = |error| StartError::Folder { path: config.data.clone(), error };
        let dir = StateDir::open(&config.data, snapshots.clone()).map_err(failed)?;
        let mut leftovers = dir.list().map_err(failed)?;
        leftovers.retain(|group| catalogue.is_dead(*group));
        // A shard with a full queue is awake.
        let wake = move || drop(mesh.send(index, ShardMessage::DiskReport));
        let mut workers =
            DiskWorkers::new(format!("n{}-state-{index}", config.node), store, dir, wake)
                .map_err(|error| StartError::Thread(error.to_string()))?;
        let with_log = |group| (group, wal.reader().last_index(group) > Index(0));
        let opened = workers.open(catalogue.origins().map(|origin| with_log(origin.group)));
        Ok(Self { workers, snapshots, opened, leftovers })
    }

    /// Returns the snapshot that a replica starts from. `files` are sorted newest first.
    ///
    /// # Errors
    /// If the replica cannot start, with whether the fault is in its log.
    pub(super) fn match_log(
        &mut self,
        group: GroupId,
        log: &WalStorage,
        files: &[Index],
    ) -> Result<Option<SnapshotMeta>, bool> {
        let meta = |index: &Index| Some(self.snapshots.read(group, *index).ok()?.meta().clone());
        let dir = self.workers.dir().of_group(group);
        let opened = self.opened.get_mut(&group).ok_or(false)?;
        if opened.as_ref().is_ok_and(|state| !state.has_checkpoint()) {
            tracing::warn!(
                %group, dir = %dir.display(),
                "state machine has no checkpoint; its state is kept unused until the log or a \
                 snapshot replaces it. If this directory was moved, stop the node and put it back"
            );
        }
        match opened {
            Ok(state) => state.match_log(log, || files.iter().find_map(meta)).map_err(|cause| {
                tracing::error!(
                    %group, cause,
                    "replica not started: its state machine is ahead of its log. Check the data \
                     directory; if the log is lost, repair or replace the replica"
                );
                true
            }),
            Err(cause) => {
                tracing::error!(
                    %group, cause, dir = %dir.display(),
                    "replica not started: its state machine failed to open. Other groups are \
                     unaffected. If the state is lost and the group has a leader, stop this node \
                     and delete the file CHECKPOINT in this directory to rebuild it"
                );
                Err(false)
            }
        }
    }

    /// Attaches the state machines to the replicas, which must all have been added.
    pub(super) fn finish(
        self,
        shard: &mut Shard<WalStorage>,
        files: &BTreeMap<GroupId, Vec<Index>>,
    ) -> Box<DiskWorkers> {
        shard.use_disk_machines();
        for (group, recovery) in self.opened {
            shard.recover_on_disk(
                group,
                recovery.ok(),
                files.get(&group).map_or(&[], Vec::as_slice),
            );
        }
        self.leftovers.into_iter().for_each(|group| shard.destroy_leftover_state(group));
        Box::new(self.workers)
    }
}

impl Host {
    pub(super) fn receive_disk_reports(&mut self) {
        while let Some(report) = self.disk.as_mut().and_then(|disk| disk.take_report()) {
            self.with_shard(|shard, io| shard.finish_disk_task(report, io));
        }
    }

    pub(super) fn start_disk_tasks(&mut self) {
        if let Some(disk) = &mut self.disk {
            self.shard.start_disk_tasks(|task| disk.start(task));
        }
    }
}
