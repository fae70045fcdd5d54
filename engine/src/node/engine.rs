//! A running node: its shard threads, its handles and its shutdown.

use std::future::Future;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use net::identity::{Agent, ClusterIdentity};
use net::{ClientTlsFiles, PortSecurity, Tls};

use super::addresses::{AddressThread, Addresses};
use super::client::Client;
use super::listeners::Listeners;
use super::prometheus::Metrics;
use super::{cluster_identity, watchdog};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::view::{GroupSpec, NodeView};
use crate::host::handle::{ShardHandle, ShardTask};
use crate::host::mesh::{Mesh, MeshReceiver, SendError, ShardMessage};
use crate::host::open::{Application, ShardInit, open_shard, own_hello};
use crate::host::repair::NodeRepair;
use crate::host::tasks::{self, TaskError, TaskHandle};
use crate::io::identity::Identity;
use crate::io::layout;
use crate::io::runtime::{self, EventLoop, ShardCpu, ShardThread};
use crate::io::versions::KnownVersions;
use crate::telemetry::blocking;
use crate::telemetry::events::{EventStream, Events};

/// A running node. Dropping it shuts it down.
pub struct Engine {
    view: Arc<NodeView>,
    mesh: Mesh,
    threads: Vec<ShardThread>,
    /// By shard. Empty unless the shards are pinned.
    cpus: Vec<ShardCpu>,
    _watchdog: Option<net::Watchdog>,
    identity_agent: Option<Agent>,
    addresses: Option<AddressThread>,
    /// The time at which all shards had opened their data.
    opened_at: Instant,
    pub(super) joins: bool,
}

impl Engine {
    /// Creates a node whose shards are not [running](Engine::spawn) yet.
    pub(super) fn new(view: Arc<NodeView>, mesh: Mesh, cpus: Vec<ShardCpu>) -> Self {
        Self {
            view,
            mesh,
            threads: Vec::new(),
            cpus,
            _watchdog: None,
            identity_agent: None,
            addresses: None,
            opened_at: Instant::now(),
            joins: false,
        }
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<NodeView> {
        Arc::clone(&self.view)
    }

    /// Returns the node's metrics, which can also be rendered for Prometheus.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics::new(Arc::clone(&self.view))
    }

    /// Subscribes to the events that occur from now on.
    #[must_use]
    pub fn events(&self) -> Events {
        self.view.events().subscribe()
    }

    /// Like [`Engine::events`], but the events can be awaited, and are of more kinds.
    #[must_use]
    pub fn event_stream(&self) -> EventStream {
        let (subscriber, stream) = EventStream::new();
        self.view.events().attach(subscriber);
        stream
    }

    /// Returns a client that submits requests from any thread.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.mesh.clone(), Arc::clone(&self.view), self.opened_at)
    }

    /// Queues `task` to run on a shard's thread. Returns `false` if the shard is unknown, stopped
    /// or has a full queue.
    ///
    /// The closure and its callbacks must not block. A panic ends only that call. They may
    /// start async tasks, preferably with [`ShardHandle::spawn`].
    pub fn run_on(&self, shard: usize, task: impl FnOnce(&ShardHandle) + Send + 'static) -> bool {
        self.mesh.send(shard, ShardMessage::Task(ShardTask(Box::new(task)))).is_ok()
    }

    /// Starts an async task on a shard's thread. `make` runs there and returns the task's future,
    /// which need not be `Send`.
    ///
    /// The task may await requests of its [`ShardHandle`], the timers, sockets and files of
    /// [`glommio`], and any future that another thread wakes. It shares the thread with Raft, so
    /// each poll must be short. A panic ends only the task. Shutdown cancels it.
    ///
    /// ```
    /// use std::time::Duration;
    /// use engine::{Engine, GroupId, Outcome, TaskError, glommio};
    ///
    /// fn write_later(engine: &Engine, group: GroupId) -> Result<Outcome, TaskError> {
    ///     let task = engine.spawn_on(engine.view().shard_of(group), move |shard| async move {
    ///         glommio::timer::sleep(Duration::from_millis(10)).await;
    ///         shard.write_async(group, "command").await
    ///     })?;
    ///     task.wait()
    /// }
    /// ```
    ///
    /// # Errors
    /// [`TaskError::UnknownShard`], [`TaskError::Busy`], or [`TaskError::Cancelled`] if the shard
    /// has stopped.
    pub fn spawn_on<F>(
        &self,
        shard: usize,
        make: impl FnOnce(ShardHandle) -> F + Send + 'static,
    ) -> Result<TaskHandle<F::Output>, TaskError>
    where
        F: Future<Output: Send> + 'static,
    {
        tasks::spawn_on(&self.mesh, shard, make)
    }

    /// Calls [`Engine::spawn_on`] for every shard with a clone of `make`. Returns the handles in
    /// shard order.
    ///
    /// # Errors
    /// The first error. The tasks that were already started are cancelled.
    pub fn spawn_on_each<F>(
        &self,
        make: impl FnOnce(ShardHandle) -> F + Clone + Send + 'static,
    ) -> Result<Vec<TaskHandle<F::Output>>, TaskError>
    where
        F: Future<Output: Send> + 'static,
    {
        let mut started = Vec::new();
        for shard in 0..self.mesh.shards() {
            let task = self.spawn_on(shard, make.clone());
            started.push(task.inspect_err(|_| started.iter().for_each(TaskHandle::cancel))?);
        }
        Ok(started)
    }

    /// Blocks until every group in which this node votes has a known leader. Returns `false` on
    /// timeout, or at once on a shard's thread.
    #[must_use]
    pub fn wait_for_leaders(&self, timeout: Duration) -> bool {
        let until = Instant::now() + timeout;
        let node = self.view.node();
        let here = |g: &&GroupSpec| g.replicas.contains(&node);
        loop {
            if self.view.groups().iter().filter(here).all(|g| self.view.leader(g.id).is_some()) {
                return true;
            }
            if Instant::now() >= until || blocking::refuse("Engine::wait_for_leaders") {
                return false;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns whether the node joins a running cluster, be it by [`EngineConfig::join`] or because
    /// it has found one.
    ///
    /// [`EngineConfig::join`]: crate::EngineConfig::join
    #[must_use]
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// Returns `false` once any shard has stopped because of a WAL failure, an io_uring failure or
    /// a panic. It also does if a new node has found its cluster only after creating other groups
    /// than the founders; start it again, and it joins.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.view.shards().iter().any(|s| s.failed.read() != 0)
    }

    /// Shuts down gracefully: transfers leadership, completes or fails the requests in flight,
    /// cancels the tasks and closes the WALs. Blocks until all shards have stopped, except on a
    /// shard's thread, where it only starts the shutdown.
    pub fn shutdown(mut self) {
        self.end(|| ShardMessage::Shutdown);
    }

    /// Stops the shards without transferring leadership or waiting for requests.
    pub(super) fn abort(mut self) {
        self.end(|| ShardMessage::Abort);
    }

    fn end(&mut self, message: fn() -> ShardMessage) {
        let (mesh, threads) = (self.mesh.clone(), std::mem::take(&mut self.threads));
        let (view, may_block) = (self.view(), threads.is_empty() || !blocking::is_forbidden());
        let (identity_agent, addresses) = (self.identity_agent.take(), self.addresses.take());
        let stop = move || {
            addresses.into_iter().for_each(AddressThread::stop);
            // It writes to the data directory, which only the shards keep locked.
            drop(identity_agent);
            stop_shards(&mesh, threads, message);
            // This ends the threads that watch the certificates.
            view.set_security(PortSecurity::default());
            view.events().close();
        };
        if may_block {
            stop();
        } else if let Err(error) = std::thread::Builder::new().spawn(stop) {
            tracing::error!(%error, "failed to start the shutdown thread; the node keeps running");
        }
    }

    pub(super) fn keep_current(&mut self, addresses: Addresses) -> Result<(), StartError> {
        let thread = addresses.start(self.client());
        self.addresses = Some(thread.map_err(|error| StartError::Thread(error.to_string()))?);
        Ok(())
    }

    pub(super) fn spawn(
        &mut self,
        config: EngineConfig,
        (identity, (cluster, own_addrs), repair, versions): (
            Identity,
            (ClusterIdentity, cluster_identity::OwnAddrs),
            NodeRepair,
            KnownVersions,
        ),
        receivers: Vec<MeshReceiver>,
        application: &Application,
        mut listeners: Listeners,
        tls: Option<Tls>,
    ) -> Result<(), StartError> {
        let client_tls = config.client_tls.as_ref().map(ClientTlsFiles::load).transpose()?;
        self.view.set_security(PortSecurity {
            peer_addr: listeners.peer_addr(),
            peer_tls: tls.clone(),
            client_tls: client_tls.clone(),
        });
        let config = Arc::new(config);
        let mut versions = Some(versions);
        let (started, reports) = mpsc::channel();
        for (index, receiver) in receivers.into_iter().enumerate() {
            let doorbell = receiver.doorbell().try_clone_to_owned().map_err(StartError::Uring)?;
            let seed = ShardInit {
                index,
                config: Arc::clone(&config),
                identity,
                cluster: cluster.clone(),
                repair: repair.clone(),
                versions: versions.take(),
                view: Arc::clone(&self.view),
                mesh: self.mesh.clone(),
                receiver,
                application: application.clone(),
                listeners: listeners.of_next_shard(),
                tls: tls.clone(),
                client_tls: client_tls.clone(),
            };
            let report = started.clone();
            let name = format!("n{}-shard-{index}", config.node);
            let processor = self.cpus.get(index).map(ShardCpu::number);
            let open = move || start_shard(seed, &report);
            let thread =
                runtime::spawn(name, processor, application.is_glommio_optional, doorbell, open)?;
            self.threads.push(thread);
        }
        drop(started);
        for _ in 0..self.threads.len() {
            reports.recv().map_err(|_| StartError::Thread("it exited early".into()))??;
        }
        layout::mark_started(&config.data);
        let no_thread = |error: std::io::Error| StartError::Thread(error.to_string());
        let cluster = (cluster, repair.is_automatic());
        let agent =
            cluster_identity::start_agent(&config, cluster, own_addrs, tls.clone(), self.view());
        self.identity_agent = Some(agent.map_err(no_thread)?);
        let (own, view) = (own_hello(0, &config, identity), Arc::clone(&self.view));
        let watchdog = watchdog::start(&config, &own, tls, view, self.mesh.clone());
        self._watchdog = Some(watchdog.map_err(no_thread)?);
        self.opened_at = Instant::now();
        Ok(())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end(|| ShardMessage::Shutdown);
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("node", &self.view.node()).finish_non_exhaustive()
    }
}

/// Opens a shard on its own thread, and reports the result.
fn start_shard(
    seed: ShardInit,
    report: &mpsc::Sender<Result<(), StartError>>,
) -> Option<Box<dyn EventLoop>> {
    blocking::forbid();
    let (result, host) = match open_shard(seed) {
        Ok(host) => (Ok(()), Some(Box::new(host) as _)),
        Err(error) => (Err(error), None),
    };
    // Fails only if startup was abandoned, in which case a shutdown message follows.
    let _ = report.send(result);
    host
}

/// Shuts the shards down, and waits for their threads.
fn stop_shards(mesh: &Mesh, threads: Vec<ShardThread>, message: fn() -> ShardMessage) {
    for shard in 0..threads.len() {
        while let Err(SendError::Full(_)) = mesh.send(shard, message()) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    for thread in threads {
        if let Err(error) = thread.join() {
            tracing::error!(%error, "shard thread exited abnormally");
        }
    }
}
