//! Lets a node that has lost its disk find the members that its configuration does not list.
//!
//! Those members poll it, and their credentials name their own addresses. Such an *introduction*
//! counts only if the caller has proved its node ID with TLS, and remembers this node. The caller
//! is then verified at that address, like a listed node.

use std::net::SocketAddr;

use raft_core::NodeId;

use super::{IdentityPlant, Peer, Verifier};
use crate::identity::credentials::Credentials;
use crate::tls::Channel;

impl Verifier {
    /// Returns the address in the credentials of an unlisted member, if they are an introduction.
    pub(super) fn introduction(&self, theirs: &Credentials) -> Option<SocketAddr> {
        let is_proven = theirs.channel == Channel::Authenticated
            || self.has_plant(IdentityPlant::IntroductionInPlaintext);
        let is_unlisted_member =
            theirs.remembers() && theirs.uuid().is_some() && !self.members.contains(&theirs.node);
        theirs.peer_addr.filter(|_| is_proven && is_unlisted_member)
    }

    /// Returns where to poll an unlisted node. The listed ones come first: if one of them has a
    /// UUID, the caller may belong to an earlier cluster at this address.
    pub(in crate::identity) fn introduced_addr(&self, node: NodeId) -> Option<SocketAddr> {
        let lacks_uuid = |peer: &Peer| {
            peer.has_been_polled && peer.answer.as_ref().is_none_or(|it| it.uuid().is_none())
        };
        let is_lost = self.state.is_new
            && !self.state.is_restored()
            && self.other_members().iter().all(|it| self.peers.get(it).is_some_and(lacks_uuid));
        self.peers.get(&node)?.introduced_at.filter(|_| is_lost)
    }

    /// Whether this node must not keep its initial replicas in the cluster of `member`. With other
    /// empty founders, which may start later, they could form a quorum that no member contradicts.
    pub(super) fn could_fork(&self, member: &Credentials) -> bool {
        let is_introduced =
            self.peers.get(&member.node).is_some_and(|it| it.introduced_at.is_some());
        let known = self.verified().chain(self.answers());
        (is_introduced || lacks_founder(known.filter(|it| it.uuid() == member.uuid())))
            && !self.has_plant(IdentityPlant::InitialReplicasKept)
    }

    /// Returns the verified members that have introduced themselves, once this node has joined.
    pub(in crate::identity) fn introduced_members(&self) -> Vec<(NodeId, SocketAddr)> {
        let members =
            self.verified().filter(|it| self.state.joins && it.uuid() == self.state.uuid());
        members.filter_map(|theirs| Some((theirs.node, self.introduction(theirs)?))).collect()
    }
}

/// Whether none of these members has kept its initial replicas. They may all be founders that have
/// lost their disks, and so cannot tell a founder that starts late from one that has lost its own.
pub(in crate::identity) fn lacks_founder<'a>(
    mut members: impl Iterator<Item = &'a Credentials>,
) -> bool {
    members
        .all(|it| it.groups.is_none() && it.vote.decision().is_some_and(|it| it.groups.is_some()))
}
