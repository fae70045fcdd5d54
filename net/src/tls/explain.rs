//! Puts the errors of rustls into words, each with its cause and its remedy, and logs them.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::TlsError;
use crate::log_limiter::LogLimiter;

const KEY_TYPES: &str = "use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
const SEE_ITS_LOG: &str = "its log has the cause";
/// rustls does not export the type of this error, or of the others that are matched by name.
const CA_AS_LEAF: &str = "CaUsedAsEndEntity";

/// The refusals that this process has logged, by port.
static LOGGED: Mutex<LogLimiter<&str>> = Mutex::new(LogLimiter::new());

impl TlsError {
    /// Logs why TLS has failed on a connection to `port`, unless that cause was logged recently.
    /// Ignores other errors. Shared by the hosts in this workspace; not a part of the stable API.
    #[doc(hidden)]
    pub fn log_refusal(port: &'static str, remote: IpAddr, error: &io::Error) {
        let Some(inner) = error.get_ref() else { return };
        let cause = match inner.downcast_ref() {
            Some(Self::Refused(error)) => Some(explain(error)),
            Some(mismatch @ Self::SecretMismatch) => Some(mismatch.to_string()),
            _ => inner.downcast_ref().map(explain),
        };
        let Some(cause) = cause else { return };
        let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.allow(port, &cause, Instant::now()) {
            drop(logged);
            tracing::warn!(%remote, "TLS failed on the {port} port: {cause}");
        }
    }
}

/// Returns the cause and the remedy. The text has no times, so that a repetition is recognized.
pub(super) fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::NoCertificatesPresented => format!(
            "the client sent no certificate; give it one from the configured `ca`. A client also \
             withholds one whose key is not supported, such as P-521; {KEY_TYPES}"
        ),
        Error::InconsistentKeys(_) => {
            "the private key does not belong to the certificate; use the key that it was issued \
             for, and put the certificate first in its file"
                .into()
        }
        Error::General(text) if text.starts_with("failed to parse private key") => {
            format!(
                "the private key is damaged or of an unsupported type, such as P-521; {KEY_TYPES}"
            )
        }
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => "the other side offers only older TLS versions; enable TLS 1.3 there".into(),
        Error::PeerIncompatible(reason) => format!(
            "the two sides have no cipher, curve or signature algorithm in common ({}); enable the \
             defaults of TLS 1.3 on the other side",
            words(reason)
        ),
        Error::InvalidMessage(_) => {
            "the other side sent something other than TLS; check the port, and that both sides \
             use TLS"
                .into()
        }
        Error::PeerMisbehaved(reason) => {
            format!("the other side violated the TLS protocol ({})", words(reason))
        }
        other => other.to_string(),
    }
}

/// Returns whether either side has found that no trusted CA has signed the other's certificate.
pub(super) fn is_untrusted(error: &Error) -> bool {
    use AlertDescription::{DecryptError, UnknownCA};
    use CertificateError::{BadSignature, UnknownIssuer};
    matches!(
        error,
        Error::InvalidCertificate(UnknownIssuer | BadSignature)
            | Error::AlertReceived(UnknownCA | DecryptError)
    )
}

/// Returns whether a certificate was refused only because it is that of a CA.
pub(super) fn is_ca_as_leaf(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other))
        if other.to_string() == CA_AS_LEAF)
}

fn of_certificate(error: &CertificateError) -> String {
    use CertificateError::*;
    let text = match error {
        Expired | ExpiredContext { .. } => "has expired; renew it, or correct the clock",
        NotValidYet | NotValidYetContext { .. } => "is not valid yet; check the clocks",
        UnknownIssuer | BadSignature => {
            "is not signed by a trusted CA; trust the CA that issued it, and put any intermediate \
             certificates after it in its file"
        }
        BadEncoding => "is malformed; issue it again",
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "is not meant for this use; issue it with `extendedKeyUsage=serverAuth,clientAuth`"
        }
        NotValidForNameContext { expected, presented } => {
            // Each has the form `DnsName("a.example")` or `IpAddress(10.0.0.1)`.
            let names = presented.iter().map(|it| it.split_once('(').map_or(&**it, |it| it.1));
            let names = Vec::from_iter(names.map(|name| name.trim_matches(['"', ')'])));
            let names = if names.is_empty() { "no name".into() } else { names.join(", ") };
            return format!(
                "the certificate is valid for {names}, not for {}; connect to one of its names, or \
                 issue it with this one in `subjectAltName`",
                expected.to_str()
            );
        }
        UnsupportedSignatureAlgorithmContext { .. }
        | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            return format!(
                "the certificate or its CA has an unsupported key or signature, such as P-521 or \
                 SHA-1; {KEY_TYPES}, and sign with SHA-256"
            );
        }
        Other(other) => match other.to_string().as_str() {
            "UnsupportedCertVersion" => {
                "is of X.509 version 1, which is not supported; issue it with an extension, as by \
                 `openssl x509 -req -extfile <(echo basicConstraints=CA:FALSE)`"
            }
            CA_AS_LEAF => {
                "is that of a CA, as `openssl req -x509` makes by default; issue one with \
                 `basicConstraints=CA:FALSE`, or let a client trust this very certificate"
            }
            _ => {
                return format!("the certificate is invalid ({}); issue it again", words(&other.0));
            }
        },
        other => return format!("the certificate is invalid ({}); issue it again", words(other)),
    };
    format!("the certificate {text}")
}

fn of_alert(alert: AlertDescription) -> String {
    use AlertDescription::*;
    match alert {
        CertificateRequired => "the other side requires a client certificate; present one".into(),
        UnknownCA => {
            "the other side does not trust the CA of our certificate; add that CA there".into()
        }
        CertificateExpired => "the other side finds our certificate expired; renew it".into(),
        BadCertificate | CertificateUnknown | UnsupportedCertificate | DecryptError => {
            format!("the other side has refused our certificate; {SEE_ITS_LOG}")
        }
        ProtocolVersion => "the other side refuses our TLS versions; enable TLS 1.3 there".into(),
        HandshakeFailure => format!(
            "the other side has no algorithm in common with us, as when its key is P-521; \
             {KEY_TYPES}"
        ),
        other => format!("the other side has ended TLS ({}); {SEE_ITS_LOG}", words(&other)),
    }
}

/// Turns the name of a variant, such as `BadRecordMac`, into lower-case words.
fn words(variant: &impl fmt::Debug) -> String {
    let mut text = String::new();
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}
