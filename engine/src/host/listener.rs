//! The sockets on which a shard accepts clients.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::api::protocol::ProtocolFactory;

/// A listening socket for clients.
pub(crate) struct ClientListener {
    pub(crate) socket: TcpListener,
    pub(crate) service: Service,
}

/// How the clients of one listener are served.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) protocol: Arc<ProtocolFactory>,
    /// Clients stay on the shard that accepted them. Otherwise they are spread round-robin.
    pub(crate) stays_on_shard: bool,
}

/// A client that was accepted but is not registered yet.
pub(crate) struct AcceptedClient {
    pub(super) fd: OwnedFd,
    pub(super) peer: SocketAddr,
    pub(super) service: Service,
}
