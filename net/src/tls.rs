//! TLS between socket bytes and frames: bytes in, bytes out, no socket.
//!
//! Both sides show a certificate of the cluster's own authority (mutual TLS 1.3). A certificate
//! speaks for the node whose name is among its subject alternative names: `node-3.example` is node
//! 3 of a cluster whose domain is `example`. The dialer insists on the name of the node it dials,
//! the acceptor on that of the node which the hello then names.

mod files;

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

/// Why there is no TLS: each one sentence. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {error}")]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// A PEM text holds nothing of what it should.
    #[error("no {0} found in the PEM data")]
    Missing(&'static str),
    /// The certificates or the key cannot be used together.
    #[error("invalid TLS certificate or key: {0}")]
    Unusable(String),
    /// The domain makes no names.
    #[error("`node-1.{0}` is not a valid certificate name; choose another domain")]
    Domain(String),
    /// A name cannot be that of a node.
    #[error("`{0}` is not a valid TLS server name; use a DNS name or an IP address")]
    Name(String),
    /// The other side does not speak TLS, or shows no certificate that is believed.
    #[error("TLS connection failed: {0}")]
    Refused(rustls::Error),
}

/// What nodes speak with each other, and with clients of their own.
static NEWEST: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

/// The dialing side and the accepting side.
type Ends = (Arc<ClientConfig>, Arc<ServerConfig>);

/// What a node needs to speak TLS with its peers. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    ends: Current<Ends>,
    domain: Arc<str>,
}

impl Tls {
    /// From PEM texts: this node's certificates, the first of them its own, its key, and the
    /// authorities that are believed.
    ///
    /// # Errors
    /// [`TlsError`], all but `Refused`.
    pub fn new(
        certs: &[u8],
        key: &[u8],
        authorities: &[u8],
        domain: &str,
    ) -> Result<Self, TlsError> {
        let ends = Current::new(ends(certs, key, authorities, domain)?);
        Ok(Self { ends, domain: domain.into() })
    }

    /// The dialing side of a connection to this node.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system has no randomness.
    pub fn dial(&self, node: NodeId) -> Result<Secure, TlsError> {
        let domain = || TlsError::Domain(self.domain.to_string());
        let name = name_of(node, &self.domain).ok_or_else(domain)?;
        let connection = ClientConnection::new(self.ends.get().0.clone(), name);
        Ok(self.secure(connection.map_err(TlsError::Refused)?.into()))
    }

    /// The accepting side of a connection.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system has no randomness.
    pub fn accept(&self) -> Result<Secure, TlsError> {
        let connection = ServerConnection::new(self.ends.get().1.clone());
        Ok(self.secure(connection.map_err(TlsError::Refused)?.into()))
    }

    fn secure(&self, connection: Connection) -> Secure {
        Secure::new(connection, self.domain.clone())
    }
}

fn ends(certs: &[u8], key: &[u8], authorities: &[u8], domain: &str) -> Result<Ends, TlsError> {
    let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
    name_of(NodeId(u64::MAX), domain).ok_or_else(|| TlsError::Domain(domain.to_owned()))?;
    let mut server = server_config(certs, key, Some(authorities), &NEWEST)?;
    // A lane is made once and stays: nothing is resumed.
    server.send_tls13_tickets = 0;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&NEWEST)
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

/// What a node needs to speak TLS with its clients. Cheap to clone.
///
/// It shows them a certificate. They need to show one only where authorities are given.
#[derive(Clone)]
pub struct ClientTls(Current<ServerConfig>);

impl ClientTls {
    /// The accepting side of a client's connection.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system has no randomness.
    pub fn accept(&self) -> Result<Secure, TlsError> {
        let connection = ServerConnection::new(self.0.get()).map_err(TlsError::Refused)?;
        Ok(Secure::new(connection.into(), Arc::from("")))
    }
}

/// What a node goes by that speaks these versions with its clients.
fn server_config(
    certs: &[u8],
    key: &[u8],
    authorities: Option<&[u8]>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ServerConfig, TlsError> {
    let unusable = |error: &dyn fmt::Display| TlsError::Unusable(error.to_string());
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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

/// What a client needs to speak TLS with nodes. Cheap to clone.
#[derive(Clone)]
pub struct NodeTls {
    client: Arc<ClientConfig>,
    name: Option<ServerName<'static>>,
}

impl NodeTls {
    /// From PEM texts: the authorities whose nodes are believed, and the client's certificates, the
    /// first of them its own, with their key, if it is to show any. Nodes show a certificate that
    /// has one of these names or, without any, the address they are dialed at.
    ///
    /// # Errors
    /// [`TlsError`], all but `Refused`.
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
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let roots = Arc::new(roots(authorities)?);
        let signed = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| unusable(&error))?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&NEWEST)
            .map_err(|error| unusable(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyName { names, signed }));
        let client = match own {
            None => builder.with_no_client_auth(),
            Some((certs, key)) => {
                let key =
                    PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Missing("key"))?;
                let client = builder.with_client_auth_cert(certificates(certs)?, key);
                client.map_err(|error| unusable(&error))?
            }
        };
        Ok(Self { client: Arc::new(client), name })
    }

    /// The dialing side of a connection to the node at this address.
    ///
    /// # Errors
    /// [`TlsError::Refused`] if the system has no randomness.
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

/// Believes what an authority signed for the name that is dialed or for one of these: each node may
/// have a name of its own, and only its address is known.
#[derive(Debug)]
struct AnyName {
    names: Vec<ServerName<'static>>,
    signed: Arc<WebPkiServerVerifier>,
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
        let check = |name: &_| self.signed.verify_server_cert(cert, chain, name, ocsp, now);
        let other = || self.names.iter().find_map(|name| check(name).ok());
        check(dialed).or_else(|refusal| other().ok_or(refusal))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

/// One connection's transformation between what travels and what is meant.
pub struct Secure {
    connection: Connection,
    domain: Arc<str>,
    /// Whether the other side has said that nothing more follows, and whether this one has.
    ended: bool,
    finished: bool,
}

impl Secure {
    fn new(mut connection: Connection, domain: Arc<str>) -> Self {
        // What is handed in is bounded by who hands it in.
        connection.set_buffer_limit(None);
        Self { connection, domain, ended: false, finished: false }
    }

    /// Takes what came from the other side and appends what it means to `plain`, which may be
    /// nothing yet.
    ///
    /// # Errors
    /// [`TlsError::Refused`]: the connection must be closed, after [`Self::seal`] was sent, which
    /// tells the other side.
    pub fn open(&mut self, mut bytes: &[u8], plain: &mut BytesMut) -> Result<(), TlsError> {
        while !bytes.is_empty() {
            let taken = self.connection.read_tls(&mut bytes).map_err(|error| {
                // Of memory or of a message beyond all limits: what was not taken is lost.
                TlsError::Refused(rustls::Error::General(error.to_string()))
            })?;
            let state = self.connection.process_new_packets().map_err(TlsError::Refused)?;
            self.ended |= state.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(chunk) = reader.fill_buf() {
                if chunk.is_empty() {
                    break;
                }
                plain.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
            // Nothing is taken of what follows a proper end.
            if taken == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Appends to `out` what is to travel: `plain`, once both sides have agreed, and what the
    /// agreement itself takes.
    ///
    /// # Errors
    /// What the system says; only of memory.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.connection.writer().write_all(plain)?;
        while self.connection.wants_write() {
            self.connection.write_tls(out)?;
        }
        Ok(())
    }

    /// Says that nothing more follows, with what [`Self::seal`] sends next: there are clients that
    /// wait for it before they close.
    pub fn finish(&mut self) {
        if !self.finished {
            self.connection.send_close_notify();
            self.finished = true;
        }
    }

    /// Whether that was said.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    /// Whether the other side has said so. It may still listen.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether [`Self::seal`] has something to send though nothing is handed in.
    #[must_use]
    pub fn wants_seal(&self) -> bool {
        self.connection.wants_write()
    }

    /// Whether the certificate of the other side, which was verified, speaks for this node.
    #[must_use]
    pub fn speaks_for(&self, node: NodeId) -> bool {
        let shown = self.connection.peer_certificates().and_then(<[_]>::first);
        let parsed = shown.and_then(|cert| ParsedCertificate::try_from(cert).ok());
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
