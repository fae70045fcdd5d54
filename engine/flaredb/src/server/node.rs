//! Assembles a node from the engine, the key-value state machine and the Redis protocol.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::{Client, Engine, Metrics, NodeId, NodeView, StartError};
use server_common::http::listener::HttpPort;

use crate::config::Config;
use crate::kv::OLDEST_PEER_VERSION;
use crate::server::connection::Connection;
use crate::server::health::warnings;
use crate::server::http::operations::DiskGauge;
use crate::server::http::{self, Access, Source, cluster};
use crate::server::maintenance::Maintenance;
use crate::server::periodic::{InFlight, Periodic, Thread};
use crate::server::sentinel_events::SentinelEvents;
use crate::server::sequencer::Sequencer;
use crate::server::{autopilot, idle, users};
use crate::state::{Port, Server};

/// A running node. Dropping it shuts it down.
#[derive(Debug)]
pub struct Node {
    // These threads are dropped before the engine, which they use.
    http: Option<HttpPort>,
    threads: Vec<Periodic>,
    responder: Thread<cluster::Stop>,
    engine: Engine,
    /// Outlives the engine, which serves clients during its shutdown. They may change users, and
    /// must lose the permissions that are revoked meanwhile.
    users: Thread<users::Stop>,
    server: Arc<Server>,
}

impl Node {
    /// Starts a node and returns once its shards are running. Groups may not have leaders yet.
    ///
    /// # Errors
    /// [`StartError`] if the engine or a listener cannot start. Nothing is left running.
    pub fn start(config: &Config) -> Result<Self, StartError> {
        Self::start_with(config, |_| ())
    }

    /// Like [`Node::start`], and calls `prepare` before the node serves any client.
    pub(crate) fn start_with(
        config: &Config,
        prepare: impl FnOnce(&Server),
    ) -> Result<Self, StartError> {
        let values = &config.values;
        // First: a port that is taken is known before anything runs.
        let listener = values.http.map(engine::bind_listener).transpose()?;
        let mut ports = Vec::new();
        for (port, addr) in [
            (Port::Standalone, values.standalone),
            (Port::Replica, values.sentinel_replica),
            (Port::Sentinel, values.sentinel),
        ] {
            if let Some(addr) = addr {
                ports.push((port, addr, engine::bind_listener(addr)?));
            }
        }
        let http_tls = values.http_tls.as_ref().map(|tls| tls.files().load()).transpose()?;
        let is_loopback = values.http.is_some_and(|addr| addr.ip().is_loopback());
        let needs_certificate = values.client_tls.as_ref().is_some_and(|tls| tls.ca.is_some());
        let readers_are_clients = is_loopback && !needs_certificate;
        let access = Access::new(values.http_password.as_deref(), http_tls, readers_are_clients);
        let server = Server::new(config.settings());
        values.zone.iter().for_each(|zone| server.set_zone(zone));
        server.exchange().replicas.get_or_init(|| values.replicas);
        server.set_sentinel_name(values.sentinel_name.clone());
        server.names().configure(config);
        let mut engine_config = config.engine();
        engine_config.oldest_command_version = OLDEST_PEER_VERSION;
        server.set_entry_bytes_max(engine_config.effective_entry_bytes_max());
        prepare(&server);
        let users = users::Replication::load(&server, config);
        let cluster_id = config.cluster_id();
        let (machines, connections) = (Arc::clone(&server), Arc::clone(&server));
        let (receiver, sequencers) = (Arc::clone(&server), Arc::clone(&server));
        let addresses = config.resolve_addresses(&mut engine_config)?;
        let (listen_peer, _) = addresses.listen();
        let peer_port_warning = config.peer_port_warning(listen_peer);
        let passwords = config.password_warnings(server_common::password::invisible_warning);
        peer_port_warning.iter().chain(&passwords).for_each(|warning| tracing::warn!("{warning}"));
        let mut builder = Engine::builder(engine_config)
            .optional_tls(values.tls_optional)
            .optional_glommio(true)
            .addresses(addresses)
            .groups_placed_by_shard_count()
            .auto_repair(config.auto_repair)
            .node_messages(server.messenger().clone(), move |from, message| {
                receiver.receive_from_node(from, message);
            })
            .state_machine(move |id| Box::new(machines.state_machine_with_scripts(id, cluster_id)))
            .worker(move |shard| Box::new(Sequencer::new(shard, Arc::clone(&sequencers))))
            .protocol(move |info| Box::new(Connection::new(info, Arc::clone(&connections))));
        if let Some(cpus) = values.cpus.clone() {
            builder = builder.cpus(cpus);
        }
        for (port, addr, socket) in ports {
            server.set_listen_addr(NodeId(config.node), port, socket.local_addr().unwrap_or(addr));
            let server = Arc::clone(&server);
            builder = builder.listener(socket, move |info| {
                Box::new(Connection::on_port(port, info, Arc::clone(&server)))
            });
        }
        server.expect_peers();
        let engine = builder.start()?;
        server.set_client(engine.client());
        let source = Source {
            cluster: config.cluster.as_str().into(),
            view: engine.view(),
            server: Arc::clone(&server),
            metrics: engine.metrics(),
            client: engine.client(),
            is_peer_port_open: peer_port_warning.is_some(),
            disk: DiskGauge::new(&config.data),
        };
        let no_thread = |error: std::io::Error| StartError::Thread(error.to_string());
        let users = users.start(&server, &engine).map_err(no_thread)?;
        let responder = cluster::start_responder(source.clone()).map_err(no_thread)?;
        let threads = [
            idle::start(Arc::clone(&server)),
            maintain(Arc::clone(&server), &engine.client()),
            autopilot::start(&server, &engine.client()),
            warnings::start(engine.client(), Arc::clone(&server)),
            watch_memory(Arc::clone(&server)),
        ];
        let threads = threads.into_iter().collect::<Result<_, _>>().map_err(no_thread)?;
        let http = listener.map(|listener| http::start(listener, source, &access)).transpose();
        Ok(Self { http: http.map_err(no_thread)?, threads, responder, engine, users, server })
    }

    /// Returns the address of the HTTP listener, if one is configured.
    #[must_use]
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(HttpPort::address)
    }

    /// Returns the address of the standalone port, if one is configured.
    #[must_use]
    pub fn standalone_addr(&self) -> Option<SocketAddr> {
        self.server.standalone_addr()
    }

    /// Returns this node's live view of cluster membership and group leaders.
    #[must_use]
    pub fn view(&self) -> Arc<NodeView> {
        self.engine.view()
    }

    /// How long a durable write takes, for people.
    pub(crate) fn fsync_text(&self) -> String {
        self.engine.view().fsync().map_or_else(
            || "unknown (disk full)".to_owned(),
            |time| format!("{} us", time.as_micros()),
        )
    }

    /// Returns the engine's metrics, which can be rendered in Prometheus text format.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.engine.metrics()
    }

    /// Returns the state shared by the client connections.
    #[must_use]
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Whether the node joins a running cluster, also if its settings do not say so.
    pub(crate) fn joins(&self) -> bool {
        self.engine.joins()
    }

    /// Returns the handles for a thread that works beside the node.
    pub(crate) fn handles(&self) -> (Client, Arc<Server>) {
        (self.engine.client(), Arc::clone(&self.server))
    }

    /// Returns whether all shards are still running.
    #[must_use]
    pub(crate) fn is_running(&self) -> bool {
        self.engine.is_running()
    }

    /// Stops the node, blocking until requests in flight have completed or received an error.
    pub fn shutdown(self) {
        drop((self.http, self.threads, self.responder));
        self.engine.shutdown();
        drop(self.users);
    }
}

/// Starts the thread that tells the peers when this node reaches its memory limit.
fn watch_memory(server: Arc<Server>) -> std::io::Result<Periodic> {
    const WITH_LIMIT: Duration = Duration::from_millis(20);
    const WITHOUT_LIMIT: Duration = Duration::from_millis(500);
    Periodic::start_paced("memory", WITH_LIMIT, move || {
        server.exchange_memory_state();
        if server.memory_limit().is_some() { WITH_LIMIT } else { WITHOUT_LIMIT }
    })
}

/// Starts the thread that runs the node's [`Maintenance`].
fn maintain(server: Arc<Server>, client: &Client) -> std::io::Result<Periodic> {
    let (client, mut maintenance) = (client.forwarding(), Maintenance::default());
    let (mut in_flight, mut generation) = (InFlight::default(), 0);
    let mut sentinel_events = SentinelEvents::default();
    Periodic::start("maintenance", Duration::from_millis(Maintenance::INTERVAL_MS), move || {
        if std::mem::replace(&mut generation, server.messenger().generation()) != generation {
            server.announce_addresses(client.view().node());
        }
        server.poll_election(client.view(), Maintenance::INTERVAL_MS);
        sentinel_events.poll(&server, client.view());
        let (view, now_ms) = (client.view(), client.view().uptime().as_millis() as u64);
        in_flight.send(&client, maintenance.poll(&server, view, now_ms));
        // Most replies come at once. The others are collected in a later round.
        let wait = Duration::from_millis(20);
        in_flight.collect(wait, |ticket, outcome| maintenance.outcome(&server, ticket, outcome));
    })
}
