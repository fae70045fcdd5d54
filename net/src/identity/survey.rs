//! Asks the configured peers about their cluster before this node starts, with blocking I/O.

use std::net::SocketAddr;

use raft_core::NodeId;

use super::handshake::{Inquiry, Reply};
use super::state::IdentityState;
use super::verifier::{find_cluster, lacks_founder};
use crate::inquiry::{ask_all, converse};
use crate::tls::Tls;
use crate::versions::NodeVersions;

/// The replies of the peers of a node that is about to start.
#[derive(Debug)]
pub struct Survey {
    node: NodeId,
    /// The number of configured nodes, including this one.
    listed: usize,
    replies: Vec<Reply>,
    /// The replies of members of a running cluster that the configuration does not list.
    unlisted: Vec<Reply>,
}

impl Reply {
    fn uuid(&self) -> Option<u128> {
        self.credentials.uuid()
    }

    fn is_new(&self) -> bool {
        self.credentials.is_new
    }
}

impl Survey {
    /// Asks all `peers` at once; a node may be listed with several addresses. Blocks for up to
    /// about two seconds. A node that `is_new` waits for more replies if it finds a running peer.
    ///
    /// Call it before listening, or nodes that start together wait for each other.
    #[must_use]
    pub fn take(
        (cluster_id, node): (u128, NodeId),
        peers: impl IntoIterator<Item = (NodeId, SocketAddr)>,
        tls: Option<&Tls>,
        is_new: bool,
    ) -> Self {
        let peers = Vec::from_iter(peers.into_iter().filter(|(peer, _)| *peer != node));
        let listed = 1 + std::collections::BTreeSet::from_iter(peers.iter().map(|it| it.0)).len();
        let tls = tls.cloned();
        let ask = move |peer, addr| {
            let begin = |_, out: &mut Vec<u8>| Inquiry::before_start(cluster_id, node, peer, out);
            converse((peer, addr), tls.as_ref(), begin, Inquiry::read)
        };
        let mut replies = ask_all(peers, ask, |reply: &Reply| !is_new || reply.uuid().is_none());
        replies.sort_by_key(|reply| (reply.hello.node, reply.uuid()));
        replies.dedup_by_key(|reply| (reply.hello.node, reply.uuid()));
        Self { node, listed, replies, unlisted: Vec::new() }
    }

    /// Adds a survey of nodes that the configuration does not list, and returns those that belong
    /// to a running cluster and remember this node. If the listed nodes show no cluster, a new node
    /// joins theirs.
    pub fn add_unlisted(&mut self, other: Self) -> Vec<NodeId> {
        let remembers = |it: &Reply| it.credentials.remembers();
        self.unlisted = other.replies.into_iter().filter(remembers).collect();
        self.unlisted.iter().map(|reply| reply.hello.node).collect()
    }

    #[cfg(test)]
    pub(super) fn of(node: NodeId, listed: usize, replies: Vec<Reply>) -> Self {
        Self { node, listed, replies, unlisted: Vec::new() }
    }

    /// Returns the replies of the members of a running cluster, if there is one.
    fn running_cluster(&self) -> Vec<&Reply> {
        let answers = Vec::from_iter(self.replies.iter().map(|it| &it.credentials));
        let uuid = find_cluster(&answers, self.listed).and_then(|found| found.member.uuid());
        let members = self.replies.iter().filter(|it| it.uuid() == uuid && !it.is_new());
        let members = Vec::from_iter(members);
        // Without a UUID, only the memory of this node tells a running cluster from a new one.
        let remembers = members.iter().any(|it| it.versions.incarnation(self.node) > 0);
        let is_running = uuid.is_some() || remembers && 2 * members.len() > self.listed;
        if is_running { members } else { Vec::new() }
    }

    /// Returns whether no listed node has answered.
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        self.replies.is_empty()
    }

    /// Returns the cluster UUID that `peer` has reported, if any.
    #[must_use]
    pub fn uuid_of(&self, peer: NodeId) -> Option<u128> {
        self.replies.iter().filter(|reply| reply.hello.node == peer).find_map(Reply::uuid)
    }

    /// Returns the number of key groups of the running cluster, if one was found and has a count.
    #[must_use]
    pub fn key_groups(&self) -> Option<u32> {
        self.running_cluster().iter().map(|reply| reply.hello.key_groups).find(|count| *count > 0)
    }

    /// Returns the number of key groups of any peer that is past its first start. Use it if the
    /// node is known to join, and [`Self::key_groups`] has no answer.
    #[must_use]
    pub fn any_key_groups(&self) -> Option<u32> {
        let running = self.replies.iter().filter(|reply| !reply.is_new());
        running.map(|reply| reply.hello.key_groups).find(|count| *count > 0)
    }

    /// Returns the state with which a node starts that has `key_groups`. A new node that finds a
    /// running cluster [joins](IdentityState::joins) it, unless it is a founder that has never run.
    #[must_use]
    pub fn apply(&self, state: IdentityState, key_groups: u32) -> IdentityState {
        let members = self.running_cluster();
        if !state.is_new() || state.is_restored() || members.len() + self.unlisted.len() == 0 {
            return state;
        }
        let credentials = || members.iter().map(|reply| &reply.credentials);
        let has_same_count = key_groups == 0 || self.key_groups().is_none_or(|it| it == key_groups);
        let is_certain = has_same_count && 2 * members.len() > self.listed;
        // The members may have lost their own records, but have learned of this node from others.
        let is_remembered = !self.unlisted.is_empty()
            || lacks_founder(credentials())
            || credentials().any(|theirs| theirs.seen > 0)
            || members.iter().any(|reply| reply.versions.incarnation(self.node) > 0);
        let decided = credentials().find_map(|theirs| Some((theirs, theirs.vote.decision()?)));
        match decided.filter(|_| is_certain) {
            Some((member, founding)) => state.adopt(founding, is_remembered).with_origin_of(member),
            None => IdentityState { joins: true, groups: None, ..state },
        }
    }

    /// Returns the highest incarnation that a peer knows of this node, which the next must exceed.
    #[must_use]
    pub fn latest_incarnation(&self) -> u64 {
        self.merge(|_| true).incarnation(self.node)
    }

    /// Returns the versions that the peers of this node's cluster know. `previous` is the last
    /// incarnation of the data directory.
    #[must_use]
    pub fn versions(&self, state: &IdentityState, previous: Option<u64>) -> NodeVersions {
        self.merge(|reply| match state.uuid().zip(reply.uuid()) {
            Some((ours, theirs)) => ours == theirs,
            None if previous.is_none() => reply.uuid().is_none(),
            None => Some(reply.versions.incarnation(self.node)) == previous,
        })
    }

    fn merge(&self, is_wanted: impl Fn(&Reply) -> bool) -> NodeVersions {
        let mut all = NodeVersions::default();
        for reply in self.replies.iter().chain(&self.unlisted).filter(|reply| is_wanted(reply)) {
            all.merge(&reply.versions, |_| false);
        }
        all
    }
}
