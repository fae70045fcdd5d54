//! A range as an on-disk state machine, in the shared database of its node.

use std::collections::BTreeMap;
use std::rc::Rc;

use engine::internal::bare::{DiskReport, DiskRunner, DiskTask, ReplicaFiles};
use engine::{ApplyBatch, DiskStateMachine, GroupId, Index, MachineResult, SnapshotChunks, Splits};

use super::Count;
use super::database::{Database, Head, Name, Tables};
use super::range::{Applier, Range};
use crate::on_disk::{Files, SharedRunners};
use crate::plant::Plant;

/// The storage of one replica. Its directory has only the checkpoint.
#[derive(Clone)]
struct Store {
    directory: Files,
    database: Rc<Database>,
    applier: Applier,
}

impl Store {
    fn commit<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> MachineResult<T> {
        let result = self.database.commit(change)?;
        let checked = self.database.tables().check_disjoint(self.applier.node);
        self.applier.ledger.lock().require(checked);
        Ok(result)
    }

    fn name(&self) -> Name {
        Name::State(self.applier.group)
    }
}

impl ReplicaFiles for Store {
    type Machine = DiskRange;

    fn open(&mut self) -> MachineResult<DiskRange> {
        self.directory.touch()?;
        let stored = self.database.tables().head(self.name());
        let head = stored.unwrap_or_else(|| {
            let namespace = match self.applier.plant {
                Some(Plant::RestoreReusesNamespace) => 0,
                _ => self.database.new_namespace(),
            };
            Rc::new(Head { namespace, applied: Index(0), range: Range::new(self.applier.group) })
        });
        Ok(DiskRange { head, store: self.clone(), _guard: self.database.acquire() })
    }

    fn destroy(&mut self, calls_hook: bool) -> MachineResult {
        self.directory.destroy(calls_hook)?;
        if calls_hook {
            self.commit(|tables| tables.delete(self.name(), self.applier.plant))?;
            self.database.sync()?;
        }
        Ok(())
    }

    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>> {
        self.directory.read_checkpoint()
    }

    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult {
        self.directory.write_checkpoint(checkpoint)
    }

    fn restore(&self, index: Index, machine: &mut DiskRange) -> MachineResult {
        self.directory.read_snapshot(index)?.iter().try_for_each(|chunk| machine.restore(chunk))
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn adopt_part(&mut self) -> MachineResult {
        let had_part = self.commit(|tables| tables.adopt(self.applier.group))?;
        self.applier.ledger.lock().counts().add_if(had_part, Count::Adopted);
        Ok(())
    }

    fn discard_part(&mut self, child: GroupId) -> MachineResult {
        let had_part = self.commit(|tables| tables.delete(Name::Part(child), None))?;
        self.applier.ledger.lock().counts().add_if(had_part, Count::Discarded);
        Ok(())
    }
}

/// It reads its rows from the database in each call, so it shows any damage by another group.
struct DiskRange {
    head: Rc<Head>,
    store: Store,
    _guard: Rc<()>,
}

impl DiskRange {
    fn load(&self) -> Range {
        self.store.database.tables().load(&self.head)
    }
}

impl DiskStateMachine for DiskRange {
    fn applied_index(&self) -> Index {
        self.head.applied
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let (mut range, namespace) = (self.load(), self.head.namespace);
        let parts = self.store.applier.apply(&mut range, batch);
        let head = |range: Range| Head { namespace, applied: range.applied, range };
        self.head = self.store.commit(|tables| {
            for (child, part) in parts {
                tables.delete(Name::Part(child), None);
                tables.store(Name::Part(child), head(part));
            }
            tables.store(self.store.name(), head(range))
        })?;
        Ok(())
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        self.load().read(query[0], reply);
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        self.store.directory.touch()?;
        self.store.database.sync()
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Ok(Box::new(std::iter::once(self.load().encode()).map(Ok)))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        let (range, namespace) = (self.store.applier.restore(chunk)?, self.head.namespace);
        // A store may or may not restore its applied index.
        let applied =
            if self.store.applier.node.is_multiple_of(2) { range.applied } else { Index(0) };
        let head = Head { namespace, applied, range };
        self.head = self.store.commit(|tables| tables.store(self.store.name(), head))?;
        Ok(())
    }

    fn splits(&self) -> Option<&Splits> {
        Some(&self.head.range.splits)
    }
}

/// The ranges of a running shard.
pub(super) struct RangeRunners {
    database: Rc<Database>,
    applier: Applier,
    runners: BTreeMap<GroupId, DiskRunner<Store>>,
}

impl RangeRunners {
    pub(super) fn new(database: Rc<Database>, applier: Applier) -> Self {
        Self { database, applier, runners: BTreeMap::new() }
    }
}

impl SharedRunners for RangeRunners {
    fn run(&mut self, task: DiskTask, directory: Files) -> DiskReport {
        let group = task.group();
        let runner = self.runners.entry(group).or_insert_with(|| {
            let (database, applier) = (Rc::clone(&self.database), self.applier.of(group));
            let store = Store { directory, database, applier };
            DiskRunner::on_shared_database(store, self.database.reopen_flag())
        });
        runner.run(task)
    }

    fn digest(&self, group: GroupId) -> Option<u64> {
        Some(self.runners.get(&group)?.machine()?.load().digest())
    }
}
