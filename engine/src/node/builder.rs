//! The settings and the startup sequence of a node.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use raft_core::{GroupId, NodeId};

use super::addresses::Addresses;
use super::auto_join::{AutoJoin, Locator};
use super::cluster_identity::{self, OwnAddrs};
use super::engine::Engine;
use super::listeners::Listeners;
use crate::api::config::EngineConfig;
use crate::api::disk_machine::DiskStore;
use crate::api::error::StartError;
use crate::api::messenger::{MessageHandler, Messenger};
use crate::api::protocol::{ConnectionInfo, Protocol, ProtocolFactory, WorkerFactory};
use crate::api::state_machine::{MachineFactory, StateMachine};
use crate::api::view::{NodeSpec, NodeView};
use crate::host::listener::{ClientListener, Service};
use crate::host::mesh::Mesh;
use crate::host::open::{Application, own_hello};
use crate::host::repair::NodeRepair;
use crate::host::sync_delay::SyncDelays;
use crate::io::disk::SharedStore;
use crate::io::versions::KnownVersions;
use crate::io::{cluster, identity, incarnations, log, ring, runtime};
use crate::shard::LeaderPolicy;
use crate::shard::disk::disk_placeholder;
use crate::telemetry::events::{EventStream, Subscriber};

/// Creates the node's store, given whether the shards are pinned. The store's threads get the CPUs
/// of the calling thread.
type StoreFactory = Box<dyn FnOnce(bool) -> SharedStore + Send + Sync>;

/// Configures and starts a node. Created by [`Engine::builder`].
pub struct EngineBuilder {
    config: EngineConfig,
    machines: Option<(Arc<MachineFactory>, Option<StoreFactory>)>,
    protocol: Option<Arc<ProtocolFactory>>,
    listeners: Vec<ClientListener>,
    /// The peer and client addresses to bind.
    listen: Option<(SocketAddr, SocketAddr)>,
    peer_listener: Option<TcpListener>,
    sync_delays: Option<SyncDelays>,
    own_addrs: Option<OwnAddrs>,
    addresses: Option<Addresses>,
    subscribers: Vec<Subscriber>,
    placed_by_shards: bool,
    auto_repair: bool,
    auto_join: Option<Locator>,
    is_tls_optional: bool,
    is_glommio_optional: bool,
    leaders: LeaderPolicy,
    node_messages: Option<(Messenger, Arc<MessageHandler>)>,
    worker: Option<Arc<WorkerFactory>>,
    cpus: Option<Vec<usize>>,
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
        let store: StoreFactory = Box::new(move |is_pinned| SharedStore::new(store, is_pinned));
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

    /// Gives each shard a *worker*: a protocol without a socket, for work that outlives single
    /// connections, such as their shared batches. `make` gets the shard's index.
    ///
    /// [`Protocol::on_wake`] is called once at the start, so that the worker can hand out its
    /// waker. It gets no input, its output is discarded, and it cannot close. Its requests belong
    /// to no pipeline, and its reads do not wait for its writes.
    #[must_use]
    pub fn worker<F>(mut self, make: F) -> Self
    where
        F: Fn(usize) -> Box<dyn Protocol> + Send + Sync + 'static,
    {
        self.worker = Some(Arc::new(make));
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

    /// Sets how to resolve this node's own peer address, if that is a host name. Default: its
    /// address in [`EngineConfig::nodes`]. `resolve` runs on a thread of its own, and may block.
    ///
    /// The node dials the result. Peers accept it at a new address only if it has found itself
    /// there, and it takes itself for a copy if it finds another process of the same node.
    #[must_use]
    pub(super) fn own_peer_addrs<F>(self, resolve: F) -> Self
    where
        F: Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
    {
        Self { own_addrs: Some(Box::new(resolve)), ..self }
    }

    /// Has the node keep its [`Addresses`] current. This includes [`Self::listen_on`].
    #[must_use]
    pub fn addresses(self, addresses: Addresses) -> Self {
        let builder = addresses.configure(self);
        Self { addresses: Some(addresses), ..builder }
    }

    /// Accepts peers on `socket` instead of binding the peer address, and delays the WAL's syncs.
    pub(super) fn in_test_cluster(self, socket: TcpListener, delays: SyncDelays) -> Self {
        Self { peer_listener: Some(socket), sync_delays: Some(delays), ..self }
    }

    /// Like [`Engine::event_stream`], but includes the events during the start, such as the first
    /// elections.
    #[must_use]
    pub fn event_stream(&mut self) -> EventStream {
        let (subscriber, stream) = EventStream::new();
        self.subscribers.push(subscriber);
        stream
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
    /// which case [`EngineConfig::on_wal_corruption`] is ignored. Corrupt data is kept under
    /// `quarantine/` in the data directory. Default: `false`.
    ///
    /// With it, a node on an empty directory takes no part in elections until it has reached every
    /// other node once, unless [`EngineConfig::join`] is set. See `docs/engine/OPERATIONS.md`.
    #[must_use]
    pub fn auto_repair(mut self, enabled: bool) -> Self {
        self.auto_repair = enabled;
        self
    }

    /// Lets nodes join without a call of [`add_node`](crate::ClusterAdmin::add_node). Set it on all
    /// nodes. The start fails without [`EngineConfig::cluster_secret`] or [`EngineConfig::tls`],
    /// and with [`EngineConfig::insecure_peers`].
    ///
    /// From its start until it has connected, a node asks the nodes that it knows to add it. A
    /// member does so if the node has the secret or a certificate for its ID, and `locate` returns
    /// its addresses. So a removed node is added again when it restarts, unless `locate` returns
    /// `None` for it. `locate` runs on a thread of its own, and may block.
    ///
    /// Start a new node with [`EngineConfig::join`]. Joining gives it no replicas. Before a node
    /// founds a cluster, it locates the first unlisted IDs, and joins those nodes if they know it.
    ///
    /// ```
    /// use std::net::ToSocketAddrs;
    /// use engine::{EngineBuilder, NodeSpec};
    ///
    /// fn allow_joining(builder: EngineBuilder) -> EngineBuilder {
    ///     builder.auto_join(|id| {
    ///         let peer_addr = format!("db-{id}.example:7100").to_socket_addrs().ok()?.next()?;
    ///         Some(NodeSpec { id, peer_addr, client_addr: None })
    ///     })
    /// }
    /// ```
    #[must_use]
    pub fn auto_join<F>(self, locate: F) -> Self
    where
        F: Fn(NodeId) -> Option<NodeSpec> + Send + Sync + 'static,
    {
        Self { auto_join: Some(Arc::new(locate)), ..self }
    }

    /// Sets whether a node with [`EngineConfig::tls`] also connects to the members that it has met
    /// in plaintext, each until it has seen it with TLS. Default: `false`.
    ///
    /// To turn TLS on in a running cluster, restart each node with TLS and this option. A node with
    /// [`EngineConfig::cluster_secret`] always behaves this way.
    #[must_use]
    pub fn optional_tls(self, is_tls_optional: bool) -> Self {
        Self { is_tls_optional, ..self }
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

    /// Runs the node's threads on these CPUs, numbered as by `lscpu`. With [`EngineConfig::pin`],
    /// shard 0 is pinned to the first, shard 1 to the second, and so on. The start fails if there
    /// are then too few, or if a CPU is listed twice, offline or outside the process's cpuset.
    ///
    /// By default, the node uses the CPUs of the thread that starts it. If they are fewer than the
    /// shards, it uses those of the process's main thread. Pinned shards prefer the CPUs that no
    /// other engine on the host has taken. A program that pins its main thread should call this.
    ///
    /// ```
    /// use engine::{Engine, EngineConfig};
    ///
    /// let config = EngineConfig { shards: 4, ..EngineConfig::single("data", 16) };
    /// let builder = Engine::builder(config).cpus(4..8);
    /// ```
    #[must_use]
    pub fn cpus(self, cpus: impl IntoIterator<Item = usize>) -> Self {
        Self { cpus: Some(cpus.into_iter().collect()), ..self }
    }

    /// Sets whether shards may run without glommio, which needs 512 KiB of locked memory each.
    /// Default: `false`, with which a lower limit fails the start.
    ///
    /// Set it if your code never calls [`glommio`](crate::glommio), because such a call then
    /// panics. The tasks, timers and sockets of [`ShardHandle`](crate::ShardHandle) still work.
    #[must_use]
    pub fn optional_glommio(self, is_optional: bool) -> Self {
        Self { is_glommio_optional: is_optional, ..self }
    }

    /// Starts the node. Returns once every shard has recovered its WAL; elections and log replay
    /// continue in the background. If the data directory has another shard count, its WALs are
    /// rewritten first.
    ///
    /// # Errors
    /// A [`StartError`] with the cause. No shard is left running.
    pub fn start(self) -> Result<Engine, StartError> {
        let Self {
            mut config,
            machines,
            protocol,
            listeners,
            listen,
            peer_listener,
            sync_delays,
            own_addrs,
            addresses,
            subscribers,
            placed_by_shards,
            auto_repair,
            auto_join,
            is_tls_optional,
            is_glommio_optional,
            leaders,
            node_messages,
            worker,
            cpus,
        } = self;
        config.validate()?;
        let (machines, store) =
            machines.ok_or(StartError::Config("a state machine is required"))?;
        let cpus = runtime::NodeCpus::enter(&config, cpus)?;
        if !is_glommio_optional {
            check_memlock(config.shards)?;
        }
        ring::probe().map_err(StartError::Uring)?;
        let tls = config.peer_tls(is_tls_optional)?;
        let auto_join = auto_join.map(|locate| AutoJoin::new(locate, tls.as_ref()));
        let (auto_join, join_requests) = auto_join.transpose()?.unzip();
        let address = cluster::check_address(&config, tls.as_ref())?;
        let stored = cluster::load(&config)?;
        let mut survey = cluster::survey(&config, tls.as_ref(), stored.is_new());
        let is_founding = |survey: &_| cluster::is_founding(&config, stored, survey);
        if let Some(auto_join) = auto_join.as_ref().filter(|_| is_founding(&survey)) {
            auto_join.find_unlisted(&mut config, &mut survey);
        }
        let own_addr = cluster::own_addr(&config);
        let peer_addr = listen.map_or(own_addr, |(peer, _)| peer);
        let has_grown = stored.is_new()
            && peer_listener.is_none()
            && cluster::has_grown(&config, (stored, &survey), peer_addr, tls.as_ref())?;
        // Bind first, so that a port conflict leaves the data directory untouched.
        let listeners = Listeners::bind(&config, listen, protocol, listeners, peer_listener)?;
        let _lock = identity::StartLock::acquire(&config.data);
        identity::check_not_lost(&config.data)?;
        let stored = cluster::load(&config)?;
        let state = match has_grown && stored.is_new() {
            true => stored.without_groups(),
            false => cluster::plan_start(&config, stored, &survey),
        };
        if stored.groups() != state.groups() {
            identity::reset(&config.data)?;
        }
        if state.joins() && !stored.joins() && !config.join {
            tracing::info!("the cluster is already running, so this node joins it");
        }
        let config = EngineConfig { join: config.join || cluster::joins(&state), ..config };
        if placed_by_shards {
            identity::record_bootstrap(&config)?;
        }
        let previous = identity::of(&config.data).map(|record| record.incarnation);
        let latest = survey.latest_incarnation().max(incarnations::latest(&config.data));
        let identity = identity::open(&config, latest, state)?;
        let repair = NodeRepair::open(&config, identity, previous, auto_repair)?;
        crate::io::promises::change_length(&config.data, config.promise_length())
            .map_err(|error| StartError::Folder { path: config.data.clone(), error })?;
        log::warn_of_known_faults(&config.data);
        let log_sync = log::resolve_sync(config.log_sync, &config.data)?;
        let shard_cpus = if config.pin { cpus.assign(config.shards) } else { Vec::new() };
        let pin = !shard_cpus.is_empty();
        let store = store.map(|create| create(pin));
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
        view.set_oldest_command_version(config.oldest_command_version);
        let view = view.with_listen_peer(listen.map(|(peer, _)| peer));
        let view = Arc::new(view.with_port_per_shard(config.client_port_per_shard));
        subscribers.into_iter().for_each(|subscriber| view.events().attach(subscriber));
        let own = own_hello(0, &config, identity);
        let own_addrs = own_addrs.unwrap_or_else(|| Box::new(move || vec![own_addr]));
        let cluster_identity =
            cluster_identity::open(&config, own, state, &repair, &listeners, tls.as_ref())?;
        let tls = tls.map(|tls| tls.with_identity(cluster_identity.clone()));
        cluster_identity::publish(&state, &view);
        let reported = survey.versions(&state, previous);
        let versions = KnownVersions::open(&config.data, &own, previous, &reported, &view);
        let (mesh, receivers) =
            Mesh::new(config.shards, &config.limits).map_err(StartError::Uring)?;
        let mut engine = Engine::new(view, mesh, shard_cpus);
        engine.joins = config.join;
        let stored = (identity, (cluster_identity, own_addrs), repair, versions);
        let application = Application {
            machines,
            store,
            node_messages,
            worker,
            leaders,
            join_requests,
            is_glommio_optional,
            sync_delays,
        };
        engine.spawn(config, stored, receivers, &application, listeners, tls)?;
        if let Some(auto_join) = auto_join {
            auto_join.start(own, engine.client())?;
        }
        if let Some(addresses) = addresses {
            engine.keep_current(addresses)?;
        }
        address.update();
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
            peer_listener: None,
            sync_delays: None,
            own_addrs: None,
            addresses: None,
            subscribers: Vec::new(),
            placed_by_shards: false,
            auto_repair: false,
            auto_join: None,
            is_tls_optional: false,
            is_glommio_optional: false,
            leaders: LeaderPolicy::default(),
            node_messages: None,
            worker: None,
            cpus: None,
        }
    }
}

impl std::fmt::Debug for EngineBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EngineBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}

fn check_memlock(shards: usize) -> Result<(), StartError> {
    let need_kib = runtime::MEMLOCK_KIB * shards as u64;
    // Only a limit below the need of one shard is refused. A limit between that and `need_kib` may
    // be enough, depending on the kernel.
    match log::memlock_kib().filter(|have_kib| *have_kib < runtime::MEMLOCK_KIB) {
        Some(have_kib) => Err(StartError::Memlock { have_kib, need_kib, shards }),
        None => Ok(()),
    }
}
