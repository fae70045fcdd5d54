//! Frees the garbage of state machines, and whole state machines, one step per turn.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::{GroupId, Storage};

use crate::api::state_machine::StateMachine;
use crate::shard::{Context, Part};

/// The memory that waits to be freed.
#[derive(Default)]
pub(in crate::shard) struct Garbage {
    /// The groups whose state machines may have garbage.
    groups: BTreeSet<GroupId>,
    /// The state machines that were replaced or destroyed.
    retired: VecDeque<Box<dyn StateMachine>>,
}

impl Garbage {
    pub(in crate::shard) fn insert(&mut self, group: GroupId) {
        self.groups.insert(group);
    }

    /// Queues a state machine to be freed incrementally.
    pub(in crate::shard) fn retire(&mut self, machine: Box<dyn StateMachine>) {
        self.retired.push_back(machine);
    }

    /// Frees part of a retired state machine. Returns whether more remains.
    pub(in crate::shard) fn free_retired(&mut self) -> bool {
        let Some(mut machine) = self.retired.pop_front() else { return false };
        // A state machine that has panicked before may be inconsistent, and panic again.
        if catch_unwind(AssertUnwindSafe(|| machine.drop_step())).unwrap_or(false) {
            self.retired.push_front(machine);
        } else {
            let _ = catch_unwind(AssertUnwindSafe(|| drop(machine)));
        }
        !self.retired.is_empty()
    }

    /// Lets one state machine free a part of its garbage. Returns whether any has more.
    pub(in crate::shard) fn free_some(&mut self, ctx: &mut Context<impl Storage>) -> bool {
        let Some(&group) = self.groups.first() else { return false };
        let replica = ctx.replicas.get_mut(group).filter(|replica| !replica.stopped);
        if replica.and_then(|it| ctx.panics.guard(group, || it.machine.free_garbage()))
            != Some(true)
        {
            self.groups.pop_first();
        }
        !self.groups.is_empty()
    }
}

impl Part for Garbage {}

impl std::fmt::Debug for Garbage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Garbage").field("groups", &self.groups).finish_non_exhaustive()
    }
}
