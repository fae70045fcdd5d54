//! Runs the on-disk state machines of a shard on a thread pool. A runner travels with its task.

mod abandoned;
mod commit;
mod database;
mod evaluators;
mod files;
mod host;
pub(crate) mod pool;
mod readers;
pub(crate) mod snapshot_files;
mod space;

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Sender, unbounded};
use raft_core::GroupId;
use rustix::thread::sched_getaffinity;

use self::commit::Committer;
use self::database::Database;
use self::evaluators::EvaluatorPool;
use self::files::Files;
pub(crate) use self::files::StateDir;
use self::host::ReplicaHost;
use self::pool::{Pool, Spawner};
use self::readers::{FinishedRead, ReaderPool};
use self::space::SpaceMonitor;
use crate::api::disk_machine::{DiskStateMachine, DiskStore};
use crate::api::id_map::GroupMap;
use crate::shard::disk::{
    DiskReport, DiskRunner, DiskTask, EvaluationRound, ReadBuffer, ReserveFilter, StartedRead,
};

/// The interval at which a starting or stopping shard looks for reports.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A shutdown stops waiting for the state machines once no call has returned for this time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

type Runner<S> = Box<DiskRunner<Files<S>>>;
type Finished<S> = (Runner<S>, DiskReport);
/// Tells the shard that there are reports, or that the state of the database has changed.
type Wake = Box<dyn Fn() + Send + Sync>;
type WorkersFactory =
    dyn Fn(String, StateDir, Wake) -> io::Result<Box<dyn DiskWorkers>> + Send + Sync;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a missing file to `None`.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// A node's [`DiskStore`], without its type.
#[derive(Clone)]
pub(crate) struct SharedStore(Arc<WorkersFactory>);

impl SharedStore {
    /// `is_pinned` says whether the shards are. The calling thread must not be one of them.
    pub(crate) fn new(store: impl DiskStore, is_pinned: bool) -> Self {
        let database = Arc::new(Database::new(store));
        let cpus = sched_getaffinity(None).ok().filter(|_| is_pinned);
        Self(Arc::new(move |name, dir, wake| {
            Ok(Box::new(Workers::new(Arc::clone(&database), Spawner::new(name, cpus), dir, wake)?))
        }))
    }

    /// Starts the threads of a shard.
    pub(crate) fn start(
        &self,
        name: String,
        dir: StateDir,
        wake: Wake,
    ) -> io::Result<Box<dyn DiskWorkers>> {
        self.0(name, dir, wake)
    }
}

/// The on-disk state machines of a shard. Dropping it syncs and closes them.
pub(crate) trait DiskWorkers {
    /// Adds a task to those that [`DiskWorkers::submit`] starts.
    fn push(&mut self, task: DiskTask);

    fn submit(&mut self);

    /// Offers a read to the state machine of a group that has no task, on this thread.
    fn read_immediately(
        &mut self,
        group: GroupId,
        serial: u64,
        query: &Bytes,
    ) -> Option<StartedRead>;

    /// Likewise offers an evaluation, and returns it if it is declined.
    fn evaluate_immediately(&mut self, round: Box<EvaluationRound>)
    -> Option<Box<EvaluationRound>>;

    /// Passes the finished evaluations to `take`.
    fn take_rounds(&mut self, take: &mut dyn FnMut(Box<EvaluationRound>));

    /// Passes the results of the finished tasks to `take`. Returns whether there were any.
    fn take_reports(&mut self, take: &mut dyn FnMut(DiskReport)) -> bool;

    /// Passes the results of the reads on views to `take`.
    fn take_reads(&mut self, take: &mut dyn FnMut(FinishedRead));

    /// Whether the database has less than its reserve left.
    fn is_space_low(&self) -> bool;

    /// Whether a shared database waits for all its state machines to close.
    fn must_reopen(&self) -> bool;

    fn reserve_filter(&self) -> Option<ReserveFilter>;

    fn skip_final_sync(&mut self);
}

enum Work {
    Task(DiskTask),
    Close { group: GroupId, syncs: bool, closed: Sender<GroupId> },
}

/// The finished tasks or reads that the shard has not taken yet.
struct Reports<T> {
    all: Mutex<Vec<T>>,
    wake: Arc<Wake>,
}

impl<T> Reports<T> {
    fn new(wake: &Arc<Wake>) -> Arc<Self> {
        Arc::new(Self { all: Mutex::default(), wake: Arc::clone(wake) })
    }

    fn add(&self, add: impl FnOnce(&mut Vec<T>)) {
        let mut all = lock(&self.all);
        let was_empty = all.is_empty();
        add(&mut all);
        drop(all);
        if was_empty {
            (self.wake)();
        }
    }
}

struct Workers<S: DiskStore> {
    /// `None` if the store has no reserve.
    space: Option<SpaceMonitor>,
    database: Arc<Database<S>>,
    dir: Arc<StateDir>,
    /// `None` while the group has a task.
    runners: GroupMap<Option<Runner<S>>>,
    unsubmitted: VecDeque<(Runner<S>, Work)>,
    pool: Pool<(Runner<S>, Work)>,
    committer: Option<Arc<Committer<S>>>,
    reports: Arc<Reports<Finished<S>>>,
    /// An empty buffer to exchange for the reports.
    spare: Vec<Finished<S>>,
    readers: Arc<ReaderPool>,
    reads: Arc<Reports<FinishedRead>>,
    spare_reads: Vec<FinishedRead>,
    read_buffer: ReadBuffer,
    evaluators: Arc<EvaluatorPool>,
    rounds: Arc<Reports<Box<EvaluationRound>>>,
    #[expect(clippy::vec_box, reason = "it is exchanged for the list of `rounds`")]
    spare_rounds: Vec<Box<EvaluationRound>>,
    syncs_on_drop: bool,
}

impl<S: DiskStore> Workers<S> {
    fn new(
        database: Arc<Database<S>>,
        spawner: Spawner,
        dir: StateDir,
        wake: Wake,
    ) -> io::Result<Self> {
        let wake = Arc::new(wake);
        database.add_shard(dir.path(), Arc::downgrade(&wake));
        let reports = Reports::<Finished<S>>::new(&wake);
        let reads = Reports::<FinishedRead>::new(&wake);
        let rounds = Reports::new(&wake);
        let committer =
            database.is_shared().then(|| Committer::start(&spawner, Arc::clone(&reports)));
        let committer = committer.transpose()?.map(Arc::new);
        let space = S::Machine::reserve_filter()
            .map(|_| SpaceMonitor::start(&spawner, Arc::clone(&database), wake));
        Ok(Self {
            space: space.transpose()?,
            readers: Arc::new(readers::start_pool(spawner.clone(), Arc::clone(&reads))?),
            reads,
            spare_reads: Vec::new(),
            read_buffer: ReadBuffer::default(),
            evaluators: Arc::new(evaluators::new_pool(spawner.clone(), Arc::clone(&rounds))),
            rounds,
            spare_rounds: Vec::new(),
            database,
            dir: Arc::new(dir),
            runners: GroupMap::default(),
            unsubmitted: VecDeque::new(),
            committer: committer.clone(),
            reports: Arc::clone(&reports),
            pool: Pool::new(spawner, move |(runner, work)| {
                run(runner, work, committer.as_deref(), &reports);
                None
            })?,
            spare: Vec::new(),
            syncs_on_drop: true,
        })
    }

    /// Returns the runner for the first task of a group.
    #[cold]
    #[inline(never)]
    fn create_runner(&mut self, group: GroupId) -> Runner<S> {
        let earlier = self.runners.insert(group, None);
        assert!(earlier.is_none(), "a group has one task at a time");
        let files = Files::new(Arc::clone(&self.database), Arc::clone(&self.dir), group);
        let (readers, evaluators) = (Arc::clone(&self.readers), Arc::clone(&self.evaluators));
        let host = ReplicaHost::new(group, Arc::clone(&self.database), readers, evaluators);
        Box::new(DiskRunner::with_host(files, Box::new(host)))
    }

    /// Closes the state machines that have no task.
    fn close_idle(&mut self, closed: &Sender<GroupId>) {
        for (&group, runner) in &mut self.runners {
            let close = || Work::Close { group, syncs: self.syncs_on_drop, closed: closed.clone() };
            self.unsubmitted.extend(runner.take().map(|runner| (runner, close())));
        }
        self.pool.submit(&mut self.unsubmitted);
    }
}

/// Runs on a thread of the pool.
#[inline]
fn run<S: DiskStore>(
    mut runner: Runner<S>,
    work: Work,
    committer: Option<&Committer<S>>,
    reports: &Reports<Finished<S>>,
) {
    match work {
        Work::Task(task) => {
            let report = runner.stage(task);
            match committer {
                Some(committer) => committer.finish((runner, report)),
                None => reports.add(|all| all.push((runner, report))),
            }
        }
        Work::Close { group, syncs, closed } => {
            if !syncs {
                runner.discard();
            } else if let Err(cause) = runner.close() {
                tracing::warn!(%group, cause, "failed to sync a state machine at shutdown");
            }
            drop(runner);
            // Fails only if the shutdown has stopped waiting.
            let _ = closed.send(group);
        }
    }
}

impl<S: DiskStore> DiskWorkers for Workers<S> {
    fn push(&mut self, task: DiskTask) {
        let group = task.group();
        let idle = self.runners.get_mut(&group).and_then(Option::take);
        let runner = idle.unwrap_or_else(|| self.create_runner(group));
        self.unsubmitted.push_back((runner, Work::Task(task)));
    }

    fn submit(&mut self) {
        if !self.unsubmitted.is_empty() {
            self.space.iter().for_each(SpaceMonitor::request_measurement);
            self.committer.iter().for_each(|it| it.expect(self.unsubmitted.len()));
            self.pool.submit(&mut self.unsubmitted);
        }
    }

    fn read_immediately(
        &mut self,
        group: GroupId,
        serial: u64,
        query: &Bytes,
    ) -> Option<StartedRead> {
        let runner = self.runners.get_mut(&group)?.as_mut()?;
        if self.database.must_reopen() {
            return None;
        }
        runner.read_immediately(serial, query, &mut self.read_buffer)
    }

    fn evaluate_immediately(
        &mut self,
        round: Box<EvaluationRound>,
    ) -> Option<Box<EvaluationRound>> {
        match self.runners.get_mut(&round.group()) {
            Some(Some(runner)) if !self.database.must_reopen() => {
                runner.evaluate_immediately(round)
            }
            _ => Some(round),
        }
    }

    fn take_rounds(&mut self, take: &mut dyn FnMut(Box<EvaluationRound>)) {
        std::mem::swap(&mut *lock(&self.rounds.all), &mut self.spare_rounds);
        self.spare_rounds.drain(..).for_each(take);
    }

    fn take_reports(&mut self, take: &mut dyn FnMut(DiskReport)) -> bool {
        std::mem::swap(&mut *lock(&self.reports.all), &mut self.spare);
        let has_reports = !self.spare.is_empty();
        for (runner, report) in self.spare.drain(..) {
            if let Some(group) = report.destroyed() {
                self.runners.remove(&group);
            } else if let Some(place @ None) = self.runners.get_mut(&report.group()) {
                *place = Some(runner);
            } else {
                unreachable!("a group with a task has an empty place");
            }
            take(report);
        }
        has_reports
    }

    fn take_reads(&mut self, take: &mut dyn FnMut(FinishedRead)) {
        std::mem::swap(&mut *lock(&self.reads.all), &mut self.spare_reads);
        self.spare_reads.drain(..).for_each(take);
    }

    fn is_space_low(&self) -> bool {
        self.space.as_ref().is_some_and(SpaceMonitor::is_low)
    }

    fn must_reopen(&self) -> bool {
        self.database.must_reopen()
    }

    fn reserve_filter(&self) -> Option<ReserveFilter> {
        S::Machine::reserve_filter()
    }

    fn skip_final_sync(&mut self) {
        self.syncs_on_drop = false;
    }
}

impl<S: DiskStore> Drop for Workers<S> {
    fn drop(&mut self) {
        self.dir.close();
        self.pool.raise_limit();
        let ((sender, closed), mut progressed_at) = (unbounded(), Instant::now());
        self.close_idle(&sender);
        while !self.runners.is_empty() {
            if let Ok(group) = closed.recv_timeout(POLL_INTERVAL) {
                self.runners.remove(&group);
            } else if self.take_reports(&mut drop) {
                self.close_idle(&sender);
            } else if progressed_at.elapsed() < CLOSE_TIMEOUT {
                continue;
            } else {
                let groups = Vec::from_iter(self.runners.keys().map(|group| group.0));
                let Err(error) = self.dir.abandon(&groups) else {
                    tracing::warn!(?groups, "state machines are blocked; stopping without them");
                    return;
                };
                tracing::warn!(?groups, %error, "failed to lock blocked state machines; waiting");
            }
            progressed_at = Instant::now();
        }
    }
}
