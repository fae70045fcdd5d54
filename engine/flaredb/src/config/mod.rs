//! The settings of a node: a TOML file, then the environment, then flags, each over the one before.

mod describe;
mod error;
mod limits;
pub(crate) mod settings;
mod tls;
pub(crate) mod tuning;
mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use engine::{EngineConfig, LogSync, NodeId, NodeSpec, OnDamage};
use serde::Deserialize;

pub use self::error::ConfigError;
pub use self::limits::LimitsEntry;
use self::settings::Settings;
pub use self::tls::{ClientTlsEntry, TlsEntry};
use self::values::{
    bad, check_tuning, cores, explained, is_auto, log_sync, number, on_damage, port_per_core,
    secret,
};
pub use self::values::{nodes, number_or_word};
use crate::kv::{COMMAND_VERSION, hash};
use crate::slots::{SLOTS, placement};

/// Room for a key and an entry's header beside the largest value.
const ENTRY_ROOM_BYTES: usize = 1 << 20;
/// The longest value that can be allowed: an entry of the log has at most 4 MiB.
const VALUE_BYTES_MAX: usize = (4 << 20) - ENTRY_ROOM_BYTES;

/// One node as the file lists it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Its number.
    pub id: u64,
    /// Where peers reach it.
    pub peer: SocketAddr,
    /// Where clients reach it.
    pub client: SocketAddr,
}

/// A number or a word.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(untagged)]
pub enum NumberOrWord {
    /// A number.
    Number(u64),
    /// A word.
    Word(String),
}

/// The settings of one origin: whatever is none comes from another.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Partial {
    /// This node's number.
    pub node: Option<u64>,
    /// The name of the cluster.
    pub cluster: Option<String>,
    /// All nodes.
    pub nodes: Option<Vec<NodeEntry>>,
    /// Whether the node comes to a cluster that runs.
    pub join: Option<bool>,
    /// The data folder.
    pub data: Option<PathBuf>,
    /// Cores to use, or `auto`.
    pub cores: Option<NumberOrWord>,
    /// Groups of the whole cluster.
    pub groups: Option<usize>,
    /// Replicas of each group.
    pub replicas: Option<usize>,
    /// Whether each core's thread is pinned.
    pub pin: Option<bool>,
    /// Whether leaders serve reads on leases.
    pub read_leases: Option<bool>,
    /// How the log becomes durable.
    pub log_sync: Option<String>,
    /// What to do about damage of the log.
    pub on_log_damage: Option<String>,
    /// Bytes of a log segment.
    pub segment_bytes: Option<u64>,
    /// Bytes that the log of a core should not take more than.
    pub log_bytes_max: Option<u64>,
    /// Bytes of a group's log between two snapshots.
    pub snapshot_log_bytes: Option<u64>,
    /// Bytes of the longest value.
    pub value_bytes_max: Option<usize>,
    /// Bytes that keys may take in memory.
    pub memory_bytes_max: Option<u64>,
    /// The clients' password.
    #[serde(default, deserialize_with = "secret")]
    pub password: Option<String>,
    /// What clients take for a node: `node` or `core`.
    pub client_endpoint: Option<String>,
    /// Where the http port listens.
    pub http: Option<SocketAddr>,
    /// What is logged.
    pub log: Option<String>,
    /// Whether it is logged as JSON.
    pub log_json: Option<bool>,
    /// TLS between nodes. Only in the file.
    pub tls: Option<TlsEntry>,
    /// TLS with clients. Only in the file.
    pub client_tls: Option<ClientTlsEntry>,
    /// Budgets. Only in the file.
    pub limits: Option<LimitsEntry>,
    /// What CONFIG SET changes as well, under the same names. Only in the file.
    pub tuning: Option<BTreeMap<String, i64>>,
}

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Nobody gave it.
    Default,
    /// The data folder, which remembers it.
    Folder,
    /// The file.
    File,
    /// The environment.
    Environment,
    /// A flag.
    Flag,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Default => "default",
            Self::Folder => "data folder",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
        })
    }
}

/// The settings of a node, complete and checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's number.
    pub node: u64,
    /// The name of the cluster.
    pub cluster: String,
    /// All nodes, in ascending order of their numbers.
    pub nodes: Vec<NodeEntry>,
    /// The node comes to a cluster that runs, and holds nothing until it is told to.
    pub join: bool,
    /// The data folder.
    pub data: PathBuf,
    /// Cores to use.
    pub cores: usize,
    /// Groups of the whole cluster.
    pub groups: usize,
    /// Replicas of each group.
    pub replicas: usize,
    /// Whether each core's thread is pinned.
    pub pin: bool,
    /// Leaders serve reads on leases.
    pub read_leases: bool,
    /// How the log becomes durable.
    pub log_sync: LogSync,
    /// What to do about damage of the log.
    pub on_log_damage: OnDamage,
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// Bytes that the log of a core should not take more than.
    pub log_bytes_max: u64,
    /// Bytes of a group's log between two snapshots.
    pub snapshot_log_bytes: u64,
    /// Bytes of the longest value.
    pub value_bytes_max: usize,
    /// Bytes that keys may take in memory; none if there is no limit.
    pub memory_bytes_max: Option<u64>,
    /// The clients' password.
    pub password: Option<String>,
    /// Each core serves clients on a port of its own, and is a node to them.
    pub port_per_core: bool,
    /// Where the http port listens; none if there is to be none.
    pub http: Option<SocketAddr>,
    /// What is logged.
    pub log: String,
    /// It is logged as JSON, an object a line.
    pub log_json: bool,
    /// TLS between nodes.
    pub tls: Option<TlsEntry>,
    /// TLS with clients.
    pub client_tls: Option<ClientTlsEntry>,
    /// Budgets.
    pub limits: LimitsEntry,
    /// What CONFIG SET changes as well, under the same names.
    pub tuning: BTreeMap<String, i64>,
    origins: BTreeMap<&'static str, Origin>,
}

impl Partial {
    /// The settings in a file.
    ///
    /// # Errors
    /// The file cannot be read, is no TOML, or has a key that is no setting.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
        toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            let message = explained(error.message());
            ConfigError::Toml { path: path.to_owned(), message: format!("line {line}: {message}") }
        })
    }

    /// The settings among these environment variables: those that begin with `FLAREDB_`.
    ///
    /// # Errors
    /// A variable is no setting, or its value cannot be used.
    pub fn from_environment(
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let mut all = Self::default();
        for (name, value) in variables {
            let name = name.to_string_lossy();
            // Those of other programs may hold anything.
            let Some(key) = name.strip_prefix("FLAREDB_") else {
                continue;
            };
            let not_text = |_| ConfigError::NotText(name.clone().into_owned());
            let value = value.into_string().map_err(not_text)?;
            match key {
                "NODE" => all.node = Some(number("node", &value)?),
                "CLUSTER" => all.cluster = Some(value),
                "NODES" => all.nodes = Some(nodes(&value)?),
                "JOIN" => all.join = Some(number("join", &value)?),
                "DATA" => all.data = Some(value.into()),
                "CORES" => all.cores = Some(number_or_word(&value)),
                "GROUPS" => all.groups = Some(number("groups", &value)?),
                "REPLICAS" => all.replicas = Some(number("replicas", &value)?),
                "PIN" => all.pin = Some(number("pin", &value)?),
                "READ_LEASES" => all.read_leases = Some(number("read_leases", &value)?),
                "LOG_SYNC" => all.log_sync = Some(value),
                "ON_LOG_DAMAGE" => all.on_log_damage = Some(value),
                "SEGMENT_BYTES" => all.segment_bytes = Some(number("segment_bytes", &value)?),
                "LOG_BYTES_MAX" => {
                    all.log_bytes_max = Some(number("log_bytes_max", &value)?);
                }
                "SNAPSHOT_LOG_BYTES" => {
                    all.snapshot_log_bytes = Some(number("snapshot_log_bytes", &value)?);
                }
                "VALUE_BYTES_MAX" => {
                    all.value_bytes_max = Some(number("value_bytes_max", &value)?);
                }
                "MEMORY_BYTES_MAX" => {
                    all.memory_bytes_max = Some(number("memory_bytes_max", &value)?);
                }
                "CLIENT_ENDPOINT" => all.client_endpoint = Some(value),
                "HTTP" => all.http = Some(number("http", &value)?),
                "PASSWORD" => all.password = Some(value),
                "LOG" => all.log = Some(value),
                "LOG_JSON" => all.log_json = Some(number("log_json", &value)?),
                _ => return Err(ConfigError::UnknownVariable(name.into_owned())),
            }
        }
        Ok(all)
    }
}

/// Takes each setting from the last origin that has it, and notes which that was.
struct Merge<'a> {
    layers: [(&'a Partial, Origin); 3],
    origins: BTreeMap<&'static str, Origin>,
}

impl Merge<'_> {
    fn take<T: Clone>(
        &mut self,
        key: &'static str,
        of: impl Fn(&Partial) -> Option<&T>,
    ) -> Option<T> {
        let given = self.layers.iter().rev().find_map(|(layer, o)| Some((of(layer)?, *o)));
        self.origins.insert(key, given.map_or(Origin::Default, |(_, origin)| origin));
        given.map(|(value, _)| value.clone())
    }
}

impl Config {
    /// The settings that these origins make together.
    ///
    /// # Errors
    /// A setting is missing or cannot be used.
    pub fn merge(
        file: &Partial,
        environment: &Partial,
        flags: &Partial,
    ) -> Result<Self, ConfigError> {
        let layers =
            [(file, Origin::File), (environment, Origin::Environment), (flags, Origin::Flag)];
        let mut merge = Merge { layers, origins: BTreeMap::new() };
        let missing = ConfigError::Missing;
        let node = merge.take("node", |p| p.node.as_ref()).ok_or(missing("node"))?;
        let cluster = merge.take("cluster", |p| p.cluster.as_ref()).ok_or(missing("cluster"))?;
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
                let why = "the data folder does not say with how many it was begun: say it once; \
                           unless it was given, it was two per core and node of the first start";
                return Err(ConfigError::Needed { key: "groups", why });
            }
            merge.origins.extend(groups.map(|_| ("groups", Origin::Folder)));
        }
        let join = merge.take("join", |p| p.join.as_ref()).unwrap_or(false);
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
            on_log_damage: on_damage(merge.take("on_log_damage", |p| p.on_log_damage.as_ref()))?,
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
            http: merge.take("http", |p| p.http.as_ref()),
            log: merge.take("log", |p| p.log.as_ref()).unwrap_or_else(|| "info".into()),
            log_json: merge.take("log_json", |p| p.log_json.as_ref()).unwrap_or(false),
            tls: merge.take("tls", |p| p.tls.as_ref()),
            client_tls: merge.take("client_tls", |p| p.client_tls.as_ref()),
            limits: merge.take("limits", |p| p.limits.as_ref()).unwrap_or_default(),
            tuning: merge.take("tuning", |p| p.tuning.as_ref()).unwrap_or_default(),
            nodes,
            origins: merge.origins,
        };
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        if self.nodes.iter().all(|node| node.id != self.node) {
            let why = "none of the `nodes` has this id; add one, with its addresses";
            return Err(bad("node", self.node, why));
        }
        if self.nodes.iter().any(|node| node.id == 0) {
            return Err(bad("nodes", 0, "ids of nodes start from 1"));
        }
        if let Some(twice) = self.nodes.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(bad("nodes", twice[0].id, "two nodes have this id"));
        }
        if self.groups == 0 || self.groups > usize::from(SLOTS) {
            return Err(bad("groups", self.groups, "it must be from 1 to 16384"));
        }
        if self.join && self.origins.get("groups") == Some(&Origin::Default) {
            let why = "a node that joins needs the cluster's; `flaredb admin status` lists them";
            return Err(ConfigError::Needed { key: "groups", why });
        }
        let ports = if self.port_per_core { self.cores } else { 1 };
        let near = |a: &NodeEntry, b: &NodeEntry| {
            let gap = usize::from(a.client.port().abs_diff(b.client.port()));
            a.id < b.id && a.client.ip() == b.client.ip() && gap < ports
        };
        if let Some(one) = self.nodes.iter().find(|a| self.nodes.iter().any(|b| near(a, b))) {
            let why = "another node has one of its client ports, of which there is one per core";
            return Err(bad("nodes", one.id, why));
        }
        if self.replicas == 0 {
            return Err(bad("replicas", self.replicas, "it must be at least 1"));
        }
        if self.segment_bytes == 0 || self.segment_bytes % 4096 != 0 {
            return Err(bad("segment_bytes", self.segment_bytes, "a multiple of 4096 is needed"));
        }
        if self.snapshot_log_bytes < 4096 {
            let why = "it must be at least 4096";
            return Err(bad("snapshot_log_bytes", self.snapshot_log_bytes, why));
        }
        if self.value_bytes_max < 1024 || self.value_bytes_max > VALUE_BYTES_MAX {
            return Err(bad("value_bytes_max", self.value_bytes_max, "1024 to 3145728 will do"));
        }
        if self.password.as_ref().is_some_and(String::is_empty) {
            return Err(bad("password", "", "leave it out to have none"));
        }
        check_tuning(&self.tuning)?;
        Ok(self.engine().validate()?)
    }

    /// The identity of the cluster, from its name.
    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        let halves = [1, 2].map(|seed| u128::from(hash(seed, self.cluster.as_bytes())));
        halves[0] << 64 | halves[1]
    }

    /// What the engine is to be started with.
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

    /// How the front door is to be set up.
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
