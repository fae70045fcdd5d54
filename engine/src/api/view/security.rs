//! The protection of a node's ports, for status reports.

use std::sync::PoisonError;
use std::time::SystemTime;

use net::PortSecurity;

use super::NodeView;

impl NodeView {
    /// Returns a sentence for each weakness of this node's ports, with its remedy: peers that it
    /// admits in plaintext, and certificates that expire within 14 days.
    #[must_use]
    pub fn security_warnings(&self) -> Vec<String> {
        self.security.read().unwrap_or_else(PoisonError::into_inner).warnings()
    }

    /// Returns when the first of this node's peer and client certificates expires, or its CA.
    #[must_use]
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        self.security.read().unwrap_or_else(PoisonError::into_inner).certificate_expiry()
    }

    pub(crate) fn set_security(&self, security: PortSecurity) {
        *self.security.write().unwrap_or_else(PoisonError::into_inner) = security;
    }
}
