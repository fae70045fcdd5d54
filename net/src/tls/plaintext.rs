//! Chooses between TLS and plaintext for the connections to a peer.

use raft_core::NodeId;

use super::Tls;
use crate::identity::ClusterIdentity;

/// How a peer connection is protected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Channel {
    /// The other side may be anyone.
    #[default]
    Plaintext,
    /// TLS, in which the other side has proved its node ID.
    Authenticated,
}

impl Channel {
    /// Returns the channel of a connection that has this TLS configuration or state.
    #[must_use]
    pub fn of<T>(tls: Option<&T>) -> Self {
        if tls.is_some() { Self::Authenticated } else { Self::Plaintext }
    }
}

/// The peers that a node with a cluster secret or a certificate also admits in plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// None.
    Never,
    /// Those that it has met in plaintext, each until it has seen it with TLS.
    UntilAuthenticated,
    /// All of them, including strangers.
    Anyone,
}

impl Tls {
    /// Sets whether members that still run without TLS are admitted, each until it has been seen
    /// with it. A running cluster can then turn TLS on by one rolling restart.
    #[must_use]
    pub fn optional(self, is_optional: bool) -> Self {
        let policy = match is_optional {
            true => PlaintextPolicy::UntilAuthenticated,
            false => PlaintextPolicy::Never,
        };
        Self { policy, ..self }
    }

    /// Returns which peers are also admitted in plaintext.
    #[must_use]
    pub(crate) fn plaintext_policy(&self) -> PlaintextPolicy {
        self.policy
    }

    /// Returns whether anyone may connect in plaintext.
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        self.policy == PlaintextPolicy::Anyone
    }

    /// Lets `identity` decide which members are admitted in plaintext. Until then, none is. Every
    /// accepted connection must then pass its [`Acceptor`](crate::identity::Acceptor).
    #[must_use]
    pub fn with_identity(self, identity: ClusterIdentity) -> Self {
        let decides = self.policy == PlaintextPolicy::UntilAuthenticated;
        Self { identity: decides.then_some(identity), ..self }
    }

    /// Returns the members that have not been seen with TLS yet, and are admitted without it.
    pub(crate) fn plaintext_members(&self) -> Vec<NodeId> {
        self.identity.as_ref().map(ClusterIdentity::plaintext_members).unwrap_or_default()
    }

    pub(super) fn may_accept_plaintext(&self) -> bool {
        self.is_insecure() || self.identity.is_some()
    }

    /// Returns the ways in which a node with `tls` dials `node`, in the order in which to try them.
    /// `None` stands for plaintext. The result is never empty.
    #[must_use]
    pub fn ways_to_dial(tls: Option<&Self>, node: NodeId) -> Vec<Option<&Self>> {
        let falls_back = tls.is_some_and(|tls| {
            tls.is_insecure() || tls.identity.as_ref().is_some_and(|it| it.admits_plaintext(node))
        });
        if falls_back { vec![tls, None] } else { vec![tls] }
    }
}
