//! A node's [`DiskStore`], with the syncs and the lack of space that its groups share.
//!
//! A shared database that is reopened may lose the unsynced changes of any group. So that happens
//! only once all its state machines are closed, and each then finds out what it has kept.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, OnceLock, Weak};

use super::{Wake, lock};
use crate::api::disk_machine::{DiskStateMachine, DiskStore, MachineResult};
use crate::api::disk_space::{DiskSpace, is_shortage};
use crate::shard::disk::catch_failure;

const AWAITS_REOPEN: &str =
    "the shared database must be reopened after a lack of space or descriptors";

/// The change number of any unsynced writes from before this start.
pub(super) const FIRST_CHANGE: u64 = 1;

pub(super) struct Database<S> {
    store: S,
    is_shared: bool,
    last_change: AtomicU64,
    last_durable: AtomicU64,
    /// Locked during a sync. A failed one may have lost the changes of any group, so all later ones
    /// fail too. After a lack of space, the store may ask for `must_reopen` instead.
    last_sync: Mutex<Result<(), String>>,
    must_reopen: AtomicBool,
    /// These are woken when `must_reopen` changes.
    shards: Mutex<Vec<Weak<Wake>>>,
    /// The replicas that have an open state machine or a running task. Locked during a reopening.
    users: Mutex<usize>,
    /// The parent of the replicas' directories, once a shard has started.
    dir: OnceLock<PathBuf>,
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
            must_reopen: false.into(),
            shards: Mutex::default(),
            users: Mutex::new(0),
            dir: OnceLock::new(),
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
            self.check_usable()?;
            let covered = self.last_change.load(SeqCst);
            match catch_failure(|| machine.sync()) {
                Ok(()) => self.last_durable.store(covered, SeqCst),
                Err(cause) if self.has_lacked_space(&cause) && self.needs_reopen() => {
                    self.set_must_reopen(true);
                    return Err(cause.into());
                }
                Err(cause) => *last_sync = Err(cause),
            }
        }
        Ok(last_sync.clone()?)
    }

    /// Every shard passes the same directory.
    pub(super) fn add_shard(&self, dir: &Path, wake: Weak<Wake>) {
        lock(&self.shards).push(wake);
        self.dir.get_or_init(|| dir.to_owned());
    }

    pub(super) fn space(&self) -> Result<DiskSpace, String> {
        catch_failure(|| self.store.space(self.dir.get().ok_or("no shard has started")?))
    }

    /// Whether the reserve is used up too.
    pub(super) fn is_exhausted(&self) -> bool {
        self.space().is_ok_and(DiskSpace::is_exhausted)
    }

    /// After its first failure, a database may only report that there was one.
    fn has_lacked_space(&self, cause: &str) -> bool {
        is_shortage(cause) || self.must_reopen() || self.is_exhausted()
    }

    fn needs_reopen(&self) -> bool {
        self.must_reopen() || catch_failure(|| Ok(self.store.needs_reopen())).unwrap_or(true)
    }

    /// Records the failed write of a user. Returns whether it can succeed after a shortage.
    pub(super) fn note_failure(&self, cause: &str) -> bool {
        let can_resume = self.has_lacked_space(cause) && lock(&self.last_sync).is_ok();
        if can_resume && self.is_shared && self.needs_reopen() {
            self.set_must_reopen(true);
        }
        can_resume
    }

    fn set_must_reopen(&self, must_reopen: bool) {
        if self.must_reopen.swap(must_reopen, SeqCst) != must_reopen {
            for wake in lock(&self.shards).iter().filter_map(Weak::upgrade) {
                wake();
            }
        }
    }

    pub(super) fn must_reopen(&self) -> bool {
        self.must_reopen.load(SeqCst)
    }

    /// Fails if the users must close their state machines.
    pub(super) fn check_usable(&self) -> Result<(), String> {
        if self.must_reopen() { Err(AWAITS_REOPEN.to_owned()) } else { Ok(()) }
    }

    /// Adds a user. The first one reopens the database, if that is necessary.
    pub(super) fn acquire(&self) -> Result<(), String> {
        let mut users = lock(&self.users);
        if *users == 0 && self.must_reopen() {
            catch_failure(|| self.store.reopen())?;
            self.set_must_reopen(false);
        }
        self.check_usable()?;
        *users += 1;
        Ok(())
    }

    pub(super) fn release(&self) {
        *lock(&self.users) -= 1;
    }
}
