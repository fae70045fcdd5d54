//! The `VERSIONS` file of a data directory, which stores its [`NodeVersions`].

use std::path::Path;

use net::{Hello, NodeVersions};

use super::state_file::StateFile;
use crate::api::view::NodeView;

const FILE: &str = "VERSIONS";
const CONSEQUENCE: &str = "the next start depends on its peers to learn their versions";

/// The versions that a node knows. Shard 0 owns them, and publishes each change in the view.
pub(crate) struct KnownVersions {
    table: NodeVersions,
    file: StateFile,
}

impl KnownVersions {
    /// Reads the file and records the run `own` in it. See [`NodeVersions::resume`].
    pub(crate) fn open(
        data: &Path,
        own: &Hello,
        previous: Option<u64>,
        reported: &NodeVersions,
        view: &NodeView,
    ) -> Self {
        // The file is a cache: the peers supply what it lacks.
        let stored = std::fs::read(data.join(FILE)).unwrap_or_default();
        let table = NodeVersions::resume(own, previous, &stored, reported);
        let file = StateFile::new(data, FILE, CONSEQUENCE);
        file.replace(&table.encode()).unwrap_or_else(|error| file.warn(&error));
        let known = Self { table, file };
        known.publish(view);
        known
    }

    pub(crate) fn table(&self) -> &NodeVersions {
        &self.table
    }

    /// Records the hello of a connected peer. If its command version or its release is news,
    /// returns a table of only that node, for the other peers.
    pub(crate) fn observe(&mut self, hello: &Hello, view: &NodeView) -> Option<Vec<u8>> {
        let versions = |table: &NodeVersions| {
            (table.command_version(hello.node), net::is_marked(table.incarnation(hello.node)))
        };
        let before = versions(&self.table);
        if self.table.observe(hello) {
            self.save(view);
        }
        let mut change = NodeVersions::default();
        change.observe(hello);
        (before != versions(&change)).then(|| change.encode())
    }

    /// Takes from a peer's table what it knows about the nodes that are not connected.
    pub(crate) fn merge(&mut self, other: &NodeVersions, view: &NodeView) {
        if self.table.merge(other, |node| view.is_connected(node)) {
            self.save(view);
        }
    }

    fn save(&mut self, view: &NodeView) {
        self.publish(view);
        self.file.replace_in_background(self.table.encode());
    }

    fn publish(&self, view: &NodeView) {
        let peers = self.table.command_versions().filter(|(node, _)| *node != view.node());
        for (node, version) in peers {
            view.note_command_version(node, version);
            view.note_release(node, !net::is_marked(self.table.incarnation(node)));
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn a_new_version_is_announced_without_the_rest_of_the_table() {
        let (dir, hello) = (tempfile::tempdir().unwrap(), |id| Hello::inquiry(1, NodeId(id)));
        let view = NodeView::new(NodeId(1), 1, Vec::new(), Vec::new(), 1, None);
        let mut known = KnownVersions::open(dir.path(), &hello(1), None, &<_>::default(), &view);
        let sizes = [2, 3, 4, 4].map(|id| known.observe(&hello(id), &view).map(|it| it.len()));
        assert_eq!(sizes, [Some(22), Some(22), Some(22), None]);
    }
}
