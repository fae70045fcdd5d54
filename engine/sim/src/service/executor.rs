//! Runs the tasks of a workload on one thread, in the order in which they are woken.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};

use crate::Nanos;

/// The ID of the task that runs the workload itself.
const MAIN: u64 = 0;

type Task = (Pin<Box<dyn Future<Output = ()>>>, Waker);

struct TaskWaker {
    id: u64,
    woken: mpsc::Sender<u64>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        // The run may have ended.
        let _ = self.woken.send(self.id);
    }
}

pub(super) struct Executor {
    tasks: RefCell<BTreeMap<u64, Task>>,
    timers: RefCell<BTreeMap<(Nanos, u64), oneshot::Sender<()>>>,
    last_id: Cell<u64>,
    sender: mpsc::Sender<u64>,
    woken: mpsc::Receiver<u64>,
}

impl Executor {
    pub(super) fn new() -> Self {
        let (sender, woken) = mpsc::channel();
        let (tasks, timers) = Default::default();
        Self { tasks, timers, last_id: Cell::new(MAIN), sender, woken }
    }

    fn next_id(&self) -> u64 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.insert(self.next_id(), task);
    }

    pub(super) fn spawn_main(&self, task: impl Future<Output = ()> + 'static) {
        self.insert(MAIN, task);
    }

    fn insert(&self, id: u64, task: impl Future<Output = ()> + 'static) {
        let waker = Waker::from(Arc::new(TaskWaker { id, woken: self.sender.clone() }));
        waker.wake_by_ref();
        self.tasks.borrow_mut().insert(id, (Box::pin(task), waker));
    }

    /// Polls tasks until none is woken. Returns whether there was one.
    pub(super) fn run_woken(&self) -> bool {
        let mut has_polled = false;
        for id in self.woken.try_iter() {
            let Some((mut task, waker)) = self.tasks.borrow_mut().remove(&id) else { continue };
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                self.tasks.borrow_mut().insert(id, (task, waker));
            }
            has_polled = true;
        }
        has_polled
    }

    pub(super) fn timer(&self, at: Nanos) -> oneshot::AsyncReceiver<()> {
        let (sender, receiver) = oneshot::async_channel();
        self.timers.borrow_mut().insert((at, self.next_id()), sender);
        receiver
    }

    /// Fires the earliest timer, unless it is later than `limit`. Returns its time.
    pub(super) fn fire_timer(&self, limit: Nanos) -> Option<Nanos> {
        let mut timers = self.timers.borrow_mut();
        let ((at, _), sender) =
            timers.first_entry().filter(|it| it.key().0 <= limit)?.remove_entry();
        // The sleep may have been cancelled.
        let _ = sender.send(());
        Some(at)
    }

    /// Drops all tasks except the main one and the caller.
    pub(super) fn cancel_spawned(&self) {
        let cancelled = self.tasks.borrow_mut().split_off(&(MAIN + 1));
        drop(cancelled);
    }

    /// Tasks refer to their executor, so they must be dropped first.
    pub(super) fn cancel_all(&self) {
        drop(self.tasks.take());
    }
}
