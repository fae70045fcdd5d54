//! Threads for blocking work. One is started whenever all others are busy, up to a limit.

use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::thread::{CpuSet, sched_setaffinity};

/// This many groups of a shard can block at once without delaying the others.
const THREADS_MAX: usize = 64;

type Work = Box<dyn FnOnce() + Send>;

/// Dropping it waits for all work.
pub(super) struct Pool {
    name: String,
    /// A thread would otherwise inherit the CPU of its pinned shard.
    cpus: Option<CpuSet>,
    queue: (Sender<Work>, Receiver<Work>),
    threads: Vec<JoinHandle<()>>,
    unfinished: usize,
}

impl Pool {
    pub(super) fn new(name: String, cpus: Option<CpuSet>) -> io::Result<Self> {
        let mut pool = Self { name, cpus, queue: unbounded(), threads: Vec::new(), unfinished: 0 };
        pool.add_thread().map(|()| pool)
    }

    /// Call [`Pool::note_finished`] when the result arrives.
    pub(super) fn run(&mut self, work: impl FnOnce() + Send + 'static) {
        self.unfinished += 1;
        // Cannot fail: the pool has a receiver.
        let _ = self.queue.0.send(Box::new(work));
        if self.threads.len() < self.unfinished.min(THREADS_MAX) {
            if let Err(error) = self.add_thread() {
                tracing::debug!(%error, "failed to start another state machine thread");
            }
        }
    }

    pub(super) fn note_finished(&mut self) {
        self.unfinished -= 1;
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let (queue, cpus) = (self.queue.1.clone(), self.cpus);
        self.threads.push(thread::Builder::new().name(self.name.clone()).spawn(move || {
            if let Some(Err(error)) = cpus.map(|cpus| sched_setaffinity(None, &cpus)) {
                tracing::warn!(%error, "failed to unpin a state machine thread");
            }
            queue.into_iter().for_each(|work| work());
        })?);
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.queue = unbounded();
        if self.threads.drain(..).filter_map(|thread| thread.join().err()).count() > 0 {
            tracing::error!("a state machine thread panicked");
        }
    }
}
