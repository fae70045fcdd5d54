//! The queue of a snapshot worker. The shard's own jobs take turns with the chunks from peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use crate::shard::{OPERATOR, SnapshotJob};

/// The number of waiting chunks at which more are dropped; 64 MiB at the usual size. The senders'
/// windows stay below it unless the disk hangs.
/// As many dropped chunks wait without their data, because their replies make the senders repeat
/// them.
///
/// Local jobs are never dropped: a missing chunk would corrupt the snapshot, and they are few
/// because each waits for an earlier result.
pub(super) const CHUNKS_MAX: usize = 1024;

/// The numbers of waiting chunks.
#[derive(Default)]
struct ChunkCounts {
    with_data: AtomicUsize,
    dropped: AtomicUsize,
}

impl ChunkCounts {
    fn of(&self, data: &[u8]) -> &AtomicUsize {
        if data.is_empty() { &self.dropped } else { &self.with_data }
    }
}

pub(super) struct JobSender {
    jobs: Sender<SnapshotJob>,
    counts: Arc<ChunkCounts>,
}

pub(super) struct JobReceiver {
    jobs: Receiver<SnapshotJob>,
    counts: Arc<ChunkCounts>,
    local: VecDeque<SnapshotJob>,
    chunks: VecDeque<SnapshotJob>,
    was_local: bool,
}

pub(super) fn new() -> (JobSender, JobReceiver) {
    let ((sender, jobs), counts) = (unbounded(), Arc::default());
    let sender = JobSender { jobs: sender, counts: Arc::clone(&counts) };
    let (local, chunks) = Default::default();
    (sender, JobReceiver { jobs, counts, local, chunks, was_local: false })
}

impl JobSender {
    /// Returns false if the worker has stopped, or for a peer's chunk if the queue is full.
    pub(super) fn send(&self, mut job: SnapshotJob) -> bool {
        let SnapshotJob::Keep { from, piece } = &mut job else {
            return self.jobs.send(job).is_ok();
        };
        // The shard limits the parts of uploads, and waits for the result of each.
        let is_upload = *from == OPERATOR;
        let has_room =
            |data: &[u8]| is_upload || self.counts.of(data).load(Ordering::Relaxed) < CHUNKS_MAX;
        let is_kept = has_room(&piece.data);
        // A first chunk gets no reply without its data, which identifies the file.
        if !is_kept && piece.offset > 0 {
            piece.data = Bytes::new();
        }
        if !has_room(&piece.data) {
            return false;
        }
        self.counts.of(&piece.data).fetch_add(1, Ordering::Relaxed);
        self.jobs.send(job).is_ok() && is_kept
    }
}

impl JobReceiver {
    /// Returns the next job, or `None` once the shard has stopped. Returns `Some(None)` after
    /// `timeout`.
    pub(super) fn next(&mut self, timeout: Option<Duration>) -> Option<Option<SnapshotJob>> {
        if self.local.is_empty() && self.chunks.is_empty() {
            match self.jobs.recv_timeout(timeout.unwrap_or(Duration::MAX)) {
                Ok(job) => self.sort(job),
                Err(RecvTimeoutError::Timeout) => return Some(None),
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
        while !self.local.back().is_some_and(deletes_files) {
            let Ok(job) = self.jobs.try_recv() else { break };
            self.sort(job);
        }
        let may_pass = !self.was_local && self.local.front().is_some_and(|job| !deletes_files(job));
        self.was_local = may_pass || self.chunks.is_empty();
        if self.was_local {
            return Some(self.local.pop_front());
        }
        if let Some(SnapshotJob::Keep { piece, .. }) = self.chunks.front() {
            self.counts.of(&piece.data).fetch_sub(1, Ordering::Relaxed);
        }
        Some(self.chunks.pop_front())
    }

    fn sort(&mut self, job: SnapshotJob) {
        match job {
            SnapshotJob::Keep { .. } => self.chunks.push_back(job),
            _ => self.local.push_back(job),
        }
    }
}

/// Such a job keeps its place among the chunks, because they may create the same files.
fn deletes_files(job: &SnapshotJob) -> bool {
    matches!(
        job,
        SnapshotJob::Forget { .. } | SnapshotJob::Reject { .. } | SnapshotJob::Installed { .. }
    )
}
