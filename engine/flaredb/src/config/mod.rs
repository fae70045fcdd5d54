//! Node configuration. Flags override environment variables, which override the TOML file.

// Settings are declared in `table.rs`.

pub(crate) mod addresses;
mod cpus;
mod defaults;
mod error;
mod join;
mod limits;
mod load;
mod passwords;
mod ports;
mod service_links;
mod setting;
pub(crate) mod settings;
mod shared_file;
mod sources;
mod syntax;
mod table;
mod tls;
pub(crate) mod tuning;
mod values;

use std::collections::BTreeMap;
use std::path::PathBuf;

use engine::{ClusterSecret, EngineConfig, LogSync, NodeId, NodeSpec, OnCorruption};
use serde::Deserialize;
use server_common::address::NodeAddresses;

pub use self::error::ConfigError;
pub(crate) use self::limits::LimitsEntry;
use self::settings::Settings;
pub(crate) use self::sources::Sources;
use self::table::SETTINGS;
pub(crate) use self::table::Values;
pub(crate) use self::tls::{ClientTlsEntry, TlsEntry};
use self::values::{check_tuning, invalid};
use crate::kv::entry::VALUE_BYTES_MAX;
use crate::kv::{COMMAND_VERSION, hash};
use crate::slots::{SLOTS, placement};

/// The bytes that a restore may add to the write of one element: a session, a temporary key and a
/// stream ID.
pub(crate) const RESTORE_ROOM_BYTES: usize = 256;
/// The longest string that a command computes whatever `value_bytes_max` is: a dense HyperLogLog.
pub(crate) const COMPUTED_BYTES_MAX: usize = 12_304;

/// A setting that takes a number or a keyword, such as `cores`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(untagged)]
pub(crate) enum NumberOrWord {
    /// A number.
    Number(u64),
    /// A keyword, such as `auto`.
    Word(String),
}

/// The source of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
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

/// The complete, validated configuration of a node. A setting has a field of its own only if it is
/// required, derived or parsed from a keyword. The others are in `values`.
#[derive(Clone, Debug)]
pub struct Config {
    /// ID of this node.
    pub(crate) node: u64,
    pub(crate) cluster: String,
    /// All nodes, sorted by ID.
    pub nodes: Vec<NodeAddresses>,
    pub(crate) data: PathBuf,
    /// Number of cores, each with its own thread and WAL.
    pub(crate) cores: usize,
    /// Initial number of Raft groups in the cluster. Splits and merges do not change it.
    pub(crate) groups: usize,
    log_sync: LogSync,
    on_wal_corruption: OnCorruption,
    /// Whether the setting `on_wal_corruption` is `repair`.
    pub(crate) auto_repair: bool,
    /// Whether each core has its own client port and is advertised as a Redis Cluster node.
    pub(crate) port_per_core: bool,
    /// The contents of `cluster_secret_file`.
    cluster_secret: Option<ClusterSecret>,
    pub(crate) values: Values,
    origins: BTreeMap<&'static str, Origin>,
}

impl Config {
    /// Reads TOML documents, of which later ones override earlier ones, and validates the result.
    /// Unless they are set to a number, `cores` and `groups` come from an existing data directory.
    ///
    /// # Errors
    /// Fails if a required setting is missing or a value is invalid.
    pub fn from_toml(documents: &[&str]) -> Result<Self, ConfigError> {
        let mut sources = Sources::default();
        for text in documents {
            sources.read_toml("configuration".as_ref(), text)?;
        }
        Self::new(sources)
    }

    fn check(&self) -> Result<(), ConfigError> {
        server_common::data_dir::check(&self.data)
            .map_err(|why| invalid("data", self.data.display(), why))?;
        server_common::cluster_name::check(&self.cluster, &self.data, self.values.join)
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
        // A wildcard is an address of the host that `peer` names.
        let host = |node: &NodeAddresses| node.client.or_host_of(&node.peer).literal().ip();
        let near = |a: &NodeAddresses, b: &NodeAddresses| {
            let has_name = a.peer.name().or(a.client.name()).is_some();
            let gap = usize::from(a.client.port().abs_diff(b.client.port()));
            a.id < b.id && !has_name && host(a) == host(b) && gap < ports
        };
        if let Some(one) = self.nodes.iter().find(|a| self.nodes.iter().any(|b| near(a, b))) {
            let why = "this node shares a client port with another node (with \
                       client_endpoint = \"core\", each node uses one port per core)";
            return Err(invalid("nodes", one.id, why));
        }
        self.check_ports(ports)?;
        let values = &self.values;
        if let Some(list) = values.cpus.as_ref().filter(|it| values.pin && it.len() < self.cores) {
            let why = "expected a CPU for each core; list more, lower `cores` or set pin = false";
            return Err(invalid("cpus", cpus::format(list), why));
        }
        for setting in SETTINGS {
            if let Some(why) = (setting.violation)(values) {
                return Err(invalid(setting.key, (setting.show)(values).unwrap_or_default(), why));
            }
        }
        check_tuning(&values.tuning)?;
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
        // A joining node is not a member of the existing groups: the other nodes hold them.
        let holds = |node: &&NodeAddresses| {
            !self.values.join || self.nodes.len() == 1 || node.id != self.node
        };
        let ids: Vec<NodeId> =
            self.nodes.iter().filter(holds).map(|node| NodeId(node.id)).collect();
        let nodes = self.nodes.iter().map(|node| NodeSpec {
            id: NodeId(node.id),
            peer_addr: node.peer.literal(),
            client_addr: Some(node.client.literal()),
        });
        let mut config = EngineConfig::new(NodeId(self.node), nodes.collect(), &self.data);
        config.cluster_id = self.cluster_id();
        config.groups = placement(&ids, self.cores, self.groups, self.values.replicas);
        config.key_groups = self.groups as u32;
        config.join = self.values.join;
        // `on_wal_corruption` decides it.
        config.bootstrap_with_majority = true;
        config.client_port_per_shard = self.port_per_core;
        config.shards = self.cores;
        config.pin = self.values.pin;
        config.read_leases = self.values.read_leases;
        config.log_sync = self.log_sync;
        config.on_wal_corruption = self.on_wal_corruption;
        config.segment_bytes = self.values.segment_bytes;
        config.log_space_bytes_max = self.values.log_bytes_max.unwrap_or(u64::MAX);
        config.snapshot_log_bytes = self.values.snapshot_log_bytes;
        config.command_version = COMMAND_VERSION;
        config.limits = self.values.limits.limits();
        config.tls = self.values.tls.as_ref().map(|tls| tls.files(&self.cluster));
        config.cluster_secret = self.cluster_secret.clone();
        config.insecure_peers = self.values.insecure_peers;
        config.max_clients_reply = b"-ERR max number of clients reached\r\n";
        config.client_tls = self.values.client_tls.as_ref().map(ClientTlsEntry::files);
        config
    }

    /// Returns the settings of the Redis protocol server.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings {
            password: self.values.password.clone(),
            value_bytes_max: self.values.value_bytes_max,
            memory_bytes_max: self.values.memory_bytes_max,
            clients_max: self.values.limits.limits().connections,
            groups: self.groups,
            replicas: self.values.replicas.min(self.nodes.len()),
            shards: self.cores,
            tuning: self.values.tuning.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
