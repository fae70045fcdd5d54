//! Node startup and shutdown.

use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use net::ClientTlsFiles;
use raft_core::{GroupId, NodeId};

use super::client::Client;
use super::inquiry;
use super::listeners::Listeners;
use super::prometheus::Metrics;
use super::watchdog;
use crate::api::config::EngineConfig;
use crate::api::disk_machine::DiskStore;
use crate::api::error::StartError;
use crate::api::messenger::{MessageHandler, Messenger};
use crate::api::protocol::{ConnectionInfo, Protocol, ProtocolFactory};
use crate::api::state_machine::{MachineFactory, StateMachine};
use crate::api::view::{GroupSpec, NodeView};
use crate::host::handle::{ShardHandle, ShardTask};
use crate::host::listener::{ClientListener, Service};
use crate::host::mesh::{Mesh, MeshReceiver, SendError, ShardMessage};
use crate::host::open::{Application, ShardInit, open_shard, own_hello};
use crate::host::repair::NodeRepair;
use crate::host::tasks::{self, TaskError, TaskHandle};
use crate::io::disk::SharedStore;
use crate::io::identity::Identity;
use crate::io::runtime::{EventLoop, ShardThread};
use crate::io::versions::KnownVersions;
use crate::io::{identity, incarnations, log, ring, runtime};
use crate::shard::LeaderPolicy;
use crate::shard::disk::disk_placeholder;
use crate::telemetry::blocking;
use crate::telemetry::events::Events;

/// A running node. Dropping it shuts it down.
pub struct Engine {
    view: Arc<NodeView>,
    mesh: Mesh,
    threads: Vec<ShardThread>,
    _watchdog: Option<net::Watchdog>,
}

/// Configures and starts a node. Created by [`Engine::builder`].
pub struct EngineBuilder {
    config: EngineConfig,
    machines: Option<(Arc<MachineFactory>, Option<SharedStore>)>,
    protocol: Option<Arc<ProtocolFactory>>,
    listeners: Vec<ClientListener>,
    /// The peer and client addresses to bind.
    listen: Option<(SocketAddr, SocketAddr)>,
    placed_by_shards: bool,
    auto_repair: bool,
    leaders: LeaderPolicy,
    node_messages: Option<(Messenger, Arc<MessageHandler>)>,
}

impl EngineBuilder {
    /// Sets the constructor of in-memory state machines. It runs on the group's shard, for each
    /// replica and for each snapshot restore.
    #[must_use]
    pub fn state_machine<F>(mut self, make: F) -> Self
    where
        F: Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync + 'static,
    {
        self.machines = Some((Arc::new(make), None));
        self
    }

    /// Gives every group a [`DiskStateMachine`](crate::DiskStateMachine) from `store`. Either this
    /// or [`EngineBuilder::state_machine`] is required.
    #[must_use]
    pub fn disk_state_machine<S: DiskStore>(mut self, store: S) -> Self {
        let store = SharedStore::new(store, self.config.pin);
        self.machines = Some((Arc::new(|_| disk_placeholder::<S::Machine>()), Some(store)));
        self
    }

    /// Sets the constructor of the protocol for each client connection. Without it, the node opens
    /// no client port.
    #[must_use]
    pub fn protocol<F>(mut self, make: F) -> Self
    where
        F: Fn(ConnectionInfo) -> Box<dyn Protocol> + Send + Sync + 'static,
    {
        self.protocol = Some(Arc::new(make));
        self
    }

    /// Also accepts clients on `socket`, and serves each with a protocol from `make`. May be called
    /// more than once.
    ///
    /// Bind the socket with [`bind_listener`](crate::bind_listener); its `local_addr` tells which
    /// port was chosen for port 0. The address is not advertised to other nodes. Its clients are
    /// spread over all shards, and share the [`Limits`](crate::Limits), the TLS settings and the
    /// shutdown of the client port.
    #[must_use]
    pub fn listener<F>(mut self, socket: TcpListener, make: F) -> Self
    where
        F: Fn(ConnectionInfo) -> Box<dyn Protocol> + Send + Sync + 'static,
    {
        let service = Service { protocol: Arc::new(make), stays_on_shard: false };
        self.listeners.push(ClientListener { socket, service });
        self
    }

    /// Carries the messages of `messenger`, and passes those for this node to `handler` with their
    /// sender. Only nodes that call this exchange messages.
    ///
    /// The handler runs on shard 0 and must not block. A panic in it stops the shard.
    #[must_use]
    pub fn node_messages<F>(mut self, messenger: Messenger, handler: F) -> Self
    where
        F: Fn(NodeId, &[u8]) + Send + Sync + 'static,
    {
        self.node_messages = Some((messenger, Arc::new(handler)));
        self
    }

    /// Binds these addresses instead of this node's in [`EngineConfig::nodes`], which are then only
    /// advertised.
    #[must_use]
    pub fn listen_on(self, peer: SocketAddr, client: SocketAddr) -> Self {
        Self { listen: Some((peer, client)), ..self }
    }

    /// Declares that the voters in [`EngineConfig::groups`] are derived from
    /// [`EngineConfig::shards`]. Nodes that were created with different counts would then disagree
    /// about them, so they refuse to connect. That does not apply if every node has every group, to
    /// a node that joins, or to a later change of the count.
    #[must_use]
    pub fn groups_placed_by_shard_count(self) -> Self {
        Self { placed_by_shards: true, ..self }
    }

    /// Sets whether the node rebuilds corrupt, lost and rolled-back replicas from its peers, in
    /// which case [`EngineConfig::on_log_damage`] is ignored. Corrupt data is kept under
    /// `quarantine/` in the data directory. Default: `false`.
    ///
    /// With it, a node on an empty directory takes no part in elections until it has reached every
    /// other node once, unless [`EngineConfig::join`] is set. See `docs/REPAIR.md`.
    #[must_use]
    pub fn auto_repair(mut self, enabled: bool) -> Self {
        self.auto_repair = enabled;
        self
    }

    /// Sets whether the node transfers leaders to the nodes that have fewer. Default: `true`.
    #[must_use]
    pub fn balance_leaders(mut self, enabled: bool) -> Self {
        self.leaders.is_balancing_off = !enabled;
        self
    }

    /// Names the node that should lead each group whenever it is a healthy voter. Groups without
    /// one are balanced. `choose` runs on the shards, and must give the same result on every node.
    ///
    /// A changed result takes effect at the group's next election or transfer.
    #[must_use]
    pub fn preferred_leader<F>(mut self, choose: F) -> Self
    where
        F: Fn(GroupId) -> Option<NodeId> + Send + Sync + 'static,
    {
        self.leaders.preferred = Some(Arc::new(choose));
        self
    }

    /// Starts the node. Returns once every shard has recovered its WAL; elections and log replay
    /// continue in the background. If the data directory has another shard count, its WALs are
    /// rewritten first.
    ///
    /// # Errors
    /// A [`StartError`] with the cause. No shard is left running.
    pub fn start(self) -> Result<Engine, StartError> {
        let Self {
            config,
            machines,
            protocol,
            listeners,
            listen,
            placed_by_shards,
            auto_repair,
            leaders,
            node_messages,
        } = self;
        config.validate()?;
        let (machines, store) =
            machines.ok_or(StartError::Config("a state machine is required"))?;
        check_memlock(config.shards)?;
        ring::probe().map_err(StartError::Uring)?;
        let reported = inquiry::ask_versions(&config);
        // Bind first, so that a port conflict leaves the data directory untouched.
        let listeners = Listeners::bind(&config, listen, protocol, listeners)?;
        let _lock = identity::StartLock::acquire(&config.data);
        if placed_by_shards {
            identity::record_bootstrap(&config)?;
        }
        let previous = identity::of(&config.data).map(|record| record.incarnation);
        let latest = reported.incarnation(config.node).max(incarnations::latest(&config.data));
        let identity = identity::open(&config, latest)?;
        let repair = NodeRepair::open(&config, identity, previous, auto_repair)?;
        log::warn_of_known_faults(&config.data);
        let log_sync = log::resolve_sync(config.log_sync, &config.data)?;
        let pin = config.pin && runtime::can_pin(config.shards);
        let config = EngineConfig { log_sync, pin, ..config };
        let fsync = match wal::probe_fsync(&config.data) {
            Ok(time) => Some(time),
            // A node must start on a full disk, to serve reads and take part in elections.
            Err(wal::ProbeError::Full { .. }) => None,
            Err(error) => return Err(StartError::Disk { path: config.data.clone(), error }),
        };
        let view = NodeView::new(
            config.node,
            config.cluster_id,
            config.nodes.clone(),
            config.groups.clone(),
            config.shards,
            fsync,
        );
        let view = view.with_listen_peer(listen.map(|(peer, _)| peer));
        let view = Arc::new(view.with_port_per_shard(config.client_port_per_shard));
        let own = own_hello(0, &config, identity);
        let versions = KnownVersions::open(&config.data, &own, previous, &reported, &view);
        let (mesh, receivers) =
            Mesh::new(config.shards, &config.limits).map_err(StartError::Uring)?;
        let mut engine = Engine { view, mesh, threads: Vec::new(), _watchdog: None };
        let stored = (identity, repair, versions);
        let application = Application { machines, store, node_messages, leaders };
        engine.spawn(config, stored, receivers, &application, listeners)?;
        Ok(engine)
    }
}

impl Engine {
    /// Returns a builder for a node with this configuration.
    #[must_use]
    pub fn builder(config: EngineConfig) -> EngineBuilder {
        EngineBuilder {
            config,
            machines: None,
            protocol: None,
            listeners: Vec::new(),
            listen: None,
            placed_by_shards: false,
            auto_repair: false,
            leaders: LeaderPolicy::default(),
            node_messages: None,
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

    /// Returns a client that submits requests from any thread.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.mesh.clone(), Arc::clone(&self.view))
    }

    /// Queues `task` to run on a shard's thread. Returns `false` if the shard is unknown, stopped
    /// or has a full queue.
    ///
    /// The closure and its callbacks must not block, and a panic in them stops the shard. They may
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

    /// Returns `false` once any shard has stopped because of a WAL failure, an io_uring failure or
    /// a panic.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.view.shards().iter().any(|s| s.failed.read() != 0)
    }

    /// Shuts down gracefully: transfers leadership, completes or fails the requests in flight,
    /// cancels the tasks and closes the WALs. Blocks until all shards have stopped, except on a
    /// shard's thread, where it only starts the shutdown.
    pub fn shutdown(mut self) {
        self.end();
    }

    fn end(&mut self) {
        let (mesh, threads) = (self.mesh.clone(), std::mem::take(&mut self.threads));
        if threads.is_empty() || !blocking::is_forbidden() {
            return stop_shards(&mesh, threads);
        }
        if let Err(error) = std::thread::Builder::new().spawn(move || stop_shards(&mesh, threads)) {
            tracing::error!(%error, "failed to start the shutdown thread; the node keeps running");
        }
    }

    fn spawn(
        &mut self,
        config: EngineConfig,
        (identity, repair, versions): (Identity, NodeRepair, KnownVersions),
        receivers: Vec<MeshReceiver>,
        application: &Application,
        mut listeners: Listeners,
    ) -> Result<(), StartError> {
        let tls = config.tls.as_ref().map(|files| files.load_as(config.node)).transpose()?;
        let client_tls = config.client_tls.as_ref().map(ClientTlsFiles::load).transpose()?;
        let config = Arc::new(config);
        let processors = if config.pin { runtime::processors() } else { Vec::new() };
        let mut versions = Some(versions);
        let (started, reports) = mpsc::channel();
        for (index, receiver) in receivers.into_iter().enumerate() {
            let doorbell = receiver.doorbell().try_clone_to_owned().map_err(StartError::Uring)?;
            let seed = ShardInit {
                index,
                config: Arc::clone(&config),
                identity,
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
            let processor = processors.get(index % processors.len().max(1)).copied();
            let open = move || start_shard(seed, &report);
            let thread = runtime::spawn(name, processor, doorbell, open)?;
            self.threads.push(thread);
        }
        drop(started);
        for _ in 0..self.threads.len() {
            reports.recv().map_err(|_| StartError::Thread("it exited early".into()))??;
        }
        let (own, view) = (own_hello(0, &config, identity), Arc::clone(&self.view));
        let watchdog = watchdog::start(&config, &own, tls, view, self.mesh.clone());
        self._watchdog = Some(watchdog.map_err(|error| StartError::Thread(error.to_string()))?);
        Ok(())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end();
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("node", &self.view.node()).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for EngineBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EngineBuilder").field("config", &self.config).finish_non_exhaustive()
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
fn stop_shards(mesh: &Mesh, threads: Vec<ShardThread>) {
    for shard in 0..threads.len() {
        while let Err(SendError::Full(_)) = mesh.send(shard, ShardMessage::Shutdown) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    for thread in threads {
        if let Err(error) = thread.join() {
            tracing::error!(%error, "shard thread exited abnormally");
        }
    }
}

fn check_memlock(shards: usize) -> Result<(), StartError> {
    let need_kib = runtime::MEMLOCK_KIB;
    match log::memlock_kib().filter(|have_kib| *have_kib < need_kib) {
        Some(have_kib) => Err(StartError::Memlock { have_kib, need_kib, shards }),
        None => Ok(()),
    }
}
