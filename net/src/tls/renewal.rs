//! Checks that peers and clients would accept a certificate, before a node presents it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectAltName};
use x509_cert::time::Time;

use super::explain::explain;
use super::{certificates, provider, roots};

/// Why connections would fail with a certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("the certificate expired at {0}; renew it")]
    Expired(String),
    #[error("the certificate is not valid before {0}")]
    NotYetValid(String),
    #[error("the certificate is not valid for `{0}`, the name of this node")]
    NodeName(String),
    #[error("the certificate fails verification with the configured `ca`: {0}")]
    Untrusted(String),
    #[error(
        "the certificate is not valid for `{0}`, unlike the one in use; restart the node if that \
         is intended"
    )]
    DroppedName(String),
    #[error(
        "the certificate has another issuer than the one in use; restart the node if clients \
         trust that issuer"
    )]
    OtherIssuer,
    #[error("the file lacks the intermediate certificate, unlike the one in use; append it")]
    MissingIntermediate,
    #[error("cannot parse the certificate: {0}")]
    Malformed(String),
}

pub(super) type Result<T> = std::result::Result<T, CertificateError>;

fn malformed(error: impl ToString) -> CertificateError {
    CertificateError::Malformed(error.to_string())
}

fn untrusted(error: impl ToString) -> CertificateError {
    CertificateError::Untrusted(error.to_string())
}

fn refused(error: rustls::Error) -> CertificateError {
    untrusted(explain(&error))
}

/// Returns when the first certificate of a chain expires, or its CA if `ca` has that. Both are PEM.
pub(super) fn expiry(chain: &[u8], ca: Option<&[u8]>) -> Option<SystemTime> {
    let ends_at = |it: &Certificate| it.tbs_certificate().validity().not_after.to_unix_duration();
    let chain = Vec::from_iter(Chain::from_pem(chain).ok()?.parsed());
    let issuer = chain.last()?.tbs_certificate().issuer();
    // During its renewal, a CA is listed twice.
    let authority = ca.and_then(|ca| {
        let listed = Chain::from_pem(ca).ok()?;
        let issuers = listed.parsed().filter(|it| it.tbs_certificate().subject() == issuer);
        issuers.map(|it| ends_at(&it)).max()
    });
    Some(UNIX_EPOCH + chain.iter().map(ends_at).chain(authority).min()?)
}

/// A certificate chain, leaf first. It is never empty.
pub(super) struct Chain(Vec<CertificateDer<'static>>);

impl Chain {
    pub(super) fn from_pem(pem: &[u8]) -> Result<Self> {
        certificates(pem).map(Self).map_err(malformed)
    }

    /// Checks the chain as a peer does, both when it dials this node and when it accepts it.
    pub(super) fn check_for_peers(
        &self,
        ca: &[u8],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<()> {
        self.check_dates(now)?;
        if let Some(name) = name.filter(|name| !self.has_name(name)) {
            return Err(CertificateError::NodeName(name.to_str().into()));
        }
        self.verify_as_server(ca, now)?;
        let (roots, provider) = (roots(ca).map_err(untrusted)?, provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().map_err(untrusted)?;
        verifier.verify_client_cert(&self.0[0], &self.0[1..], now).map(drop).map_err(refused)
    }

    /// Checks that clients that accept `in_use` also accept this chain. The node does not know
    /// which names they dial or which CAs they trust, so both must stay as they are, unless `ca`
    /// vouches for the new issuer.
    pub(super) fn check_for_clients(
        &self,
        in_use: Option<&Self>,
        ca: Option<&[u8]>,
        now: UnixTime,
    ) -> Result<()> {
        self.check_dates(now)?;
        // No client accepts an expired certificate, so any valid one is better.
        let Some(in_use) = in_use.filter(|chain| chain.check_dates(now).is_ok()) else {
            return Ok(());
        };
        if let Some(name) = in_use.names().find(|name| !self.covers(name)) {
            return Err(CertificateError::DroppedName(name));
        }
        if let Some(ca) = ca {
            let verified = self.verify_as_server(ca, now);
            if verified.is_ok() || in_use.verify_as_server(ca, now).is_ok() {
                return verified;
            }
        }
        if in_use.has_intermediate() && self.0.len() == 1 {
            return Err(CertificateError::MissingIntermediate);
        }
        // Any issuer of the chain counts, because public CAs alternate between intermediates.
        let is_shared = |new: Certificate| in_use.parsed().any(|old| has_same_issuer(&old, &new));
        if self.parsed().any(is_shared) { Ok(()) } else { Err(CertificateError::OtherIssuer) }
    }

    /// Checks the leaf only: a client may have another path than the chain's to its CA.
    fn check_dates(&self, now: UnixTime) -> Result<()> {
        let validity = *self.leaf()?.tbs_certificate().validity();
        let seconds = |time: Time| time.to_unix_duration().as_secs();
        if now.as_secs() < seconds(validity.not_before) {
            return Err(CertificateError::NotYetValid(validity.not_before.to_string()));
        }
        if now.as_secs() > seconds(validity.not_after) {
            return Err(CertificateError::Expired(validity.not_after.to_string()));
        }
        Ok(())
    }

    fn verify_as_server(&self, ca: &[u8], now: UnixTime) -> Result<()> {
        let leaf = ParsedCertificate::try_from(&self.0[0]).map_err(refused)?;
        let roots = roots(ca).map_err(untrusted)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &self.0[1..], now, algorithms)
            .map_err(refused)
    }

    fn leaf(&self) -> Result<Certificate> {
        Certificate::from_der(&self.0[0]).map_err(malformed)
    }

    fn parsed(&self) -> impl Iterator<Item = Certificate> {
        self.0.iter().filter_map(|der| Certificate::from_der(der).ok())
    }

    fn has_intermediate(&self) -> bool {
        self.parsed()
            .skip(1)
            .any(|it| it.tbs_certificate().issuer() != it.tbs_certificate().subject())
    }

    /// The DNS names, wildcards and IP addresses of the leaf.
    fn names(&self) -> impl Iterator<Item = String> + use<> {
        let extension =
            self.leaf().ok().and_then(|leaf| leaf.tbs_certificate().get_extension().ok()?);
        let names = extension.into_iter().flat_map(|(_, SubjectAltName(names))| names);
        names.filter_map(|name| match name {
            GeneralName::DnsName(name) => Some(name.to_string()),
            GeneralName::IpAddress(octets) => {
                let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
                let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
                v4.or(v6).ok().map(|address| address.to_string())
            }
            _ => None,
        })
    }

    fn has_name(&self, name: &ServerName<'_>) -> bool {
        let leaf = ParsedCertificate::try_from(&self.0[0]);
        leaf.is_ok_and(|leaf| verify_server_name(&leaf, name).is_ok())
    }

    /// Whether the leaf is valid for an entry of [`Self::names`], which may be a wildcard.
    fn covers(&self, name: &str) -> bool {
        self.names().any(|own| own.eq_ignore_ascii_case(name))
            || ServerName::try_from(name).is_ok_and(|name| self.has_name(&name))
    }
}

/// Compares the issuers' names, and their key IDs if both certificates have one.
fn has_same_issuer(a: &Certificate, b: &Certificate) -> bool {
    let key_id = |certificate: &Certificate| {
        certificate
            .tbs_certificate()
            .get_extension::<AuthorityKeyIdentifier>()
            .ok()??
            .1
            .key_identifier
    };
    a.tbs_certificate().issuer() == b.tbs_certificate().issuer()
        && key_id(a).zip(key_id(b)).is_none_or(|(a, b)| a == b)
}
