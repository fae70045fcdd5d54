//! Runs the on-disk state machines of a shard on a thread pool.

mod files;
mod pool;
pub(crate) mod snapshot_files;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::{Receiver, Sender, unbounded};
use raft_core::GroupId;
use rustix::thread::{CpuSet, sched_getaffinity};

use self::files::Files;
pub(crate) use self::files::StateDir;
use self::pool::Pool;
use crate::api::disk_machine::DiskStore;
use crate::shard::disk::{DiskRecovery, DiskReport, DiskRunner, DiskTask};

/// A [`DiskRunner`] without the type of its state machine.
trait Runner: Send + Sync {
    fn open(&self, has_log: bool) -> Result<DiskRecovery, String>;
    fn run(&self, task: DiskTask) -> DiskReport;
    fn close(&self) -> Result<(), String>;
}

/// Only `close` can find the mutex locked, because a group has one task at a time.
impl<S: DiskStore> Runner for Mutex<DiskRunner<Files<S>>> {
    fn open(&self, has_log: bool) -> Result<DiskRecovery, String> {
        self.lock().unwrap_or_else(PoisonError::into_inner).open(has_log)
    }

    fn run(&self, task: DiskTask) -> DiskReport {
        self.lock().unwrap_or_else(PoisonError::into_inner).run(task)
    }

    fn close(&self) -> Result<(), String> {
        self.lock().unwrap_or_else(PoisonError::into_inner).close()
    }
}

type RunnerFactory = dyn Fn(Arc<StateDir>, GroupId) -> Arc<dyn Runner> + Send + Sync;

/// A node's [`DiskStore`], and the CPUs that it may use.
#[derive(Clone)]
pub(crate) struct SharedStore {
    runners: Arc<RunnerFactory>,
    cpus: Option<CpuSet>,
}

impl SharedStore {
    /// `is_pinned` says whether the shards are. The calling thread must not be one of them.
    pub(crate) fn new(store: impl DiskStore, is_pinned: bool) -> Self {
        let store = Arc::new(store);
        let runners = move |dir, group| -> Arc<dyn Runner> {
            Arc::new(Mutex::new(DiskRunner::new(Files::new(Arc::clone(&store), dir, group))))
        };
        let cpus = sched_getaffinity(None).ok().filter(|_| is_pinned);
        Self { runners: Arc::new(runners), cpus }
    }
}

/// The on-disk state machines of a shard. Dropping it syncs and closes them.
pub(crate) struct DiskWorkers {
    store: SharedStore,
    dir: Arc<StateDir>,
    runners: BTreeMap<GroupId, Arc<dyn Runner>>,
    pool: Pool,
    reports: (Sender<DiskReport>, Receiver<DiskReport>),
    /// Tells the shard that there is a report.
    wake: Arc<dyn Fn() + Send + Sync>,
    syncs_on_drop: bool,
}

impl DiskWorkers {
    pub(crate) fn new(
        name: String,
        store: SharedStore,
        dir: StateDir,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (pool, dir, wake) = (Pool::new(name, store.cpus)?, Arc::new(dir), Arc::new(wake));
        let (runners, reports) = (BTreeMap::new(), unbounded());
        Ok(Self { store, dir, runners, pool, reports, wake, syncs_on_drop: true })
    }

    pub(crate) fn skip_final_sync(&mut self) {
        self.syncs_on_drop = false;
    }

    pub(crate) fn dir(&self) -> &StateDir {
        &self.dir
    }

    fn runner(&mut self, group: GroupId) -> Arc<dyn Runner> {
        let create = || (self.store.runners)(Arc::clone(&self.dir), group);
        Arc::clone(self.runners.entry(group).or_insert_with(create))
    }

    /// Opens state machines in parallel, and blocks until all are open or have failed. Each group
    /// comes with whether it has a log.
    pub(crate) fn open(
        &mut self,
        groups: impl Iterator<Item = (GroupId, bool)>,
    ) -> BTreeMap<GroupId, Result<DiskRecovery, String>> {
        let (sender, results) = unbounded();
        for (group, has_log) in groups {
            let (runner, sender) = (self.runner(group), sender.clone());
            self.pool.run(move || drop(sender.send((group, runner.open(has_log)))));
        }
        drop(sender);
        results.into_iter().inspect(|_| self.pool.note_finished()).collect()
    }

    pub(crate) fn start(&mut self, task: DiskTask) {
        let runner = self.runner(task.group());
        let (reports, wake) = (self.reports.0.clone(), Arc::clone(&self.wake));
        self.pool.run(move || {
            // Cannot fail: the receiver outlives the pool.
            let _ = reports.send(runner.run(task));
            wake();
        });
    }

    pub(crate) fn take_report(&mut self) -> Option<DiskReport> {
        let report = self.reports.1.try_recv().ok()?;
        self.pool.note_finished();
        if let Some(group) = report.destroyed() {
            self.runners.remove(&group);
        }
        Some(report)
    }
}

impl Drop for DiskWorkers {
    fn drop(&mut self) {
        self.dir.close();
        self.runners.retain(|_, _| self.syncs_on_drop);
        for (group, runner) in std::mem::take(&mut self.runners) {
            self.pool.run(move || {
                if let Err(cause) = runner.close() {
                    tracing::warn!(%group, cause, "failed to sync a state machine at shutdown");
                }
            });
        }
    }
}
