//! The addresses and host names at which one peer may be reached. Some may be stale.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// Maximum IP addresses remembered per peer.
const ADDRESSES_MAX: usize = 4;

#[derive(Default)]
pub(super) struct PeerAddresses {
    /// As `host:port`.
    names: RefCell<Vec<String>>,
    /// Newest first.
    addresses: RefCell<VecDeque<SocketAddr>>,
    /// The address of the last successful dial.
    preferred: Cell<Option<SocketAddr>>,
}

impl PeerAddresses {
    /// Adds an address. Port 0 is a placeholder, and is ignored.
    pub(super) fn add(&self, address: SocketAddr) {
        let mut addresses = self.addresses.borrow_mut();
        if address.port() != 0 && !addresses.contains(&address) {
            addresses.push_front(address);
            addresses.truncate(ADDRESSES_MAX);
        }
    }

    pub(super) fn set_names(&self, names: Vec<String>) {
        self.names.replace(names);
    }

    pub(super) fn prefer(&self, address: SocketAddr) {
        self.preferred.set(Some(address));
    }

    pub(super) fn is_preferred(&self, address: SocketAddr) -> bool {
        self.preferred.get() == Some(address)
    }

    /// Returns the addresses and names as `host:port`, in the order to try them.
    pub(super) fn unresolved(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.preferred.get().map(|address| address.to_string()));
        all.extend(self.names.borrow().iter().cloned());
        all.extend(self.addresses.borrow().iter().map(SocketAddr::to_string));
        all
    }

    /// Resolves the names on a blocking thread, and returns the addresses in the order to try them.
    pub(super) async fn resolve(&self) -> Vec<SocketAddr> {
        let (names, mut all) = (self.names.borrow().clone(), Vec::new());
        for name in names {
            match tokio::net::lookup_host(&name).await {
                Ok(found) => all.extend(found),
                Err(error) => tracing::debug!(name, %error, "failed to resolve a peer's name"),
            }
        }
        all.extend(self.addresses.borrow().iter());
        all.sort_by_key(|address| Some(*address) != self.preferred.get());
        all
    }
}
