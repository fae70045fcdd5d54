//! The administrative procedures, as async functions over [`AdminIo`].
//!
//! `Admin` blocks on them, and the simulator polls them. They keep the invariants of the engine's
//! [procedures](engine::internal::procedure), so each may be dropped at any `.await`. A restore
//! is then repeated with the same backup, and a backup with a new directory.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use engine::internal::procedure::{Clock as _, Files, Io, Procedures, Request, Transport as _};
use engine::{AdminStep, Bytes, GroupId, NodeId, NodeView, Op};
use serde::de::DeserializeOwned;

use super::{AdminError, Config, Result, group_name, unavailable};
use crate::bounds::HOME;
use crate::machine::Store;
use crate::registry::RangeInfo;
use crate::wire::{self, Query};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A hold lasts five seconds, and the pins of a cut last at least six.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The ranges that are asked at once. More could overflow the queue of a shard.
pub(super) const QUERY_WINDOW: usize = 1024;

/// The node on which a procedure runs.
pub trait AdminIo {
    /// Its requests must be forwarded to leaders.
    type Engine: Io;
    /// Deletes a scratch database when it is dropped.
    type ScratchDir;

    /// Returns the requests, the clock and the files of the node.
    fn engine(&self) -> &Self::Engine;

    /// Returns the node's settings.
    fn config(&self) -> &Config;

    /// Returns the node's [`Service::name`](crate::Service::name).
    fn service_name(&self) -> &'static str;

    /// Returns the node's [`Service::VERSION`](crate::Service::VERSION).
    fn service_version(&self) -> u8;

    /// Returns the wall clock, in milliseconds since 1970.
    fn unix_ms(&self) -> u64;

    /// Fails if the call must end, or must not begin.
    fn check_caller(&self) -> Result;

    /// Creates the service's store on an empty database in memory.
    fn memory_store(&self) -> io::Result<Store>;

    /// Creates the service's store on an empty database that can hold a whole range.
    fn scratch_store(&self, dir: &Path) -> io::Result<(Self::ScratchDir, Store)>;

    /// Awaits `work`, and meanwhile runs `chore` after each `interval`, also while `work` blocks on
    /// a file.
    fn repeat_during<T>(
        &self,
        interval: Duration,
        chore: impl AsyncFn(&Self) + Sync,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = T>;

    /// Runs `job` for all items at once, and returns the results in their order.
    fn for_each<A: Sync, T: Send>(
        &self,
        items: &[A],
        job: impl AsyncFn(&Self, &A) -> T + Sync,
    ) -> impl Future<Output = Vec<T>>;
}

/// Runs procedures. The methods of [`Admin`](crate::Admin) with the same names state their
/// contracts.
#[derive(Debug)]
pub struct AdminProcedures<'a, I> {
    pub(super) io: &'a I,
    pub(super) timeout: Duration,
}

impl<'a, I: AdminIo> AdminProcedures<'a, I> {
    /// A procedure fails after `timeout` without progress.
    pub fn new(io: &'a I, timeout: Duration) -> Self {
        Self { io, timeout }
    }

    pub(super) fn view(&self) -> &'a NodeView {
        self.io.engine().view()
    }

    pub(super) fn files(&self) -> &'a dyn Files {
        self.io.engine().files()
    }

    pub(super) fn cluster(&self) -> Procedures<'a, I::Engine> {
        Procedures::new(self.io.engine(), self.timeout)
    }

    /// Returns the time after which a group or node that has not replied counts as unavailable.
    pub(super) fn reply_timeout(&self) -> Duration {
        Duration::from_millis(3 * self.io.config().election_timeout_ms).min(self.timeout)
    }

    pub(super) async fn request(&self, group: GroupId, op: Op) -> Result<Bytes> {
        let engine = self.io.engine();
        let outcome = engine.wait(engine.ask(Request::new(group, op)), self.reply_timeout()).await;
        let name = group_name(group);
        outcome
            .ok_or_else(|| unavailable(format!("{name} does not reply")))?
            .map_err(|error| unavailable(format!("{name}: {error}")))
    }

    pub(super) async fn step<T>(
        &self,
        node: NodeId,
        group: GroupId,
        step: AdminStep<T>,
    ) -> Result<T> {
        let (engine, step) = (self.io.engine(), step.on(node));
        let pending = engine.ask(Request::of_step(&step, group, self.view()));
        let outcome = engine.wait(pending, self.reply_timeout()).await;
        step.decode(outcome.ok_or_else(|| unavailable(format!("node {node} does not reply")))?)
            .map_err(|error| unavailable(format!("node {node}: {error}")))
    }

    /// Repeats `attempt` while it fails with [`AdminError::Unavailable`], until the timeout.
    pub(super) async fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let clock = self.io.engine();
        let started = clock.now();
        loop {
            self.io.check_caller()?;
            match attempt().await {
                Err(AdminError::Unavailable(_)) if clock.now() - started < self.timeout => {}
                result => return result,
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the leader of every known range. One that does not reply has `None`.
    pub(super) async fn describe_ranges(&self) -> BTreeMap<GroupId, Option<RangeInfo>> {
        let view = self.view();
        let mut groups = Vec::from_iter(view.groups().iter().map(|group| group.id));
        groups.retain(|group| group.number() != HOME.number());
        let mut ranges = self.ask_ranges(&groups, &Query::Describe).await;
        ranges.retain(|group, _| view.with_group(*group, |it| it.id) == Some(*group));
        ranges
    }

    /// Sends a query to the leaders of these ranges. One that does not reply has `None`.
    pub(super) async fn ask_ranges<T: DeserializeOwned>(
        &self,
        groups: &[GroupId],
        query: &Query,
    ) -> BTreeMap<GroupId, Option<T>> {
        let (engine, query, mut replies) = (self.io.engine(), query.encode(), BTreeMap::new());
        for groups in groups.chunks(QUERY_WINDOW) {
            let ask = |group| engine.ask(Request::new(group, Op::Read(query.clone())));
            let deadline = engine.now() + self.reply_timeout();
            for (group, pending) in Vec::from_iter(groups.iter().map(|it| (*it, ask(*it)))) {
                let outcome = engine.wait(pending, deadline.saturating_sub(engine.now())).await;
                replies.insert(group, outcome.and_then(|it| wire::decode(&it.ok()?)));
            }
        }
        replies
    }
}
