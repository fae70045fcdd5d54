//! Background threads: their handles, periodic tasks, and the requests that those send.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use engine::{Client, GroupId, Op, Outcome, Pending};

/// A thread that ends when its channel `S` is closed. Dropping the handle stops it.
#[derive(Debug)]
pub(crate) struct Thread<S>(Option<(S, JoinHandle<()>)>);

impl<S> Thread<S> {
    pub(crate) fn spawn(
        name: &str,
        stop: S,
        run: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<Self> {
        Ok(Self(Some((stop, std::thread::Builder::new().name(name.into()).spawn(run)?))))
    }
}

/// A thread that runs a task at an interval.
pub(crate) type Periodic = Thread<Sender<()>>;

impl Periodic {
    pub(crate) fn start(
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
    pub(crate) fn start_paced(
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

/// The requests in flight of a periodic task, each with its ticket.
#[derive(Default)]
pub(crate) struct InFlight(Vec<(u64, Pending)>);

impl InFlight {
    pub(crate) fn send(&mut self, client: &Client, requests: Vec<(u64, GroupId, Op)>) {
        self.0.extend(requests.into_iter().map(|(ticket, group, op)| match op {
            Op::Write(entry) => (ticket, client.write(group, entry)),
            Op::Read(query) | Op::ReadHere(query) => (ticket, client.read(group, query)),
            Op::Admin(step) => (ticket, client.admin(group, *step)),
        }));
    }

    /// Reports the outcomes that have arrived, after waiting up to `wait` for the first.
    pub(crate) fn collect(&mut self, mut wait: Duration, mut report: impl FnMut(u64, Outcome)) {
        self.0.retain(|(ticket, pending)| {
            let outcome = pending.wait_timeout(std::mem::take(&mut wait));
            outcome.map(|outcome| report(*ticket, outcome)).is_none()
        });
    }
}
