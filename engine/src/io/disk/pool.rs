//! Threads for blocking work.
//!
//! A thread that takes an item, and leaves others in the queue, wakes or starts one more thread. So
//! a blocked item delays no other, and a batch of quick items costs few wakeups.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::thread::{CpuSet, sched_setaffinity};

use super::lock;
use crate::shard::disk::THREADS_MAX;

/// A state machine may build and drop recursive values, and an overflow would end every replica's
/// process. Only the pages in use take memory.
pub(crate) const STACK_BYTES_MIN: usize = 16 << 20;

/// Returns `bytes`, or the value of `RUST_MIN_STACK` if that is larger. The standard library
/// ignores that variable for a thread whose stack size is set.
#[must_use]
pub fn stack_bytes_at_least(bytes: usize) -> usize {
    let requested = std::env::var("RUST_MIN_STACK").ok().and_then(|it| it.parse().ok());
    bytes.max(requested.unwrap_or(0))
}

/// The name and the CPUs of a shard's state machine threads.
#[derive(Clone)]
pub(super) struct Spawner {
    name: String,
    /// A thread would otherwise inherit the CPU of its pinned shard.
    cpus: Option<CpuSet>,
}

impl Spawner {
    pub(super) fn new(name: String, cpus: Option<CpuSet>) -> Self {
        Self { name, cpus }
    }

    pub(super) fn spawn(&self, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let cpus = self.cpus;
        let stack_bytes = stack_bytes_at_least(STACK_BYTES_MIN);
        thread::Builder::new().name(self.name.clone()).stack_size(stack_bytes).spawn(
            move || {
                if let Some(Err(error)) = cpus.map(|cpus| sched_setaffinity(None, &cpus)) {
                    tracing::warn!(%error, "failed to unpin a state machine thread");
                }
                run();
            },
        )?;
        Ok(())
    }
}

/// After it is dropped, its threads finish the queue and exit.
pub(super) struct Pool<T>(Arc<Shared<T>>);

struct Shared<T> {
    spawner: Spawner,
    /// Must not panic. An item that it returns goes to the end of the queue.
    run: Box<dyn Fn(T) -> Option<T> + Send + Sync>,
    state: Mutex<State<T>>,
    has_work: Condvar,
}

struct State<T> {
    queue: VecDeque<T>,
    /// The number of threads that may still be started.
    unstarted: usize,
    idle: usize,
    /// A thread was woken or started, and has yet to look at the queue.
    is_waking: bool,
    is_closed: bool,
}

impl<T: Send + 'static> Pool<T> {
    pub(super) fn new(
        spawner: Spawner,
        run: impl Fn(T) -> Option<T> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let pool = Self::without_threads(spawner, run);
        let mut state = lock(&pool.0.state);
        pool.0.add_thread()?;
        (state.is_waking, state.unstarted) = (true, state.unstarted - 1);
        drop(state);
        Ok(pool)
    }

    /// Like [`Pool::new`], but the first item starts the first thread.
    pub(super) fn without_threads(
        spawner: Spawner,
        run: impl Fn(T) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        let (queue, unstarted) = (VecDeque::new(), THREADS_MAX);
        let state = State { queue, unstarted, idle: 0, is_waking: false, is_closed: false }.into();
        Self(Arc::new(Shared { spawner, run: Box::new(run), state, has_work: Condvar::new() }))
    }

    /// Moves `items` to the end of the queue.
    pub(super) fn submit(&self, items: &mut VecDeque<T>) {
        let mut state = lock(&self.0.state);
        match state.queue.is_empty() {
            true => std::mem::swap(&mut state.queue, items),
            false => state.queue.append(items),
        }
        self.0.wake_one(state);
    }

    pub(super) fn push(&self, item: T) {
        let mut state = lock(&self.0.state);
        state.queue.push_back(item);
        self.0.wake_one(state);
    }

    /// Allows as many threads again, for work that must not wait for the blocked ones.
    pub(super) fn raise_limit(&self) {
        let mut state = lock(&self.0.state);
        state.unstarted = THREADS_MAX;
        self.0.wake_one(state);
    }
}

impl<T: Send + 'static> Shared<T> {
    fn add_thread(self: &Arc<Self>) -> io::Result<()> {
        let shared = Arc::clone(self);
        self.spawner.spawn(move || shared.work())
    }

    #[inline(always)]
    fn wake_one(self: &Arc<Self>, state: MutexGuard<'_, State<T>>) {
        if !state.is_waking && !state.queue.is_empty() {
            self.wake_or_start(state);
        }
    }

    #[inline(never)]
    fn wake_or_start(self: &Arc<Self>, mut state: MutexGuard<'_, State<T>>) {
        if state.idle > 0 {
            state.is_waking = true;
            drop(state);
            self.has_work.notify_one();
        } else if state.unstarted > 0 {
            match self.add_thread() {
                Ok(()) => (state.is_waking, state.unstarted) = (true, state.unstarted - 1),
                Err(error) => tracing::debug!(%error, "failed to start a state machine thread"),
            }
        }
    }

    fn work(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        loop {
            state.is_waking = false;
            while let Some(item) = state.queue.pop_front() {
                self.wake_one(state);
                let unfinished = (self.run)(item);
                state = lock(&self.state);
                if let Some(item) = unfinished {
                    state.queue.push_back(item);
                }
            }
            if state.is_closed {
                return;
            }
            state.idle += 1;
            state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
    }
}

impl<T> Drop for Pool<T> {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.has_work.notify_all();
    }
}
