//! Runs the scrub of the WAL and snapshots, and replaces corrupt files from the state in memory.

use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::{fs, io};

use raft_core::Index;
use wal::Wal;
use wal::scrub::{ScrubConfig, ScrubEvent, Scrubber};

use super::Host;
use crate::node::state_machine::StateMachine;

pub(super) struct Scrub {
    _thread: Scrubber,
    findings: Receiver<ScrubEvent>,
    corrupt_files: u64,
    /// The last unreadable entry. Its segment is freed once a snapshot covers it.
    corrupt_through: Option<Index>,
}

impl Scrub {
    pub(super) fn start(wal: &Wal, snapshots: &Path, config: ScrubConfig) -> io::Result<Self> {
        let (sender, findings) = channel();
        let report = move |event| {
            if !matches!(event, ScrubEvent::Checked { .. } | ScrubEvent::PassCompleted) {
                // The node may be stopping.
                let _ = sender.send(event);
            }
        };
        let _thread = Scrubber::start(wal, snapshots.to_owned(), config, report)?;
        Ok(Self { _thread, findings, corrupt_files: 0, corrupt_through: None })
    }

    pub(super) const fn corrupt_files(&self) -> u64 {
        self.corrupt_files
    }

    pub(super) const fn has_unrepaired_entries(&self) -> bool {
        self.corrupt_through.is_some()
    }
}

impl<M: StateMachine> Host<M> {
    pub(super) fn handle_scrub_findings(&mut self) {
        while let Ok(finding) = self.scrub.findings.try_recv() {
            self.scrub.corrupt_files += 1;
            match finding {
                ScrubEvent::CorruptSegment { segment, cause } => {
                    tracing::error!(
                        %segment, cause, "scrub found a corrupt WAL segment; check the disk"
                    );
                    self.io.log.wal().retire_segment(segment);
                }
                ScrubEvent::CorruptSnapshot { path, cause } => {
                    let file = path.display();
                    tracing::error!(%file, cause, "scrub found a corrupt snapshot; check the disk");
                    let newest = self.io.snapshots.file(self.newest.get(self.config.group).last);
                    if path == newest.path {
                        self.unreadable_snapshot = Some(newest.last);
                    } else if path < newest.path {
                        // It is superseded. If this fails, the next pass finds it again.
                        let _ = fs::remove_file(path);
                    }
                }
                _ => {}
            }
        }
    }

    /// Takes a snapshot that covers the unreadable entries, and then purges them.
    pub(super) fn purge_corrupt_entries(&mut self) {
        while let Some((_, index)) = self.io.log.wal().take_stranded() {
            self.scrub.corrupt_through = self.scrub.corrupt_through.max(Some(index));
        }
        let Some(index) = self.scrub.corrupt_through.filter(|_| self.snapshot_job.is_none()) else {
            return;
        };
        let covered = self.newest.get(self.config.group).last.index;
        let applied = self.replica.applied().index;
        if (index..=applied).contains(&covered) {
            self.io.log.purge(covered);
            self.replica.compacted(covered);
            self.scrub.corrupt_through = None;
        } else if index <= applied {
            self.begin_snapshot();
        }
    }
}
