//! What the command versions of all nodes allow.

use std::sync::atomic::Ordering;

use engine::{NodeId, NodeView};

use super::Server;
use crate::kv::{
    COLLECTION_VERSION, COMMAND_VERSION, EXCERPT_VERSION, EXTENDED_BEGIN_VERSION, GROUPS_VERSION,
    LARGE_VERSION, RELEASE_0_1_1, SCRIPT_LOCKS_VERSION, TRANSACTION_VERSION, WIDE_HANDOFF_VERSION,
};

/// The highest `value_bytes_max` before command version 14.
const OLD_VALUE_BYTES_MAX: usize = 3 << 20;

impl Server {
    /// Returns a node that may not support transactions across slots, and whether its version is
    /// known. Once a local replica has had one, that has been established for unseen nodes.
    pub(crate) fn node_without_transactions(&self, view: &NodeView) -> Option<(NodeId, bool)> {
        let unseen = self.ownership.transactions().is_used().then_some(TRANSACTION_VERSION);
        node_below(view, TRANSACTION_VERSION, unseen)
    }

    /// Like [`Server::node_without_transactions`], for collections. Once one has existed, every
    /// node has passed this check.
    #[inline]
    pub(crate) fn node_without_collections(&self, view: &NodeView) -> Option<(NodeId, bool)> {
        if self.ownership.has_collections() {
            None
        } else {
            node_below(view, COLLECTION_VERSION, None)
        }
    }

    /// Like [`Server::node_without_transactions`], for a command version from 12 on. Once all nodes
    /// have had it, one that was added and has not started yet does not count.
    pub(crate) fn node_without(&self, version: u8, view: &NodeView) -> Option<(NodeId, bool)> {
        let known = node_below(view, version, Some(version));
        if known.is_some() || self.has_seen(version) {
            return known;
        }
        self.note_command_version(view);
        node_below(view, version, None)
    }

    /// Whether a node is known to lack a command version, which the cluster has never had.
    pub(crate) fn is_before(&self, version: u8, view: &NodeView) -> bool {
        matches!(self.node_without(version, view), Some((_, true))) && !self.has_seen(version)
    }

    /// Remembers the command version that all nodes have now.
    pub(crate) fn note_command_version(&self, view: &NodeView) {
        let common = (GROUPS_VERSION..=COMMAND_VERSION)
            .rfind(|version| node_below(view, *version, None).is_none());
        self.ownership.set_common_version(common.unwrap_or(0));
        self.highest_common_version.fetch_max(common.unwrap_or(0), Ordering::Relaxed);
    }

    fn has_seen(&self, version: u8) -> bool {
        self.highest_common_version.load(Ordering::Relaxed) >= version
    }

    /// Whether no node is known to lack the excerpt query. The version of a node that answers a
    /// query is known.
    ///
    /// This is not a test for [`RELEASE_0_1_1`], because the fallback restores DUMP payloads. That
    /// would fail for the consumer groups of a cluster at version 12.
    pub(crate) fn may_read_excerpts(&self, view: &NodeView) -> bool {
        node_below(view, EXCERPT_VERSION, Some(EXCERPT_VERSION)).is_none()
    }

    /// Returns the command version that every node is known to have.
    #[inline]
    pub(crate) fn command_version(&self, view: &NodeView) -> u8 {
        view.lowest_peer_command_version().min(COMMAND_VERSION)
    }

    /// Whether every node understands extended begin entries and has sequencers.
    pub(crate) fn supports_extended_begin(&self, view: &NodeView) -> bool {
        self.node_without(EXTENDED_BEGIN_VERSION, view).is_none()
    }

    /// Whether every node understands staged entries and the limits for large values.
    pub(crate) fn supports_large_values(&self, view: &NodeView) -> bool {
        self.node_without(LARGE_VERSION, view).is_none()
    }

    /// Whether every node lets scripts keep their locks, and runs moves and pops in batches.
    pub(crate) fn supports_script_locks(&self, view: &NodeView) -> bool {
        self.node_without(SCRIPT_LOCKS_VERSION, view).is_none()
    }

    /// Lets the handoffs of an idle node use a wide window, if every node understands that.
    pub(crate) fn set_idle(&self, is_idle: bool, view: &NodeView) {
        let is_allowed = is_idle && self.command_version(view) >= WIDE_HANDOFF_VERSION;
        self.ownership.allow_wide_handoffs(is_allowed.then_some(view.shards().len()));
    }

    /// The length to which a command may extend a string.
    pub(crate) fn string_bytes_max(&self, view: &NodeView) -> u64 {
        let bytes = self.settings().value_bytes_max;
        (if self.supports_large_values(view) { bytes } else { bytes.min(OLD_VALUE_BYTES_MAX) })
            as u64
    }

    /// For the simulator: makes this node's transactions lock after their begin entry and reply
    /// after their commit, as large ones do.
    #[cfg(feature = "planted-bugs")]
    pub fn disable_fast_transactions(&self) {
        self.has_fast_transactions.store(false, Ordering::Relaxed);
    }

    pub(crate) fn has_fast_transactions(&self) -> bool {
        self.has_fast_transactions.load(Ordering::Relaxed)
    }

    /// Whether every node is known to have the command version of release 0.1.1.
    #[inline]
    pub(crate) fn supports_0_1_1(&self, view: &NodeView) -> bool {
        self.command_version(view) >= RELEASE_0_1_1
    }
}

/// A node whose command version is below `wanted`, and whether its version is known. A node that
/// no node has met counts as having version `unseen`.
pub(super) fn node_below(
    view: &NodeView,
    wanted: u8,
    unseen: Option<u8>,
) -> Option<(NodeId, bool)> {
    if view.lowest_peer_command_version() >= wanted {
        return None;
    }
    let nodes = view.nodes();
    let others = nodes.iter().map(|node| node.id).filter(|node| *node != view.node());
    let mut versions = others.map(|node| (node, view.command_version(node).or(unseen)));
    let (node, version) = versions.find(|(_, version)| *version < Some(wanted))?;
    Some((node, version.is_some()))
}
