//! The queue of a snapshot worker. The shard's own jobs take turns with the chunks from peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use raft_core::{GroupId, LogId, NodeId};

use crate::shard::{OPERATOR, SnapshotJob};

/// The number of waiting chunks at which more are dropped; 64 MiB at the usual size. The senders'
/// windows stay below it unless the disk hangs.
/// As many dropped chunks wait without their data, because their replies make the senders repeat
/// them.
///
/// Local jobs are never dropped: a missing chunk would corrupt the snapshot, and they are few
/// because each waits for an earlier result.
pub(super) const CHUNKS_MAX: usize = 1024;

/// An entry of the queue.
pub(super) enum Task {
    Job(SnapshotJob),
    /// A peer's chunk found no room, and only gets a reply.
    DroppedChunk {
        from: NodeId,
        group: GroupId,
        last: LogId,
    },
}

impl Task {
    /// Whether this is a step in sending, receiving or restoring a snapshot.
    pub(super) const fn is_transfer(&self) -> bool {
        self.is_read() || matches!(self, Self::Job(SnapshotJob::Keep { .. }))
    }

    const fn is_read(&self) -> bool {
        matches!(self, Self::Job(SnapshotJob::Read { .. } | SnapshotJob::Load { .. }))
    }

    const fn is_snapshot_write(&self) -> bool {
        matches!(self, Self::Job(SnapshotJob::Piece(_)))
    }
}

/// The numbers of waiting chunks.
#[derive(Default)]
struct ChunkCounts {
    with_data: AtomicUsize,
    dropped: AtomicUsize,
}

impl ChunkCounts {
    /// Returns the count that includes `task`, if that is a chunk.
    fn of(&self, task: &Task) -> Option<&AtomicUsize> {
        match task {
            Task::Job(SnapshotJob::Keep { .. }) => Some(&self.with_data),
            Task::DroppedChunk { .. } => Some(&self.dropped),
            Task::Job(_) => None,
        }
    }
}

pub(super) struct JobSender {
    jobs: Sender<Task>,
    counts: Arc<ChunkCounts>,
}

pub(super) struct JobReceiver {
    jobs: Receiver<Task>,
    counts: Arc<ChunkCounts>,
    local: VecDeque<Task>,
    chunks: VecDeque<Task>,
    was_local: bool,
    was_snapshot_write: bool,
}

pub(super) fn new() -> (JobSender, JobReceiver) {
    let ((sender, jobs), counts) = (unbounded(), Arc::default());
    let sender = JobSender { jobs: sender, counts: Arc::clone(&counts) };
    let (local, chunks) = Default::default();
    (
        sender,
        JobReceiver { jobs, counts, local, chunks, was_local: false, was_snapshot_write: false },
    )
}

impl JobSender {
    /// Returns false if the worker has stopped, or for a peer's chunk if the queue is full.
    pub(super) fn send(&self, job: SnapshotJob) -> bool {
        let is_full = |count: &AtomicUsize| count.load(Ordering::Relaxed) >= CHUNKS_MAX;
        match job {
            // The shard limits the parts of uploads, and waits for the result of each.
            SnapshotJob::Keep { from, piece }
                if from != OPERATOR && is_full(&self.counts.with_data) =>
            {
                // A first chunk gets no reply without its data, which identifies the file.
                if piece.offset > 0 && !is_full(&self.counts.dropped) {
                    let (group, last) = (piece.group, piece.snapshot.last);
                    self.push(Task::DroppedChunk { from, group, last });
                }
                false
            }
            job => self.push(Task::Job(job)),
        }
    }

    fn push(&self, task: Task) -> bool {
        if let Some(count) = self.counts.of(&task) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.jobs.send(task).is_ok()
    }
}

impl JobReceiver {
    /// Returns the next job, or `None` once the shard has stopped. Returns `Some(None)` after
    /// `timeout`.
    pub(super) fn next(&mut self, timeout: Option<Duration>) -> Option<Option<Task>> {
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
            return Some(self.next_local());
        }
        if let Some(count) = self.chunks.front().and_then(|task| self.counts.of(task)) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
        Some(self.chunks.pop_front())
    }

    /// Returns the shard's next job. Reads take turns with the chunks of the snapshot being
    /// written, because many of those wait while it is urgent.
    fn next_local(&mut self) -> Option<Task> {
        let writes = self.local.iter().take_while(|task| task.is_snapshot_write()).count();
        let may_pass = self.was_snapshot_write && self.local.get(writes).is_some_and(Task::is_read);
        let task = self.local.remove(if may_pass { writes } else { 0 })?;
        self.was_snapshot_write = task.is_snapshot_write();
        Some(task)
    }

    fn sort(&mut self, task: Task) {
        match self.counts.of(&task) {
            Some(_) => self.chunks.push_back(task),
            None => self.local.push_back(task),
        }
    }
}

/// Such a job keeps its place among the chunks, because they may create the same files.
fn deletes_files(task: &Task) -> bool {
    let Task::Job(job) = task else { return false };
    matches!(
        job,
        SnapshotJob::Forget { .. } | SnapshotJob::Reject { .. } | SnapshotJob::Installed { .. }
    )
}

#[cfg(test)]
mod tests {
    use raft_core::Index;

    use super::*;

    #[test]
    fn reads_take_turns_with_the_chunks_of_a_snapshot_and_pass_no_other_job() {
        let (sender, mut receiver) = new();
        let (to, group, index) = (NodeId(2), GroupId(1), Index(1));
        for letter in "wwwwrrwEr".chars() {
            sender.send(match letter {
                'w' => SnapshotJob::Piece(Vec::new()),
                'r' => SnapshotJob::Read { to, group, index, offset: 0 },
                _ => SnapshotJob::End,
            });
        }
        let order =
            std::iter::from_fn(|| receiver.next(Some(Duration::ZERO))?).map(|task| match task {
                Task::Job(SnapshotJob::Piece(_)) => 'w',
                Task::Job(SnapshotJob::Read { .. }) => 'r',
                _ => 'E',
            });
        assert_eq!(String::from_iter(order), "wrwrwwwEr");
    }
}
