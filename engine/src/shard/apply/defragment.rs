//! A pass of [`StateMachine::defragment`](crate::StateMachine::defragment) over a shard's replicas,
//! one step per turn.

use raft_core::Storage;

use crate::shard::Shard;

/// A pass in progress.
#[derive(Default)]
pub(in crate::shard) struct Defragmentation {
    /// The place of the replica that takes the next step.
    place: usize,
    /// Called when the pass is complete.
    waiters: Vec<Box<dyn FnOnce()>>,
}

impl<S: Storage> Shard<S> {
    /// Starts a pass unless one is running, and calls `waiter` once it is complete. If the shard
    /// stops first, `waiter` is dropped.
    pub(crate) fn begin_defragmentation(&mut self, waiter: Box<dyn FnOnce()>) {
        if !self.failed {
            self.defragmentation.get_or_insert_default().waiters.push(waiter);
        }
    }

    /// Takes the next step of the pass. Returns whether more remain.
    #[cold]
    pub(in crate::shard) fn defragment(&mut self) -> bool {
        let Some(pass) = &mut self.defragmentation else { return false };
        let group = self.replicas.at(pass.place).filter(|it| !it.stopped).map(|it| it.id);
        let has_more = group.and_then(|group| {
            let replica = self.replicas.get_mut(group)?;
            self.panics.guard_unlogged(group, || replica.machine.defragment())
        });
        if has_more != Some(true) {
            pass.place += 1;
        }
        let places = self.replicas.places();
        if let Some(pass) = self.defragmentation.take_if(|pass| pass.place >= places) {
            pass.waiters.into_iter().for_each(|waiter| waiter());
        }
        self.defragmentation.is_some()
    }
}
