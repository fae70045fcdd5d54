//! TLS as a byte transformation between the socket and the framing layer.
//!
//! Peers use mutual TLS 1.3 with the cluster's CA. A certificate identifies a node by a subject
//! alternative name: `node-3.example` is node 3 in the domain `example`. The dialer requires the
//! name of the node it dials, and the acceptor that of the node in the hello.
//! A [`ClusterSecret`] stands for such certificates.

mod client;
mod explain;
mod files;
mod plaintext;
mod renewal;
mod secret;

pub use client::NodeTls;
pub use files::{ClientTlsFiles, TlsFiles};
pub use plaintext::{Channel, PlaintextPolicy};
pub use secret::{ClusterSecret, SecretError};

use std::fmt;
use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::BytesMut;
use explain::{explain, is_untrusted};
use files::Current;
use raft_core::NodeId;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig,
    ServerConnection, SupportedProtocolVersion,
};
use secret::SECRET_DOMAIN;

use crate::identity::ClusterIdentity;

/// A TLS configuration or connection error.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {error}")]
    File {
        /// The file.
        path: PathBuf,
        /// The OS error.
        error: io::Error,
    },
    /// The PEM data lacks the named item: a certificate or a key.
    #[error("no {0} found in the PEM data")]
    Missing(&'static str),
    /// A certificate or the key is invalid, or they do not match.
    #[error("invalid TLS certificate or key: {0}")]
    Unusable(String),
    /// The domain does not form valid DNS names.
    #[error("`node-1.{0}` is not a valid certificate name; choose another domain")]
    Domain(String),
    /// A server name is neither a valid DNS name nor an IP address.
    #[error("`{0}` is not a valid TLS server name; use a DNS name or an IP address")]
    Name(String),
    /// The remote side violated the TLS protocol or presented no trusted certificate.
    #[error("TLS connection failed: {}", explain(.0))]
    Refused(rustls::Error),
    /// The file of the cluster secret is invalid.
    #[error("invalid cluster secret in {path}: {error}")]
    Secret {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: SecretError,
    },
    /// The peer has none of this node's cluster secrets.
    #[error(
        "the two nodes share no cluster secret; if both are members, compare their secrets with \
         those of the other nodes, correct the one that differs, and restart that node"
    )]
    SecretMismatch,
    /// Both certificates and a cluster secret are configured for peers.
    #[error("both `tls` and a cluster secret are set; each protects the peer port, so remove one")]
    SecretWithCertificates,
}

/// The TLS versions for peers, and by default for clients.
static TLS13_ONLY: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

/// The configurations for dialing and for accepting.
type PeerConfigs = (Arc<ClientConfig>, Arc<ServerConfig>);

/// A node's mutual TLS configuration for peer connections. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    configs: Current<PeerConfigs>,
    domain: Arc<str>,
    policy: PlaintextPolicy,
    /// Set if it decides which peers are admitted in plaintext.
    identity: Option<ClusterIdentity>,
}

impl Tls {
    /// Creates a configuration from PEM data: the node's certificate chain (leaf first), its
    /// private key and the trusted CAs.
    ///
    /// # Errors
    /// [`TlsError`] if the PEM data or `domain` is invalid.
    pub fn new(
        certs: &[u8],
        key: &[u8],
        authorities: &[u8],
        domain: &str,
    ) -> Result<Self, TlsError> {
        let expires_at = renewal::expiry(certs, Some(authorities));
        let configs = Current::new(configs(certs, key, authorities, domain)?, expires_at);
        Ok(Self::with_configs(configs, domain))
    }

    fn with_configs(configs: Current<PeerConfigs>, domain: &str) -> Self {
        Self { configs, domain: domain.into(), policy: PlaintextPolicy::Never, identity: None }
    }

    /// Returns the configuration with which `node` meets its peers: that of its `certificates`, or
    /// one that is derived from its `secret`. With `is_insecure`, it also connects in plaintext, to
    /// anyone.
    ///
    /// # Errors
    /// [`TlsError::SecretWithCertificates`] if both are given.
    pub fn for_peers(
        node: NodeId,
        certificates: Option<Self>,
        secret: Option<&ClusterSecret>,
        is_insecure: bool,
    ) -> Result<Option<Self>, TlsError> {
        let tls = match (certificates, secret) {
            (Some(_), Some(_)) => return Err(TlsError::SecretWithCertificates),
            (None, Some(secret)) => Some(secret.tls(node)?.optional(true)),
            (certificates, None) => certificates,
        };
        let open = |tls| Self { policy: PlaintextPolicy::Anyone, ..tls };
        Ok(if is_insecure { tls.map(open) } else { tls })
    }

    /// Returns when the certificate in use or its CA expires, or `None` with a cluster secret.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.configs.expires_at().filter(|_| &*self.domain != SECRET_DOMAIN)
    }

    /// Returns the TLS state for an outgoing connection to `node`.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system random source fails.
    pub fn dial(&self, node: NodeId) -> Result<Secure, TlsError> {
        let domain = || TlsError::Domain(self.domain.to_string());
        let name = name_of(node, &self.domain).ok_or_else(domain)?;
        let connection = ClientConnection::new(self.configs.get().0.clone(), name);
        Ok(self.secure(connection.map_err(TlsError::Refused)?.into()))
    }

    /// Returns the TLS state for an incoming connection. After reading the hello, check the peer's
    /// identity with [`Secure::speaks_for`].
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system random source fails.
    pub fn accept(&self) -> Result<Secure, TlsError> {
        let connection = ServerConnection::new(self.configs.get().1.clone());
        let secure = self.secure(connection.map_err(TlsError::Refused)?.into());
        Ok(Secure { may_be_plaintext: self.may_accept_plaintext(), ..secure })
    }

    fn secure(&self, connection: Connection) -> Secure {
        Secure::new(connection, self.domain.clone())
    }
}

#[allow(deprecated, reason = "newer rustls deprecates ring, which lacks post-quantum key exchange")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Offers AES-128 before AES-256, because it is faster. The acceptor follows that order.
fn dialer_provider() -> Arc<rustls::crypto::CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    let preferred = CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != preferred);
    Arc::new(provider)
}

fn configs(
    certs: &[u8],
    key: &[u8],
    authorities: &[u8],
    domain: &str,
) -> Result<PeerConfigs, TlsError> {
    name_of(NodeId(u64::MAX), domain).ok_or_else(|| TlsError::Domain(domain.to_owned()))?;
    let mut server = server_config(certs, key, Some(authorities), &TLS13_ONLY)?;
    // Peer connections are long-lived, so sessions are never resumed.
    server.send_tls13_tickets = 0;
    let key = private_key(key)?;
    let mut client = ClientConfig::builder_with_provider(dialer_provider())
        .with_protocol_versions(&TLS13_ONLY)
        .map_err(unusable)?
        .with_root_certificates(Arc::new(roots(authorities)?))
        .with_client_auth_cert(certificates(certs)?, key)
        .map_err(unusable)?;
    client.resumption = rustls::client::Resumption::disabled();
    Ok((Arc::new(client), Arc::new(server)))
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("domain", &self.domain).finish_non_exhaustive()
    }
}

/// A node's server-side TLS configuration for client connections. Cheap to clone.
///
/// Client certificates are required only if a CA is configured.
#[derive(Clone)]
pub struct ClientTls {
    config: Current<ServerConfig>,
    has_ca: bool,
}

impl ClientTls {
    /// Returns whether a client needs a certificate from a configured CA.
    #[must_use]
    pub fn requires_certificate(&self) -> bool {
        self.has_ca
    }

    /// Returns when the certificate in use expires, or its CA if `ca` has that.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.config.expires_at()
    }

    /// Returns the TLS state for an incoming client connection.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system random source fails.
    pub fn accept(&self) -> Result<Secure, TlsError> {
        let connection = ServerConnection::new(self.config.get()).map_err(TlsError::Refused)?;
        Ok(Secure::new(connection.into(), Arc::from("")))
    }
}

/// Builds a server configuration. With `authorities`, client certificates are required.
fn server_config(
    certs: &[u8],
    key: &[u8],
    authorities: Option<&[u8]>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ServerConfig, TlsError> {
    let key = private_key(key)?;
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(unusable)?;
    let builder = match authorities {
        None => builder.with_no_client_auth(),
        Some(authorities) => {
            let roots = Arc::new(roots(authorities)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            let verifier = verifier.build().map_err(|error| TlsError::Unusable(error.to_string()));
            builder.with_client_cert_verifier(verifier?)
        }
    };
    let server = builder.with_single_cert(certificates(certs)?, key);
    server.map_err(unusable)
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// The TLS state of one connection. Encrypts and decrypts bytes without doing I/O.
pub struct Secure {
    connection: Connection,
    domain: Arc<str>,
    /// Whether `close_notify` was received, and whether it was queued for sending.
    peer_closed: bool,
    finished: bool,
    /// Whether the peer may be admitted in plaintext, and nothing was received yet.
    may_be_plaintext: bool,
}

impl Secure {
    /// The first byte of every TLS connection: the type of a handshake record.
    pub const FIRST_BYTE: u8 = 0x16;

    fn new(mut connection: Connection, domain: Arc<str>) -> Self {
        // Callers limit how much they write.
        connection.set_buffer_limit(None);
        Self { connection, domain, peer_closed: false, finished: false, may_be_plaintext: false }
    }

    /// Returns whether the connection goes on without TLS. Only its first `bytes` decide that.
    pub fn falls_back_on(&mut self, bytes: &[u8]) -> bool {
        let Some(first) = bytes.first() else { return false };
        std::mem::take(&mut self.may_be_plaintext) && *first != Self::FIRST_BYTE
    }

    /// Decrypts received `bytes` and appends any available plaintext to `plain`.
    ///
    /// # Errors
    /// [`TlsError::Refused`] or [`TlsError::SecretMismatch`]. Send the alert that [`Self::seal`]
    /// produces, then close the connection.
    pub fn open(&mut self, mut bytes: &[u8], plain: &mut BytesMut) -> Result<(), TlsError> {
        // Otherwise each record would grow `plain`, and copy the earlier ones.
        plain.reserve(bytes.len());
        while !bytes.is_empty() {
            let taken = self.connection.read_tls(&mut bytes).map_err(|error| {
                // A buffer or message size limit was exceeded. The remaining input is lost.
                TlsError::Refused(rustls::Error::General(error.to_string()))
            })?;
            let state = self.connection.process_new_packets().map_err(|error| {
                match &*self.domain == SECRET_DOMAIN && is_untrusted(&error) {
                    true => TlsError::SecretMismatch,
                    false => TlsError::Refused(error),
                }
            })?;
            self.peer_closed |= state.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(chunk) = reader.fill_buf() {
                if chunk.is_empty() {
                    break;
                }
                plain.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
            // rustls reads nothing after `close_notify`.
            if taken == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Encrypts `plain` and appends all pending TLS records to `out`. Plaintext is buffered until
    /// the handshake completes.
    ///
    /// # Errors
    /// An I/O error if the data cannot be buffered.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.connection.writer().write_all(plain)?;
        while self.connection.wants_write() {
            self.connection.write_tls(out)?;
        }
        Ok(())
    }

    /// Queues a `close_notify` for the next [`Self::seal`]. Some clients wait for it before
    /// closing.
    pub(crate) fn finish(&mut self) {
        if !self.finished {
            self.connection.send_close_notify();
            self.finished = true;
        }
    }

    /// Returns whether [`Self::finish`] was called.
    #[must_use]
    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Returns whether the remote side sent `close_notify`. It may still be reading.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.peer_closed
    }

    /// Returns whether [`Self::seal`] has records to send even without new plaintext.
    #[must_use]
    pub fn wants_seal(&self) -> bool {
        self.connection.wants_write()
    }

    /// Returns whether the peer's verified certificate is valid for `node`.
    #[must_use]
    pub fn speaks_for(&self, node: NodeId) -> bool {
        let presented = self.connection.peer_certificates().and_then(<[_]>::first);
        let parsed = presented.and_then(|cert| ParsedCertificate::try_from(cert).ok());
        let name = name_of(node, &self.domain);
        parsed.zip(name).is_some_and(|(cert, name)| verify_server_name(&cert, &name).is_ok())
    }
}

impl fmt::Debug for Secure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secure").field("domain", &self.domain).finish_non_exhaustive()
    }
}

/// The name of a node in certificates.
fn name_of(node: NodeId, domain: &str) -> Option<ServerName<'static>> {
    let name = ServerName::try_from(format!("node-{}.{domain}", node.0)).ok()?;
    matches!(name, ServerName::DnsName(_)).then_some(name)
}

fn roots(authorities: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(authorities)? {
        roots.add(authority).map_err(unusable)?;
    }
    Ok(roots)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let missing = TlsError::Missing("certificate");
    match CertificateDer::pem_slice_iter(without_mark(pem)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(missing),
    }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(without_mark(pem)).map_err(|_| TlsError::Missing("key"))
}

/// Drops the byte order mark that some editors write.
fn without_mark(pem: &[u8]) -> &[u8] {
    pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem)
}

fn unusable(error: rustls::Error) -> TlsError {
    TlsError::Unusable(explain(&error))
}

#[cfg(test)]
mod tests;
