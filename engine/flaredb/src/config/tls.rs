//! The protection of the ports: the cluster secret, and the `[tls]` and `[client_tls]` tables.

use std::net::SocketAddr;
use std::path::PathBuf;

use engine::{ClientTlsFiles, ClusterSecret, NodeId, OpenPeerPort, StartError, TlsFiles};
use serde::Deserialize;

use super::table::Values;
use super::values::invalid;
use super::{Config, ConfigError};

/// The `[tls]` table: mutual TLS between nodes.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct TlsEntry {
    /// This node's certificate, in PEM.
    pub(crate) cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub(crate) key: PathBuf,
    /// The certificate of the CA that signed all node certificates, in PEM.
    pub(crate) ca: PathBuf,
    /// Node 3 presents a certificate for `node-3.<domain>`. Defaults to the cluster name.
    pub(crate) domain: Option<String>,
}

/// The `[client_tls]` table: TLS on the client port.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClientTlsEntry {
    /// The server certificate presented to clients, in PEM.
    pub(crate) cert: PathBuf,
    /// The certificate's private key, in PEM.
    pub(crate) key: PathBuf,
    /// If set, clients must present a certificate signed by this CA.
    pub(crate) ca: Option<PathBuf>,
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

pub(super) fn read_secret(values: &Values) -> Result<Option<ClusterSecret>, ConfigError> {
    let Some(path) = &values.cluster_secret_file else { return Ok(None) };
    if values.tls.is_some() {
        let why = "the secret replaces [tls], which is also set; remove one";
        return Err(invalid("cluster_secret_file", path.display(), why));
    }
    ClusterSecret::from_file(path).map(Some).map_err(|error| {
        let why = format!(
            "{error}. Copy the file from another node, or create a cluster's first one with \
             `flaredb generate secret FILE`"
        );
        invalid("cluster_secret_file", path.display(), why.leak())
    })
}

impl Config {
    /// Fails if other machines could use the peer port without authentication by accident.
    pub(crate) fn check_peer_port(&self) -> Result<(), ConfigError> {
        let is_allowed = self.values.tls.is_some()
            || self.cluster_secret.is_some()
            || self.values.insecure_peers;
        let Some(addr) = self.peer_listen_addr().filter(|_| !is_allowed) else { return Ok(()) };
        server_common::secret::check_peer_port("flaredb", addr, is_allowed)
            .map_err(|refusal| StartError::from(refusal).into())
    }

    /// Returns the address to which a start would now bind the peer port.
    pub(crate) fn peer_listen_addr(&self) -> Option<SocketAddr> {
        let own = || self.nodes.iter().find(|node| node.id == self.node);
        self.values.listen_peer.or_else(|| Some(own()?.peer.listen_addr()))
    }

    /// Returns a warning if anyone on another machine can use the peer port, bound to `addr`.
    pub(crate) fn peer_port_warning(&self, addr: SocketAddr) -> Option<String> {
        let is_open = OpenPeerPort::check(addr, !self.values.insecure_peers).is_err();
        is_open.then(|| {
            format!(
                "`insecure_peers` is set, so anyone who reaches the peer port {addr} can read and \
                 change all data; set `cluster_secret_file` instead"
            )
        })
    }

    /// Returns a warning for each certificate that expires soon. A file that cannot be loaded is
    /// left to the start: it may not have been issued yet.
    pub(crate) fn certificate_warnings(&self) -> Vec<String> {
        let peer =
            self.values.tls.as_ref().and_then(|tls| {
                tls.files(&self.cluster).load_as(NodeId(self.node)).ok()?.expires_at()
            });
        let expiry = |tls: &Option<ClientTlsEntry>| tls.as_ref()?.files().load().ok()?.expires_at();
        let (client, http) = (expiry(&self.values.client_tls), expiry(&self.values.http_tls));
        let all = [("peer", peer), ("client", client), ("HTTP", http)].into_iter();
        all.filter_map(|(purpose, time)| engine::expiry_warning(purpose, time?)).collect()
    }
}
