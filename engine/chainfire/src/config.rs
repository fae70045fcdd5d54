//! The settings of a ChainFire node, from a TOML file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use net::{ClientTls, ClientTlsFiles, Tls, TlsFiles};
use raft_core::NodeId;
use serde::Deserialize;
use tokio_rustls::rustls::DEFAULT_VERSIONS;

use crate::node::{NodeConfig, StartError};

/// Why there is no usable configuration. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read. Nothing was started.
    #[error("the file {path} cannot be read: {error}")]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: std::io::Error,
    },
    /// The file is not what it should be. Nothing was started.
    #[error("the configuration {path} is wrong: {error}")]
    Toml {
        /// The file.
        path: PathBuf,
        /// What is wrong and where.
        error: Box<toml::de::Error>,
    },
}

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

/// The files for TLS between nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// This node's certificate, in PEM.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authority that signed the certificates of all nodes.
    pub ca: PathBuf,
    /// Node 3 shows a certificate for `node-3.<domain>`; the name of the cluster if left out.
    pub domain: Option<String>,
}

/// The files for TLS with clients.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct ClientTlsEntry {
    /// The certificate that clients are shown, in PEM.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// If given, clients must show a certificate that this authority signed.
    pub ca: Option<PathBuf>,
}

/// The settings of a node.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's number; zero until somebody says it.
    #[serde(default)]
    pub node: u64,
    /// The name of the cluster: nodes of another name are refused.
    pub cluster: String,
    /// Everything the node must not forget.
    pub data: PathBuf,
    /// The first members; of a node that joins, all there are, as any of them may lead, and itself.
    pub nodes: Vec<NodeEntry>,
    /// The node comes to a cluster that runs, which was told of it by `etcdctl member add`.
    #[serde(default)]
    pub join: bool,
    /// What keys and values, old ones included, may take before nothing is put any more, in bytes.
    #[serde(default = "quota_bytes")]
    pub quota_bytes: usize,
    /// A snapshot is taken each time so many bytes were written.
    #[serde(default = "snapshot_log_bytes")]
    pub snapshot_log_bytes: u64,
    /// What is logged.
    #[serde(default = "log")]
    pub log: String,
    /// TLS between nodes, for all or none.
    pub tls: Option<TlsEntry>,
    /// TLS with clients.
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
    fn load(&self, cluster: &str) -> Result<Tls, StartError> {
        let Self { cert, key, ca, domain } = self.clone();
        let domain = domain.unwrap_or_else(|| cluster.to_owned());
        TlsFiles { cert, key, ca, domain }.load().map_err(StartError::Tls)
    }
}

impl ClientTlsEntry {
    fn load(&self) -> Result<ClientTls, StartError> {
        let Self { cert, key, ca } = self.clone();
        // Many probes, and programs that post JSON, offer nothing but HTTP/1.
        let loaded =
            ClientTlsFiles { cert, key, ca }.load_for(DEFAULT_VERSIONS, &["h2", "http/1.1"]);
        loaded.map_err(StartError::ClientTls)
    }
}

impl Config {
    /// Settings as they are if nothing else is said.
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
            tls: None,
            client_tls: None,
        }
    }

    /// Reads a file. Those that it names are read when the node starts.
    ///
    /// # Errors
    /// [`ConfigError`], one sentence.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let wrong = |error| ConfigError::Toml { path: path.to_owned(), error: Box::new(error) };
        let text = std::fs::read_to_string(path)
            .map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
        toml::from_str(&text).map_err(wrong)
    }

    /// What the door needs to speak TLS with clients, if it does.
    pub(crate) fn client_tls(&self) -> Result<Option<ClientTls>, StartError> {
        self.client_tls.as_ref().map(ClientTlsEntry::load).transpose()
    }

    /// This node among the nodes.
    pub(crate) fn own(&self) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.id == self.node)
    }

    /// By what name the node goes.
    pub(crate) fn name(&self) -> String {
        format!("node-{}", self.node)
    }

    /// The number that stands for the name of the cluster.
    pub(crate) fn cluster_id(&self) -> u128 {
        // FNV-1a (Fowler, Noll, Vo), 128 bits.
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = (1 << 88) + 0x13b;
        let add = |hash: u128, byte: u8| (hash ^ u128::from(byte)).wrapping_mul(PRIME);
        self.cluster.bytes().fold(BASIS, add)
    }

    /// The settings of the member.
    pub(crate) fn node(&self) -> Result<NodeConfig, StartError> {
        let members = self.nodes.iter().map(|node| (NodeId(node.id), node.peer)).collect();
        Ok(NodeConfig {
            cluster_id: self.cluster_id(),
            join: self.join,
            tls: self.tls.as_ref().map(|tls| tls.load(&self.cluster)).transpose()?,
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
        let read = Config::read(&path).unwrap();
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
