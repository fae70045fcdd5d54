//! [`Partial`], the public view of one source. It is released and exhaustive, so it gets no fields
//! for new settings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use server_common::address::optional_listen;
use server_common::values::{optional_boolean, optional_number, optional_size};

use super::sources::{Sources, read_text, toml_error};
use super::values::{nodes, secret, tuning};
use super::{ClientTlsEntry, ConfigError, LimitsEntry, NodeEntry, NumberOrWord, Origin, TlsEntry};

/// Unvalidated settings from one source. `None` defers to a lower-precedence source or the default.
///
/// It has no `standalone`, `zone`, `listen_peer` or `listen_client` setting: set the field of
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
    /// Whether this node's replicas serve reads under leases.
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

impl Partial {
    /// Reads settings from a TOML file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or malformed, has an unknown key, or sets both a key and its
    /// alias.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path)?;
        toml::from_str(&text).map_err(|error| toml_error(path, &text, &error, 0))
    }

    /// Reads settings from the variables whose names start with `FLAREDB_`, except those that
    /// Kubernetes and Docker set for services, such as `FLAREDB_SERVICE_HOST`.
    ///
    /// # Errors
    /// Fails if such a variable is unknown or malformed, or is set together with its alias.
    pub fn from_environment(
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let (mut sources, mut list) = (Sources::default(), None);
        for (name, value) in variables {
            sources.read_variable(&name, &value, |key| key == "nodes" || KEYS.contains(&key))?;
            if name == "FLAREDB_NODES" {
                list = Some(nodes(&value.to_string_lossy())?);
            }
        }
        Ok(Self { nodes: list, ..Self::of(sources) })
    }

    /// Returns the action on WAL corruption, if it is set.
    #[must_use]
    pub fn on_wal_corruption(&self) -> Option<&str> {
        self.on_log_damage.as_deref()
    }
}

/// Converts between the fields of [`Partial`] and the settings that they stand for.
macro_rules! view {
    ($($field:ident = $key:ident),+; $($same:ident),+) => {
        view!($($field = $key,)+ $($same = $same),+);
    };
    ($($field:ident = $key:ident),+) => {
        const KEYS: &[&str] = &[$(stringify!($key)),+];

        impl Partial {
            fn of(Sources { values, origins }: Sources) -> Self {
                let is_set = |key| origins[key] != Origin::Default;
                $(let $field = Option::from(values.$key).filter(|_| is_set(stringify!($key)));)+
                Self { nodes: None, $($field),+ }
            }

            /// Overrides the settings that this source has.
            pub(super) fn apply(&self, origin: Origin, Sources { values, origins }: &mut Sources) {
                $(if let Some(value) = &self.$field {
                    values.$key = value.clone().into();
                    origins.insert(stringify!($key), origin);
                })+
                if let Some(nodes) = &self.nodes {
                    values.nodes = Some(nodes.iter().map(|node| node.with_names(&[])).collect());
                    origins.insert("nodes", origin);
                }
            }
        }
    };
}

view! {
    on_log_damage = on_wal_corruption;
    node, cluster, join, data, cores, groups, replicas, pin, read_leases, log_sync, segment_bytes,
    log_bytes_max, snapshot_log_bytes, value_bytes_max, memory_bytes_max, password, client_endpoint,
    http, log, log_json, tls, client_tls, limits, tuning
}
