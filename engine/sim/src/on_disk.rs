//! On-disk state machines. Their tasks take time, a crash loses their unsynced state, and a node
//! may crash between any two of their file operations. A start may find a checkpoint or a database
//! missing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use engine::internal::bare::{DiskRecovery, DiskReport, DiskRunner, DiskTask, ReplicaFiles};
use engine::{
    ApplyBatch, DiskStateMachine, Entry, GroupId, Index, MachineResult, Mailbox, Replies,
    SnapshotChunks, StateMachine,
};
use raft_core::{SnapshotMeta, Storage};

use crate::cluster::Cluster;
use crate::machine::{MachineFactory, snapshot_chunks};
use crate::machine_faults::{Injected, Injector, Method};
use crate::node::Input;
use crate::queue::Event;
use crate::rng::Rng;
use crate::snapshots::SnapshotStore;
use crate::{NANOS_PER_MS, Nanos};

/// A batch that ends at a multiple of this index becomes durable without a sync.
const FLUSH_EVERY: u64 = 29;

/// The part of a replica's directory that survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableState {
    checkpoint: Option<Vec<u8>>,
    applied: Index,
    chunks: Vec<Vec<u8>>,
}

impl DurableState {
    /// An empty database with a later checkpoint counts as lost, so that case is left out.
    pub(crate) fn roll_back(&mut self, backup: Self, keeps_checkpoint: bool) {
        let current = std::mem::replace(self, backup);
        if keeps_checkpoint && self.applied > Index(0) {
            self.checkpoint = current.checkpoint;
        }
    }
}

/// The part of a replica that is missing at a start.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    Checkpoint,
    Database,
}

impl Loss {
    pub(crate) fn choose(now: Nanos, group: GroupId) -> Option<Self> {
        let losses = [Self::Checkpoint, Self::Database, Self::Database];
        losses.get(Rng::new(now ^ group.0).index(4)).copied()
    }

    /// Exchanges this part of two states.
    fn swap(self, a: &mut DurableState, b: &mut DurableState) {
        if matches!(self, Self::Database) {
            std::mem::swap(a, b);
        }
        std::mem::swap(&mut a.checkpoint, &mut b.checkpoint);
    }
}

/// The directory of one replica.
#[derive(Clone)]
pub(crate) struct Files {
    group: GroupId,
    store: Rc<RefCell<SnapshotStore>>,
    machines: MachineFactory,
    /// Counts the writes down to the one before which the node crashes.
    crash_at: Rc<Cell<u64>>,
    /// Whether the current task has restored a snapshot.
    has_restored: Rc<Cell<bool>>,
    injector: Rc<RefCell<Option<Injector>>>,
}

impl Files {
    fn inject(&self, method: Method) -> Injected {
        self.injector.borrow_mut().as_mut().map(|it| it.choose(method)).unwrap_or_default()
    }

    /// Creates the directory, unless the node crashes first.
    pub(crate) fn touch(&self) -> MachineResult {
        self.write(|_| ())
    }

    pub(crate) fn read_snapshot(&self, index: Index) -> MachineResult<Vec<Vec<u8>>> {
        let store = self.store.borrow();
        Ok(store.find(self.group, index).ok_or("the snapshot file is missing")?.chunks.clone())
    }

    fn write(&self, change: impl FnOnce(&mut DurableState)) -> MachineResult {
        self.crash_at.set(self.crash_at.get().saturating_sub(1));
        if self.crash_at.get() == 0 {
            return Err("the node crashes".into());
        }
        change(self.store.borrow_mut().states.entry(self.group).or_default());
        Ok(())
    }
}

impl ReplicaFiles for Files {
    type Machine = DiskMachine;

    fn open(&mut self) -> MachineResult<DiskMachine> {
        self.inject(Method::Open).result()?;
        self.touch()?;
        let (store, mut state) = (self.store.borrow(), (self.machines)(self.group));
        let DurableState { applied, chunks, .. } = &store.states[&self.group];
        chunks.iter().try_for_each(|chunk| state.restore_chunk(chunk))?;
        Ok(DiskMachine { state, applied: *applied, files: self.clone() })
    }

    fn destroy(&mut self, _calls_hook: bool) -> MachineResult {
        self.write(|state| state.checkpoint = None)?;
        self.inject(Method::Destroy).result()?;
        self.touch()?;
        self.store.borrow_mut().states.remove(&self.group);
        Ok(())
    }

    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>> {
        Ok(self.store.borrow().states.get(&self.group).and_then(|it| it.checkpoint.clone()))
    }

    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult {
        self.write(|state| state.checkpoint = Some(checkpoint.to_vec()))
    }

    fn restore(&self, index: Index, machine: &mut DiskMachine) -> MachineResult {
        let chunks = self.read_snapshot(index)?;
        self.has_restored.set(true);
        chunks.iter().try_for_each(|chunk| machine.restore(chunk))
    }

    fn shares_database(&self) -> bool {
        self.group.0.is_multiple_of(2)
    }

    fn commit_applied(&mut self, machine: &mut DiskMachine) -> MachineResult {
        self.inject(Method::Commit).result()?;
        if machine.applied.0.is_multiple_of(FLUSH_EVERY) { machine.sync() } else { Ok(()) }
    }
}

/// The usual simulated state machine, which a sync copies to its directory.
pub(crate) struct DiskMachine {
    state: Box<dyn StateMachine>,
    applied: Index,
    files: Files,
}

impl DiskStateMachine for DiskMachine {
    fn applied_index(&self) -> Index {
        self.files.inject(Method::AppliedIndex).panic_on_failure();
        self.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let mut replies = Replies::default();
        while let Some((id, command, reply)) = batch.next_entry() {
            if std::mem::replace(&mut self.applied, id.index) >= id.index {
                return Err(format!("entry {id} is applied again").into());
            }
            let entries = [Entry::command(id, command.clone())];
            self.state.apply(&mut ApplyBatch::new(&entries, &mut replies));
            reply.extend_from_slice(replies.reply(0));
        }
        self.files.inject(Method::Apply).result()
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        self.state.read(query, reply);
        self.files.inject(Method::Read).result()
    }

    fn sync(&mut self) -> MachineResult {
        self.files.inject(Method::Sync).result()?;
        let chunks = snapshot_chunks(&mut *self.state);
        self.files.write(|state| (state.applied, state.chunks) = (self.applied, chunks))
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        self.files.inject(Method::Snapshot).result()?;
        let next = self.files.inject(Method::NextChunk);
        let chunks = snapshot_chunks(&mut *self.state);
        Ok(Box::new(chunks.into_iter().map(move |chunk| next.result().map(|()| chunk))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.state.restore_chunk(chunk)?;
        self.files.inject(Method::Restore).result()
    }

    fn finish_restore(&mut self) -> MachineResult {
        self.files.inject(Method::FinishRestore).result()
    }

    fn digest(&mut self) -> MachineResult<Option<u64>> {
        self.files.inject(Method::Digest).result().map(|()| Some(self.state.digest()))
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.files.inject(Method::Summary).panic_on_failure();
        self.state.mailbox()
    }

    fn timer_command(&self) -> Option<engine::Bytes> {
        self.files.inject(Method::Summary).panic_on_failure();
        None
    }

    fn is_settled(&self) -> bool {
        self.files.inject(Method::Summary).panic_on_failure();
        true
    }
}

/// The state machines of a running shard, in a workload with one database per node.
pub(crate) trait SharedRunners {
    /// `directory` has the checkpoint and the snapshot files of the task's replica.
    fn run(&mut self, task: DiskTask, directory: Files) -> DiskReport;

    fn serve_immediately(&mut self, _group: GroupId, _query: &Bytes) -> Option<Bytes> {
        None
    }

    fn digest(&self, group: GroupId) -> Option<u64>;
}

/// The on-disk state machines of a running shard.
pub(crate) struct Runners {
    files: Files,
    runners: BTreeMap<GroupId, DiskRunner<Files>>,
    /// If set, these replace `runners`.
    shared: Option<Box<dyn SharedRunners>>,
    tasks: BTreeMap<GroupId, DiskTask>,
}

impl Runners {
    pub(crate) fn new(
        store: &Rc<RefCell<SnapshotStore>>,
        machines: MachineFactory,
        shared: Option<Box<dyn SharedRunners>>,
    ) -> Self {
        let (store, crash_at) = (Rc::clone(store), Rc::new(Cell::new(u64::MAX)));
        let files = Files {
            group: GroupId(0),
            store,
            machines,
            crash_at,
            has_restored: Rc::default(),
            injector: Rc::default(),
        };
        Self { files, runners: BTreeMap::new(), shared, tasks: BTreeMap::new() }
    }

    /// Opens a state. Also returns the snapshot that its replica starts from. If `loss` keeps
    /// the replica from starting, an operator puts the missing part back.
    pub(crate) fn recover(
        &mut self,
        group: GroupId,
        log: &impl Storage,
        loss: Option<Loss>,
    ) -> Result<(DiskRecovery, Option<SnapshotMeta>), String> {
        let store = Rc::clone(&self.files.store);
        if let Some(loss) = loss {
            let mut aside = DurableState::default();
            let mut swap =
                || loss.swap(store.borrow_mut().states.entry(group).or_default(), &mut aside);
            swap();
            if let Ok((state, meta)) = self.recover(group, log, None)
                && meta.as_ref().map_or(Index(0), |it| it.last.index).next() >= log.first_index()
            {
                return Ok((state, meta));
            }
            self.runners.remove(&group);
            swap();
        }
        let mut state = self.of(group).open(log.last_index() > Index(0))?;
        let meta = state.match_log(log, || Some(store.borrow().newest(group)?.meta.clone()))?;
        Ok((state, meta))
    }

    fn of(&mut self, group: GroupId) -> &mut DiskRunner<Files> {
        let create = || DiskRunner::new(Files { group, ..self.files.clone() });
        self.runners.entry(group).or_insert_with(create)
    }

    fn run(&mut self, task: DiskTask) -> DiskReport {
        let group = task.group();
        match &mut self.shared {
            Some(shared) => shared.run(task, Files { group, ..self.files.clone() }),
            None => self.of(group).run(task),
        }
    }

    pub(crate) fn serve_immediately(&mut self, group: GroupId, query: &Bytes) -> Option<Bytes> {
        self.shared.as_mut()?.serve_immediately(group, query)
    }

    pub(crate) fn digest(&self, group: GroupId) -> Option<u64> {
        if let Some(shared) = &self.shared {
            return shared.digest(group);
        }
        Some(self.runners.get(&group)?.machine()?.state.digest())
    }
}

impl Cluster {
    /// Call it after each turn.
    pub(crate) fn start_disk_tasks(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let Some(host) = &mut node.host else { return };
        let Some(runners) = &mut host.runners else { return };
        host.shard.start_disk_tasks(|task| {
            let group = task.group();
            let mut at = self.now
                + self.rng.between(10, self.plan.task_micros_max) * 1000 * node.disk_slowness;
            if let Some(faults) = &self.machine_faults {
                at = faults.delay(node.node, at, &mut self.rng);
            } else if self.healed.is_none() && self.rng.one_in(100) {
                let pause_ms = if self.rng.one_in(30) { 12_000 } else { self.rng.below(500) };
                at = (at + pause_ms * NANOS_PER_MS).min(self.plan.faults_for).max(at);
                self.stalled_until = self.stalled_until.max(at);
            }
            assert!(runners.tasks.insert(group, task).is_none(), "group {group} has two tasks");
            self.queue.push(at, Event::DiskTask { node: place, starts: node.starts, group });
        });
    }

    pub(crate) fn run_disk_task(&mut self, place: usize, starts: u64, group: GroupId) {
        if self.outage().stuck == Some(group) {
            let task = Event::DiskTask { node: place, starts, group };
            return self.queue.push(self.now + 100 * NANOS_PER_MS, task);
        }
        let node = &mut self.nodes[place];
        let host = node.host.as_mut().filter(|_| node.starts == starts);
        let Some(runners) = host.and_then(|host| host.runners.as_mut()) else { return };
        let Some(task) = runners.tasks.remove(&group) else { return };
        // Most tasks write twice at most, and restores up to five times.
        let write = self.rng.between(1, 5);
        let has_faults = self.healed.is_none() && !self.plan.faults.is_empty();
        let crashes = has_faults && self.rng.one_in(if write > 2 { 4 } else { 60 });
        runners.files.crash_at.set(if crashes { write } else { u64::MAX });
        let faults = self.machine_faults.as_ref();
        runners
            .files
            .injector
            .replace(faults.and_then(|it| it.injector(node.node, self.now, &mut self.rng)));
        let report = runners.run(task);
        self.trace.note(self.now, &[41, place as u64, group.0], || {
            format!("node {} ends a task: {report:?}", self.plan.name(place))
        });
        let crashes_after = runners.files.has_restored.take() && has_faults && self.rng.one_in(2);
        if runners.files.crash_at.get() == 0 || crashes_after {
            return self.kill(place, true);
        }
        self.push_input(place, Input::DiskReport(report));
    }
}
