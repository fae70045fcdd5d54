//! Confines a panic of a state machine to its replica.
//!
//! The state machine is not called again. Its replica stops before or after the next poll of Raft,
//! where no caller is in the middle of its queues.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use raft_core::{GroupId, Storage};

use super::{Effects, Shard};
use crate::api::panics::panic_message;

/// The state machines that have panicked, and whose replicas still run.
#[derive(Debug, Default)]
pub(super) struct Panics {
    /// False in simulations, where a panic is a finding.
    is_enabled: bool,
    has_caught: Cell<bool>,
    caught: RefCell<Vec<(GroupId, String)>>,
}

impl Panics {
    /// Calls the state machine of `group`. Returns `None` if it panics, or has panicked before.
    #[inline(always)]
    pub(super) fn guard<T>(&self, group: GroupId, call: impl FnOnce() -> T) -> Option<T> {
        if self.has_caught.get() && self.contains(group) {
            return None;
        }
        catch_unwind(AssertUnwindSafe(call)).map_err(|panic| self.record(group, panic)).ok()
    }

    pub(super) fn has_caught(&self) -> bool {
        self.has_caught.get()
    }

    #[cold]
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.caught.borrow().iter().any(|(other, _)| *other == group)
    }

    #[cold]
    fn record(&self, group: GroupId, panic: Box<dyn Any + Send>) {
        if !self.is_enabled {
            resume_unwind(panic);
        }
        self.has_caught.set(true);
        self.caught.borrow_mut().push((group, format!("panic: {}", panic_message(&*panic))));
    }
}

impl<S: Storage> Shard<S> {
    /// Makes a panic of a state machine stop its replica, instead of unwinding the shard.
    pub(crate) fn catch_panics(&mut self) {
        self.panics.is_enabled = true;
    }

    #[inline]
    pub(super) fn stop_panicked(&mut self, io: &mut impl Effects) {
        while self.panics.has_caught() {
            // It stays listed meanwhile, so that its suspended read does not continue.
            let (group, cause) = self.panics.caught.get_mut()[0].clone();
            self.stop_failed(group, &cause, io);
            self.panics.caught.get_mut().remove(0);
            self.panics.has_caught.set(!self.panics.caught.get_mut().is_empty());
        }
    }

    /// Stops a replica whose state machine has failed.
    #[cold]
    pub(super) fn stop_failed(&mut self, group: GroupId, cause: &str, io: &mut impl Effects) {
        tracing::error!(
            %group, cause,
            "replica stopped: its state machine failed. Other groups are unaffected; remove the \
             cause and restart the node"
        );
        if self.replicas.get(group).is_some_and(|replica| !replica.stopped) {
            self.stop_faulted(group, io);
        }
    }
}
