//! Threads that put load on a cluster while a test runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};

/// Sets a stop flag when dropped, so that a panic does not wait for other threads forever.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Calls `step` on another thread, at least once and until `work` returns.
pub(crate) fn repeating<R>(mut step: impl FnMut() + Send, work: impl FnOnce() -> R) -> R {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(stop);
        scope.spawn(move || {
            step();
            while !stop.load(Ordering::Relaxed) {
                step();
            }
        });
        work()
    })
}

/// A thread that repeats a step until it is stopped or dropped.
pub(crate) struct Background<S> {
    stop: Sender<()>,
    thread: JoinHandle<S>,
}

impl<S: Default + Send + 'static> Background<S> {
    /// Starts the thread. `step` gets the thread's state, and the number of earlier steps.
    pub(crate) fn start(mut step: impl FnMut(&mut S, u64) + Send + 'static) -> Self {
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            let mut state = S::default();
            for number in (0..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)) {
                step(&mut state, number);
            }
            state
        });
        Self { stop, thread }
    }

    pub(crate) fn has_panicked(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the current step, and returns the state.
    pub(crate) fn stop(self) -> S {
        drop(self.stop);
        self.thread.join().unwrap()
    }
}
