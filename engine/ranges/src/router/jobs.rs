//! Runs the jobs of a router, and ends their waits at their deadlines.
//!
//! Most requests have one key, and get their reply from their first call. So such a job starts
//! *lazily*: with that call, but without a future or a timer. Any other event creates the future,
//! which makes the same call and then gets the event.

use std::collections::BTreeSet;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll, Waker};

use slab::Slab;

use super::link::{Call, Event, Link, Payload, Route, Spawned, Wait, WaitId};
use super::{Completion, Output, OwnedSingle, transaction};
use crate::error::Failure;
use crate::wire::{Class, Received};

/// A lazy job gets its future and its timer up to this long before its deadline. So the search for
/// those jobs is rare.
const LAZY_MARGIN_MS: u64 = 100;
/// An idle router keeps the memory for this many jobs.
const SPARE_JOBS_MAX: usize = 1024;

pub(super) type JobFuture = Pin<Box<dyn Future<Output = ()>>>;

struct Job<T> {
    /// `None` while the job is lazy.
    future: Option<JobFuture>,
    /// `None` once it has a reply.
    caller: Option<T>,
    /// Once its caller has dropped the other reference, the job begins no logged call.
    presence: Option<Weak<()>>,
    began_ms: u64,
    deadline_ms: u64,
    /// The serial number and the end of the current wait.
    serial: u64,
    timer_ms: u64,
    wait: Wait,
    /// Its call is in a logged batch, and so may take effect.
    is_sent: bool,
    /// The wait of the job that has started it.
    parent: Option<WaitId>,
}

impl<T> Job<T> {
    /// Returns whether it is about to write for a caller that has left.
    fn is_unwanted(&self) -> bool {
        self.caller.is_some()
            && self.presence.as_ref().is_some_and(|presence| presence.strong_count() == 0)
            && matches!(&self.wait, Wait::Call(call) if call.route.is_logged)
    }

    fn cancel(&mut self, slot: usize, link: &Link) {
        self.deadline_ms = 0;
        if !self.is_sent && !matches!(self.wait, Wait::Children(_)) {
            link.shared().woken.push((WaitId { serial: self.serial, slot }, Event::TimedOut));
        }
    }
}

/// The suspended jobs. An event for a wait that has ended is ignored.
pub(super) struct Jobs<T> {
    link: Link,
    all: Slab<Job<T>>,
    timers: BTreeSet<(u64, WaitId)>,
    lazy_count: usize,
    /// No lazy job has an earlier deadline.
    lazy_deadline_ms: u64,
    finished: Vec<(T, Completion)>,
    /// The waits that the router has not seen yet.
    begun: Vec<WaitId>,
    /// An empty buffer to exchange for the events.
    spare_events: Vec<(WaitId, Event)>,
}

impl<T> Jobs<T> {
    pub(super) fn new(link: Link) -> Self {
        let (all, timers, finished, begun, spare_events) = Default::default();
        let (lazy_count, lazy_deadline_ms) = (0, u64::MAX);
        Self { link, all, timers, lazy_count, lazy_deadline_ms, finished, begun, spare_events }
    }

    pub(super) fn start(&mut self, future: JobFuture, timeout_ms: u64, caller: T) {
        self.start_attended(future, timeout_ms, caller, None);
    }

    /// Like [`Jobs::start`]. The job writes only while `presence` has a strong reference.
    pub(super) fn start_attended(
        &mut self,
        future: JobFuture,
        timeout_ms: u64,
        caller: T,
        presence: Option<Weak<()>>,
    ) {
        let deadline_ms = self.link.now_ms().saturating_add(timeout_ms);
        self.insert(Spawned { future, deadline_ms, parent: None }, Some(caller), presence);
    }

    fn insert(&mut self, job: Spawned, caller: Option<T>, presence: Option<Weak<()>>) {
        let Spawned { future, deadline_ms, parent } = job;
        let slot = self.all.insert(Job {
            future: Some(future),
            caller,
            presence,
            began_ms: self.link.now_ms(),
            deadline_ms,
            serial: 0,
            timer_ms: 0,
            wait: Wait::Turn,
            is_sent: false,
            parent,
        });
        self.advance(slot);
    }

    /// Starts the job of a request on one key, lazily if it can make its call at once.
    pub(super) fn start_single(
        &mut self,
        (single, class): (OwnedSingle, Class),
        timeout_ms: u64,
        caller: T,
    ) {
        let mut shared = self.link.shared();
        let is_logged = single.borrow().is_command;
        if timeout_ms <= LAZY_MARGIN_MS || (is_logged && !shared.has_reached_cluster) {
            drop(shared);
            let future =
                transaction::run(self.link.clone(), single.into_steps(), None, class, None);
            return self.start(Box::pin(future), timeout_ms, caller);
        }
        shared.wait_id.serial += 1;
        let (serial, deadline_ms) =
            (shared.wait_id.serial, shared.now_ms.saturating_add(timeout_ms));
        let payload = Payload::Single(single, shared.new_attempt());
        let slot = self.all.insert(Job {
            future: None,
            caller: Some(caller),
            presence: None,
            began_ms: shared.now_ms,
            deadline_ms,
            serial,
            timer_ms: deadline_ms,
            wait: Wait::Call(Call {
                route: Route { class, is_logged },
                payload,
                was_redirected: false,
                has_ticked: false,
            }),
            is_sent: false,
            parent: None,
        });
        self.lazy_count += 1;
        self.lazy_deadline_ms = self.lazy_deadline_ms.min(deadline_ms);
        self.begun.push(WaitId { serial, slot });
    }

    /// Gives a lazy job its future, which continues the same wait.
    fn create_future(&mut self, slot: usize) {
        let job = &mut self.all[slot];
        let Wait::Call(Call { route, payload: Payload::Single(single, attempt), .. }) =
            mem::replace(&mut job.wait, Wait::Turn)
        else {
            unreachable!("a lazy job waits for its first call");
        };
        let (link, steps) = (self.link.clone(), single.into_steps());
        let future =
            transaction::run(link, steps, None, route.class, Some((attempt, job.began_ms)));
        let _ = poll(job.future.insert(Box::pin(future)));
        let Some(call @ Wait::Call(_)) = self.link.shared().wait.take() else {
            unreachable!("a request on one key begins with its call");
        };
        job.wait = call;
        self.lazy_count -= 1;
        self.timers.insert((job.timer_ms, WaitId { serial: job.serial, slot }));
    }

    /// Runs a job up to its next wait, and then the jobs that it has started.
    fn advance(&mut self, slot: usize) {
        let job = &mut self.all[slot];
        let id = WaitId { serial: self.link.shared().wait_id.serial + 1, slot };
        self.link.shared().wait_id = id;
        self.link.shared().deadline_ms = job.deadline_ms;
        let has_ended = job.future.as_mut().is_some_and(|future| poll(future).is_ready());
        let (now_ms, completion) = (self.link.now_ms(), self.link.shared().completion.take());
        if let Some(completion) = completion {
            self.finished.extend(job.caller.take().map(|caller| (caller, completion)));
        }
        job.deadline_ms = self.link.shared().deadline_ms;
        let wait = self.link.shared().wait.take();
        if let Some(wait) = wait {
            job.timer_ms = match wait {
                Wait::Sleep(ms) => job.deadline_ms.min(now_ms.saturating_add(ms)),
                // Under overload, each waiter would otherwise get its turn just before its
                // deadline.
                Wait::Turn => job.deadline_ms - job.deadline_ms.saturating_sub(now_ms) / 4,
                _ => job.deadline_ms,
            };
            // The timers of its children end its wait.
            if !matches!(wait, Wait::Children(_)) {
                self.timers.insert((job.timer_ms, id));
                self.begun.push(id);
            }
            (job.serial, job.wait, job.is_sent) = (id.serial, wait, false);
            if job.is_unwanted() {
                job.cancel(slot, &self.link);
            }
        } else {
            assert!(has_ended && job.caller.is_none(), "a job ends with a reply");
            self.all.remove(slot).parent.into_iter().for_each(|parent| self.end_child(parent));
        }
        self.start_spawned();
    }

    fn start_spawned(&mut self) {
        if !self.link.shared().spawned.is_empty() {
            let spawned = mem::take(&mut self.link.shared().spawned);
            spawned.into_iter().for_each(|job| self.insert(job, None, None));
        }
    }

    fn end_child(&mut self, parent: WaitId) {
        let Wait::Children(count) = &mut self.all[parent.slot].wait else {
            unreachable!("a job outlasts its children");
        };
        *count -= 1;
        if *count == 0 {
            self.link.shared().woken.push((parent, Event::Ready));
        }
    }

    fn resume(&mut self, id: WaitId, event: Event) {
        let Some(job) = self.all.get_mut(id.slot).filter(|job| job.serial == id.serial) else {
            return;
        };
        let timer_ms = job.timer_ms;
        if job.future.is_none() {
            if let Event::Response(Received::Reply(reply)) = event {
                let completion = Completion::new(Ok(Output::Reply(reply)));
                self.finished.extend(job.caller.take().map(|caller| (caller, completion)));
                self.lazy_count -= 1;
                return drop(self.all.remove(id.slot));
            }
            self.create_future(id.slot);
        }
        self.timers.remove(&(timer_ms, id));
        self.link.shared().event = Some(event);
        self.advance(id.slot);
    }

    /// Resumes the jobs whose waits have ended. Swaps the waits that have begun into `begun`, which
    /// must be empty.
    pub(super) fn run(&mut self, begun: &mut Vec<WaitId>) {
        let now_ms = self.link.shared().now_ms;
        self.start_spawned();
        loop {
            if !self.link.shared().woken.is_empty() {
                let spare = mem::take(&mut self.spare_events);
                let mut events = mem::replace(&mut self.link.shared().woken, spare);
                events.drain(..).for_each(|(id, event)| self.resume(id, event));
                self.spare_events = events;
                continue;
            }
            if self.lazy_deadline_ms <= now_ms {
                self.time_lazy_jobs(now_ms + LAZY_MARGIN_MS);
            }
            let Some(&(_, id)) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms) else {
                break;
            };
            let event = match &self.all[id.slot] {
                job if matches!(job.wait, Wait::Sleep(_)) && now_ms < job.deadline_ms => {
                    Event::Ready
                }
                job if job.is_sent => Event::Failed(Failure::Uncertain),
                _ => Event::TimedOut,
            };
            self.resume(id, event);
        }
        if self.lazy_count == 0 {
            self.lazy_deadline_ms = u64::MAX;
        }
        if self.all.is_empty() && self.all.capacity() > SPARE_JOBS_MAX {
            (self.all, self.spare_events) = (Slab::new(), Vec::new());
        }
        mem::swap(begun, &mut self.begun);
    }

    /// Gives timers to the lazy jobs whose deadlines are not after `until_ms`.
    fn time_lazy_jobs(&mut self, until_ms: u64) {
        let lazy = self.all.iter().filter(|(_, job)| job.future.is_none());
        let (due, later): (Vec<_>, Vec<_>) =
            lazy.map(|(slot, job)| (job.timer_ms, slot)).partition(|(at_ms, _)| *at_ms <= until_ms);
        self.lazy_deadline_ms = later.into_iter().min().map_or(u64::MAX, |(at_ms, _)| at_ms);
        due.into_iter().for_each(|(_, slot)| self.create_future(slot));
    }

    /// Ends the time of some callers. A call that was sent still gets its response.
    pub(super) fn cancel_where(&mut self, mut is_cancelled: impl FnMut(&T) -> bool) {
        let mut parents = BTreeSet::new();
        for (slot, job) in &mut self.all {
            if job.caller.as_ref().is_some_and(&mut is_cancelled) {
                parents.extend(matches!(job.wait, Wait::Children(_)).then_some(slot));
                job.cancel(slot, &self.link);
            }
        }
        for (slot, job) in self.all.iter_mut().take_while(|_| !parents.is_empty()) {
            if job.parent.is_some_and(|parent| parents.contains(&parent.slot)) {
                job.cancel(slot, &self.link);
            }
        }
    }

    /// Returns a wait, unless it has ended.
    pub(super) fn wait(&self, id: WaitId) -> Option<&Wait> {
        self.all.get(id.slot).filter(|job| job.serial == id.serial).map(|job| &job.wait)
    }

    pub(super) fn call(&self, id: WaitId) -> Option<&Call> {
        match self.wait(id)? {
            Wait::Call(call) => Some(call),
            _ => None,
        }
    }

    /// The wait must not have ended.
    pub(super) fn mark_sent(&mut self, id: WaitId) {
        self.all[id.slot].is_sent = true;
    }

    pub(super) fn next_timer_ms(&self) -> Option<u64> {
        let lazy = (self.lazy_count > 0).then_some(self.lazy_deadline_ms);
        self.timers.first().map(|(at_ms, _)| *at_ms).into_iter().chain(lazy).min()
    }

    pub(super) fn drain_finished(&mut self) -> impl Iterator<Item = (T, Completion)> {
        self.finished.drain(..)
    }
}

fn poll(future: &mut JobFuture) -> Poll<()> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}
