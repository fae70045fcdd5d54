//! Runs the [procedures](super::procedures) on the thread of an [`Admin`]'s caller.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use autopilot::Record;
use engine::{AdminStep, Bytes, GroupId, NodeId, Op};
use futures_lite::future::block_on;
use serde::de::DeserializeOwned;

use super::procedures::{AdminIo, AdminProcedures};
use super::record::Await;
use super::{Admin, AdminError, Config, Result};
use crate::machine::Store;
use crate::registry::RangeInfo;
use crate::storage::{DiskStorage, MemoryStorage};
use crate::wire::Query;

const SCRATCH_CACHE_BYTES: u64 = 16 << 20;

/// The parts of procedures that the other calls use.
impl Admin {
    pub(super) fn procedures(&self) -> AdminProcedures<'_, Self> {
        AdminProcedures::new(self, self.timeout)
    }

    pub(super) fn reply_timeout(&self) -> Duration {
        self.procedures().reply_timeout()
    }

    pub(super) fn request(&self, group: GroupId, op: Op) -> Result<Bytes> {
        block_on(self.procedures().request(group, op))
    }

    pub(super) fn step<T>(&self, node: NodeId, group: GroupId, step: AdminStep<T>) -> Result<T> {
        block_on(self.procedures().step(node, group, step))
    }

    pub(super) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        block_on(self.procedures().retry(async || attempt()))
    }

    pub(in crate::node) fn describe_ranges(&self) -> BTreeMap<GroupId, Option<RangeInfo>> {
        block_on(self.procedures().describe_ranges())
    }

    pub(super) fn ask_ranges<T: DeserializeOwned>(
        &self,
        groups: &[GroupId],
        query: &Query,
    ) -> BTreeMap<GroupId, Option<T>> {
        block_on(self.procedures().ask_ranges(groups, query))
    }

    pub(super) fn read_record(&self) -> Result<(u64, Record)> {
        block_on(self.procedures().read_record())
    }

    pub(super) fn write_record(&self, version: u64, record: &Record) -> Result {
        block_on(self.procedures().write_record(version, record))
    }

    pub(super) fn change_record(&self, change: impl Fn(&mut Record)) -> Result {
        block_on(self.procedures().change_record(change))
    }

    pub(super) fn holding<T>(&self, awaited: Await, work: impl FnOnce() -> Result<T>) -> Result<T> {
        block_on(self.procedures().holding(awaited, async { work() }))
    }
}

/// Deletes the directory of a scratch database when it is dropped.
#[derive(Debug)]
pub struct ScratchDir(PathBuf);

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(path = ?self.0, %error, "failed to delete a scratch database");
        }
    }
}

/// The futures block in their first poll, so concurrent ones get threads of their own.
#[doc(hidden)]
impl AdminIo for Admin {
    type Engine = engine::Client;
    type ScratchDir = ScratchDir;

    fn engine(&self) -> &engine::Client {
        &self.client
    }

    fn config(&self) -> &Config {
        &self.config
    }

    fn service_name(&self) -> &'static str {
        self.service_name
    }

    fn service_version(&self) -> u8 {
        self.service_version
    }

    fn unix_ms(&self) -> u64 {
        crate::request_id::unix_ms()
    }

    fn check_caller(&self) -> Result {
        if crate::client::is_shard_thread() {
            let cause = "`Admin` would block a shard's thread; call it from another thread";
            return Err(AdminError::Refused(cause.into()));
        }
        if self.is_stopped.load(Ordering::Acquire) { Err(AdminError::Stopped) } else { Ok(()) }
    }

    fn memory_store(&self) -> io::Result<Store> {
        (self.new_store)(Arc::new(MemoryStorage::default()))
    }

    fn scratch_store(&self, dir: &Path) -> io::Result<(ScratchDir, Store)> {
        let dir = ScratchDir(dir.to_owned());
        fs::create_dir(&dir.0)?;
        let storage = DiskStorage::open(&dir.0, SCRATCH_CACHE_BYTES)?;
        let store = (self.new_store)(Arc::new(storage))?;
        Ok((dir, store))
    }

    async fn repeat_during<T>(
        &self,
        interval: Duration,
        chore: impl AsyncFn(&Self) + Sync,
        work: impl Future<Output = T>,
    ) -> T {
        thread::scope(|scope| {
            let ((_working, finished), chore) = (mpsc::channel::<()>(), &chore);
            scope.spawn(move || {
                while finished.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    block_on(chore(self));
                }
            });
            block_on(work)
        })
    }

    async fn for_each<A: Sync, T: Send>(
        &self,
        items: &[A],
        job: impl AsyncFn(&Self, &A) -> T + Sync,
    ) -> Vec<T> {
        let job = &job;
        thread::scope(|scope| {
            let threads = items.iter().map(|item| scope.spawn(move || block_on(job(self, item))));
            let results = Vec::from_iter(threads).into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }
}
