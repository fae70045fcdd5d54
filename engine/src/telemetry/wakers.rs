//! Contains and reports the panics of callers' wakers, which run on a shard's thread.
//!
//! The wakers of some single-threaded runtimes panic on any other thread. The engine holds a waker
//! from outside its shards only through a [`GuardedSender`] or [`with_guarded_waker`].

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Instant;

use net::log_limiter::LogLimiter;

#[inline]
fn contain(use_waker: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(use_waker)).is_err() {
        log_panic();
    }
}

#[cold]
fn log_panic() {
    static LOGGED: Mutex<LogLimiter<()>> = Mutex::new(LogLimiter::new());
    if LOGGED.lock().is_ok_and(|mut logged| logged.allow((), "waker", Instant::now())) {
        tracing::error!(
            "a caller's waker panicked, so its task may never resume; use a runtime that allows \
             wake-ups from other threads, such as monoio with its `sync` feature"
        );
    }
}

/// Sends one value to a caller. Both sending and dropping wake the receiver, and neither panics.
#[derive(Debug)]
pub(crate) struct GuardedSender<T>(Option<oneshot::Sender<T>>);

impl<T> GuardedSender<T> {
    pub(crate) fn new(sender: oneshot::Sender<T>) -> Self {
        Self(Some(sender))
    }

    /// Drops the value if the caller has stopped waiting.
    pub(crate) fn send(mut self, value: T) {
        if let Some(sender) = self.0.take() {
            contain(|| drop(sender.send(value)));
        }
    }
}

impl<T> Drop for GuardedSender<T> {
    fn drop(&mut self) {
        if let Some(sender) = self.0.take() {
            contain(|| drop(sender));
        }
    }
}

/// Runs `future` with a waker that never panics, at the cost of an allocation per poll. Use it for
/// a channel that wakes its receiver under a lock, which a panic would poison.
pub(super) async fn with_guarded_waker<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| {
        let waker = Waker::from(Arc::new(GuardedWaker(Some(context.waker().clone()))));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

struct GuardedWaker(Option<Waker>);

impl Wake for GuardedWaker {
    fn wake(self: Arc<Self>) {
        contain(|| self.0.iter().for_each(Waker::wake_by_ref));
    }
}

impl Drop for GuardedWaker {
    fn drop(&mut self) {
        contain(|| drop(self.0.take()));
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    struct Panics;

    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("woken");
        }
    }

    #[test]
    fn a_dropped_sender_disconnects_although_the_waker_panics() {
        let (sender, receiver) = oneshot::async_channel::<()>();
        let mut receiver = pin!(receiver);
        let waker = Waker::from(Arc::new(Panics));
        let context = &mut Context::from_waker(&waker);
        assert!(receiver.as_mut().poll(context).is_pending());
        drop(GuardedSender::new(sender));
        assert!(matches!(receiver.poll(context), Poll::Ready(Err(_))));
    }
}
