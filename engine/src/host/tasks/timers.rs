//! The timers of tasks. The event loop ends its own sleep for them, so they need no second reactor.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::io::runtime;

/// Stands for a duration that no `Instant` can hold.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The deadline of a timer, and a number that no other timer has.
type Key = (Instant, u64);

#[derive(Default)]
pub(in crate::host) struct Timers {
    waiting: RefCell<BTreeMap<Key, Waker>>,
    last_number: Cell<u64>,
}

impl Timers {
    pub(in crate::host) fn sleep(self: &Rc<Self>, duration: Duration) -> Sleep {
        self.last_number.set(self.last_number.get() + 1);
        let key = (Instant::now() + duration.min(FOREVER), self.last_number.get());
        Sleep { timers: Rc::clone(self), key }
    }

    pub(in crate::host) fn time_to_next(&self) -> Option<Duration> {
        let (deadline, _) = *self.waiting.borrow().first_key_value()?.0;
        Some(deadline.saturating_duration_since(Instant::now()))
    }

    /// Removes a timer that is due, and returns its waker.
    pub(in crate::host) fn take_due(&self, now: Instant) -> Option<Waker> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
    }
}

/// A timer from [`ShardHandle::sleep`](crate::ShardHandle::sleep), to be awaited on the same shard.
#[must_use = "it does nothing unless it is awaited"]
pub struct Sleep {
    timers: Rc<Timers>,
    key: Key,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if Instant::now() >= self.key.0 {
            return Poll::Ready(());
        }
        // Dropping a waker may run any code, so it follows the end of the borrow.
        let earlier = self.timers.waiting.borrow_mut().insert(self.key, context.waker().clone());
        if earlier.is_none() {
            // A task of glommio's own runs while the loop is paused.
            runtime::resume_loop();
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let waker = self.timers.waiting.borrow_mut().remove(&self.key);
        drop(waker);
    }
}

impl std::fmt::Debug for Sleep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sleep").field("deadline", &self.key.0).finish_non_exhaustive()
    }
}
