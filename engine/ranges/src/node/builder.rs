//! The startup sequence of a node.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use engine::{
    Address, Addresses, Engine, EngineBuilder, EngineConfig, NodeHosts, NodeId, NodeSpec,
};

use super::agent::AgentThread;
use super::{Admin, Config, Node, Parts, StartError};
use crate::client::Client;
use crate::health::{EXAMINATION_MS_MAX, LocalDatabase};
use crate::machine::Store;
use crate::remote::bare::{Gateway, Member, check_tokens};
use crate::remote::{ServeOptions, Server};
use crate::service::Service;
use crate::storage::{DiskStorage, Storage};

/// The default database within the data directory. The engine leaves unknown names there alone.
const DATABASE_DIR: &str = "database";
/// The engine keeps its own corrupt data there too.
const QUARANTINE_DIR: &str = "quarantine";
/// The size of a log entry that the engine must accept.
const ENTRY_BYTES: usize = 4 << 20;
/// The smallest WAL segment that takes such an entry.
pub(super) const SEGMENT_BYTES_MIN: u64 = 4 * ENTRY_BYTES as u64;

/// Configures and starts a node. Created by [`Node::builder`].
#[must_use = "call `start`"]
pub struct NodeBuilder<S> {
    config: Config,
    service: Arc<S>,
    storage: Option<Arc<dyn Storage>>,
    engine_config: EngineConfig,
    serve: Option<ServeOptions>,
    hooks: Vec<Box<dyn FnOnce(EngineBuilder) -> EngineBuilder + Send>>,
}

/// A node whose database is open, and whose engine has yet to start.
pub(super) struct Opened<S> {
    config: Config,
    service: Arc<S>,
    store: Store,
    database: LocalDatabase,
    serve: Option<ServeOptions>,
}

impl<S: Service> NodeBuilder<S> {
    /// Like [`Node::builder`], for a service that other nodes of this process use too.
    pub fn shared(config: Config, service: Arc<S>) -> Self {
        let engine_config = config.engine_config(S::VERSION);
        Self { config, service, storage: None, engine_config, serve: None, hooks: Vec::new() }
    }

    /// Keeps the rows in `storage` instead of the default database. It belongs to the data
    /// directory: keep, copy and delete them together.
    pub fn storage(self, storage: impl Storage) -> Self {
        Self { storage: Some(Arc::new(storage)), ..self }
    }

    /// Accepts [remote clients](crate::remote) on a port of their own.
    pub fn serve(self, options: ServeOptions) -> Self {
        Self { serve: Some(options), ..self }
    }

    /// Changes the engine's settings, such as its limits. Leave the nodes, the groups, the data
    /// directory and the command version as they are.
    pub fn engine_config(mut self, adjust: impl FnOnce(&mut EngineConfig)) -> Self {
        adjust(&mut self.engine_config);
        self
    }

    /// Changes the engine's builder before the start, for example to choose its CPUs.
    pub fn engine_builder(
        mut self,
        adjust: impl FnOnce(EngineBuilder) -> EngineBuilder + Send + 'static,
    ) -> Self {
        self.hooks.push(Box::new(adjust));
        self
    }

    /// Starts the node, like [`Node::start`].
    ///
    /// # Errors
    /// A [`StartError`] with the cause. Nothing is left running.
    pub fn start(mut self) -> Result<Node<S>, StartError> {
        if let Some(secret) = self.config.read_cluster_secret()? {
            self.engine_config.cluster_secret = Some(secret);
        }
        self.validate()?;
        // The shards share their port, so they would not notice another process on it.
        if let Some(ServeOptions { address, .. }) = &mut self.serve {
            let listener = engine::bind_listener(*address).map_err(io::Error::other);
            *address = listener.and_then(|it| it.local_addr()).map_err(StartError::Serve)?;
        }
        let addresses = self.resolve_addresses()?;
        self.hooks.insert(0, Box::new(|builder| builder.addresses(addresses)));
        let (builder, opened) = self.open()?;
        let engine = builder.start().map_err(|error| name_settings(&opened.config, error))?;
        Ok(Node { parts: opened.attach(&engine)?, engine })
    }

    fn resolve_addresses(&mut self) -> Result<Addresses, StartError> {
        let (config, own_client) = (self.config.clone(), self.serve.as_ref().map(|it| it.address));
        let hosts = |(id, peer)| {
            let client = own_client.filter(|_| id == config.node).map(Address::Ip);
            NodeHosts::new(NodeId(id), peer, client)
        };
        let nodes = config.addresses().into_iter().map(hosts);
        let addresses = Addresses::resolve(&mut self.engine_config, nodes, [config.listen, None])?;
        if config.auto_join.is_none() {
            return Ok(addresses);
        }
        Ok(addresses.auto_join(move |id| Some(NodeHosts::new(id, config.address_of(id.0)?, None))))
    }

    pub(super) fn open(self) -> Result<(EngineBuilder, Opened<S>), StartError> {
        self.validate()?;
        let Self { config, service, storage, engine_config, serve, hooks } = self;
        let failed = |error| StartError::Storage(config.data.clone(), error);
        let (store, default) = match storage {
            Some(storage) => {
                let store = Store::new(Arc::clone(&service), storage, config.placement.split_bytes);
                (store.map_err(failed)?, None)
            }
            None => open_default_store(&config, &service).map_err(failed)?,
        };
        let quarantine = config.data.join(QUARANTINE_DIR);
        store.set_quarantine(quarantine.clone());
        let database =
            LocalDatabase::new(store.clone(), default, config.auto_repair.then_some(quarantine));
        let timeout =
            engine_config.tick.saturating_mul(engine_config.election_timeout_ticks as u32);
        store.registry().supervisor().start(timeout, &config.data);
        let builder = Engine::builder(engine_config).auto_repair(config.auto_repair);
        let builder = hooks.into_iter().fold(builder, |builder, adjust| adjust(builder));
        Ok((
            builder.disk_state_machine(store.clone()),
            Opened { config, service, store, database, serve },
        ))
    }

    fn validate(&self) -> Result<(), StartError> {
        self.config.validate()?;
        self.engine_config.validate()?;
        self.serve.iter().try_for_each(|it| check_tokens(&it.tokens)).map_err(|cause| {
            let remedy = "give each role its own random token, as from `openssl rand -hex 32`";
            StartError::Config(format!("`ServeOptions`: {cause}; {remedy}"))
        })?;
        if S::VERSION == u8::MAX {
            return Err(StartError::Config("`Service::VERSION` is 255; expected 0 to 254".into()));
        }
        if self.engine_config.effective_entry_bytes_max() < ENTRY_BYTES {
            return Err(StartError::Config(format!(
                "the engine must accept entries of {ENTRY_BYTES} bytes; keep `entry_bytes_max`, \
                 and set `segment_bytes` to at least {SEGMENT_BYTES_MIN}"
            )));
        }
        engine::check_data_directory(&self.config.data)
            .map_err(|error| StartError::Config(error.to_string()))
    }
}

/// Opens the store on the default database. A node that others can fill again also starts if that
/// is corrupt, and then replaces it.
fn open_default_store<S: Service>(
    config: &Config,
    service: &Arc<S>,
) -> io::Result<(Store, Option<Arc<DiskStorage>>)> {
    let (storage, split_bytes) = (Arc::new(open_database(config)?), config.placement.split_bytes);
    let unopened = Store::unopened(Arc::clone(service), storage.clone(), split_bytes);
    let is_corrupt = || storage.corruption().is_some() || unopened.lost_metadata().is_some();
    let open = || Store::new(Arc::clone(service), storage.clone(), split_bytes);
    let mut opened = open();
    // The database has yet to find out what a failed read has cost.
    let deadline = Instant::now() + Duration::from_millis(EXAMINATION_MS_MAX);
    while opened.is_err() && !is_corrupt() && Instant::now() < deadline {
        let is_examining = storage.is_examining();
        opened = open();
        if !is_examining {
            break;
        }
        thread::sleep(Duration::from_millis(100));
    }
    let store = match opened {
        Err(error) if is_corrupt() && !can_repair(config) => {
            let remedy = "keep the files, and restore a backup into a new cluster. If other nodes \
                          have replicas, list them in `nodes` and set `auto_repair`";
            return Err(io::Error::new(error.kind(), format!("{error}; {remedy}")));
        }
        Err(error) if is_corrupt() => {
            tracing::error!(%error, "the database is corrupt; rebuilding it from the other nodes");
            unopened
        }
        store => store?,
    };
    Ok((store, Some(storage)))
}

fn can_repair(config: &Config) -> bool {
    config.auto_repair && config.addresses().len() > 1 && config.replicas > 1
}

/// Opens the default database. Replaces a lost one only if other nodes can fill it again.
fn open_database(config: &Config) -> io::Result<DiskStorage> {
    let dir = config.data.join(DATABASE_DIR);
    if has_run(config) && !dir.try_exists()? {
        if !can_repair(config) {
            let message = format!(
                "`{DATABASE_DIR}/` is missing, but the node has run before; put it back, or \
                 restore a backup into a new cluster. If other nodes have replicas, list them in \
                 `nodes` and set `auto_repair`"
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        tracing::warn!(?dir, "the database is missing; rebuilding it from the other nodes");
    }
    let scrub_interval = Duration::from_millis(config.scrub_interval_ms);
    DiskStorage::open_even_if_corrupt(&dir, config.cache_bytes, scrub_interval)
}

fn has_run(config: &Config) -> bool {
    engine::shards_of(&config.data).is_some()
}

/// The engine knows only a hash of the cluster's name, so its error cannot name the setting.
fn name_settings(config: &Config, error: engine::StartError) -> StartError {
    let Config { node, cluster, data, .. } = config;
    match error {
        engine::StartError::Foreign { found, .. } if has_run(config) => {
            let setting = match found.starts_with(&format!("node {node} ")) {
                true => format!("`cluster` is {cluster:?}"),
                false => format!("`node` is {node}"),
            };
            StartError::Config(format!(
                "{setting}, but the data directory {data:?} was created with another value; set \
                 that value, or correct `data`"
            ))
        }
        engine::StartError::OpenPeerPort(refusal) => {
            engine::StartError::from(refusal.with_setting("cluster_secret_file")).into()
        }
        error => error.into(),
    }
}

impl<S: Service> Opened<S> {
    /// Starts the routers and the autopilot.
    pub(super) fn attach(self, engine: &Engine) -> Result<Parts<S>, StartError> {
        let Self { config, service, store, database, serve } = self;
        let [timeout, retention] =
            [config.request_timeout_ms, config.retention_ms].map(Duration::from_millis);
        let client = Client::start(engine, store.registry(), timeout, retention)?;
        let agent = AgentThread::start(engine, &config, Arc::clone(store.registry()), database)
            .map_err(StartError::Thread)?;
        let start_server = |options: ServeOptions| {
            let (registry, config) = (store.registry(), config.clone());
            let locate = move |node: &NodeSpec| {
                let host = config.address_of(node.id.0).and_then(|it| Some(it.name()?.to_owned()));
                Some(Member::new(node.id.0, node.client_addr?, host))
            };
            let tokens = options.tokens.clone();
            let gateway = Gateway::new(client.clone(), registry.clone(), retention, tokens, locate);
            Server::start(engine, options, gateway, Arc::clone(registry))
        };
        let server = serve.map(start_server).transpose().map_err(StartError::Serve)?;
        let admin =
            Admin::new(engine, config, service, Arc::clone(store.registry()), agent.stop_flag());
        Ok(Parts { _agent: agent, client, admin, store, server })
    }
}

impl<S> std::fmt::Debug for NodeBuilder<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}
