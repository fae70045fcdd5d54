//! Polls an embedder's tasks, and drives their timers and sockets.

use std::time::{Duration, Instant};

use net::{SocketId, Sockets};

use super::Host;
use super::tasks::Endpoints;

impl Host {
    /// Polls woken tasks within `budget`. Returns whether any was polled.
    pub(super) fn run_tasks(&mut self, budget: &mut Duration) -> bool {
        self.pacing.is_enabled() && {
            self.handle.tasks().queue(self.receiver.take_woken_tasks());
            self.handle.tasks().run(budget)
        }
    }

    #[inline]
    pub(super) fn fire_task_timers(&mut self, now: Instant) {
        while let Some(waker) = self.handle.timers().take_due(now) {
            self.handle.tasks().contain(|| waker.wake());
        }
    }

    pub(super) fn is_task_socket(&self, id: SocketId) -> bool {
        self.handle.endpoints().borrow().owns(id)
    }

    /// Whether a task waits for a poll, or has changed a socket since the last flush.
    pub(super) fn has_task_work(&self) -> bool {
        self.handle.tasks().has_ready() || self.handle.endpoints().borrow().has_changes()
    }

    #[inline]
    pub(super) fn flush_task_sockets(&mut self) {
        if self.handle.endpoints().borrow().has_changes() {
            self.with_endpoints(Endpoints::flush);
        }
    }

    /// Calls `act`, and then the wakers of the tasks that can go on.
    #[inline(never)]
    pub(super) fn with_endpoints(&mut self, act: impl FnOnce(&mut Endpoints, &mut Sockets)) {
        let endpoints = self.handle.endpoints();
        act(&mut endpoints.borrow_mut(), &mut self.sockets);
        let take_woken = || endpoints.borrow_mut().take_woken();
        std::iter::from_fn(take_woken).for_each(|it| self.handle.tasks().contain(|| it.wake()));
    }
}
