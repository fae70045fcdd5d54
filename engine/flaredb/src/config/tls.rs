//! The `[tls]` and `[client_tls]` tables.

use std::net::SocketAddr;
use std::path::PathBuf;

use engine::{ClientTlsFiles, TlsFiles};
use serde::Deserialize;

use super::Config;

/// The `[tls]` table: mutual TLS between nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// This node's certificate, in PEM.
    pub cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub key: PathBuf,
    /// The certificate of the CA that signed all node certificates, in PEM.
    pub ca: PathBuf,
    /// Node 3 presents a certificate for `node-3.<domain>`. Defaults to the cluster name.
    pub domain: Option<String>,
}

/// The `[client_tls]` table: TLS on the client port.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct ClientTlsEntry {
    /// The server certificate presented to clients, in PEM.
    pub cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub key: PathBuf,
    /// If set, clients must present a certificate signed by this CA.
    pub ca: Option<PathBuf>,
}

impl TlsEntry {
    /// Returns the files to load in a cluster of this name.
    pub(super) fn files(&self, cluster: &str) -> TlsFiles {
        let Self { cert, key, ca, domain } = self.clone();
        TlsFiles { cert, key, ca, domain: domain.unwrap_or_else(|| cluster.to_owned()) }
    }
}

impl ClientTlsEntry {
    /// Returns the files to load.
    pub(crate) fn files(&self) -> ClientTlsFiles {
        let Self { cert, key, ca } = self.clone();
        ClientTlsFiles { cert, key, ca }
    }
}

impl Config {
    /// Returns a warning if other machines can use the peer port, bound to `addr`, without TLS.
    pub(crate) fn peer_port_warning(&self, addr: SocketAddr) -> Option<String> {
        let requires_tls = self.tls.is_some() && !self.values.tls_optional;
        server_common::ports::open_peer_port_warning(addr).filter(|_| !requires_tls)
    }
}
