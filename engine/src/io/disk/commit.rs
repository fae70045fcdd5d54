//! Commits the entries of many groups to a shared database at once.
//!
//! The thread that finishes the last running task of its shard commits the whole batch, so a lone
//! write changes no thread for its commit. One further thread per shard commits a batch that has
//! waited too long for a slow task.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::files::Files;
use super::pool::Spawner;
use super::{Finished, Reports, lock};
use crate::api::disk_machine::DiskStore;
use crate::shard::disk::catch_failure;

const GROUPS_MAX: usize = 256;
/// While other tasks run, a commit waits this long for the next one.
const WAIT: Duration = Duration::from_millis(1);
/// It waits at most this often.
const WAITS_MAX: u32 = 10;

/// Its thread exits after this is dropped.
pub(super) struct Committer<S: DiskStore>(Arc<Shared<S>>);

struct Shared<S: DiskStore> {
    state: Mutex<State<S>>,
    /// Signalled when the thread must time a batch, or exit.
    has_batch: Condvar,
    reports: Arc<Reports<Finished<S>>>,
}

struct State<S: DiskStore> {
    batch: Vec<Finished<S>>,
    /// Rises with each commit.
    batch_number: u64,
    /// The tasks that may still join the batch.
    expected: usize,
    /// The thread waits without a timeout.
    is_idle: bool,
    is_closed: bool,
}

impl<S: DiskStore> Committer<S> {
    pub(super) fn start(spawner: &Spawner, reports: Arc<Reports<Finished<S>>>) -> io::Result<Self> {
        let batch = Vec::new();
        let state = State { batch, batch_number: 0, expected: 0, is_idle: false, is_closed: false };
        let shared = Arc::new(Shared { state: state.into(), has_batch: Condvar::new(), reports });
        let committer = Self(Arc::clone(&shared));
        spawner.spawn(move || shared.commit_overdue())?;
        Ok(committer)
    }

    /// Announces tasks, each of which is passed to [`Committer::finish`] after it has run.
    pub(super) fn expect(&self, tasks: usize) {
        lock(&self.0.state).expected += tasks;
    }

    /// Reports a task to the shard, after its commit if it needs one. This may block.
    pub(super) fn finish(&self, (mut runner, report): Finished<S>) {
        let mut state = if runner.staged().is_some() {
            let mut state = lock(&self.0.state);
            state.batch.push((runner, report));
            state
        } else {
            self.0.reports.add(|all| all.push((runner, report)));
            lock(&self.0.state)
        };
        state.expected -= 1;
        if state.batch.is_empty() {
            return;
        }
        if state.expected == 0 || state.batch.len() == GROUPS_MAX {
            self.0.commit(state);
        } else if std::mem::take(&mut state.is_idle) {
            drop(state);
            self.0.has_batch.notify_one();
        }
    }
}

impl<S: DiskStore> Drop for Committer<S> {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.has_batch.notify_one();
    }
}

impl<S: DiskStore> Shared<S> {
    /// Commits each batch that no task has joined for [`WAIT`], or that has waited too often.
    fn commit_overdue(&self) {
        let (mut state, mut waits) = (lock(&self.state), 0);
        while !state.is_closed {
            if state.batch.is_empty() {
                (state.is_idle, waits) = (true, 0);
                state = self.has_batch.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let (number, length) = (state.batch_number, state.batch.len());
            let waited = self.has_batch.wait_timeout(state, WAIT);
            (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            waits = if state.batch_number == number { waits + 1 } else { 0 };
            if state.batch_number == number && (state.batch.len() == length || waits == WAITS_MAX) {
                self.commit(state);
                (state, waits) = (lock(&self.state), 0);
            }
        }
    }

    fn commit(&self, mut state: MutexGuard<'_, State<S>>) {
        let mut batch = std::mem::take(&mut state.batch);
        state.batch_number += 1;
        drop(state);
        let (files, mut machines): (Vec<_>, Vec<_>) =
            batch.iter_mut().filter_map(|(runner, _)| runner.staged()).unzip();
        let committed = catch_failure(|| Files::commit_all(&files, &mut machines));
        for (runner, report) in &mut batch {
            runner.finish_commit(report, committed.clone());
        }
        self.reports.add(|all| all.append(&mut batch));
    }
}
