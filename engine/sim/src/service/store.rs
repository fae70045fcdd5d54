//! The production store of a node, on simulated files, with checks of its states.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use engine::internal::bare::{DiskReport, DiskRunner, DiskTask, ReplicaFiles};
use engine::{DiskStateMachine, DiskStore, GroupId, Index, MachineResult};
use ranges::bare::{Bounds, Machine, Store};

use super::bad_blocks::{FaultyStorage, without_faults};
use super::damage::{Damage, has_wrong_value, with_divergence};
use super::ledger::{Change, Ledger};
use super::simulation::Settings;
use crate::on_disk::{Files, SharedRunners};

/// The durable state of a node's ranges. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Database {
    storage: FaultyStorage,
    /// The groups that have a directory.
    groups: Rc<RefCell<BTreeSet<GroupId>>>,
    /// The service applies one of its next commands wrongly.
    must_diverge: Rc<Cell<bool>>,
}

impl Database {
    pub(super) fn storage(&self) -> &FaultyStorage {
        &self.storage
    }

    pub(super) fn arm_divergence(&self) {
        self.must_diverge.set(true);
    }

    pub(super) fn crash(&self, choice: u64) {
        self.storage.rows.lose_unsynced(choice);
    }
}

/// The store of one process.
#[derive(Clone)]
pub(super) struct NodeStore {
    node: usize,
    /// Its states may be wrong, so they are not checked until the end.
    is_victim: bool,
    settings: Settings,
    store: Store,
    database: Database,
    ledger: Rc<RefCell<Ledger>>,
    /// The digest of each open replica.
    digests: Rc<RefCell<BTreeMap<GroupId, u64>>>,
}

impl NodeStore {
    pub(super) fn open(
        node: usize,
        database: Database,
        settings: &Settings,
        ledger: Rc<RefCell<Ledger>>,
    ) -> Self {
        let store = without_faults(|| settings.open_store(database.storage.clone()));
        let (is_victim, settings) =
            (settings.victim.is_some_and(|it| it.is(node)), settings.clone());
        Self { node, is_victim, settings, store, database, ledger, digests: Rc::default() }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.database.groups.borrow().iter().copied().collect()
    }

    /// Whether the database has a state of a group that has no replica. A crash during the creation
    /// of a replica leaves only an empty directory.
    pub(super) fn has_leftover(&self, group: GroupId) -> bool {
        let opened = without_faults(|| self.store.open(group, Path::new("")));
        !opened.is_ok_and(|it| it.applied_index() == Index(0))
    }

    /// Returns whether all items of a stored replica can be read. The node does not learn of it.
    pub(super) fn is_readable(&self, group: GroupId) -> bool {
        let store = without_faults(|| self.settings.open_store(self.database.storage.clone()));
        store.open(group, Path::new("")).and_then(|mut it| it.digest()).is_ok()
    }

    /// Returns the applied index and the digest of a stored replica. It uses a store of its own, so
    /// that the node does not learn of any damage.
    pub(super) fn stored_state(&self, group: GroupId) -> Result<(Index, Option<u64>), String> {
        let store = self.settings.open_store(self.database.storage.rows.clone());
        let state = store
            .open(group, Path::new(""))
            .and_then(|mut it| Ok((it.applied_index(), it.digest()?)));
        state.map_err(|error| error.to_string())
    }

    pub(super) fn runners(&self) -> Box<dyn SharedRunners> {
        Box::new(Runners { shared: self.clone(), runners: BTreeMap::new() })
    }

    pub(super) fn check_rows(&self) {
        if self.is_victim {
            return;
        }
        let explain =
            |error| format!("One Owner: in the database of node {}, {error}", self.node + 1);
        let checked = without_faults(|| self.store.check_disjoint());
        self.ledger.borrow_mut().require(checked.map_err(explain));
    }
}

/// The storage of one replica. Its directory has only the checkpoint.
struct Replica {
    group: GroupId,
    directory: Files,
    shared: NodeStore,
    /// Its keys at the last check of the database.
    bounds: Option<Bounds>,
}

impl Replica {
    fn take_digest(&self, machine: &mut Machine) -> MachineResult<u64> {
        let digest = without_faults(|| machine.digest())?.ok_or("a range has no digest")?;
        self.shared.digests.borrow_mut().insert(self.group, digest);
        Ok(digest)
    }

    /// Checks that no merge has brought a wrong row of the victim.
    fn check_contained(&self, machine: &mut Machine) -> MachineResult {
        let has_wrong_rows = self.shared.settings.victim.is_some_and(|it| it.is(it.node));
        if !has_wrong_rows || self.shared.is_victim {
            return Ok(());
        }
        if machine.snapshot()?.flatten().any(|chunk| has_wrong_value(&chunk)) {
            self.shared.ledger.borrow_mut().add(Change::DivergenceMerged(self.group));
        }
        Ok(())
    }

    fn observe(&self, machine: &mut Machine) -> MachineResult {
        let Settings { upgrading_nodes, nodes, spare_nodes, .. } = self.shared.settings;
        if upgrading_nodes >= nodes + spare_nodes && self.shared.store.has_write_sets() {
            let what = format!("Old Peers Get Commands: group {} has a write set", self.group);
            self.shared.ledger.borrow_mut().add(Change::Violation(what));
        }
        if self.shared.is_victim {
            let mut ledger = self.shared.ledger.borrow_mut();
            ledger.observe_victim(self.group, machine);
            if self.shared.settings.victim.is_some_and(|it| it.damage == Damage::Divergence) {
                ledger.note_victim_digest(machine.digest()?.ok_or("a range has no digest")?);
            }
            return Ok(());
        }
        let (digest, index) = (self.take_digest(machine)?, machine.applied_index());
        let mut ledger = self.shared.ledger.borrow_mut();
        ledger.compare(self.shared.node, (self.group, index), digest);
        ledger.observe(self.group, machine);
        Ok(())
    }
}

impl ReplicaFiles for Replica {
    type Machine = Machine;

    fn open(&mut self) -> MachineResult<Machine> {
        self.directory.touch()?;
        self.shared.database.groups.borrow_mut().insert(self.group);
        let mut machine = self.shared.store.open(self.group, Path::new(""))?;
        // It is not compared, because a crash may have interrupted its restore.
        if !self.shared.is_victim {
            self.take_digest(&mut machine)?;
        }
        self.shared.check_rows();
        Ok(machine)
    }

    fn destroy(&mut self, calls_hook: bool) -> MachineResult {
        self.directory.destroy(calls_hook)?;
        if calls_hook {
            if self.shared.store.registry().damaged().contains(&self.group) {
                self.shared.ledger.borrow_mut().add(Change::Replaced);
            }
            self.shared.store.destroy(self.group)?;
            self.shared.database.groups.borrow_mut().remove(&self.group);
            self.shared.check_rows();
        }
        Ok(())
    }

    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>> {
        self.directory.read_checkpoint()
    }

    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult {
        self.directory.write_checkpoint(checkpoint)
    }

    fn restore(&self, index: Index, machine: &mut Machine) -> MachineResult {
        let chunks = self.directory.read_snapshot(index)?;
        if self.shared.settings.victim.is_some() && chunks.iter().any(|it| has_wrong_value(it)) {
            self.shared.ledger.borrow_mut().add(Change::DivergenceCopied);
        }
        chunks.iter().try_for_each(|chunk| machine.restore(chunk))
    }

    fn shares_database(&self) -> bool {
        self.shared.store.shares_database()
    }

    fn commit_applied(&mut self, machine: &mut Machine) -> MachineResult {
        self.shared.store.commit_applied(&mut [machine])?;
        let bounds = machine.info().bounds;
        if bounds != self.bounds {
            self.bounds = bounds;
            self.shared.check_rows();
            self.check_contained(machine)?;
        }
        self.observe(machine)
    }

    fn adopt_part(&mut self) -> MachineResult {
        self.shared.database.groups.borrow_mut().insert(self.group);
        self.shared.store.adopt_part(self.group, Path::new(""))
    }

    fn discard_part(&mut self, child: GroupId) -> MachineResult {
        self.shared.store.discard_part(child)
    }

    fn sync_machine(&mut self, machine: &mut Machine) -> MachineResult {
        self.directory.touch()?;
        self.shared.check_rows();
        self.observe(machine)?;
        machine.sync()
    }
}

struct Runners {
    shared: NodeStore,
    runners: BTreeMap<GroupId, DiskRunner<Replica>>,
}

impl SharedRunners for Runners {
    fn run(&mut self, task: DiskTask, directory: Files) -> DiskReport {
        let group = task.group();
        let runner = self.runners.entry(group).or_insert_with(|| {
            DiskRunner::new(Replica { group, directory, shared: self.shared.clone(), bounds: None })
        });
        let must_diverge = &self.shared.database.must_diverge;
        if !must_diverge.get() {
            return runner.run(task);
        }
        let (report, has_diverged) = with_divergence(|| runner.run(task));
        if has_diverged {
            must_diverge.set(false);
            self.shared.ledger.borrow_mut().add(Change::Diverged(group));
        }
        report
    }

    fn serve_immediately(&mut self, group: GroupId, query: &Bytes) -> Option<Bytes> {
        self.runners.get_mut(&group)?.serve_immediately(query)
    }

    fn digest(&self, group: GroupId) -> Option<u64> {
        self.runners.get(&group)?.machine()?;
        match self.shared.is_victim {
            true => self.shared.stored_state(group).ok()?.1,
            false => self.shared.digests.borrow().get(&group).copied(),
        }
    }
}
