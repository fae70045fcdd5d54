//! With read leases, read-only scripts run on copies from this node's replicas even if their keys
//! are in one group. Its leader would log their result.
//!
//! The leader still takes over a script that meets a lock, keeps finding new keys or exceeds a
//! limit on copies.
//!
//! Any other script counts as read-only from the end of its first run until its first write. The
//! leader repeats the run that finds that write, and gets all later ones.

use engine::NodeView;

use super::{DISCOVERY_RUNS, ScriptJob};
use crate::kv::request::Envelope;
use crate::server::job::Cluster;
use crate::state::Server;

/// Whether this node has read leases, and the request has only read-only scripts.
pub(crate) fn is_local_script(entry: &[u8], server: &Server, view: &NodeView) -> bool {
    let declares_no_writes = |sha: &[u8]| {
        server.scripts().get(sha).is_some_and(|it| it.flags().unwrap_or_default().no_writes)
    };
    view.uses_read_leases()
        && Envelope::of_entry(entry).has_only_calls(|call| {
            call.is_read_only
                || server.scripts().has_only_read(call.sha)
                || call.source.starts_with(b"#!") && declares_no_writes(call.sha)
        })
}

impl ScriptJob {
    pub(in crate::server::job) fn preferring_copies(self, prefers_copies: bool) -> Self {
        Self { prefers_copies, ..self }
    }

    /// Records a complete run. A write counts against every script of the request.
    pub(super) fn note_run(&self, has_written: bool, cluster: Cluster<'_>) {
        for sha in Envelope::of_entry(&self.entry).scripts() {
            cluster.server.scripts().note_run(sha, has_written);
        }
    }

    /// Whether the next run is on local copies, even if a leader could evaluate the request.
    pub(super) fn runs_locally(&self, cluster: Cluster<'_>) -> bool {
        self.prefers_copies
            && self.conflicts == 0
            && self.incomplete_runs < DISCOVERY_RUNS
            && self.slots.iter().all(|slot| cluster.reads_locally(cluster.table.group_of(*slot)))
    }
}
