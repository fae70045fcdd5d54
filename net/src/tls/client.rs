//! The TLS configuration of a program that connects to nodes as a client.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme};

use super::explain::is_ca_as_leaf;
use super::files::read;
use super::{Secure, TLS13_ONLY, TlsError, certificates, private_key, provider, roots, unusable};

/// A client's TLS configuration for connecting to nodes. Cheap to clone.
#[derive(Clone)]
pub struct NodeTls {
    client: Arc<ClientConfig>,
    name: Option<ServerName<'static>>,
    verifier: AnyName,
}

impl NodeTls {
    /// Creates a configuration from PEM data: the trusted CAs and, in `own`, an optional client
    /// certificate chain (leaf first) and key. A node's certificate must match one of `names`, or
    /// the dialed address if `names` is empty. A self-signed one may be its own CA.
    ///
    /// # Errors
    /// [`TlsError`] if the PEM data or a name is invalid.
    pub fn new(
        authorities: &[u8],
        own: Option<(&[u8], &[u8])>,
        names: &[String],
    ) -> Result<Self, TlsError> {
        let name = |name: &String| {
            ServerName::try_from(name.clone()).map_err(|_| TlsError::Name(name.clone()))
        };
        let names = names.iter().map(name).collect::<Result<Vec<_>, _>>()?;
        let name = names.first().cloned();
        let provider = provider();
        let roots = Arc::new(roots(authorities)?);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| TlsError::Unusable(error.to_string()))?;
        let verifier = AnyName { names, trusted: certificates(authorities)?.into(), verifier };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&TLS13_ONLY)
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.clone()));
        let client = match own {
            None => builder.with_no_client_auth(),
            Some((certs, key)) => builder
                .with_client_auth_cert(certificates(certs)?, private_key(key)?)
                .map_err(unusable)?,
        };
        Ok(Self { client: Arc::new(client), name, verifier })
    }

    /// Like [`NodeTls::new`], with the paths of PEM files.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid, or a name is invalid.
    pub fn load(
        authorities: &Path,
        own: Option<&(PathBuf, PathBuf)>,
        names: &[String],
    ) -> Result<Self, TlsError> {
        let authorities = read(authorities)?;
        let Some((cert, key)) = own else { return Self::new(&authorities, None, names) };
        Self::new(&authorities, Some((&read(cert)?, &read(key)?)), names)
    }

    /// Accepts certificates for these host names besides the dialed address, in place of those of
    /// an earlier call. Skips invalid names. Does nothing if [`NodeTls::new`] was given names.
    #[must_use]
    pub fn with_default_names(mut self, names: &[String]) -> Self {
        if self.name.is_none() {
            let names = names.iter().filter_map(|name| ServerName::try_from(name.clone()).ok());
            let any_name = AnyName { names: names.collect(), ..self.verifier.clone() };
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
#[derive(Clone, Debug)]
struct AnyName {
    names: Vec<ServerName<'static>>,
    /// The certificates of the CAs. A server may also present one of these as its own.
    trusted: Arc<[CertificateDer<'static>]>,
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
        let check = |name: &_| match self.verifier.verify_server_cert(cert, chain, name, ocsp, now)
        {
            // The verifier has already checked the dates.
            Err(error) if is_ca_as_leaf(&error) && self.trusted.iter().any(|it| it == cert) => {
                verify_server_name(&ParsedCertificate::try_from(cert)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        };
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
