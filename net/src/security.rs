//! Keeps a peer port from being open by accident, and tells operators what weakens a node's ports.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_cert::der::DateTime;

use crate::tls::{ClientTls, Tls};

/// How long before its expiry a certificate is reported. Automatic renewal comes earlier.
const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);

/// Other machines can reach the peer port, and nothing would authenticate them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "refusing to open the peer port {addr} without authentication: anyone who reaches it could \
     read and change all data. Create a secret with `{command}`, copy the file to every node and \
     set `{setting}`, or configure peer TLS. To leave the port open, set `insecure_peers`"
)]
pub struct OpenPeerPort {
    addr: SocketAddr,
    command: String,
    setting: &'static str,
}

impl OpenPeerPort {
    /// Checks a peer port that is bound to `addr`. `is_allowed` says whether the node has a cluster
    /// secret, peer TLS or `insecure_peers`.
    ///
    /// # Errors
    /// Fails if it has none of them, and `addr` is not a loopback address.
    pub fn check(addr: SocketAddr, is_allowed: bool) -> Result<(), Self> {
        if is_allowed || is_loopback(addr) {
            return Ok(());
        }
        let command = "(umask 077; openssl rand -hex 32 > cluster-secret)".to_owned();
        Err(Self { addr, command, setting: "cluster_secret" })
    }

    /// Names the `setting` that takes the secret, in place of that of the library.
    #[must_use]
    pub fn with_setting(self, setting: &'static str) -> Self {
        Self { setting, ..self }
    }

    /// Names another `command` that creates a secret.
    #[must_use]
    pub fn with_command(self, command: String) -> Self {
        Self { command, ..self }
    }
}

fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

/// Returns a warning if the certificate for `purpose`, such as `"peer"`, has expired, or expires
/// within 14 days.
#[must_use]
pub fn expiry_warning(purpose: &str, expires_at: SystemTime) -> Option<String> {
    let now = SystemTime::now();
    if expires_at > now + EXPIRY_NOTICE {
        return None;
    }
    let date = DateTime::from_unix_duration(expires_at.duration_since(UNIX_EPOCH).ok()?).ok()?;
    let (tense, effect) = match expires_at > now {
        true => ("expires", "will then fail"),
        false => ("expired", "fail"),
    };
    Some(format!(
        "the {purpose} certificate or its CA {tense} at {date}, and new connections {effect}; \
         renew it"
    ))
}

/// The protection of a running node's ports.
#[derive(Clone, Debug, Default)]
pub struct PortSecurity {
    /// The address to which the peer port is bound, if there is one.
    pub peer_addr: Option<SocketAddr>,
    /// The configuration of peer connections, from certificates or from a cluster secret.
    pub peer_tls: Option<Tls>,
    /// The configuration of client connections.
    pub client_tls: Option<ClientTls>,
}

impl PortSecurity {
    fn expiries(&self) -> impl Iterator<Item = (&'static str, SystemTime)> {
        let peer = self.peer_tls.as_ref().and_then(Tls::expires_at);
        let client = self.client_tls.as_ref().and_then(ClientTls::expires_at);
        [("peer", peer), ("client", client)].into_iter().filter_map(|(to, at)| Some((to, at?)))
    }

    /// Returns when the first of the certificates in use expires.
    #[must_use]
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        self.expiries().map(|(_, at)| at).min()
    }

    /// Returns a sentence for each weakness, with its remedy.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let expiring = self.expiries().filter_map(|(purpose, at)| expiry_warning(purpose, at));
        self.plaintext_warning().into_iter().chain(expiring).collect()
    }

    fn plaintext_warning(&self) -> Option<String> {
        let members = self.peer_tls.as_ref().map(Tls::plaintext_members).unwrap_or_default();
        if !members.is_empty() {
            let members = Vec::from_iter(members.iter().map(ToString::to_string)).join(", ");
            return Some(format!(
                "nodes that have not been seen with the cluster secret or TLS are still admitted \
                 in plaintext: {members}; restart each with it, or remove it"
            ));
        }
        let addr = self.peer_addr.filter(|addr| !is_loopback(*addr))?;
        self.peer_tls.as_ref().is_none_or(Tls::is_insecure).then(|| {
            format!(
                "`insecure_peers` is set, so anyone who reaches the peer port {addr} can read and \
                 change all data; use a cluster secret or peer TLS, and remove that setting"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_port_may_be_open_by_default() {
        for addr in ["127.0.0.1:1", "127.0.1.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(OpenPeerPort::check(addr.parse().unwrap(), false), Ok(()));
        }
        for addr in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "0.0.0.0:0"] {
            let addr = addr.parse().unwrap();
            let refusal = OpenPeerPort::check(addr, false).unwrap_err().to_string();
            assert!(refusal.contains("openssl rand") && refusal.contains("insecure_peers"));
            assert_eq!(OpenPeerPort::check(addr, true), Ok(()));
            let warnings = PortSecurity { peer_addr: Some(addr), ..<_>::default() }.warnings();
            assert!(warnings[0].contains("`insecure_peers` is set"), "{warnings:?}");
        }
    }

    #[test]
    fn a_certificate_is_reported_from_two_weeks_before_its_expiry() {
        let in_days = |days: u64| SystemTime::now() + Duration::from_secs(days * 24 * 3600);
        assert_eq!(expiry_warning("peer", in_days(15)), None);
        assert!(expiry_warning("peer", in_days(1)).unwrap().contains("expires at"));
        let expired = expiry_warning("client", UNIX_EPOCH + Duration::from_secs(86_400)).unwrap();
        assert!(expired.contains("expired at 1970-01-02T00:00:00Z"), "{expired}");
    }
}
