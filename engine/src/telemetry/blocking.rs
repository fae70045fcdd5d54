//! Detects and reports blocking calls on a shard's thread, where they would wait for themselves.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use net::log_limiter::LogLimiter;

thread_local! {
    static IS_SHARD: Cell<bool> = const { Cell::new(false) };
    static LOGGED: RefCell<LogLimiter<()>> = const { RefCell::new(LogLimiter::new()) };
}

/// Marks the calling thread as a shard's.
pub(crate) fn forbid() {
    IS_SHARD.set(true);
}

/// Whether the calling thread is a shard's.
pub(crate) fn is_forbidden() -> bool {
    IS_SHARD.get()
}

/// Returns true, and logs an error, if `call` is about to block a shard's thread.
pub(crate) fn refuse(call: &str) -> bool {
    let is_new =
        |logged: &RefCell<LogLimiter<()>>| logged.borrow_mut().allow((), call, Instant::now());
    if is_forbidden() && LOGGED.try_with(is_new).unwrap_or(false) {
        tracing::error!(call, "blocking call refused on a shard's thread; await it in a task");
    }
    is_forbidden()
}
