//! The node message by which the founders of a new cluster recognise each other. It is only
//! [`TAG`], and is repeated until the autopilot has a record.

use engine::{NodeId, NodeView};

use super::{Server, lock};

/// Other releases read it, so it never changes.
pub(super) const TAG: u8 = 10;

impl Server {
    /// Tells the peers that this node wants the autopilot for the cluster that it founds. Returns
    /// whether most nodes do. A node that has lost its disk also looks new, but its peers do not.
    pub(crate) fn announce_founder(&self, view: &NodeView) -> bool {
        self.messenger.broadcast(&vec![TAG].into());
        self.note_founder(view.node());
        2 * lock(&self.exchange().founders).len() > view.node_count()
    }

    pub(super) fn note_founder(&self, node: NodeId) {
        lock(&self.exchange().founders).insert(node);
    }
}
