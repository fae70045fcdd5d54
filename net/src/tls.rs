//! TLS as a byte transformation between the socket and the framing layer.
//!
//! Peers use mutual TLS 1.3 with the cluster's CA. A certificate identifies a node by a subject
//! alternative name: `node-3.example` is node 3 in the domain `example`. The dialer requires the
//! name of the node it dials, and the acceptor that of the node in the hello.

mod files;
mod renewal;

pub use files::{ClientTlsFiles, TlsFiles};

use std::fmt;
use std::io::{self, BufRead, Write};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BytesMut;
use files::Current;
use raft_core::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, RootCertStore, ServerConfig,
    ServerConnection, SignatureScheme, SupportedProtocolVersion,
};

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
    #[error("TLS connection failed: {0}")]
    Refused(rustls::Error),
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
    is_optional: bool,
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
        let configs = Current::new(configs(certs, key, authorities, domain)?);
        Ok(Self { configs, domain: domain.into(), is_optional: false })
    }

    /// Sets whether plaintext peers are accepted too, so that a running cluster can turn TLS on or
    /// off node by node. **Optional TLS authenticates nobody.**
    ///
    /// It affects the connections that [`Sockets`](crate::Sockets) accepts and
    /// [`inquire`](crate::inquire). Other dialers fall back to plaintext themselves.
    #[must_use]
    pub fn optional(self, is_optional: bool) -> Self {
        Self { is_optional, ..self }
    }

    /// Returns whether plaintext peers are accepted too.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.is_optional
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
        Ok(Secure { may_be_plaintext: self.is_optional, ..secure })
    }

    fn secure(&self, connection: Connection) -> Secure {
        Secure::new(connection, self.domain.clone())
    }
}

#[allow(deprecated, reason = "newer rustls deprecates ring, which lacks post-quantum key exchange")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn configs(
    certs: &[u8],
    key: &[u8],
    authorities: &[u8],
    domain: &str,
) -> Result<PeerConfigs, TlsError> {
    let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
    name_of(NodeId(u64::MAX), domain).ok_or_else(|| TlsError::Domain(domain.to_owned()))?;
    let mut server = server_config(certs, key, Some(authorities), &TLS13_ONLY)?;
    // Peer connections are long-lived, so sessions are never resumed.
    server.send_tls13_tickets = 0;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
    let provider = provider();
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&TLS13_ONLY)
        .map_err(|error| unusable(&error))?
        .with_root_certificates(Arc::new(roots(authorities)?))
        .with_client_auth_cert(certificates(certs)?, key)
        .map_err(|error| unusable(&error))?;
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
pub struct ClientTls(Current<ServerConfig>);

impl ClientTls {
    /// Returns the TLS state for an incoming client connection.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system random source fails.
    pub fn accept(&self) -> Result<Secure, TlsError> {
        let connection = ServerConnection::new(self.0.get()).map_err(TlsError::Refused)?;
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
    let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| unusable(&error))?;
    let builder = match authorities {
        None => builder.with_no_client_auth(),
        Some(authorities) => {
            let roots = Arc::new(roots(authorities)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            builder.with_client_cert_verifier(verifier.build().map_err(|e| unusable(&e))?)
        }
    };
    let server = builder.with_single_cert(certificates(certs)?, key);
    server.map_err(|error| unusable(&error))
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// A client's TLS configuration for connecting to nodes. Cheap to clone.
#[derive(Clone)]
pub struct NodeTls {
    client: Arc<ClientConfig>,
    name: Option<ServerName<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl NodeTls {
    /// Creates a configuration from PEM data: the trusted CAs and, in `own`, an optional client
    /// certificate chain (leaf first) and key. A node's certificate must match one of `names`, or
    /// the dialed address if `names` is empty.
    ///
    /// # Errors
    /// [`TlsError`] if the PEM data or a name is invalid.
    pub fn new(
        authorities: &[u8],
        own: Option<(&[u8], &[u8])>,
        names: &[String],
    ) -> Result<Self, TlsError> {
        let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
        let name = |name: &String| {
            ServerName::try_from(name.clone()).map_err(|_| TlsError::Name(name.clone()))
        };
        let names = names.iter().map(name).collect::<Result<Vec<_>, _>>()?;
        let name = names.first().cloned();
        let provider = provider();
        let roots = Arc::new(roots(authorities)?);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| unusable(&error))?;
        let any_name = AnyName { names, verifier: Arc::clone(&verifier) };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&TLS13_ONLY)
            .map_err(|error| unusable(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(any_name));
        let client = match own {
            None => builder.with_no_client_auth(),
            Some((certs, key)) => {
                let key =
                    PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
                let client = builder.with_client_auth_cert(certificates(certs)?, key);
                client.map_err(|error| unusable(&error))?
            }
        };
        Ok(Self { client: Arc::new(client), name, verifier })
    }

    /// Accepts certificates for these host names besides the dialed address, in place of those of
    /// an earlier call. Skips invalid names. Does nothing if [`NodeTls::new`] was given names.
    #[must_use]
    pub fn with_default_names(mut self, names: &[String]) -> Self {
        if self.name.is_none() {
            let names = names.iter().filter_map(|name| ServerName::try_from(name.clone()).ok());
            let any_name = AnyName { names: names.collect(), verifier: Arc::clone(&self.verifier) };
            let client = Arc::make_mut(&mut self.client);
            client.dangerous().set_certificate_verifier(Arc::new(any_name));
        }
        self
    }

    /// Returns the TLS state for an outgoing connection to `addr`.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system random source fails.
    pub fn dial(&self, addr: IpAddr) -> Result<Secure, TlsError> {
        let name = self.name.clone().unwrap_or_else(|| addr.into());
        let connection = ClientConnection::new(self.client.clone(), name);
        Ok(Secure::new(connection.map_err(TlsError::Refused)?.into(), Arc::from("")))
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Accepts a CA-signed certificate for the dialed name or any of `names`. Each node may have its
/// own name, while the client knows only its address.
#[derive(Debug)]
struct AnyName {
    names: Vec<ServerName<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        dialed: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let check = |name: &_| self.verifier.verify_server_cert(cert, chain, name, ocsp, now);
        let other = || self.names.iter().find_map(|name| check(name).ok());
        check(dialed).or_else(|refusal| other().ok_or(refusal))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

/// The TLS state of one connection. Encrypts and decrypts bytes without doing I/O.
pub struct Secure {
    connection: Connection,
    domain: Arc<str>,
    /// Whether `close_notify` was received, and whether it was queued for sending.
    peer_closed: bool,
    finished: bool,
    /// Whether TLS is optional and nothing was received yet.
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
    pub(crate) fn falls_back_on(&mut self, bytes: &[u8]) -> bool {
        let Some(first) = bytes.first() else { return false };
        std::mem::take(&mut self.may_be_plaintext) && *first != Self::FIRST_BYTE
    }

    /// Decrypts received `bytes` and appends any available plaintext to `plain`.
    ///
    /// # Errors
    /// [`TlsError::Refused`]. Send the alert that [`Self::seal`] produces, then close the
    /// connection.
    pub fn open(&mut self, mut bytes: &[u8], plain: &mut BytesMut) -> Result<(), TlsError> {
        while !bytes.is_empty() {
            let taken = self.connection.read_tls(&mut bytes).map_err(|error| {
                // A buffer or message size limit was exceeded. The remaining input is lost.
                TlsError::Refused(rustls::Error::General(error.to_string()))
            })?;
            let state = self.connection.process_new_packets().map_err(TlsError::Refused)?;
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
    pub fn finish(&mut self) {
        if !self.finished {
            self.connection.send_close_notify();
            self.finished = true;
        }
    }

    /// Returns whether [`Self::finish`] was called.
    #[must_use]
    pub fn is_finished(&self) -> bool {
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
        roots.add(authority).map_err(|error| TlsError::Unusable(error.to_string()))?;
    }
    Ok(roots)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let missing = TlsError::Missing("certificate");
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(missing),
    }
}

#[cfg(test)]
mod tests;
