//! What weakens a server's ports: insecure settings, and certificates that are about to expire.

use std::net::SocketAddr;
use std::time::SystemTime;

use net::{ClientTls, expiry_warning};

use crate::config::Config;

/// The protection of the client port. [`RaftNode`](crate::RaftNode) knows that of the peer port.
#[derive(Clone, Debug)]
pub(crate) struct ClientPort {
    listen: SocketAddr,
    tls: Option<ClientTls>,
    has_ca: bool,
    is_insecure: bool,
}

impl ClientPort {
    pub(crate) fn new(config: &Config, listen: SocketAddr, tls: Option<ClientTls>) -> Self {
        let has_ca = config.client_tls.as_ref().is_some_and(|tls| tls.ca.is_some());
        Self { listen, tls, has_ca, is_insecure: config.insecure_clients }
    }

    /// Returns whether clients on other machines are served while authentication is disabled.
    pub(crate) const fn admits_remote_clients(&self) -> bool {
        self.has_ca || self.is_insecure
    }

    pub(crate) fn certificate_expiry(&self) -> Option<SystemTime> {
        self.tls.as_ref()?.expires_at()
    }

    /// Returns a sentence for each weakness, with its remedy.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> + use<> {
        let is_reachable = !self.listen.ip().to_canonical().is_loopback();
        let open = (self.is_insecure && !self.has_ca && is_reachable).then(|| {
            format!(
                "`insecure_clients` is set, so anyone who reaches the client port {} can read and \
                 change all data while authentication is disabled; enable that, and remove the \
                 setting",
                self.listen
            )
        });
        let expiring = self.certificate_expiry().and_then(|at| expiry_warning("client", at));
        open.into_iter().chain(expiring)
    }
}
