//! A pass of [`StateMachine::defragment`](crate::StateMachine::defragment) over a shard's replicas,
//! one step per turn.

use raft_core::Storage;

use crate::shard::{Context, Shard};

/// The pass in progress, if any.
#[derive(Default)]
pub(in crate::shard) struct Defragmentation {
    pass: Option<Box<Pass>>,
}

#[derive(Default)]
struct Pass {
    /// The place of the replica that takes the next step.
    place: usize,
    /// Called when the pass is complete.
    waiters: Vec<Box<dyn FnOnce()>>,
}

impl Defragmentation {
    #[inline]
    pub(in crate::shard) fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    /// Takes the next step of the pass. Returns whether more remain.
    #[cold]
    pub(in crate::shard) fn step(&mut self, ctx: &mut Context<impl Storage>) -> bool {
        let Some(pass) = &mut self.pass else { return false };
        let group = ctx.replicas.at(pass.place).filter(|it| !it.stopped).map(|it| it.id);
        let has_more = group.and_then(|group| {
            let replica = ctx.replicas.get_mut(group)?;
            ctx.panics.guard_unlogged(group, || replica.machine.defragment())
        });
        if has_more != Some(true) {
            pass.place += 1;
        }
        let places = ctx.replicas.places();
        if let Some(pass) = self.pass.take_if(|pass| pass.place >= places) {
            pass.waiters.into_iter().for_each(|waiter| waiter());
        }
        self.pass.is_some()
    }
}

impl<S: Storage> Shard<S> {
    /// Starts a pass unless one is running, and calls `waiter` once it is complete. If the shard
    /// stops first, `waiter` is dropped.
    pub(crate) fn begin_defragmentation(&mut self, waiter: Box<dyn FnOnce()>) {
        if !self.ctx.failed {
            self.defragmentation.pass.get_or_insert_default().waiters.push(waiter);
        }
    }
}
