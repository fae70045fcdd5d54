//! Node configuration. Flags override environment variables, which override the TOML file.
//!
//! Each source is parsed into a [`Partial`]; [`Config::merge`] combines and validates them.

pub(crate) mod addresses;
mod aliases;
mod describe;
mod error;
mod join;
mod limits;
mod ports;
mod service_links;
pub(crate) mod settings;
mod sources;
mod tls;
pub(crate) mod tuning;
mod values;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use engine::{EngineConfig, LogSync, NodeId, NodeSpec, OnDamage};
use serde::Deserialize;
use server_common::address::NodeAddresses;

pub use self::error::ConfigError;
pub use self::limits::LimitsEntry;
use self::settings::Settings;
pub use self::sources::Partial;
pub(crate) use self::sources::Source;
pub use self::tls::{ClientTlsEntry, TlsEntry};
use self::values::{check_tuning, cores, invalid, is_auto, log_sync, on_corruption, port_per_core};
pub use self::values::{nodes, number_or_word};
use crate::kv::{COMMAND_VERSION, hash};
use crate::slots::{SLOTS, placement};

/// Room for a key and an entry's header beside the largest value.
pub(crate) const ENTRY_ROOM_BYTES: usize = 1 << 20;
/// The longest value that can be allowed: an entry of the log has at most 4 MiB.
const VALUE_BYTES_MAX: usize = (4 << 20) - ENTRY_ROOM_BYTES;

/// One entry of the `nodes` list.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Node ID, 1 or greater.
    #[serde(deserialize_with = "server_common::values::number")]
    pub id: u64,
    /// Address for connections from other nodes.
    pub peer: SocketAddr,
    /// Address for client connections.
    pub client: SocketAddr,
}

/// A setting that takes a number or a keyword, such as `cores`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(untagged)]
pub enum NumberOrWord {
    /// A number.
    Number(u64),
    /// A keyword, such as `auto`.
    Word(String),
}

/// The source of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The value recorded in the data directory at first start.
    Folder,
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
    /// A command-line flag.
    Flag,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Default => "default",
            Self::Folder => "data directory",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
        })
    }
}

/// The complete, validated configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// ID of this node.
    pub node: u64,
    /// Cluster name.
    pub cluster: String,
    /// All nodes, sorted by ID.
    pub nodes: Vec<NodeEntry>,
    /// Address to bind for peers instead of this node's `peer`, which is then only advertised.
    pub listen_peer: Option<SocketAddr>,
    /// Address to bind for clients instead of this node's `client`, which is then only advertised.
    pub listen_client: Option<SocketAddr>,
    /// Whether the node joins a running cluster, starting without replicas.
    pub join: bool,
    /// Data directory.
    pub data: PathBuf,
    /// Number of cores, each with its own thread and WAL.
    pub cores: usize,
    /// Initial number of Raft groups in the cluster. Splits and merges do not change it.
    pub groups: usize,
    /// Initial number of replicas per group.
    pub replicas: usize,
    /// Whether each core's thread is pinned to a CPU.
    pub pin: bool,
    /// Whether leaders serve reads under a lease.
    pub read_leases: bool,
    /// WAL sync method.
    pub log_sync: LogSync,
    /// Action on WAL corruption: the `on_wal_corruption` setting.
    pub on_log_damage: OnDamage,
    /// Whether `on_wal_corruption` is `repair`, which overrides `on_log_damage`.
    pub auto_repair: bool,
    /// Size of a WAL segment file, in bytes.
    pub segment_bytes: u64,
    /// Soft limit on WAL size per core, in bytes.
    pub log_bytes_max: u64,
    /// Growth of a group's log that triggers a snapshot, in bytes.
    pub snapshot_log_bytes: u64,
    /// Maximum size of a value, in bytes.
    pub value_bytes_max: usize,
    /// Memory limit for keys and values, in bytes; `None` for no limit.
    pub memory_bytes_max: Option<u64>,
    /// Client password.
    pub password: Option<String>,
    /// Whether each core has its own client port and is advertised as a Redis Cluster node.
    pub port_per_core: bool,
    /// Listen address of the standalone port, where the whole cluster looks like one Redis server.
    /// Port 0 picks a free port; `None` disables it.
    pub standalone: Option<SocketAddr>,
    /// The node's failure domain, such as a rack. The autopilot spreads voters over zones.
    pub zone: Option<String>,
    /// HTTP listen address; `None` disables HTTP.
    pub http: Option<SocketAddr>,
    /// Log level or filter, such as `info,engine=debug`.
    pub log: String,
    /// Whether log messages are written as JSON Lines.
    pub log_json: bool,
    /// TLS between nodes.
    pub tls: Option<TlsEntry>,
    /// TLS with clients.
    pub client_tls: Option<ClientTlsEntry>,
    /// Resource limits.
    pub limits: LimitsEntry,
    /// Initial values of `CONFIG SET` parameters, by name.
    pub tuning: BTreeMap<String, i64>,
    /// The host names for which `nodes` has placeholders.
    named_nodes: Vec<NodeAddresses>,
    origins: BTreeMap<&'static str, Origin>,
}

/// Takes each setting from the last origin that has it, and notes which that was.
struct Merge<'a> {
    layers: [(&'a Source, Origin); 3],
    origins: BTreeMap<&'static str, Origin>,
}

impl Merge<'_> {
    fn take<T: Clone>(
        &mut self,
        key: &'static str,
        of: impl Fn(&Partial) -> Option<&T>,
    ) -> Option<T> {
        self.take_from_source(key, |source| of(&source.partial))
    }

    fn take_from_source<T: Clone>(
        &mut self,
        key: &'static str,
        of: impl Fn(&Source) -> Option<&T>,
    ) -> Option<T> {
        let given = self.layers.iter().rev().find_map(|(layer, o)| Some((of(layer)?, *o)));
        self.origins.insert(key, given.map_or(Origin::Default, |(_, origin)| origin));
        given.map(|(value, _)| value.clone())
    }
}

impl Config {
    /// Merges the three sources, applies defaults and validates the result.
    ///
    /// `flags` overrides `environment`, which overrides `file`. Unless they are set to a number,
    /// `cores` and `groups` are read from an existing data directory.
    ///
    /// # Errors
    /// Fails if a required setting is missing or a value is invalid.
    pub fn merge(
        file: &Partial,
        environment: &Partial,
        flags: &Partial,
    ) -> Result<Self, ConfigError> {
        let [file, environment, flags] = [file, environment, flags].map(|p| p.clone().into());
        let config = Self::merge_for_start(&file, &environment, &flags)?;
        if config.lacks_groups() {
            let why = "`join` requires the cluster's initial group count; see `FLARE.ADMIN ME`";
            return Err(ConfigError::Needed { key: "groups", why });
        }
        Ok(config)
    }

    /// Like [`Self::merge`], but a joining node may lack `groups`; see [`Self::learn_groups`].
    pub(crate) fn merge_for_start(
        file: &Source,
        environment: &Source,
        flags: &Source,
    ) -> Result<Self, ConfigError> {
        let layers =
            [(file, Origin::File), (environment, Origin::Environment), (flags, Origin::Flag)];
        let mut merge = Merge { layers, origins: BTreeMap::new() };
        let missing = ConfigError::Missing;
        let node = merge.take("node", |p| p.node.as_ref()).ok_or(missing("node"))?;
        let cluster = merge.take("cluster", |p| p.cluster.as_ref()).ok_or(missing("cluster"))?;
        let named_nodes = merge.take_from_source("nodes", |s| s.named_nodes.as_ref());
        let mut nodes = merge.take("nodes", |p| p.nodes.as_ref()).ok_or(missing("nodes"))?;
        nodes.sort_by_key(|node| node.id);
        let data = merge.take("data", |p| p.data.as_ref()).ok_or(missing("data"))?;
        let given = merge.take("cores", |p| p.cores.as_ref());
        // A machine that was given more processors, or fewer, still has the same logs.
        let begun = engine::shards_of(&data).filter(|_| given.as_ref().is_none_or(is_auto));
        merge.origins.extend(begun.map(|_| ("cores", Origin::Folder)));
        let cores = begun.map_or_else(|| cores(given.as_ref()), Ok)?;
        let mut groups = merge.take("groups", |p| p.groups.as_ref());
        if groups.is_none() {
            // More nodes must not make it another number: keys would be looked for elsewhere.
            groups = engine::key_groups_of(&data).map(|groups| groups as usize);
            if groups == Some(0) {
                let why = "the data directory does not record the group count; set it once to \
                           the value at first start (by default 2 x cores x nodes)";
                return Err(ConfigError::Needed { key: "groups", why });
            }
            merge.origins.extend(groups.map(|_| ("groups", Origin::Folder)));
        }
        let join = merge.take("join", |p| p.join.as_ref()).unwrap_or(false);
        let corruption_action = merge.take("on_wal_corruption", |p| p.on_log_damage.as_ref());
        let config = Self {
            node,
            cluster,
            data,
            cores,
            join,
            groups: groups.unwrap_or(2 * cores * nodes.len()),
            replicas: merge.take("replicas", |p| p.replicas.as_ref()).unwrap_or(3),
            pin: merge.take("pin", |p| p.pin.as_ref()).unwrap_or(true),
            read_leases: merge.take("read_leases", |p| p.read_leases.as_ref()).unwrap_or(false),
            log_sync: log_sync(merge.take("log_sync", |p| p.log_sync.as_ref()))?,
            auto_repair: corruption_action.as_deref() == Some("repair"),
            on_log_damage: on_corruption(corruption_action)?,
            segment_bytes: merge
                .take("segment_bytes", |p| p.segment_bytes.as_ref())
                .unwrap_or(64 << 20),
            log_bytes_max: merge
                .take("log_bytes_max", |p| p.log_bytes_max.as_ref())
                .unwrap_or(u64::MAX),
            snapshot_log_bytes: merge
                .take("snapshot_log_bytes", |p| p.snapshot_log_bytes.as_ref())
                .unwrap_or(64 << 20),
            value_bytes_max: merge
                .take("value_bytes_max", |p| p.value_bytes_max.as_ref())
                .unwrap_or(1 << 20),
            memory_bytes_max: merge.take("memory_bytes_max", |p| p.memory_bytes_max.as_ref()),
            password: merge.take("password", |p| p.password.as_ref()),
            port_per_core: port_per_core(
                merge.take("client_endpoint", |p| p.client_endpoint.as_ref()),
            )?,
            standalone: merge.take_from_source("standalone", |s| s.standalone.as_ref()),
            zone: merge.take_from_source("zone", |s| s.zone.as_ref()),
            http: merge.take("http", |p| p.http.as_ref()),
            log: merge.take("log", |p| p.log.as_ref()).unwrap_or_else(|| "info".into()),
            log_json: merge.take("log_json", |p| p.log_json.as_ref()).unwrap_or(false),
            tls: merge.take("tls", |p| p.tls.as_ref()),
            client_tls: merge.take("client_tls", |p| p.client_tls.as_ref()),
            limits: merge.take("limits", |p| p.limits.as_ref()).unwrap_or_default(),
            tuning: merge.take("tuning", |p| p.tuning.as_ref()).unwrap_or_default(),
            nodes,
            named_nodes: named_nodes.unwrap_or_default(),
            listen_peer: merge.take_from_source("listen_peer", |s| s.listen_peer.as_ref()),
            listen_client: merge.take_from_source("listen_client", |s| s.listen_client.as_ref()),
            origins: merge.origins,
        };
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        server_common::data_dir::check(&self.data)
            .map_err(|why| invalid("data", self.data.display(), why))?;
        server_common::cluster_name::check(&self.cluster, &self.data, self.join)
            .map_err(|why| invalid("cluster", &self.cluster, why))?;
        if self.nodes.iter().all(|node| node.id != self.node) {
            let why = "this ID is not in `nodes`; add an entry with its addresses";
            return Err(invalid("node", self.node, why));
        }
        if self.nodes.iter().any(|node| node.id == 0) {
            return Err(invalid("nodes", 0, "node IDs start at 1"));
        }
        if let Some(twice) = self.nodes.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(invalid("nodes", twice[0].id, "duplicate node ID"));
        }
        if self.groups == 0 || self.groups > usize::from(SLOTS) {
            return Err(invalid("groups", self.groups, "expected 1 to 16384"));
        }
        let ports = if self.port_per_core { self.cores } else { 1 };
        let near = |a: &NodeEntry, b: &NodeEntry| {
            let gap = usize::from(a.client.port().abs_diff(b.client.port()));
            // A wildcard is an address of the host that `peer` names.
            let host =
                |n: &NodeEntry| if n.client.ip().is_unspecified() { n.peer } else { n.client }.ip();
            a.id < b.id && !a.has_name() && host(a) == host(b) && gap < ports
        };
        if let Some(one) = self.nodes.iter().find(|a| self.nodes.iter().any(|b| near(a, b))) {
            let why = "this node shares a client port with another node (with \
                       client_endpoint = \"core\", each node uses one port per core)";
            return Err(invalid("nodes", one.id, why));
        }
        self.check_ports(ports)?;
        if self.replicas == 0 {
            return Err(invalid("replicas", self.replicas, "expected at least 1"));
        }
        if !(64 << 10..=128 << 20).contains(&self.segment_bytes) || self.segment_bytes % 4096 != 0 {
            return Err(invalid(
                "segment_bytes",
                self.segment_bytes,
                "expected a multiple of 4096 from 64 KiB to 128 MiB",
            ));
        }
        if self.snapshot_log_bytes < 4096 {
            let why = "expected at least 4096";
            return Err(invalid("snapshot_log_bytes", self.snapshot_log_bytes, why));
        }
        if self.value_bytes_max < 1024 || self.value_bytes_max > VALUE_BYTES_MAX {
            return Err(invalid(
                "value_bytes_max",
                self.value_bytes_max,
                "expected 1024 to 3145728",
            ));
        }
        if self.password.as_ref().is_some_and(String::is_empty) {
            return Err(invalid(
                "password",
                "",
                "must not be empty; omit it to run without a password",
            ));
        }
        let is_name = |zone: &&String| {
            (1..=64).contains(&zone.len()) && zone.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if let Some(zone) = self.zone.as_ref().filter(|zone| !is_name(zone)) {
            return Err(invalid("zone", zone, "expected 1 to 64 ASCII characters without spaces"));
        }
        check_tuning(&self.tuning)?;
        Ok(self.engine().validate()?)
    }

    /// Returns the cluster ID, a hash of the cluster name.
    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        let halves = [1, 2].map(|seed| u128::from(hash(seed, self.cluster.as_bytes())));
        halves[0] << 64 | halves[1]
    }

    /// Returns the engine configuration for this node.
    #[must_use]
    pub fn engine(&self) -> EngineConfig {
        // Who joins is no member of what there is: the others hold it.
        let holds = |node: &&NodeEntry| !self.join || node.id != self.node;
        let ids: Vec<NodeId> =
            self.nodes.iter().filter(holds).map(|node| NodeId(node.id)).collect();
        let nodes = self.nodes.iter().map(|node| NodeSpec {
            id: NodeId(node.id),
            peer_addr: node.peer,
            client_addr: Some(node.client),
        });
        let mut config = EngineConfig::new(NodeId(self.node), nodes.collect(), &self.data);
        config.cluster_id = self.cluster_id();
        config.groups = placement(&ids, self.cores, self.groups, self.replicas);
        config.key_groups = self.groups as u32;
        config.join = self.join;
        config.client_port_per_shard = self.port_per_core;
        config.shards = self.cores;
        config.pin = self.pin;
        config.read_leases = self.read_leases;
        config.log_sync = self.log_sync;
        config.on_log_damage = self.on_log_damage;
        config.segment_bytes = self.segment_bytes;
        config.log_space_bytes_max = self.log_bytes_max;
        config.snapshot_log_bytes = self.snapshot_log_bytes;
        let entry_bytes_max = self.value_bytes_max.saturating_add(ENTRY_ROOM_BYTES);
        config.entry_bytes_max = config.entry_bytes_max.max(entry_bytes_max);
        config.command_version = COMMAND_VERSION;
        config.limits = self.limits.limits();
        config.tls = self.tls.as_ref().map(|tls| tls.files(&self.cluster));
        config.client_farewell = b"-ERR max number of clients reached\r\n";
        config.client_tls = self.client_tls.as_ref().map(ClientTlsEntry::files);
        config
    }

    /// Returns the settings of the Redis protocol server.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings {
            password: self.password.clone(),
            value_bytes_max: self.value_bytes_max,
            memory_bytes_max: self.memory_bytes_max,
            clients_max: self.limits.limits().connections,
            groups: self.groups,
            replicas: self.replicas.min(self.nodes.len()),
            shards: self.cores,
            tuning: self.tuning.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
