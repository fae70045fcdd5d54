//! An embedder's async tasks, which the event loop polls within a time budget.
//!
//! Their `timers` and `sockets` run on the shard's own ring. They may also use those of glommio,
//! and its files, but glommio does not schedule them.

mod join;
mod signal;
mod sockets;
mod tcp;
mod timers;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use slab::Slab;

use self::join::Control;
pub use self::join::{TaskError, TaskHandle};
use self::signal::with_ready;
pub(super) use self::sockets::Endpoints;
pub use self::tcp::{ShardListener, ShardStream};
pub use self::timers::Sleep;
pub(super) use self::timers::Timers;
use super::handle::{ShardHandle, ShardTask};
use super::mesh::{self, Mesh, SendError, ShardMessage};
use crate::api::panics::panic_message;
use crate::telemetry::metrics::ShardMetrics;

/// Starts a task on `shard` from any thread. `make` runs there, as part of the task.
pub(crate) fn spawn_on<F>(
    mesh: &Mesh,
    shard: usize,
    make: impl FnOnce(ShardHandle) -> F + Send + 'static,
) -> Result<TaskHandle<F::Output>, TaskError>
where
    F: Future<Output: Send> + 'static,
{
    let waker = mesh.waker(shard).ok_or(TaskError::UnknownShard(shard))?;
    let (task, output, control) = TaskHandle::new(waker);
    let start = move |handle: &ShardHandle| {
        let own = handle.clone();
        handle.tasks().start(async move { make(own).await }, output, control);
    };
    match mesh.send(shard, ShardMessage::Task(ShardTask(Box::new(start)))) {
        Ok(()) if !waker.has_ended() => Ok(task),
        Err(SendError::Full(_)) => Err(TaskError::Busy(shard)),
        Ok(()) | Err(SendError::Ended(_)) => Err(TaskError::Cancelled),
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
    control: Control,
}

/// The tasks of one shard, created and used on its thread.
pub(super) struct Scheduler {
    /// A slot is empty while its task is being polled, which may spawn others.
    tasks: RefCell<Slab<Option<Task>>>,
    /// The polls that remain of the current sweep.
    sweep_left: Cell<usize>,
    /// A sweep has ended since requests were last released.
    has_swept: Cell<bool>,
    /// A task was woken during its own poll, as by glommio's `yield_if_needed`.
    has_yielded: Cell<bool>,
    is_closed: Cell<bool>,
    shard: Arc<mesh::Waker>,
    metrics: Arc<ShardMetrics>,
}

impl Scheduler {
    pub(super) fn new(shard: Arc<mesh::Waker>, metrics: Arc<ShardMetrics>) -> Self {
        signal::set_shard(Some(&shard));
        Self {
            tasks: RefCell::default(),
            sweep_left: Cell::new(0),
            has_swept: Cell::new(false),
            has_yielded: Cell::new(false),
            is_closed: Cell::new(false),
            shard,
            metrics,
        }
    }

    pub(super) fn spawn<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> TaskHandle<T> {
        let (task, output, control) = TaskHandle::new(&self.shard);
        self.start(future, output, control);
        task
    }

    fn start<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
        output: oneshot::Sender<T>,
        control: Control,
    ) {
        if self.is_closed.get() {
            return;
        }
        // Sending fails only if the handle was dropped.
        let future = Box::pin(async move { drop(output.send(future.await)) });
        let mut tasks = self.tasks.borrow_mut();
        control.signal.start(tasks.vacant_key());
        let waker = Waker::from(Arc::clone(&control.signal));
        tasks.insert(Some(Task { future, waker, control }));
        self.metrics.tasks_active.set(tasks.len() as u64);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.borrow().is_empty()
    }

    /// Whether a task waits for a poll.
    pub(super) fn has_ready(&self) -> bool {
        with_ready(|ready| !ready.is_empty())
    }

    /// Returns the number of tasks that wait for a poll.
    pub(super) fn ready_count(&self) -> usize {
        with_ready(|ready| ready.len())
    }

    /// Whether a task has yielded since the last call of [`Scheduler::clear_yielded`].
    pub(super) fn has_yielded(&self) -> bool {
        self.has_yielded.get()
    }

    pub(super) fn clear_yielded(&self) {
        self.has_yielded.set(false);
    }

    /// Queues tasks that other threads have woken.
    pub(super) fn queue(&self, slots: impl Iterator<Item = usize>) {
        with_ready(|ready| ready.extend(slots));
    }

    /// Starts or continues a *sweep*, which polls once each task that was woken before it began,
    /// oldest first. Stops when `budget` is used up. Returns whether any task was polled.
    pub(super) fn run(&self, budget: &mut Duration) -> bool {
        if !self.has_ready() || budget.is_zero() {
            return false;
        }
        let mut left = match self.sweep_left.get() {
            0 => with_ready(|ready| ready.len()),
            left => left,
        };
        let mut now = Instant::now();
        let until = now + *budget;
        while left > 0 && now < until {
            with_ready(|ready| ready.pop_front()).into_iter().for_each(|slot| self.poll(slot));
            (left, now) = (left - 1, Instant::now());
        }
        *budget = until.saturating_duration_since(now);
        self.sweep_left.set(left);
        self.has_swept.set(self.has_swept.get() || left == 0);
        true
    }

    /// Whether the requests of the tasks may be taken now, which is once per sweep. A batch that
    /// the budget has split would stay split, because its parts complete at different times.
    pub(super) fn release_requests(&self) -> bool {
        self.has_swept.take() || self.sweep_left.get() == 0
    }

    fn poll(&self, slot: usize) {
        let is_woken = |task: &mut Task| task.control.signal.take_wakeup();
        let task = self.tasks.borrow_mut().get_mut(slot).and_then(|task| task.take_if(is_woken));
        let Some(mut task) = task else { return };
        if task.control.signal.is_cancelled() {
            return self.end(slot, task, Err(TaskError::Cancelled));
        }
        let mut context = Context::from_waker(&task.waker);
        match self.catch(|| task.future.as_mut().poll(&mut context)) {
            Ok(Poll::Pending) => {
                self.has_yielded.set(self.has_yielded.get() || task.control.signal.is_woken());
                self.tasks.borrow_mut()[slot] = Some(task);
            }
            ended => self.end(slot, task, ended.map(drop)),
        }
    }

    /// Drops a task, and then tells its handle.
    fn end(&self, slot: usize, task: Task, result: Result<(), TaskError>) {
        let Task { future, control, .. } = task;
        let dropped = self.catch(|| drop(future));
        self.tasks.borrow_mut().remove(slot);
        self.metrics.tasks_active.set(self.tasks.borrow().len() as u64);
        control.ended.send(dropped.and(result));
    }

    /// Runs a closure, callback or waker of the embedder. Its panic is reported like a task's.
    #[inline]
    pub(super) fn contain(&self, code: impl FnOnce()) {
        // Nobody waits for its result.
        let _ = self.catch(code);
    }

    /// Runs code of a task, and reports its panic.
    fn catch<R>(&self, code: impl FnOnce() -> R) -> Result<R, TaskError> {
        catch_unwind(AssertUnwindSafe(code)).map_err(|panic| {
            let panic = panic_message(&*panic);
            self.metrics.task_panics.add(1);
            tracing::error!(panic, "task or callback panicked; the shard continues");
            TaskError::Panicked(panic.to_owned())
        })
    }

    /// Cancels all tasks, and any that are spawned later.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        signal::set_shard(None);
        let take = |(slot, task): (usize, &mut Option<Task>)| Some((slot, task.take()?));
        let tasks: Vec<_> = self.tasks.borrow_mut().iter_mut().filter_map(take).collect();
        for (slot, task) in tasks {
            self.end(slot, task, Err(TaskError::Cancelled));
        }
    }
}
