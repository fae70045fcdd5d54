//! A pass of [`StateMachine::defragment`](crate::StateMachine::defragment) over a shard's replicas,
//! one step per turn.

use std::any::Any;

use raft_core::Storage;

use super::Shard;

/// A pass in progress.
#[derive(Default)]
pub(super) struct Defragmentation {
    /// The place of the replica that takes the next step.
    place: usize,
    /// Dropping these tells the callers that the pass has ended.
    waiters: Vec<Box<dyn Any>>,
}

impl<S: Storage> Shard<S> {
    /// Starts a pass unless one is running, and drops `waiter` when it ends.
    pub(crate) fn begin_defragmentation(&mut self, waiter: Box<dyn Any>) {
        if !self.failed {
            self.defragmentation.get_or_insert_default().waiters.push(waiter);
        }
    }

    /// Takes the next step of the pass. Returns whether more remain.
    #[cold]
    pub(super) fn defragment(&mut self) -> bool {
        let Some(pass) = &mut self.defragmentation else { return false };
        let group = self.replicas.at(pass.place).filter(|it| !it.stopped).map(|it| it.id);
        let has_more = group.and_then(|group| {
            let replica = self.replicas.get_mut(group)?;
            self.panics.guard(group, || replica.machine.defragment())
        });
        if has_more != Some(true) {
            pass.place += 1;
        }
        if pass.place >= self.replicas.places() {
            self.defragmentation = None;
        }
        self.defragmentation.is_some()
    }
}
