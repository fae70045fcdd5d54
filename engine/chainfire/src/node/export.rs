//! Streams a snapshot from the state machine without a file, for backups when the disk is full.

#![cfg_attr(not(feature = "server"), expect(dead_code, reason = "only the server exports"))]

use std::io::{self, Write};

use raft_core::{GroupId, SnapshotMeta};
use tokio::sync::mpsc;
use wal::snapshot::FileWriter;

use super::snapshots::SnapshotEvent;

/// The chunks of a snapshot in progress, and then `None`.
pub(super) type Chunks = mpsc::Receiver<Option<Vec<u8>>>;

/// Writes a snapshot in the file format. Blocks.
pub(super) fn write_snapshot<W: Write>(
    out: W,
    (group, meta): (GroupId, &SnapshotMeta),
    chunks: &mut Chunks,
) -> io::Result<W> {
    let mut writer = FileWriter::new(out, group, meta)?;
    while let Some(chunk) = chunks.blocking_recv().ok_or(io::ErrorKind::Interrupted)? {
        writer.piece(&chunk)?;
    }
    writer.finish()
}

/// A snapshot that is produced as it is read. The node takes no other until this is dropped.
pub(crate) struct SnapshotExport<M> {
    pub(super) group: GroupId,
    pub(super) meta: SnapshotMeta,
    pub(super) chunks: Chunks,
    pub(super) events: mpsc::UnboundedSender<SnapshotEvent<M>>,
}

impl<M> SnapshotExport<M> {
    /// Writes the bytes that a snapshot file would have. Blocks.
    pub(crate) fn write_to(mut self, out: &mut dyn Write) -> io::Result<()> {
        write_snapshot(out, (self.group, &self.meta), &mut self.chunks).map(drop)
    }
}

impl<M> Drop for SnapshotExport<M> {
    fn drop(&mut self) {
        // The node may have stopped.
        let _ = self.events.send(SnapshotEvent::Exported);
    }
}
