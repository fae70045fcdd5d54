//! Runs a shard's scrubber, and acts on the corruption that it finds.

use std::sync::Arc;

use wal::scrub::{ScrubConfig, ScrubEvent, Scrubber};

use super::Host;
use super::mesh::{CorruptFile, ShardMessage};
use crate::io::snapshot::dir::parse_name;

impl Host {
    /// Starts or restarts the scrubber with this shard's share of the node's rate.
    pub(super) fn start_scrub(&mut self, mut config: ScrubConfig) {
        config.bytes_per_second = config.bytes_per_second.div_ceil(self.mesh.shards() as u64);
        let (shard, mesh, metrics) = (self.index, self.mesh.clone(), Arc::clone(&self.metrics));
        let report = move |event| {
            let file = match event {
                ScrubEvent::Checked { bytes } => return metrics.scrub_bytes.add(bytes),
                ScrubEvent::PassCompleted => return metrics.scrub_passes.add(1),
                ScrubEvent::CorruptSegment { segment, cause } => {
                    tracing::error!(
                        shard, %segment, cause,
                        "scrub found a corrupt WAL segment; freeing it. Check the disk"
                    );
                    Some(CorruptFile::Segment(segment))
                }
                ScrubEvent::CorruptSnapshot { path, cause } => {
                    let file = path.display();
                    tracing::error!(%file, cause, "scrub found a corrupt snapshot. Check the disk");
                    let name = path.file_name().and_then(|name| name.to_str());
                    name.and_then(parse_name).map(|(g, index)| CorruptFile::Snapshot(g, index))
                }
                _ => return,
            };
            metrics.scrub_corruptions.add(1);
            // If the queue is full, the next pass finds the file again.
            let _ = file.map(|file| mesh.send(shard, ShardMessage::Corrupt(file)));
        };
        // The counters have one writer at a time.
        self.work.scrubber = None;
        self.work.scrubber = Scrubber::start(&self.wal, self.worker.dir(), config, report)
            .inspect_err(|error| tracing::error!(%error, "failed to start the scrub thread"))
            .ok();
    }

    /// Starts replacing a corrupt file.
    pub(super) fn replace_corrupt(&mut self, file: CorruptFile) {
        match file {
            CorruptFile::Segment(segment) => self.wal.retire_segment(segment),
            CorruptFile::Snapshot(group, index) => {
                self.with_shard(|shard, io| shard.snapshot_corrupt(group, index, io));
            }
        }
    }
}
