//! The handles of background threads.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// A thread that ends when its channel `S` is closed. Dropping the handle stops it.
#[derive(Debug)]
pub struct Thread<S>(Option<(S, JoinHandle<()>)>);

impl<S> Thread<S> {
    /// Starts a thread that must end once `stop` is dropped.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub fn spawn(
        name: &str,
        stop: S,
        run: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<Self> {
        Ok(Self(Some((stop, std::thread::Builder::new().name(name.into()).spawn(run)?))))
    }
}

/// A thread that runs a task at an interval.
pub type Periodic = Thread<Sender<()>>;

impl Periodic {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the system refuses it.
    pub fn start(
        name: &str,
        interval: Duration,
        mut task: impl FnMut() + Send + 'static,
    ) -> std::io::Result<Self> {
        Self::start_paced(name, interval, move || {
            task();
            interval
        })
    }

    /// Like [`Periodic::start`], for a task that returns the time until its next run.
    ///
    /// # Errors
    /// If the system refuses the thread.
    pub fn start_paced(
        name: &str,
        mut interval: Duration,
        mut task: impl FnMut() -> Duration + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                interval = task();
            }
        };
        Self::spawn(name, stop, run)
    }
}

impl<S> Drop for Thread<S> {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic has already been reported on standard error.
            let _ = thread.join();
        }
    }
}
