//! Keeps the nodes of two clusters apart, also if the clusters have the same cluster ID.
//!
//! The founders of a cluster agree on a random *cluster UUID*, and so do the nodes of an upgraded
//! one. Each node stores it, and sends it with its *credentials* before a peer connection opens.
//! A peer without a UUID must show in another way that it belongs to the cluster. A new run of a
//! peer must also be found at its address, because a copy of a node has the same UUID.
//!
//! - `agreement`: single-decree Paxos, which chooses the UUID.
//! - `state` and `credentials`: the stored and the transmitted form.
//! - `authenticated`: the stored record of the peers that must use TLS.
//! - `verifier`: decides which peers belong to the cluster, and what to store next.
//! - `floor`: the oldest release that a peer may run.
//! - `handshake`: the exchange of credentials, on connections and in inquiries.
//! - `address`, `survey` and `unlisted`: the I/O before the start.
//! - `agent`: the I/O after it. The other modules are pure.
//!
//! `engine/docs/internals/protocols/CLUSTER-IDENTITY.md` has the rules, and `PROTOCOL.md` the
//! wire format.

mod address;
mod agent;
mod agreement;
mod authenticated;
mod credentials;
mod error;
mod floor;
mod handshake;
mod state;
mod survey;
mod unlisted;
mod verifier;

use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_core::NodeId;

pub use self::address::{AddressFile, OriginalIsRunning};
pub use self::agent::{Agent, Record};
pub use self::authenticated::{AUTHENTICATED_FILE, AuthenticatedPeers};
pub use self::error::HandshakeError;
pub use self::floor::{BASE_FEATURES, ENGINE_FEATURES};
pub use self::handshake::{Acceptor, Dialer, Inquiry};
pub use self::state::{IDENTITY_FILE, IdentityState, groups_digest};
pub use self::survey::Survey;
pub use self::unlisted::{CallingMember, await_member};
use self::verifier::Verifier;
pub use self::verifier::{IdentityPlant, Settings};

/// The feature bit for exchanging credentials, on connections and in inquiries.
pub const FEATURE_IDENTITY: u32 = 1 << 7;

/// How an incarnation that a peer has recorded for this node relates to the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunStatus {
    /// The peer has no record of this node.
    #[default]
    Unrecorded,
    /// The incarnation ran on this directory, so the peer has met this very node.
    Listed,
    /// The incarnation is older than those that the directory lists.
    Unlisted,
    /// The directory lacks the incarnation. It is an old copy, or the peer has met another node.
    Missing,
}

impl RunStatus {
    /// Whether the peer remembers a run that this directory cannot confirm.
    fn is_unconfirmed(self) -> bool {
        matches!(self, Self::Unlisted | Self::Missing)
    }
}

/// A host's record of incarnations, which it keeps to detect rollbacks.
pub trait History: Send + Sync {
    /// Returns the latest recorded incarnation of `peer`; zero if none.
    fn seen(&self, peer: NodeId) -> u64;

    /// Looks up a nonzero incarnation that a peer has recorded for this node.
    fn status(&self, incarnation: u64) -> RunStatus;
}

/// The identity of a running node's cluster. All of its threads share one.
///
/// An [`Agent`] drives it. A host without threads calls [`Self::advance`],
/// [`Self::unstored_peers`] and [`Self::take_polls`] itself.
#[derive(Clone)]
pub struct ClusterIdentity(Arc<Shared>);

struct Shared {
    verifier: Mutex<Verifier>,
    /// Wakes the agent.
    changed: Condvar,
}

impl ClusterIdentity {
    /// Starts from a state that is durable.
    #[must_use]
    pub fn new(settings: Settings, state: IdentityState, history: Arc<dyn History>) -> Self {
        let verifier = Mutex::new(Verifier::new(settings, state, history));
        Self(Arc::new(Shared { verifier, changed: Condvar::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Verifier> {
        self.0.verifier.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a change that may give the agent work.
    fn update<T>(&self, change: impl FnOnce(&mut Verifier) -> T) -> T {
        let result = change(&mut self.lock());
        self.0.changed.notify_all();
        result
    }

    /// Returns the durable state.
    #[must_use]
    pub fn state(&self) -> IdentityState {
        self.lock().state()
    }

    /// Sets the current members. A majority of them chooses the UUID of an upgraded cluster.
    pub fn set_members(&self, members: impl IntoIterator<Item = NodeId>) {
        self.update(|verifier| verifier.set_members(members.into_iter().collect()));
    }

    /// Sets further members, which take no part in choosing the UUID.
    pub fn set_learners(&self, learners: Vec<NodeId>) {
        self.lock().set_learners(learners);
    }

    /// Reports that a peer has connected, or that its connection has closed.
    pub fn set_connected(&self, node: NodeId, is_connected: bool) {
        self.update(|verifier| verifier.set_connected(node, is_connected));
    }

    /// Returns the next state, if it differs. Make it durable, and then call [`Self::stored`].
    /// `now` is the time since the start of the node.
    #[must_use]
    pub fn advance(&self, now: Duration) -> Option<IdentityState> {
        self.lock().advance(now)
    }

    /// Reports that the result of [`Self::advance`] is durable, so that peers may learn of it.
    pub fn stored(&self, state: IdentityState, now: Duration) {
        self.lock().stored(state, now);
    }

    /// Returns the record of authenticated peers, if it is not durable. Store it, and then call
    /// [`Self::peers_stored`].
    #[must_use]
    pub fn unstored_peers(&self) -> Option<AuthenticatedPeers> {
        self.lock().unstored_peers()
    }

    /// Reports the result of [`Self::unstored_peers`] as durable, or with `None` a failed attempt.
    pub fn peers_stored(&self, stored: Option<AuthenticatedPeers>) {
        self.lock().peers_stored(stored);
    }

    /// Returns whether `node` may try to connect in plaintext.
    #[must_use]
    pub fn admits_plaintext(&self, node: NodeId) -> bool {
        self.lock().admits_plaintext(node)
    }

    /// Returns the other members for which [`Self::admits_plaintext`] holds.
    #[must_use]
    pub(crate) fn plaintext_members(&self) -> Vec<NodeId> {
        self.lock().plaintext_members()
    }

    /// Returns the nodes to send an [`Inquiry`] to. Call [`Self::poll_ended`] for each.
    #[must_use]
    pub fn take_polls(&self, now: Duration) -> Vec<NodeId> {
        self.lock().take_polls(now)
    }

    /// Returns where to poll a node that the host does not list, if that has introduced itself.
    #[must_use]
    pub fn introduced_addr(&self, node: NodeId) -> Option<SocketAddr> {
        self.lock().introduced_addr(node)
    }

    /// Returns verified members that the host does not list, with their addresses. It should
    /// connect to them unless it knows of their removal. An inquiry may change the result.
    #[must_use]
    pub fn introduced_members(&self) -> Vec<(NodeId, SocketAddr)> {
        self.lock().introduced_members()
    }

    /// Reports the end of a poll, and whether the node has replied.
    pub fn poll_ended(&self, node: NodeId, has_replied: bool) {
        self.update(|verifier| verifier.poll_ended(node, has_replied));
    }
}

impl std::fmt::Debug for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ClusterIdentity").field(&self.state()).finish()
    }
}

#[cfg(test)]
mod tests;
