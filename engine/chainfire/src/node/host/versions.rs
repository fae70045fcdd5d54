//! Stores the members' versions in the `VERSIONS` file, and exchanges them with the peers.

use std::path::Path;

use net::NodeVersions;

use super::Host;
use crate::node::identity::Identity;
use crate::node::state_files::{StateFiles, Wait};
use crate::node::state_machine::StateMachine;
use crate::node::transport::own_hello;

const FILE: &str = "VERSIONS";

/// Reads the file and records this run in it. See [`NodeVersions::resume`].
pub(super) fn resume(
    data: &Path,
    identity: &Identity,
    previous: Option<u64>,
    reported: &NodeVersions,
) -> NodeVersions {
    // The file is a cache: the peers supply what it lacks.
    let stored = std::fs::read(data.join(FILE)).unwrap_or_default();
    let table = NodeVersions::resume(&own_hello(identity), previous, &stored, reported);
    store(&mut StateFiles::new(data), &table);
    table
}

fn store(files: &mut StateFiles, table: &NodeVersions) {
    if let Err(error) = files.replace(FILE, table.encode(), Wait::Briefly) {
        tracing::warn!(%error, "failed to update the {FILE} file");
    }
}

impl<M: StateMachine> Host<M> {
    /// Stores the transport's table if it has changed.
    pub(super) fn store_versions(&mut self) {
        if let Some(table) = self.io.transport.take_changed_versions() {
            store(&mut self.files, &table);
        }
    }
}
