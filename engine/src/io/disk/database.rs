//! A node's [`DiskStore`], and the syncs that its groups share.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::lock;
use crate::api::disk_machine::{DiskStateMachine, DiskStore, MachineResult};
use crate::shard::disk::catch_failure;

/// The change number of any unsynced writes from before this start.
pub(super) const FIRST_CHANGE: u64 = 1;

pub(super) struct Database<S> {
    store: S,
    is_shared: bool,
    last_change: AtomicU64,
    last_durable: AtomicU64,
    /// Locked during a sync. A failed one may have lost the changes of any group, so all later ones
    /// fail too.
    last_sync: Mutex<Result<(), String>>,
}

impl<S: DiskStore> Database<S> {
    pub(super) fn new(store: S) -> Self {
        let is_shared = store.shares_database();
        Self {
            store,
            is_shared,
            last_change: FIRST_CHANGE.into(),
            last_durable: 0.into(),
            last_sync: Mutex::new(Ok(())),
        }
    }

    pub(super) fn store(&self) -> &S {
        &self.store
    }

    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Numbers a change that is complete.
    pub(super) fn note_change(&self) -> u64 {
        self.last_change.fetch_add(1, SeqCst) + 1
    }

    /// Makes a change of a shared database durable, through any of its state machines.
    pub(super) fn sync(&self, change: u64, machine: &mut S::Machine) -> MachineResult {
        let is_durable = || change <= self.last_durable.load(SeqCst);
        if is_durable() {
            return Ok(());
        }
        let mut last_sync = lock(&self.last_sync);
        if last_sync.is_ok() && !is_durable() {
            let covered = self.last_change.load(SeqCst);
            let synced = catch_failure(|| machine.sync());
            *last_sync = synced.map(|()| self.last_durable.store(covered, SeqCst));
        }
        Ok(last_sync.clone()?)
    }
}
