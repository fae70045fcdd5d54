//! Snapshot transfers, as `/v1/state` reports them.

use engine::{NodeView, SnapshotTransfer};
use serde::{Deserialize, Serialize};

/// A [`SnapshotTransfer`]. Field names are JSON keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TransferStats {
    /// The node that reports it.
    pub(crate) node: u64,
    pub(crate) group: u64,
    /// A string, so that tools can show the phases that later versions add.
    pub(crate) phase: String,
    pub(crate) peer: Option<u64>,
    pub(crate) bytes: u64,
    /// `None` while the snapshot is being created.
    pub(crate) total_bytes: Option<u64>,
    pub(crate) bytes_per_second: u64,
    /// The time left in this phase, rounded up. `None` without a total or without progress.
    pub(crate) remaining_seconds: Option<u64>,
    /// The phase and its progress as text, which the tools print.
    pub(crate) description: String,
}

/// Returns the transfers of this node.
pub(super) fn list(view: &NodeView) -> Vec<TransferStats> {
    let stats = |transfer: SnapshotTransfer| TransferStats {
        node: view.node().0,
        group: transfer.group.number(),
        phase: transfer.phase.name().to_owned(),
        peer: transfer.peer.map(|node| node.0),
        bytes: transfer.bytes,
        total_bytes: transfer.total_bytes,
        bytes_per_second: transfer.bytes_per_second,
        remaining_seconds: transfer.remaining().map(|time| time.as_secs_f64().ceil() as u64),
        description: transfer.to_string(),
    };
    view.transfers().into_iter().map(stats).collect()
}
