//! A workload's access to the simulated cluster.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use ranges::{Client, RequestId, Service};

use super::process::TIMEOUT;
use super::runtime::Runtime;
use super::simulation::Settings;
use super::{Backup, nanos};
use crate::cluster::Cluster;
use crate::{Nanos, ScenarioReport};

const NODES_MAX: usize = 16;

/// The clients, time, random numbers and operator of a [`Simulation`](crate::Simulation). Cheap to
/// clone. Nodes are numbered from 1.
///
/// A seed reproduces a run only if the workload takes its time and its random numbers from here.
/// It must `.await` its requests: `Pending::wait` would block the simulator's only thread.
pub struct World<S> {
    pub(super) runtime: Rc<Runtime>,
    /// By node.
    pub(super) clients: Rc<RefCell<Vec<Client<S>>>>,
    /// If there are any, the workload gets only these.
    pub(super) remote_clients: Rc<RefCell<Vec<Client<S>>>>,
}

impl<S: Service> World<S> {
    pub(super) fn run<F: Future<Output = ()> + 'static>(
        seed: u64,
        settings: Settings,
        workload: impl FnOnce(Self) -> F,
    ) -> ScenarioReport {
        let (mut cluster, clients) = Self::new_cluster(seed, settings, 0);
        cluster.begin_faults();
        let runtime = Rc::new(Runtime::new(cluster));
        let (clients, remote_clients) = (Rc::new(RefCell::new(clients)), Rc::default());
        let world = Self { runtime: Rc::clone(&runtime), clients, remote_clients };
        let workload = workload(world.clone());
        runtime.executor().spawn_main(async move {
            workload.await;
            world.runtime.settle().await;
            world.runtime.cluster().end();
        });
        runtime.run()
    }

    fn new_cluster(seed: u64, settings: Settings, now: Nanos) -> (Cluster, Vec<Client<S>>) {
        let all = settings.nodes.saturating_add(settings.spare_nodes);
        assert!(settings.nodes > 0 && all <= NODES_MAX, "a cluster needs 1 to {NODES_MAX} nodes");
        let (clients, inboxes) = (0..all).map(|_| Client::detached(TIMEOUT)).unzip();
        (Cluster::for_service(seed, settings, inboxes, now), clients)
    }

    /// Returns the client of a random running node, with a timeout of 10 seconds. Its requests fail
    /// when that node crashes, and until it has restarted.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        match &self.remote_clients.borrow()[..] {
            [] => self.clients.borrow()[self.runtime.cluster().draw_member()].clone(),
            remote => remote[self.random(remote.len() as u64) as usize].clone(),
        }
    }

    /// Returns a random number below `limit`, or zero if that is zero.
    #[must_use]
    pub fn random(&self, limit: u64) -> u64 {
        self.runtime.cluster().rng.below(limit)
    }

    /// Returns a new ID, in place of [`RequestId::random`].
    #[must_use]
    pub fn request_id(&self) -> RequestId {
        let mut cluster = self.runtime.cluster();
        let node = cluster.draw_member();
        RequestId::new(cluster.unix_ms(node), cluster.rng.next().into())
    }

    /// Returns the simulated time since the start of the run.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.runtime.now())
    }

    /// Waits in simulated time.
    pub async fn sleep(&self, duration: Duration) {
        // Time must pass, or a loop of sleeps would stop the cluster.
        self.runtime.sleep(nanos(duration).max(1000)).await;
    }

    /// Moves the [log's time](ranges::Rows::now) forward at once, so that distant timers fire.
    /// [`World::now`], timeouts and request IDs do not change.
    pub fn advance_time(&self, duration: Duration) {
        self.runtime.cluster().skip_time(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
    }

    /// Starts a concurrent task. It runs whether or not its result is awaited.
    pub fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> Task<T> {
        let (sender, receiver) = oneshot::async_channel();
        self.runtime.executor().spawn(async move { drop(sender.send(task.await)) });
        Task(receiver)
    }

    /// Ends the faults, and waits until the cluster has recovered. From then on, the run fails if a
    /// request with at least the default timeout times out.
    pub async fn heal(&self) {
        self.runtime.heal().await;
    }

    /// Waits until the damaged node has no replica that differs from those of the others.
    #[cfg(feature = "scenarios")]
    pub(crate) async fn await_equal_replicas(&self) {
        self.runtime.await_equal_replicas().await;
    }

    /// Has a random range begin to merge.
    #[cfg(feature = "scenarios")]
    pub(crate) fn merge_any_range(&self) {
        self.runtime.cluster().merge_any_range();
    }

    /// Kills a node, which restarts by itself.
    #[cfg(feature = "scenarios")]
    pub(crate) fn restart_node(&self, node: u64) {
        self.runtime.cluster().kill(node as usize - 1, false);
    }

    /// Returns whether faults are still being injected.
    #[must_use]
    pub fn has_faults(&self) -> bool {
        self.runtime.cluster().healed.is_none()
    }

    /// Returns the number of ranges that have keys.
    #[must_use]
    pub fn range_count(&self) -> usize {
        self.runtime.cluster().service().ledger.borrow().owners().len().max(1)
    }

    /// Adds a node to the cluster, and returns its number.
    ///
    /// # Panics
    /// If no [spare node](crate::Simulation::spare_nodes) is left.
    #[track_caller]
    pub fn add_node(&self) -> u64 {
        let Some(node) = self.runtime.cluster().add_member() else {
            panic!("cannot add a node: no spare one is left; raise `Simulation::spare_nodes`");
        };
        node.0
    }

    /// Kills a node for good, as soon as no split is running and every group has a majority of its
    /// replicas on other nodes.
    ///
    /// # Panics
    /// If it is not a living node of the cluster.
    pub async fn kill_node(&self, node: u64) {
        let index = (node as usize).wrapping_sub(1);
        let is_absent = self.runtime.cluster().is_absent(index);
        assert!(!is_absent, "cannot kill node {node}: it is unknown or dead");
        self.runtime.await_redundancy(index).await;
        self.runtime.cluster().kill_for_good(index);
    }

    /// Takes a backup with the code of [`Admin::backup`](ranges::Admin::backup). That call may be
    /// interrupted, and is repeated until it succeeds.
    pub async fn backup(&self) -> Backup {
        self.runtime.backup().await
    }

    /// Replaces the cluster with a new one of `nodes` nodes, which starts from a backup. The other
    /// spawned tasks are cancelled, the old cluster gets its final checks, and its clients stop.
    /// The restore may be interrupted and repeated. The faults begin again when the call returns.
    ///
    /// # Panics
    /// Unless `nodes` is 1 to 16.
    pub async fn restore(&self, backup: &Backup, nodes: usize) {
        self.runtime.settle().await;
        let mut settings = self.runtime.cluster().service().settings.clone();
        (settings.nodes, settings.spare_nodes, settings.victim) = (nodes, 0, None);
        let seed = self.runtime.cluster().seed;
        let (cluster, clients) = Self::new_cluster(seed, settings, self.runtime.now());
        self.clients.replace(clients);
        self.runtime.replace_cluster(cluster);
        self.runtime.restore(backup).await;
        self.runtime.cluster().begin_faults();
    }

    /// Adds one to a [count](crate::ServiceCounts), to show that a case has occurred.
    pub fn count(&self, label: &'static str) {
        self.runtime.cluster().count("workload", label, true);
    }

    /// Adds a line to the trace. It does not change the run.
    pub fn note(&self, text: impl fmt::Display) {
        let cluster = &mut *self.runtime.cluster();
        cluster.trace.print(cluster.now, || format!("WORKLOAD {text}"));
    }
}

impl<S> Clone for World<S> {
    fn clone(&self) -> Self {
        let (clients, remote_clients) = (Rc::clone(&self.clients), Rc::clone(&self.remote_clients));
        Self { runtime: Rc::clone(&self.runtime), clients, remote_clients }
    }
}

impl<S> fmt::Debug for World<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(std::any::type_name::<Self>()).finish_non_exhaustive()
    }
}

/// The result of [`World::spawn`]. Awaiting it panics if the task was cancelled.
#[derive(Debug)]
pub struct Task<T>(oneshot::AsyncReceiver<T>);

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let polled = Pin::new(&mut self.0).poll(context);
        polled.map(|result| result.unwrap_or_else(|_| panic!("a restore has cancelled this task")))
    }
}
