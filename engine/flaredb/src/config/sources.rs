//! Parses the settings of one source: the TOML file or the environment.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use server_common::address::{NodeAddresses, optional_listen};
use server_common::values::{optional_boolean, optional_number, optional_size};
use toml::de::{DeTable, Deserializer, ValueDeserializer};

use super::aliases::explain_conflict;
use super::service_links::is_service_link;
use super::values::{
    address, boolean, explained, invalid, named_nodes, nodes, number, number_or_word, secret, size,
    tuning,
};
use super::{ClientTlsEntry, ConfigError, LimitsEntry, NodeEntry, NumberOrWord, TlsEntry};

/// Unvalidated settings from one source. `None` defers to a lower-precedence source or the default.
///
/// It has no `standalone`, `listen_peer` or `listen_client` setting: set the field of
/// [`Config`](super::Config) instead. Its `nodes` cannot hold host names.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Partial {
    /// ID of this node.
    #[serde(default, deserialize_with = "optional_number")]
    pub node: Option<u64>,
    /// Cluster name.
    pub cluster: Option<String>,
    /// All nodes of the cluster.
    pub nodes: Option<Vec<NodeEntry>>,
    /// Whether the node joins a running cluster.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub join: Option<bool>,
    /// Data directory.
    pub data: Option<PathBuf>,
    /// Number of cores, or `auto`.
    pub cores: Option<NumberOrWord>,
    /// Initial number of Raft groups in the cluster.
    #[serde(default, deserialize_with = "optional_number")]
    pub groups: Option<usize>,
    /// Initial number of replicas per group.
    #[serde(default, deserialize_with = "optional_number")]
    pub replicas: Option<usize>,
    /// Whether each core's thread is pinned to a CPU.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub pin: Option<bool>,
    /// Whether leaders serve reads under a lease.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub read_leases: Option<bool>,
    /// WAL sync method.
    pub log_sync: Option<String>,
    /// Action on WAL corruption: the `on_wal_corruption` setting.
    #[serde(rename = "on_wal_corruption", alias = "on_log_damage")]
    pub on_log_damage: Option<String>,
    /// Size of a WAL segment file, in bytes.
    #[serde(default, deserialize_with = "optional_size")]
    pub segment_bytes: Option<u64>,
    /// Soft limit on WAL size per core, in bytes.
    #[serde(default, deserialize_with = "optional_size")]
    pub log_bytes_max: Option<u64>,
    /// Growth of a group's log that triggers a snapshot, in bytes.
    #[serde(default, deserialize_with = "optional_size")]
    pub snapshot_log_bytes: Option<u64>,
    /// Maximum size of a value, in bytes.
    #[serde(default, deserialize_with = "optional_size")]
    pub value_bytes_max: Option<usize>,
    /// Memory limit for keys and values, in bytes.
    #[serde(default, deserialize_with = "optional_size")]
    pub memory_bytes_max: Option<u64>,
    /// Client password.
    #[serde(default, deserialize_with = "secret")]
    pub password: Option<String>,
    /// Whether to advertise one endpoint per `node` or per `core`.
    pub client_endpoint: Option<String>,
    /// HTTP listen address.
    #[serde(default, deserialize_with = "optional_listen")]
    pub http: Option<SocketAddr>,
    /// Log level or filter, such as `info,engine=debug`.
    pub log: Option<String>,
    /// Whether log messages are written as JSON Lines.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub log_json: Option<bool>,
    /// TLS between nodes. Only in the file.
    pub tls: Option<TlsEntry>,
    /// TLS with clients. Only in the file.
    pub client_tls: Option<ClientTlsEntry>,
    /// Resource limits. Only in the file.
    pub limits: Option<LimitsEntry>,
    /// Initial values of `CONFIG SET` parameters, by name. Only in the file.
    #[serde(default, deserialize_with = "tuning")]
    pub tuning: Option<BTreeMap<String, i64>>,
}

/// All settings of one source. [`Partial`] is a released exhaustive type, so newer ones are here.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    pub(crate) partial: Partial,
    /// Listen address of the standalone port.
    pub(crate) standalone: Option<SocketAddr>,
    /// The node's failure domain.
    pub(crate) zone: Option<String>,
    /// The `nodes` setting with its host names.
    pub(crate) named_nodes: Option<Vec<NodeAddresses>>,
    pub(crate) listen_peer: Option<SocketAddr>,
    pub(crate) listen_client: Option<SocketAddr>,
}

impl From<Partial> for Source {
    fn from(partial: Partial) -> Self {
        Self { partial, ..Self::default() }
    }
}

impl Source {
    /// Like [`Partial::from_file`].
    pub(crate) fn from_file(path: &Path) -> Result<Self, ConfigError> {
        read_toml(path, |text| {
            let mut table = DeTable::parse(text)?;
            let mut take = |key: &str| table.get_mut().remove(key).map(ValueDeserializer::from);
            let [standalone, listen_peer, listen_client] =
                ["standalone", "listen_peer", "listen_client"]
                    .map(|key| take(key).map(Listen::deserialize).transpose());
            let zone = take("zone").map(String::deserialize).transpose()?;
            let nodes = take("nodes").map(Vec::deserialize).transpose()?;
            let source = Self {
                partial: Partial::deserialize(Deserializer::from(table))?,
                standalone: standalone?.and_then(|listen| listen.0),
                listen_peer: listen_peer?.and_then(|listen| listen.0),
                listen_client: listen_client?.and_then(|listen| listen.0),
                zone,
                named_nodes: None,
            };
            Ok(source.with_nodes(nodes))
        })
    }

    /// Sets `nodes` from the text of a flag or variable, if there is one.
    pub(crate) fn with_node_list(self, list: Option<&str>) -> Result<Self, ConfigError> {
        Ok(self.with_nodes(list.map(named_nodes).transpose()?))
    }

    fn with_nodes(mut self, nodes: Option<Vec<NodeAddresses>>) -> Self {
        self.partial.nodes = nodes.as_ref().map(|nodes| nodes.iter().map(NodeEntry::of).collect());
        Self { named_nodes: nodes, ..self }
    }

    /// Like [`Partial::from_environment`].
    pub(crate) fn from_environment(
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let mut others: BTreeMap<_, _> = variables.collect();
        let mut take = |key: &str| {
            let name = OsString::from(format!("FLAREDB_{}", key.to_ascii_uppercase()));
            others.remove(&name).map(|value| value.to_string_lossy().into_owned())
        };
        let [standalone, listen_peer, listen_client] =
            ["standalone", "listen_peer", "listen_client"]
                .map(|key| take(key).map(|value| address(key, &value)).transpose());
        let (zone, nodes) = (take("zone"), take("nodes"));
        let source = Self {
            partial: Partial::from_environment(others.into_iter())?,
            standalone: standalone?,
            listen_peer: listen_peer?,
            listen_client: listen_client?,
            zone,
            named_nodes: None,
        };
        source.with_node_list(nodes.as_deref())
    }
}

/// A listen address in the file. As a type of its own, it gives an error the line of the value.
#[derive(Deserialize)]
struct Listen(#[serde(deserialize_with = "optional_listen")] Option<SocketAddr>);

fn read_toml<T>(
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, toml::de::Error>,
) -> Result<T, ConfigError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
    parse(&text).map_err(|error| {
        if let Some(message) = explain_conflict(error.message()) {
            return ConfigError::Toml { path: path.to_owned(), message };
        }
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        let message = explained(error.message());
        ConfigError::Toml { path: path.to_owned(), message: format!("line {line}: {message}") }
    })
}

impl Partial {
    /// Reads settings from a TOML file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or malformed, has an unknown key, or sets both a key and its
    /// alias.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        read_toml(path, |text| toml::from_str(text))
    }

    /// Reads settings from the variables whose names start with `FLAREDB_`, except those that
    /// Kubernetes and Docker set for services, such as `FLAREDB_SERVICE_HOST`.
    ///
    /// # Errors
    /// Fails if such a variable is unknown or malformed, or is set together with its alias.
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
            if is_service_link(key, value.as_encoded_bytes()) {
                continue;
            }
            let not_text = |_| ConfigError::NotText(name.clone().into_owned());
            let value = value.into_string().map_err(not_text)?;
            match key {
                "NODE" => all.node = Some(number("node", &value)?),
                "CLUSTER" => all.cluster = Some(value),
                "NODES" => all.nodes = Some(nodes(&value)?),
                "JOIN" => all.join = Some(boolean("join", &value)?),
                "DATA" => all.data = Some(value.into()),
                "CORES" => all.cores = Some(number_or_word(&value)),
                "GROUPS" => all.groups = Some(number("groups", &value)?),
                "REPLICAS" => all.replicas = Some(number("replicas", &value)?),
                "PIN" => all.pin = Some(boolean("pin", &value)?),
                "READ_LEASES" => all.read_leases = Some(boolean("read_leases", &value)?),
                "LOG_SYNC" => all.log_sync = Some(value),
                "ON_WAL_CORRUPTION" | "ON_LOG_DAMAGE" => {
                    if all.on_log_damage.is_some() {
                        let why = "FLAREDB_ON_WAL_CORRUPTION and its alias FLAREDB_ON_LOG_DAMAGE \
                                   are both set; unset one";
                        return Err(invalid("on_wal_corruption", value, why));
                    }
                    all.on_log_damage = Some(value);
                }
                "SEGMENT_BYTES" => all.segment_bytes = Some(size("segment_bytes", &value)?),
                "LOG_BYTES_MAX" => {
                    all.log_bytes_max = Some(size("log_bytes_max", &value)?);
                }
                "SNAPSHOT_LOG_BYTES" => {
                    all.snapshot_log_bytes = Some(size("snapshot_log_bytes", &value)?);
                }
                "VALUE_BYTES_MAX" => {
                    all.value_bytes_max = Some(size("value_bytes_max", &value)?);
                }
                "MEMORY_BYTES_MAX" => {
                    all.memory_bytes_max = Some(size("memory_bytes_max", &value)?);
                }
                "CLIENT_ENDPOINT" => all.client_endpoint = Some(value),
                "HTTP" => all.http = Some(address("http", &value)?),
                "PASSWORD" => all.password = Some(value),
                "LOG" => all.log = Some(value),
                "LOG_JSON" => all.log_json = Some(boolean("log_json", &value)?),
                _ => return Err(ConfigError::UnknownVariable(name.into_owned())),
            }
        }
        Ok(all)
    }
}
