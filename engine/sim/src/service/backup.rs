//! The operator's calls of the production backup and restore, which it repeats until they succeed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use engine::internal::procedure::Clock as _;
use engine::{DiskStateMachine, DiskStore, GroupId, LogId, MachineResult};
use futures_lite::future;
use ranges::bare::{AdminIo, AdminProcedures, FIRST_RANGE, Store};
use ranges::storage::MemoryStorage;
use ranges::{AdminError, Config, Progress};

use super::runtime::Runtime;
use super::simulation::Settings;
use crate::NANOS_PER_MS;
use crate::calls::{CallIo, MemoryFiles, Operation, Procedure, TIMEOUT};
use crate::cluster::Cluster;
use crate::node::WALL_START_MS;
use crate::snapshots::Snapshot;

const DIRECTORY: &str = "/backup";

type AdminResult<T> = Result<T, AdminError>;

/// All keys of a simulated cluster at one instant. See [`World::backup`](crate::World::backup).
#[derive(Clone, Debug)]
pub struct Backup {
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The highest group number that the cluster had used.
    last_number: u64,
}

impl Backup {
    /// Returns the group number and the file of each range.
    fn ranges(&self) -> impl Iterator<Item = (u64, Snapshot)> {
        self.files.iter().filter_map(|(path, data)| {
            let number = path.file_stem()?.to_str()?.strip_prefix("range-")?.parse().ok()?;
            Some((number, Snapshot::decode(&data[..]).ok()?))
        })
    }
}

/// The node of an `Admin`.
struct AdminNode {
    io: CallIo,
    config: Config,
    settings: Settings,
    /// The time at which the call began.
    unix_ms: u64,
}

impl AdminIo for AdminNode {
    type Engine = CallIo;
    type ScratchDir = ();

    fn engine(&self) -> &CallIo {
        &self.io
    }

    fn config(&self) -> &Config {
        &self.config
    }

    fn service_name(&self) -> &'static str {
        self.settings.service_name
    }

    fn service_version(&self) -> u8 {
        self.settings.command_version
    }

    fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    fn check_caller(&self) -> AdminResult<()> {
        Ok(())
    }

    fn memory_store(&self) -> io::Result<Store> {
        Ok(self.settings.open_store(MemoryStorage::default()))
    }

    fn scratch_store(&self, _: &Path) -> io::Result<((), Store)> {
        Ok(((), self.memory_store()?))
    }

    async fn repeat_during<T>(
        &self,
        interval: Duration,
        chore: impl AsyncFn(&Self) + Sync,
        work: impl Future<Output = T>,
    ) -> T {
        let repeat = async {
            loop {
                self.io.sleep(interval).await;
                chore(self).await;
            }
        };
        future::or(work, repeat).await
    }

    async fn for_each<A: Sync, T: Send>(
        &self,
        items: &[A],
        job: impl AsyncFn(&Self, &A) -> T + Sync,
    ) -> Vec<T> {
        let mut jobs = Vec::from_iter(items.iter().map(|item| (Box::pin(job(self, item)), None)));
        future::poll_fn(|context| {
            for (job, result) in jobs.iter_mut().filter(|(_, result)| result.is_none()) {
                if let Poll::Ready(ended) = job.as_mut().poll(context) {
                    *result = Some(ended);
                }
            }
            match jobs.iter().all(|(_, result)| result.is_some()) {
                true => Poll::Ready(jobs.drain(..).filter_map(|(_, result)| result).collect()),
                false => Poll::Pending,
            }
        })
        .await
    }
}

impl Runtime {
    /// Makes one call of an operation. Fails if that is interrupted.
    async fn call_admin<T: 'static>(
        &self,
        operation: &RefCell<Operation>,
        procedure: impl AsyncFnOnce(AdminProcedures<'_, AdminNode>) -> AdminResult<T> + 'static,
    ) -> Result<T, String> {
        let call = {
            let mut cluster = self.cluster();
            let (settings, mut config) =
                (cluster.service().settings.clone(), Config::new(0, "", []));
            (config.placement, config.replicas) =
                (settings.placement.clone(), cluster.plan.replicas);
            let unix_ms = WALL_START_MS + cluster.now / NANOS_PER_MS;
            cluster.begin_call(&operation.borrow(), |io| async move {
                let node = AdminNode { io, config, settings, unix_ms };
                procedure(AdminProcedures::new(&node, TIMEOUT)).await
            })
        };
        let failure = match call {
            None => "its node is down".to_owned(),
            Some(call) => match call.await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => error.to_string(),
                Err(_) => {
                    operation.borrow_mut().interruptions += 1;
                    "it was interrupted".to_owned()
                }
            },
        };
        Err(format!("Recovery: the {:?} fails: {failure}", operation.borrow().procedure))
    }

    pub(super) async fn backup(&self) -> Backup {
        let operation = RefCell::new(Operation::new(Procedure::Backup, GroupId(0)));
        let attempt = async || {
            // Each call needs an empty directory.
            let files = MemoryFiles::default();
            operation.borrow_mut().files = files.clone();
            self.call_admin(&operation, async move |admin| {
                if let Err(error) = admin.backup(Path::new(DIRECTORY), |_| {}).await {
                    let left = Vec::from_iter(files.contents().into_keys());
                    assert!(left.is_empty(), "a failed backup has left {left:?}: {error}");
                    return Err(error);
                }
                files.lose_unsynced();
                Ok(admin.verified_manifest(Path::new(DIRECTORY)))
            })
            .await
        };
        let manifest = self.eventually(attempt).await;
        let (mut cluster, operation) = (self.cluster(), operation.into_inner());
        let last_number = manifest.as_ref().map_or(0, |manifest| manifest.last_number());
        let backup = Backup { files: operation.files.contents(), last_number };
        match manifest.map_err(Into::into).and_then(|_| cluster.locks_in(&backup)) {
            Ok(locks) => cluster.count("backups", "locks in backups", locks),
            Err(error) => cluster.fail(format!("Backup Is Durable: after a crash, {error}")),
        }
        let has_faults = cluster.healed.is_none();
        cluster.note(format!("OPERATOR has a backup of {} ranges", backup.ranges().count()));
        cluster.count("backups", "backups", true);
        cluster.count("backups", "backups during faults", has_faults);
        cluster.count("backups", "backups after an interruption", operation.interruptions > 0);
        backup
    }

    /// Loads a backup into the cluster, which is new. Its only faults are those that aim at calls.
    pub(super) async fn restore(&self, backup: &Backup) {
        let restored = |(number, file): (u64, Snapshot)| {
            // The cluster was founded with the first generation of the first range.
            let next = GroupId(number).next_generation().filter(|_| number == FIRST_RANGE.number());
            (next.unwrap_or(GroupId(number)), file.meta.last)
        };
        let ranges: Vec<(GroupId, LogId)> = backup.ranges().map(restored).collect();
        self.cluster().service().ledger.borrow_mut().skip_splits_up_to(backup.last_number);
        ranges.iter().for_each(|(group, last)| self.cluster().oracle.record_seed(*group, *last));
        let files = MemoryFiles::with(&backup.files);
        let operation = Operation { files, ..Operation::new(Procedure::Restore, GroupId(0)) };
        let (operation, has_all_ranges) = (RefCell::new(operation), Rc::new(Cell::new(false)));
        let attempt = async || {
            let has_all_ranges = Rc::clone(&has_all_ranges);
            self.call_admin(&operation, async move |admin| {
                let report = |it: Progress| {
                    has_all_ranges.set(has_all_ranges.get() || it.ranges_done == it.ranges);
                };
                match admin.restore(Path::new(DIRECTORY), report).await {
                    // An earlier call was interrupted after its last change.
                    Err(AdminError::NotEmpty) if has_all_ranges.get() => Ok(()),
                    restored => restored.map(drop),
                }
            })
            .await
        };
        self.eventually(attempt).await;
        self.cluster().lifecycle.active.extend(ranges.iter().map(|(id, _)| (id.number(), *id)));
        self.eventually(async || {
            if let Some(operation) = self.read_record().await?.1.paused_by {
                return Err(format!("Recovery: {operation} is unfinished"));
            }
            self.cluster().check_service_recovered()
        })
        .await;
        let (mut cluster, was_interrupted) = (self.cluster(), operation.borrow().interruptions > 0);
        cluster.note("OPERATOR has restored the backup".to_owned());
        cluster.count("backups", "restores", true);
        cluster.count("backups", "restores after an interruption", was_interrupted);
        cluster.count("backups", "restored ranges", ranges.len() as u64);
    }
}

impl Cluster {
    /// Loads each range of a backup, and returns the number of their locks.
    fn locks_in(&self, backup: &Backup) -> MachineResult<u64> {
        let mut locks = 0;
        for (number, file) in backup.ranges() {
            let store = self.service().settings.open_store(MemoryStorage::default());
            let mut machine = store.open(GroupId(number), Path::new(""))?;
            file.chunks.iter().try_for_each(|chunk| machine.restore(chunk))?;
            locks += machine.info().locks;
        }
        Ok(locks)
    }

    pub(crate) fn count_admin_interruption(
        &mut self,
        procedure: Procedure,
        step: &'static str,
        has_crashed: bool,
    ) {
        let (area, labels) = match procedure {
            Procedure::Backup => ("backup at", ["backups dropped", "backups ended by a crash"]),
            _ => ("restore at", ["restores dropped", "restores ended by a crash"]),
        };
        self.count("interrupted", labels[usize::from(has_crashed)], true);
        self.count(area, step, true);
    }
}
