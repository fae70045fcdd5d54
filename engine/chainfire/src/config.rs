//! Server configuration, read from a TOML file.

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use net::{ClientTls, ClientTlsFiles, ClusterSecret, Tls, TlsFiles};
use raft_core::NodeId;
use serde::Deserialize;
use serde::de::Error as _;
use server_common::address::{NodeAddresses, optional_listen};
use server_common::config_file::{self, Place};
use server_common::values::{
    boolean, number, optional_duration, optional_number, optional_size, size,
};
use tokio_rustls::rustls::DEFAULT_VERSIONS;
use wal::scrub::ScrubConfig;

use crate::node::{NodeConfig, NodeOptions, OnWalCorruption, StartError};

/// The configuration file could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read configuration file {path}: {error}")]
    Read {
        /// The configuration file.
        path: PathBuf,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The file has a syntax error, or an unknown, missing or invalid key.
    #[error("invalid configuration file {path}: {error}")]
    Toml {
        /// The configuration file.
        path: PathBuf,
        /// The parse error and its location.
        error: Box<toml::de::Error>,
    },
}

/// The `[tls]` table: mutual TLS between peers.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// This node's certificate, in PEM.
    pub cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub key: PathBuf,
    /// The CA certificate that signed every node's certificate, in PEM.
    pub ca: PathBuf,
    /// Certificates must be valid for `node-<id>.<domain>`. Default: the cluster name.
    pub domain: Option<String>,
}

/// The `[client_tls]` table: TLS on the client port.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct ClientTlsEntry {
    /// The server certificate, in PEM.
    pub cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub key: PathBuf,
    /// If set, clients must present a certificate signed by this CA.
    pub ca: Option<PathBuf>,
}

/// Configuration of a [`Server`](crate::Server). See `node.example.toml` for an annotated file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's ID, which must appear in `nodes`. Zero means unset.
    #[serde(default, deserialize_with = "number")]
    pub node: u64,
    /// Cluster name. Peers with a different name are rejected.
    pub cluster: String,
    /// Data directory for the WAL, snapshots and node identity.
    pub data: PathBuf,
    /// The initial members or, with `join`, all current members and this node.
    pub nodes: Vec<NodeAddresses>,
    /// Join a running cluster after `etcdctl member add`. Default: `false`.
    #[serde(default, deserialize_with = "boolean")]
    pub join: bool,
    /// Store size, including old revisions, above which puts are rejected. Default: 2 GiB.
    #[serde(default = "quota_bytes", deserialize_with = "size")]
    pub quota_bytes: usize,
    /// Bytes of commands applied between snapshots. Default: 64 MiB.
    #[serde(default = "snapshot_log_bytes", deserialize_with = "size")]
    pub snapshot_log_bytes: u64,
    /// Log level or `tracing` filter, used by `chainfire start`. Default: `info`.
    #[serde(default = "log")]
    pub log: String,
    /// The file with the secret by which the nodes authenticate each other and encrypt their
    /// connections. A peer port beyond loopback needs this or `tls`. Default: none.
    pub cluster_secret_file: Option<PathBuf>,
    /// Lets anyone who reaches the peer port read and change all data. Default: `false`.
    #[serde(default, deserialize_with = "boolean")]
    pub insecure_peers: bool,
    /// Mutual TLS between peers, in place of the secret. Enable it on all nodes or on none.
    /// Default: off.
    pub tls: Option<TlsEntry>,
    /// TLS on the client port. Default: off.
    pub client_tls: Option<ClientTlsEntry>,
    /// The response to corruption found at startup. Default: [`OnWalCorruption::Fail`].
    #[serde(default)]
    pub on_wal_corruption: OnWalCorruption,
    /// Compacts history that is older than this many seconds. Default: off.
    #[serde(default, deserialize_with = "optional_number")]
    pub auto_compaction_seconds: Option<NonZeroU64>,
    /// Compacts all but this many revisions. If both limits are set, history that either one covers
    /// is retained. Default: off.
    #[serde(default, deserialize_with = "optional_number")]
    pub auto_compaction_revisions: Option<NonZeroU64>,
    /// Read rate of the scrub of the WAL and snapshots; 0 disables it. Default: 8 MiB.
    #[serde(default, deserialize_with = "optional_size")]
    pub scrub_bytes_per_second: Option<u64>,
    /// Pause before each scrub pass. Default: six hours.
    #[serde(default, deserialize_with = "optional_number")]
    pub scrub_interval_seconds: Option<NonZeroU64>,
    /// How long an unused authentication token stays valid. Default: five minutes.
    #[serde(default, deserialize_with = "optional_number")]
    pub auth_token_seconds: Option<NonZeroU32>,
    /// Interval between progress notifications, for watches that request them. Default: ten
    /// minutes.
    #[serde(default, deserialize_with = "optional_number")]
    pub watch_progress_seconds: Option<NonZeroU32>,
    /// A file with one line. If authentication is disabled when the server starts, it creates the
    /// user `root` with this password, and enables authentication. Default: none.
    pub root_password_file: Option<PathBuf>,
    /// Serves clients on other machines also without authentication or a client CA, so that anyone
    /// who reaches the port can read and change all data. Default: `false`.
    #[serde(default, deserialize_with = "boolean")]
    pub insecure_clients: bool,
    /// The directory in which this member saves scheduled backups. Default: no backups.
    pub backup_dir: Option<PathBuf>,
    /// Time between scheduled backups; at least a second. Default: one day.
    #[serde(default, deserialize_with = "optional_duration")]
    pub backup_interval: Option<Duration>,
    /// Number of scheduled backups that this member keeps. Default: 7.
    #[serde(default, deserialize_with = "optional_number")]
    pub backup_keep: Option<NonZeroUsize>,
    /// See [`NodeOptions::bootstrap_with_majority`]. It is no key of the file, where it would stay
    /// after the first start. Default: `false`.
    #[serde(skip)]
    pub bootstrap_with_majority: bool,
    /// The address to bind for peers instead of this node's `peer`, which is then only advertised.
    #[serde(default, deserialize_with = "optional_listen")]
    pub listen_peer: Option<SocketAddr>,
    /// The address to bind for clients instead of this node's `client`, likewise.
    #[serde(default, deserialize_with = "optional_listen")]
    pub listen_client: Option<SocketAddr>,
    /// Makes the command line take `node` from the ordinal of the host name. Default: `false`.
    #[serde(default, deserialize_with = "boolean")]
    pub node_from_hostname: bool,
}

const fn quota_bytes() -> usize {
    2 << 30
}

const fn snapshot_log_bytes() -> u64 {
    64 << 20
}

fn log() -> String {
    "info".to_owned()
}

/// Returns the place of the setting `name`, if [`Config`] has one.
fn place_of(name: &str) -> Option<Place> {
    let alone = toml::Table::from_iter([(name.to_owned(), toml::Value::Integer(0))]);
    // The table lacks required keys, so only the kind of error tells a setting from another name.
    let error = Config::deserialize(toml::Value::Table(alone)).err()?;
    (!error.message().starts_with("unknown field")).then(|| Place::TopLevel(name.to_owned()))
}

impl TlsEntry {
    fn load(&self, node: NodeId, cluster: &str) -> Result<Tls, StartError> {
        let Self { cert, key, ca, domain } = self.clone();
        let domain = domain.unwrap_or_else(|| cluster.to_owned());
        TlsFiles { cert, key, ca, domain }.load_as(node).map_err(StartError::Tls)
    }
}

impl ClientTlsEntry {
    fn load(&self) -> Result<ClientTls, StartError> {
        let Self { cert, key, ca } = self.clone();
        // Many probes and JSON clients support only HTTP/1.
        let loaded =
            ClientTlsFiles { cert, key, ca }.load_for(DEFAULT_VERSIONS, &["h2", "http/1.1"]);
        loaded.map_err(StartError::ClientTls)
    }
}

impl Config {
    /// Returns a configuration with defaults for all other fields.
    #[must_use]
    pub fn new(
        node: u64,
        cluster: &str,
        data: impl Into<PathBuf>,
        nodes: Vec<NodeAddresses>,
    ) -> Self {
        Self {
            node,
            cluster: cluster.to_owned(),
            data: data.into(),
            nodes,
            join: false,
            quota_bytes: quota_bytes(),
            snapshot_log_bytes: snapshot_log_bytes(),
            log: log(),
            cluster_secret_file: None,
            insecure_peers: false,
            tls: None,
            client_tls: None,
            on_wal_corruption: OnWalCorruption::default(),
            auto_compaction_seconds: None,
            auto_compaction_revisions: None,
            scrub_bytes_per_second: None,
            scrub_interval_seconds: None,
            auth_token_seconds: None,
            watch_progress_seconds: None,
            root_password_file: None,
            insecure_clients: false,
            backup_dir: None,
            backup_interval: None,
            backup_keep: None,
            bootstrap_with_majority: false,
            listen_peer: None,
            listen_client: None,
            node_from_hostname: false,
        }
    }

    /// Reads a TOML file. The TLS files it names are loaded when the server starts.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = config_file::read(path)
            .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
        toml::from_str(&text).map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let cause = config_file::explain(&text, offset, error.message(), place_of);
            let error = Box::new(cause.map_or(error, toml::de::Error::custom));
            ConfigError::Toml { path: path.to_owned(), error }
        })
    }

    pub(crate) fn root_password(&self) -> Result<Option<String>, StartError> {
        self.root_password_file.as_deref().map(crate::root_user::read_password).transpose()
    }

    pub(crate) fn token_ttl(&self) -> Duration {
        Duration::from_secs(self.auth_token_seconds.map_or(300, NonZeroU32::get).into())
    }

    pub(crate) fn progress_interval(&self) -> Duration {
        Duration::from_secs(self.watch_progress_seconds.map_or(600, NonZeroU32::get).into())
    }

    pub(crate) fn node_options(&self) -> NodeOptions {
        let default = ScrubConfig::default();
        let interval =
            self.scrub_interval_seconds.map(|seconds| Duration::from_secs(seconds.get()));
        let rate = self.scrub_bytes_per_second.unwrap_or(default.bytes_per_second);
        let scrub = ScrubConfig::new(rate, interval.unwrap_or(default.interval));
        let Self { on_wal_corruption, bootstrap_with_majority, .. } = *self;
        NodeOptions { on_wal_corruption, scrub, bootstrap_with_majority, ..NodeOptions::default() }
    }

    /// Loads the client TLS files, if configured.
    pub(crate) fn client_tls(&self) -> Result<Option<ClientTls>, StartError> {
        self.client_tls.as_ref().map(ClientTlsEntry::load).transpose()
    }

    /// Returns this node's entry in `nodes`.
    pub(crate) fn own(&self) -> Option<&NodeAddresses> {
        self.nodes.iter().find(|node| node.id == self.node)
    }

    /// Returns the member name shown by `etcdctl member list`.
    pub(crate) fn name(&self) -> String {
        format!("node-{}", self.node)
    }

    /// Derives the cluster ID from the cluster name.
    pub(crate) fn cluster_id(&self) -> u128 {
        // FNV-1a (Fowler, Noll, Vo), 128 bits.
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = (1 << 88) + 0x13b;
        let add = |hash: u128, byte: u8| (hash ^ u128::from(byte)).wrapping_mul(PRIME);
        self.cluster.bytes().fold(BASIS, add)
    }

    /// Checks that the peer port may be bound to `listen`.
    pub(crate) fn check_peer_port(&self, listen: SocketAddr) -> Result<(), StartError> {
        let is_allowed =
            self.cluster_secret_file.is_some() || self.tls.is_some() || self.insecure_peers;
        Ok(server_common::secret::check_peer_port("chainfire", listen, is_allowed)?)
    }

    /// Builds the Raft node's configuration, loading the cluster secret or the peer TLS files.
    pub(crate) fn node(&self) -> Result<NodeConfig, StartError> {
        // The node finds a member with a host name through `NodeOptions::host_names`.
        let members =
            self.nodes.iter().map(|node| (NodeId(node.id), node.peer.literal())).collect();
        let secret = self.cluster_secret_file.as_ref().map(ClusterSecret::from_file);
        Ok(NodeConfig {
            cluster_id: self.cluster_id(),
            join: self.join,
            cluster_secret: secret.transpose().map_err(StartError::Tls)?,
            insecure_peers: self.insecure_peers,
            tls: self
                .tls
                .as_ref()
                .map(|tls| tls.load(NodeId(self.node), &self.cluster))
                .transpose()?,
            snapshot_log_bytes: self.snapshot_log_bytes,
            ..NodeConfig::new(NodeId(self.node), members, &self.data)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_a_configuration_with_the_usual_values() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("node.example.toml");
        let mut read = Config::read(&path).unwrap();
        assert!(read.cluster_secret_file.take().is_some());
        assert_eq!(std::mem::take(&mut read.on_wal_corruption), OnWalCorruption::Repair);
        let usual = Config::new(read.node, &read.cluster, &read.data, read.nodes.clone());
        assert_eq!(format!("{read:?}"), format!("{usual:?}"));
        assert_eq!(read.nodes.len(), 3);
        assert!(read.node().is_ok() && read.own().is_some());
    }

    /// Parses a file whose second line is `line`.
    fn parse(line: &str) -> Result<Config, toml::de::Error> {
        toml::from_str(&format!("cluster = 'a'\n{line}\ndata = 'b'\nnodes = []"))
    }

    #[test]
    fn an_invalid_setting_is_located() {
        for line in [
            "on_wal_corruption = 'drop'",
            "auto_compaction_seconds = 0",
            "bootstrap_with_majority = true",
            "unknown = 1",
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains("line 2"), "{error}");
        }
    }

    #[test]
    fn values_take_units_and_quotes_and_an_unknown_key_lists_the_others() {
        let config = parse("scrub_bytes_per_second = '2MB'\nauto_compaction_revisions = '5'");
        let config = config.unwrap();
        assert_eq!(config.scrub_bytes_per_second, Some(2 << 20));
        assert_eq!(config.auto_compaction_revisions, NonZeroU64::new(5));

        let error = parse("unknown = 1").unwrap_err().to_string();
        assert!(error.contains("`cluster`") && error.contains("`backup_keep`"), "{error}");
    }

    #[test]
    fn a_mistake_in_the_file_is_named_by_its_cause() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, cause) in [
            ("node\u{a0}= 1", "line 1: column 5 has a no-break space"),
            ("[[nodes]]\nquota_bytes = 4", "line 2: `quota_bytes` is misplaced"),
            ("quota-bytes = 4", "line 1: `quota-bytes` must be written `quota_bytes`"),
            ("quota = 4", "unknown field `quota`"),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = Config::read(file.path()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn tls_that_a_program_asks_for_is_not_passed_over() {
        let mut config = Config::new(1, "test", "data", Vec::new());
        let gone = || PathBuf::from("no such file");
        config.tls = Some(TlsEntry { cert: gone(), key: gone(), ca: gone(), domain: None });
        config.client_tls = Some(ClientTlsEntry { cert: gone(), key: gone(), ca: None });
        assert!(matches!(config.node(), Err(StartError::Tls(_))));
        assert!(matches!(config.client_tls(), Err(StartError::ClientTls(_))));
    }
}
