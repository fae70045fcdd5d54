//! Server configuration, read from a TOML file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use net::{ClientTls, ClientTlsFiles, ClusterSecret, Tls, TlsFiles};
use raft_core::NodeId;
use serde::Deserialize;
use server_common::values::{boolean, number, size};
use tokio_rustls::rustls::DEFAULT_VERSIONS;

use crate::node::{NodeConfig, StartError};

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

/// A `[[nodes]]` entry. For a host name in the file it holds a placeholder, and the name is in
/// [`ServerOptions`](crate::ServerOptions).
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Node ID; must not be zero.
    #[serde(deserialize_with = "number")]
    pub id: u64,
    /// IP address and port for peer connections.
    #[serde(deserialize_with = "server_common::address::literal")]
    pub peer: SocketAddr,
    /// IP address and port for client connections.
    #[serde(deserialize_with = "server_common::address::literal")]
    pub client: SocketAddr,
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
    pub nodes: Vec<NodeEntry>,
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
    pub fn new(node: u64, cluster: &str, data: impl Into<PathBuf>, nodes: Vec<NodeEntry>) -> Self {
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
        }
    }

    /// Reads a TOML file. The TLS files it names are loaded when the server starts. Its other
    /// keys are read by [`ServerOptions::read`](crate::ServerOptions::read).
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        crate::options::read_file(path, crate::options::parse_config)
    }

    /// Loads the client TLS files, if configured.
    pub(crate) fn client_tls(&self) -> Result<Option<ClientTls>, StartError> {
        self.client_tls.as_ref().map(ClientTlsEntry::load).transpose()
    }

    /// Returns this node's entry in `nodes`.
    pub(crate) fn own(&self) -> Option<&NodeEntry> {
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
        let members = self.nodes.iter().map(|node| (NodeId(node.id), node.peer)).collect();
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
        let usual = Config::new(read.node, &read.cluster, &read.data, read.nodes.clone());
        assert_eq!(format!("{read:?}"), format!("{usual:?}"));
        assert_eq!(read.nodes.len(), 3);
        assert!(read.node().is_ok() && read.own().is_some());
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
