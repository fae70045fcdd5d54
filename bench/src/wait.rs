//! Waits for conditions and for threads.

use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::error::BenchError;

/// Calls `is_done` every `interval` until it returns true. `what` names the awaited event in the
/// timeout error.
pub(crate) fn poll(
    what: &str,
    interval: Duration,
    timeout: Duration,
    mut is_done: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let started = Instant::now();
    while !is_done()? {
        if started.elapsed() > timeout {
            return Err(BenchError::Timeout { what: what.to_owned(), seconds: timeout.as_secs() });
        }
        thread::sleep(interval);
    }
    Ok(())
}

/// Returns the result of a thread, or propagates its panic.
pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `work` on one thread per item, and returns the results or the first error.
pub(crate) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T, BenchError> + Sync,
) -> Result<Vec<T>, BenchError> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(join).collect()
    })
}
