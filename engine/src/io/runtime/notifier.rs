//! Works around a leak in glommio 0.9, which would cost one descriptor per shard and start.
//!
//! The header of each glommio task has an `Arc` of the executor's *notifier*, which owns an
//! eventfd. glommio frees a task without dropping that `Arc`, and offers no access to it. This
//! module releases the references of the engine's own tasks, so that glommio closes the eventfd
//! once nothing else uses it. See decision 0096.

use std::future::poll_fn;
use std::mem::offset_of;
use std::sync::Arc;
use std::sync::atomic::{AtomicI16, AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use glommio::LocalExecutor;

/// The tasks that [`LeakedReferences::detect`] spawns.
const PROBE_TASKS: usize = 2;

/// Fields like those of glommio's private task header, in the same order, which the compiler
/// therefore places alike. Rust does not promise that, so the result is checked before it is used.
#[allow(dead_code, reason = "only the layout is used")]
struct HeaderLayout {
    notifier: Arc<()>,
    state: u8,
    flag: bool,
    references: AtomicI16,
    awaiter: Option<Waker>,
    functions: &'static (),
}

/// The strong count of the notifier of this thread's executor.
pub(super) struct LeakedReferences(*const AtomicUsize);

impl LeakedReferences {
    /// Returns `None` unless a finished task is seen to leave exactly one reference behind. Never
    /// suspends.
    ///
    /// # Safety
    /// It must be polled with the waker of a glommio task.
    pub(super) async unsafe fn detect() -> Option<Self> {
        let find_count = || {
            poll_fn(|context| {
                let header = context.waker().data().cast::<*const AtomicUsize>();
                // SAFETY: the data of a glommio waker is the header of the running task.
                Poll::Ready(unsafe { header.byte_add(offset_of!(HeaderLayout, notifier)).read() })
            })
        };
        // The notifier is the only pointer that tasks of different types have in common.
        let address = find_count().await;
        if address.is_null() || glommio::spawn_local(find_count()).await != address {
            return None;
        }
        // SAFETY: the allocation of an `Arc` starts with its strong count, and the executor keeps
        // this one alive.
        let count = unsafe { &*address };
        let before = count.load(Ordering::Relaxed);
        glommio::spawn_local(async {}).await;
        (count.load(Ordering::Relaxed) == before + 1).then_some(Self(address))
    }

    /// Releases the references of the probes and of `tasks` other tasks.
    ///
    /// # Safety
    /// That many tasks must have finished on this executor, and none of their wakers may be left.
    pub(super) unsafe fn release(self, _executor: &LocalExecutor, tasks: usize) {
        // SAFETY: the executor has a reference of its own, so the count is valid and stays above 0.
        let count = unsafe { &*self.0 };
        let before = count.fetch_sub(PROBE_TASKS + tasks, Ordering::Release);
        assert!(before > PROBE_TASKS + tasks, "the executor still refers to its notifier");
    }
}
