//! Runs the jobs of a router, and ends their waits at their deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Waker};

use super::Completion;
use super::link::{Call, Event, Link, Wait};
use crate::error::Failure;

/// After its reply, a job may take this long to release its locks. Then waiters release them.
const CLEANUP_MS: u64 = 30_000;

pub(super) type JobFuture = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct Job<T> {
    future: JobFuture,
    /// `None` once it has a reply.
    caller: Option<T>,
    deadline_ms: u64,
    /// The end of the current wait.
    timer_ms: u64,
    wait: Wait,
    /// Its call is in a logged batch, and so may take effect.
    is_sent: bool,
}

/// The suspended jobs, by the ID of their wait. An event for a wait that has ended is ignored.
pub(super) struct Jobs<T> {
    link: Link,
    waiting: BTreeMap<u64, Box<Job<T>>>,
    timers: BTreeSet<(u64, u64)>,
    finished: Vec<(T, Completion)>,
    /// The waits that the router has not seen yet.
    begun: Vec<u64>,
}

impl<T> Jobs<T> {
    pub(super) fn new(link: Link) -> Self {
        let (waiting, timers, finished, begun) = Default::default();
        Self { link, waiting, timers, finished, begun }
    }

    pub(super) fn start(&mut self, future: JobFuture, timeout_ms: u64, caller: T) {
        let deadline_ms = self.link.shared().now_ms.saturating_add(timeout_ms);
        let job = Job {
            future,
            caller: Some(caller),
            deadline_ms,
            timer_ms: 0,
            wait: Wait::Turn,
            is_sent: false,
        };
        self.advance(Box::new(job));
    }

    /// Runs a job up to its next wait.
    fn advance(&mut self, mut job: Box<Job<T>>) {
        self.link.shared().wait_id += 1;
        let poll = job.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let mut shared = self.link.shared();
        if let Some(completion) = shared.completion.take() {
            self.finished.extend(job.caller.take().map(|caller| (caller, completion)));
            job.deadline_ms = shared.now_ms + CLEANUP_MS;
        }
        let Some(wait) = shared.wait.take() else {
            return assert!(poll.is_ready() && job.caller.is_none(), "a job ends with a reply");
        };
        job.timer_ms = match wait {
            Wait::Sleep(ms) => job.deadline_ms.min(shared.now_ms + ms),
            // Under overload, each waiter would otherwise get its turn just before its deadline.
            Wait::Turn => job.deadline_ms - job.deadline_ms.saturating_sub(shared.now_ms) / 4,
            Wait::Call(_) | Wait::Request(..) | Wait::ReadOn(..) | Wait::Answers(_) => {
                job.deadline_ms
            }
        };
        job.wait = wait;
        job.is_sent = false;
        self.timers.insert((job.timer_ms, shared.wait_id));
        self.begun.push(shared.wait_id);
        self.waiting.insert(shared.wait_id, job);
    }

    fn resume(&mut self, id: u64, event: Event) {
        let Some(job) = self.waiting.remove(&id) else { return };
        self.timers.remove(&(job.timer_ms, id));
        self.link.shared().event = Some(event);
        self.advance(job);
    }

    /// Resumes the jobs whose waits have ended. Returns the waits that have begun.
    pub(super) fn run(&mut self) -> Vec<u64> {
        let now_ms = self.link.shared().now_ms;
        loop {
            let woken = std::mem::take(&mut self.link.shared().woken);
            if !woken.is_empty() {
                woken.into_iter().for_each(|(id, event)| self.resume(id, event));
                continue;
            }
            let Some(&(_, id)) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms) else {
                return std::mem::take(&mut self.begun);
            };
            let event = match &self.waiting[&id] {
                job if matches!(job.wait, Wait::Sleep(_)) && now_ms < job.deadline_ms => {
                    Event::Ready
                }
                job if job.is_sent => Event::Failed(Failure::Uncertain),
                _ => Event::TimedOut,
            };
            self.resume(id, event);
        }
    }

    /// Ends the time of some callers. A call that was sent still gets its response.
    pub(super) fn cancel_where(&mut self, mut is_cancelled: impl FnMut(&T) -> bool) {
        for (id, job) in &mut self.waiting {
            if job.caller.as_ref().is_some_and(&mut is_cancelled) {
                job.deadline_ms = 0;
                if !job.is_sent {
                    self.link.shared().woken.push((*id, Event::TimedOut));
                }
            }
        }
    }

    /// Returns a wait, unless it has ended.
    pub(super) fn wait(&self, id: u64) -> Option<&Wait> {
        self.waiting.get(&id).map(|job| &job.wait)
    }

    pub(super) fn call(&self, id: u64) -> Option<&Call> {
        match self.wait(id)? {
            Wait::Call(call) => Some(call),
            _ => None,
        }
    }

    pub(super) fn mark_sent(&mut self, id: u64) {
        if let Some(job) = self.waiting.get_mut(&id) {
            job.is_sent = true;
        }
    }

    pub(super) fn next_timer_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn take_finished(&mut self) -> Vec<(T, Completion)> {
        std::mem::take(&mut self.finished)
    }
}
