//! Lets a running cluster get a cluster secret by one rolling restart, and keeps strangers out
//! meanwhile.
//!
//! A node that has the secret must still connect to the members that have not been restarted. They
//! can prove nothing, so it admits a peer in plaintext only if all of these hold:
//!
//! - The peer is a member. This node has met it before, and has never seen it with the secret.
//! - The peer remembers a run of this node, which an empty directory does not.
//! - The peer answers at the address that this node knows for it, so that nobody can take the place
//!   of a member that is down from elsewhere.
//!
//! A connection with the secret opens only once that fact is durable. So a cluster that has always
//! had a secret never admits plaintext. The same rules turn on TLS with certificates.

use raft_core::NodeId;

use super::{Direction, IdentityPlant, Verifier};
use crate::identity::RunStatus;
use crate::identity::authenticated::AuthenticatedPeers;
use crate::identity::credentials::Credentials;
use crate::identity::error::HandshakeError;
use crate::session::Hello;
use crate::tls::{Channel, PlaintextPolicy};

/// The state of a node that has a cluster secret or a certificate.
#[derive(Clone, Debug)]
pub(super) struct Authentication {
    policy: PlaintextPolicy,
    seen: AuthenticatedPeers,
    /// The part of `seen` that is durable.
    stored: AuthenticatedPeers,
    /// The last attempt to store `seen` has failed. A node must connect on a full disk too.
    cannot_store: bool,
    /// The members that the host does not list as such, because they do not vote.
    learners: Vec<NodeId>,
}

impl Authentication {
    pub(super) fn new(policy: PlaintextPolicy, stored: AuthenticatedPeers) -> Self {
        Self { policy, seen: stored.clone(), stored, cannot_store: false, learners: Vec::new() }
    }
}

impl Verifier {
    /// Whether `node` may try to connect in plaintext.
    pub(in crate::identity) fn admits_plaintext(&self, node: NodeId) -> bool {
        self.authentication.as_ref().is_none_or(|it| match it.policy {
            PlaintextPolicy::Never => false,
            PlaintextPolicy::UntilAuthenticated => {
                (self.members.contains(&node) || it.learners.contains(&node))
                    && self.history.seen(node) > 0
                    && (!it.seen.contains(node)
                        || self.has_plant(IdentityPlant::PlaintextAfterSecret))
            }
            PlaintextPolicy::Anyone => true,
        })
    }

    /// Returns the other members that may try to connect in plaintext.
    pub(in crate::identity) fn plaintext_members(&self) -> Vec<NodeId> {
        let learners = self.authentication.iter().flat_map(|it| it.learners.iter().copied());
        let all = self.other_members().into_iter().chain(learners);
        Vec::from_iter(all.filter(|node| self.admits_plaintext(*node)))
    }

    pub(in crate::identity) fn set_learners(&mut self, learners: Vec<NodeId>) {
        if let Some(authentication) = &mut self.authentication {
            authentication.learners = learners;
        }
    }

    /// Whether this node authenticates its peers, and cannot do so on this channel.
    fn distrusts(&self, channel: Channel) -> bool {
        let policy = self.authentication.as_ref().map(|it| it.policy);
        channel == Channel::Plaintext && policy.is_some_and(|it| it != PlaintextPolicy::Anyone)
    }

    /// Checks an inbound hello, before this node sends anything.
    pub(in crate::identity) fn check_caller(
        &self,
        hello: &Hello,
        channel: Channel,
    ) -> Result<(), HandshakeError> {
        let is_admitted = self.admits_plaintext(hello.node) && !hello.is_join_request();
        match self.distrusts(channel) && !is_admitted {
            true => Err(HandshakeError::Unauthenticated),
            false => Ok(()),
        }
    }

    /// Checks that credentials count as evidence, given the channel on which they have arrived.
    pub(super) fn check_channel(&self, theirs: &Credentials) -> Result<(), HandshakeError> {
        if !self.distrusts(theirs.channel) {
            Ok(())
        } else if theirs.authenticates && !self.has_plant(IdentityPlant::PlaintextDespiteSecret) {
            // The dialer has tried TLS while the other node was down, and will try it again.
            Err(HandshakeError::Pending)
        } else if !self.admits_plaintext(theirs.node) {
            Err(HandshakeError::Unauthenticated)
        } else if self.status_of(theirs.seen) != RunStatus::Listed
            && !self.has_plant(IdentityPlant::PlaintextWithoutMemory)
        {
            Err(HandshakeError::UnprovenPlaintext)
        } else {
            Ok(())
        }
    }

    /// Whether a run in plaintext has answered at its node's address, and has not disconnected
    /// since.
    fn is_in_place(&self, theirs: &Credentials) -> bool {
        let answer = self.peers.get(&theirs.node).and_then(|peer| peer.answer.as_ref());
        answer.is_some_and(|answer| answer.incarnation == theirs.incarnation)
            || self.has_plant(IdentityPlant::PlaintextFromElsewhere)
    }

    /// Polls a caller in plaintext, to find it at its address or to see it with the secret.
    pub(super) fn look_for_plaintext(&mut self, theirs: &Credentials, direction: Direction) {
        let is_unknown = direction == Direction::Inbound && !self.is_in_place(theirs);
        if self.distrusts(theirs.channel)
            && self.admits_plaintext(theirs.node)
            && (is_unknown || theirs.authenticates)
        {
            self.peer(theirs.node).wants_poll = true;
        }
    }

    /// Forgets where a peer in plaintext was, because its connection has closed.
    pub(super) fn forget_plaintext_address(&mut self, node: NodeId) {
        if self.distrusts(Channel::Plaintext) && self.admits_plaintext(node) {
            self.peer(node).answer = None;
        }
    }

    /// Checks that a verified peer may open a connection on its channel.
    pub(super) fn admit_channel(&self, theirs: &Credentials) -> Result<(), HandshakeError> {
        let Some(authentication) = &self.authentication else { return Ok(()) };
        if theirs.channel == Channel::Authenticated {
            let is_settled = authentication.stored.contains(theirs.node);
            let may_connect = is_settled || authentication.cannot_store;
            return if may_connect { Ok(()) } else { Err(HandshakeError::Pending) };
        }
        if !self.distrusts(theirs.channel) || self.is_in_place(theirs) {
            return Ok(());
        }
        let peer = self.peers.get(&theirs.node);
        match peer.is_some_and(|peer| peer.callers.is_elsewhere(theirs.incarnation)) {
            true => Err(HandshakeError::UnprovenPlaintext),
            false => Err(HandshakeError::Pending),
        }
    }

    /// Records a verified peer if it has the secret or a certificate.
    pub(super) fn note_channel(&mut self, theirs: &Credentials) {
        if let (Some(it), Channel::Authenticated) = (&mut self.authentication, theirs.channel) {
            it.seen.insert(theirs.node);
        }
    }

    pub(in crate::identity) fn unstored_peers(&self) -> Option<AuthenticatedPeers> {
        self.authentication.as_ref().filter(|it| it.seen != it.stored).map(|it| it.seen.clone())
    }

    pub(in crate::identity) fn peers_stored(&mut self, stored: Option<AuthenticatedPeers>) {
        let Some(authentication) = &mut self.authentication else { return };
        authentication.cannot_store = stored.is_none();
        if let Some(stored) = stored {
            authentication.stored = stored;
        }
    }
}
