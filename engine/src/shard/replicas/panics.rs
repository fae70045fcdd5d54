//! Confines a panic of a state machine to one operation or, if the state may have changed, to its
//! replica.
//!
//! In the latter case the state machine is not called again. Its replica stops before or after the
//! next poll of Raft, where no caller is in the middle of its queues. It is then reloaded, unless
//! replaying its log would repeat the panic.
//!
//! Otherwise the shard may have missed work of the state machine, such as a message to send. It
//! asks for that work again.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use raft_core::{GroupId, Storage, Tick};

use crate::api::panics::panic_message;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::{Context, Effects, Shard};

/// What follows a panic that may have damaged the state.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) enum AfterPanic {
    /// The replica stops until its node restarts.
    Stop,
    /// The replica starts again from its snapshot and log.
    Reload,
}

/// The state machines that have panicked, and whose replicas still run.
#[derive(Debug, Default)]
pub(in crate::shard) struct Panics {
    /// False in simulations, where a panic is a finding.
    is_enabled: bool,
    has_caught: Cell<bool>,
    caught: RefCell<Vec<(GroupId, String, AfterPanic)>>,
    /// The groups in which a [`Panics::query`] has failed, and the earliest time to ask them again.
    to_ask_again: RefCell<BTreeSet<GroupId>>,
    next_repetition: Tick,
}

impl Panics {
    /// Calls the state machine of `group`. Returns `None` if it panics, or has panicked before.
    #[inline(always)]
    pub(in crate::shard) fn guard<T>(&self, group: GroupId, call: impl FnOnce() -> T) -> Option<T> {
        self.guard_with(group, AfterPanic::Stop, call)
    }

    /// Like [`Panics::guard`], for a call that a replay of the log does not repeat.
    #[inline(always)]
    pub(in crate::shard) fn guard_unlogged<T>(
        &self,
        group: GroupId,
        call: impl FnOnce() -> T,
    ) -> Option<T> {
        self.guard_with(group, AfterPanic::Reload, call)
    }

    #[inline(always)]
    fn guard_with<T>(
        &self,
        group: GroupId,
        after: AfterPanic,
        call: impl FnOnce() -> T,
    ) -> Option<T> {
        if self.contains(group) {
            return None;
        }
        catch_unwind(AssertUnwindSafe(call)).map_err(|panic| self.record(group, panic, after)).ok()
    }

    /// Like [`Panics::guard`], for a method that changes nothing. A panic stops no replica.
    #[inline(always)]
    pub(in crate::shard) fn query<T>(&self, group: GroupId, call: impl FnOnce() -> T) -> Option<T> {
        if self.contains(group) {
            return None;
        }
        catch_unwind(AssertUnwindSafe(call)).map_err(|panic| self.log(group, panic)).ok()
    }

    /// Returns when [`Shard::repeat_queries`] has work.
    #[inline]
    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        (!self.to_ask_again.borrow().is_empty()).then_some(self.next_repetition)
    }

    pub(in crate::shard) fn has_caught(&self) -> bool {
        self.has_caught.get()
    }

    #[inline(always)]
    pub(in crate::shard) fn contains(&self, group: GroupId) -> bool {
        self.has_caught.get() && self.is_listed(group)
    }

    #[cold]
    fn is_listed(&self, group: GroupId) -> bool {
        self.caught.borrow().iter().any(|(other, ..)| *other == group)
    }

    #[cold]
    fn log(&self, group: GroupId, panic: Box<dyn Any + Send>) {
        let cause = self.cause(panic);
        tracing::error!(%group, cause, "a state machine operation failed");
        self.to_ask_again.borrow_mut().insert(group);
    }

    #[cold]
    fn record(&self, group: GroupId, panic: Box<dyn Any + Send>, after: AfterPanic) {
        self.add(group, self.cause(panic), after);
    }

    fn cause(&self, panic: Box<dyn Any + Send>) -> String {
        if !self.is_enabled {
            resume_unwind(panic);
        }
        format!("panic: {}", panic_message(&*panic))
    }

    fn add(&self, group: GroupId, cause: String, after: AfterPanic) {
        self.has_caught.set(true);
        self.caught.borrow_mut().push((group, cause, after));
    }
}

impl<S: Storage> Shard<S> {
    /// Makes a panic of a state machine stop its replica, instead of unwinding the shard.
    pub(crate) fn catch_panics(&mut self) {
        self.ctx.panics.is_enabled = true;
    }

    #[inline(always)]
    pub(in crate::shard) fn stop_panicked(&mut self, io: &mut impl Effects) {
        while self.ctx.panics.has_caught() {
            // It stays listed meanwhile, so that its suspended read does not continue.
            let (group, cause, after) = self.ctx.panics.caught.get_mut()[0].clone();
            match after {
                AfterPanic::Stop => self.stop_failed(group, &cause, io),
                AfterPanic::Reload => self.reload(group, &cause, io),
            }
            self.ctx.panics.caught.get_mut().remove(0);
            self.ctx.panics.has_caught.set(!self.ctx.panics.caught.get_mut().is_empty());
        }
    }

    /// Asks the state machines whose queries have failed for their mail, timers, deadlines and
    /// splits. Does so once per election timeout at most, because they may panic each time.
    #[inline]
    pub(in crate::shard) fn repeat_queries(&mut self) {
        if self.ctx.panics.next_deadline().is_some_and(|at| at <= self.ctx.now) {
            self.ctx.panics.next_repetition = self.ctx.after_timeouts(1);
            for group in self.ctx.panics.to_ask_again.take() {
                self.schedule_own_commands(group);
                self.notice_splits(group);
            }
        }
    }

    /// Returns the error for the request of a failed [`Panics::query`], or `None` if the method was
    /// not called because of an earlier panic.
    #[cold]
    pub(in crate::shard) fn error_after_panic(&mut self, group: GroupId) -> Option<RequestError> {
        (!self.ctx.panics.contains(group)).then(|| {
            self.ctx.check_intact(group, true, AfterPanic::Reload);
            RequestError::MACHINE_FAILED
        })
    }

    /// Fails the request of a failed [`Panics::query`].
    #[cold]
    pub(in crate::shard) fn reject_after_panic(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let error = self.error_after_panic(group).unwrap_or(RequestError::Stopped);
        self.reject(group, to, error, io);
    }

    /// Stops a replica whose state machine has failed.
    #[cold]
    pub(in crate::shard) fn stop_failed(
        &mut self,
        group: GroupId,
        cause: &str,
        io: &mut impl Effects,
    ) {
        tracing::error!(
            %group, cause,
            "replica stopped: its state machine failed. Other groups are unaffected; remove the \
             cause and restart the node"
        );
        if self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped) {
            self.stop_faulted(group, &format!("its state machine failed: {cause}"), io);
        }
    }
}

impl<S: Storage> Context<S> {
    /// Call it after a failed [`Panics::query`] that could change the state temporarily.
    #[cold]
    pub(in crate::shard) fn check_intact(&self, group: GroupId, default: bool, after: AfterPanic) {
        let Some(replica) = self.replicas.get(group) else { return };
        let is_intact = || replica.machine.is_intact().unwrap_or(default);
        if self.panics.guard_with(group, after, is_intact) == Some(false) {
            self.panics.add(group, "a panic interrupted a temporary change".to_owned(), after);
        }
    }
}
