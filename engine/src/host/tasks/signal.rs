//! The waker of a task, and the queue of woken tasks.
//!
//! glommio's wakers are not used: it could park with the task runnable, and it panics when other
//! threads queue too many wake-ups.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Wake;

use crate::host::mesh;
use crate::io::runtime;

thread_local! {
    /// Identifies the shard that runs on this thread. Never dereferenced.
    static SHARD: Cell<*const mesh::Waker> = const { Cell::new(std::ptr::null()) };
    /// The slots of that shard's woken tasks.
    static READY: RefCell<VecDeque<usize>> = const { RefCell::new(VecDeque::new()) };
}

/// Sets the shard whose tasks run on this thread.
pub(super) fn set_shard(shard: Option<&Arc<mesh::Waker>>) {
    SHARD.set(shard.map_or(std::ptr::null(), Arc::as_ptr));
}

/// Calls `act` with the slots of this thread's woken tasks, oldest first.
pub(super) fn with_ready<R>(act: impl FnOnce(&mut VecDeque<usize>) -> R) -> R {
    READY.with_borrow_mut(act)
}

/// The part of a task that any thread may touch.
pub(super) struct Signal {
    shard: Arc<mesh::Waker>,
    slot: AtomicUsize,
    /// A poll is due, so further wake-ups queue nothing.
    is_woken: AtomicBool,
    is_cancelled: AtomicBool,
}

impl Signal {
    /// Creates the signal of a task that has not started.
    pub(super) fn new(shard: Arc<mesh::Waker>) -> Arc<Self> {
        Arc::new(Self { shard, slot: 0.into(), is_woken: true.into(), is_cancelled: false.into() })
    }

    /// Queues the first poll.
    pub(super) fn start(&self, slot: usize) {
        self.slot.store(slot, Ordering::Relaxed);
        self.enqueue();
    }

    /// Consumes the wake-up before a poll. Returns false if there is none: the queue entry was left
    /// by an earlier task in this slot.
    pub(super) fn take_wakeup(&self) -> bool {
        self.is_woken.swap(false, Ordering::AcqRel)
    }

    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Relaxed)
    }

    pub(super) fn cancel(self: &Arc<Self>) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.wake_by_ref();
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    fn enqueue(&self) {
        let slot = self.slot.load(Ordering::Relaxed);
        if SHARD.get() != Arc::as_ptr(&self.shard) {
            return self.shard.wake_task(slot);
        }
        let is_first = with_ready(|ready| {
            ready.push_back(slot);
            ready.len() == 1
        });
        // The loop does not park while a task is queued.
        if is_first {
            runtime::resume_loop();
        }
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.enqueue();
        }
    }
}
