//! The database that all groups of a node share, with the namespaces of `SPLITTING.md`.
//!
//! A crash keeps a prefix of its commits, and so does the reopening after a lack of space.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::{GroupId, Index, MachineResult};

use super::range::{Key, Range, WriteId};
use crate::oracle::CheckResult;
use crate::plant::Plant;
use crate::snapshots::SnapshotStore;

/// This many commits become durable without a sync.
const FLUSH_EVERY: u64 = 11;

/// The name of a state or a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    State(GroupId),
    Part(GroupId),
}

/// A state or a part, without its rows.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) namespace: u64,
    pub(super) applied: Index,
    pub(super) range: Range,
}

/// The contents of a database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tables {
    heads: BTreeMap<Name, Rc<Head>>,
    rows: BTreeMap<(u64, Key), Rc<[WriteId]>>,
    namespaces: u64,
}

impl Tables {
    pub(super) fn names(&self) -> Vec<Name> {
        self.heads.keys().copied().collect()
    }

    pub(super) fn head(&self, name: Name) -> Option<Rc<Head>> {
        self.heads.get(&name).cloned()
    }

    /// Returns a range with its rows.
    pub(super) fn load(&self, Head { namespace, range, .. }: &Head) -> Range {
        let rows =
            self.rows.range((*namespace, range.bounds.start)..(*namespace, range.bounds.end));
        let mut range = range.clone();
        range.rows = rows.map(|((_, key), list)| (*key, list.to_vec())).collect();
        range
    }

    /// Stores a head, and moves its rows into their table.
    pub(super) fn store(&mut self, name: Name, mut head: Head) -> Rc<Head> {
        let rows = std::mem::take(&mut head.range.rows).into_iter();
        self.rows.extend(rows.map(|(key, list)| ((head.namespace, key), list.into())));
        let head = Rc::new(head);
        self.heads.insert(name, Rc::clone(&head));
        head
    }

    /// Makes a part the state of its child. Returns whether there was one.
    pub(super) fn adopt(&mut self, child: GroupId) -> bool {
        let Some(part) = self.heads.remove(&Name::Part(child)) else { return false };
        self.delete(Name::State(child), None);
        self.heads.insert(Name::State(child), part);
        true
    }

    /// Deletes a head with its rows. Returns whether there was one.
    pub(super) fn delete(&mut self, name: Name, plant: Option<Plant>) -> bool {
        let Some(head) = self.heads.remove(&name) else { return false };
        let ignores_bounds = plant == Some(Plant::DestroyIgnoresBounds);
        let covers = |key| ignores_bounds || head.range.bounds.contains(&key);
        self.rows.retain(|(namespace, key), _| *namespace != head.namespace || !covers(*key));
        true
    }

    pub(super) fn check_disjoint(&self, node: usize) -> CheckResult {
        for (position, (name, head)) in self.heads.iter().enumerate() {
            let overlaps = |other: &Head| {
                let (a, b) = (&head.range.bounds, &other.range.bounds);
                head.namespace == other.namespace && a.start.max(b.start) < a.end.min(b.end)
            };
            if let Some((other, _)) = self.heads.iter().take(position).find(|it| overlaps(it.1)) {
                let node = node + 1;
                return Err(format!("One Owner: {name:?} and {other:?} share rows on node {node}"));
            }
        }
        Ok(())
    }
}

/// The open database of a running node.
pub(super) struct Database {
    /// The files of shard 0, which hold the durable tables.
    disk: Rc<RefCell<SnapshotStore>>,
    tables: RefCell<Tables>,
    commits: Cell<u64>,
    is_full: Cell<bool>,
    must_reopen: Arc<AtomicBool>,
    /// Each open state machine has a reference.
    users: Rc<()>,
}

impl Database {
    pub(super) fn open(disk: &Rc<RefCell<SnapshotStore>>) -> Self {
        let tables = RefCell::new(disk.borrow().database.clone());
        let (commits, is_full, must_reopen, users) = Default::default();
        Self { disk: Rc::clone(disk), tables, commits, is_full, must_reopen, users }
    }

    pub(super) fn tables(&self) -> Ref<'_, Tables> {
        self.tables.borrow()
    }

    pub(super) fn new_namespace(&self) -> u64 {
        self.tables.borrow_mut().namespaces += 1;
        self.tables().namespaces
    }

    pub(super) fn commit<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> MachineResult<T> {
        self.check_space()?;
        let result = change(&mut self.tables.borrow_mut());
        self.commits.set(self.commits.get() + 1);
        if self.commits.get().is_multiple_of(FLUSH_EVERY) {
            self.sync()?;
        }
        Ok(result)
    }

    pub(super) fn sync(&self) -> MachineResult {
        self.check_space()?;
        self.disk.borrow_mut().database = self.tables().clone();
        Ok(())
    }

    fn check_space(&self) -> MachineResult {
        if self.is_full.get() { Err(Error::from(ErrorKind::StorageFull).into()) } else { Ok(()) }
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.is_full.set(is_full);
    }

    /// Keeps the database from being reopened until the result is dropped.
    pub(super) fn acquire(&self) -> Rc<()> {
        Rc::clone(&self.users)
    }

    pub(super) fn reopen_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.must_reopen)
    }

    pub(super) fn must_reopen(&self) -> bool {
        self.must_reopen.load(Ordering::Relaxed)
    }

    /// Reopens a failed database if all its state machines have closed. Returns whether it did.
    pub(super) fn try_reopen(&self) -> bool {
        let reopens = self.must_reopen() && Rc::strong_count(&self.users) == 1;
        if reopens {
            self.tables.replace(self.disk.borrow().database.clone());
            self.must_reopen.store(false, Ordering::Relaxed);
        }
        reopens
    }
}
