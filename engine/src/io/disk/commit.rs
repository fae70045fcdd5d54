//! Commits the entries of many groups to a shared database at once, on one thread per shard.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::files::Files;
use super::pool::Spawner;
use super::{Finished, Reports};
use crate::api::disk_machine::DiskStore;
use crate::shard::disk::catch_failure;

const GROUPS_MAX: usize = 256;
/// While other tasks run, a commit waits this long for the next one, and ten times as long in all.
const WAIT: Duration = Duration::from_millis(1);

/// The thread exits after this is dropped.
pub(super) struct Committer<S: DiskStore> {
    staged: Sender<Finished<S>>,
    /// The tasks that may still join a commit.
    expected: Arc<AtomicUsize>,
}

impl<S: DiskStore> Committer<S> {
    pub(super) fn start(spawner: &Spawner, reports: Arc<Reports<Finished<S>>>) -> io::Result<Self> {
        let ((staged, queue), expected) = (unbounded(), Arc::<AtomicUsize>::default());
        let committer = Self { staged, expected: Arc::clone(&expected) };
        spawner.spawn(move || {
            let mut batch = Vec::new();
            while collect(&queue, &expected, &mut batch) {
                commit(&mut batch);
                reports.add(|all| all.append(&mut batch));
            }
        })?;
        Ok(committer)
    }

    /// Announces tasks, each of which is passed to [`Committer::offer`] after it has run.
    pub(super) fn expect(&self, tasks: usize) {
        self.expected.fetch_add(tasks, Relaxed);
    }

    /// Takes a task that waits for a commit, and returns any other.
    pub(super) fn offer(&self, (mut runner, report): Finished<S>) -> Option<Finished<S>> {
        if runner.staged().is_none() {
            self.expected.fetch_sub(1, Relaxed);
            return Some((runner, report));
        }
        // Cannot fail: the thread runs while there is a sender.
        let _ = self.staged.send((runner, report));
        None
    }
}

/// Waits for the next batch. Returns false once the queue is closed.
fn collect<T>(queue: &Receiver<T>, expected: &AtomicUsize, batch: &mut Vec<T>) -> bool {
    let mut next = queue.recv().ok();
    let end = Instant::now() + 10 * WAIT;
    while let Some(task) = next {
        batch.push(task);
        if expected.fetch_sub(1, Relaxed) == 1 || batch.len() == GROUPS_MAX {
            break;
        }
        let wait = |_| queue.recv_deadline(end.min(Instant::now() + WAIT));
        next = queue.try_recv().or_else(wait).ok();
    }
    !batch.is_empty()
}

fn commit<S: DiskStore>(batch: &mut [Finished<S>]) {
    let (files, mut machines): (Vec<_>, Vec<_>) =
        batch.iter_mut().filter_map(|(runner, _)| runner.staged()).unzip();
    let committed = catch_failure(|| Files::commit_all(&files, &mut machines));
    for (runner, report) in batch {
        runner.finish_commit(report, committed.clone());
    }
}
