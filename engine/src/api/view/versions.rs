//! The command versions and the releases of a node's peers.

use std::sync::atomic::Ordering;

use raft_core::NodeId;

use super::{NodeView, Nodes};

impl Nodes {
    pub(super) fn lowest_command_version(&self, except: NodeId) -> u8 {
        let peers = self.specs.iter().filter(|spec| spec.id != except);
        let versions = peers.map(|spec| self.command_versions.get(&spec.id).copied().unwrap_or(0));
        versions.min().unwrap_or(u8::MAX).max(self.oldest_command_version)
    }
}

impl NodeView {
    /// Sets the command version below which the handshake refuses a peer.
    pub(crate) fn set_oldest_command_version(&self, version: u8) {
        self.nodes.update(|nodes| {
            nodes.oldest_command_version = version;
            self.update_versions(nodes);
        });
    }

    /// Records the highest command version that a node supports.
    pub fn note_command_version(&self, id: NodeId, version: u8) {
        // The record of a node that is down may be older than the upgrade of all stopped nodes.
        let version = version.max(self.nodes.read().oldest_command_version);
        if self.command_version(id) == Some(version) {
            return;
        }
        self.nodes.update(|nodes| {
            nodes.command_versions.insert(id, version);
            self.update_versions(nodes);
        });
    }

    pub(super) fn update_versions(&self, nodes: &Nodes) {
        let lowest = nodes.lowest_command_version(self.node);
        self.lowest_peer_command_version.store(lowest, Ordering::Relaxed);
        let has_old_peers = nodes.specs.iter().any(|spec| nodes.old_peers.contains(&spec.id));
        self.has_old_peers.store(has_old_peers, Ordering::Relaxed);
    }

    /// Returns the highest command version that every peer is known to support: 0 if the version of
    /// one is unknown, and `u8::MAX` if there is no peer. Takes no lock.
    #[inline]
    #[must_use]
    pub fn lowest_peer_command_version(&self) -> u8 {
        self.lowest_peer_command_version.load(Ordering::Relaxed)
    }

    /// Returns the last known command version of a peer, which may be down: from its handshake,
    /// from the data directory or from another node. Returns `None` if none of them tells.
    #[must_use]
    pub fn command_version(&self, id: NodeId) -> Option<u8> {
        self.nodes.read().command_versions.get(&id).copied()
    }

    /// Records whether a peer ran release 0.1.4 when it was last seen.
    #[doc(hidden)]
    pub fn note_release(&self, id: NodeId, is_old: bool) {
        if self.nodes.read().old_peers.contains(&id) != is_old {
            self.nodes.update(|nodes| {
                nodes.old_peers.retain(|other| *other != id);
                nodes.old_peers.extend(is_old.then_some(id));
                self.update_versions(nodes);
            });
        }
    }

    /// Returns whether a node of the cluster ran release 0.1.4 when it was last seen. Leaders then
    /// log the writes to on-disk state machines without [evaluating](crate::Evaluation) them.
    #[must_use]
    pub fn has_old_peers(&self) -> bool {
        self.has_old_peers.load(Ordering::Relaxed)
    }
}
