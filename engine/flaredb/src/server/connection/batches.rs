//! A connection's membership in the [batch queues](super::batch_queue) of its core.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use engine::{GroupSpec, NodeView, ProtocolContext};

use super::Connection;
use super::batch_queue::{BatchQueues, QueueId, Run, Settled, Turn};
use super::runner::Running;
use crate::kv::batch::Layout;
use crate::kv::hash;
use crate::sync::lock;

/// A connection whose own run has failed stays out of the queues for this long, in milliseconds.
const EXCLUSION_MS: u64 = 1000;

/// The job of a batch, and how to divide its reply.
type Orphan = (Running, Option<Layout>);

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// `None` until the connection first joins a queue.
    queues: Option<Arc<Mutex<BatchQueues<Orphan>>>>,
    is_member: bool,
    is_carrier: bool,
    /// Its batch has failed, so the next run goes alone.
    is_excluded: bool,
    failed_ms: u64,
    /// The first declared slot of its latest script across slots, and all slots that this used.
    script_slots: Option<(u16, Vec<u16>)>,
}

impl Membership {
    pub(super) fn is_member(&self) -> bool {
        self.is_member
    }

    /// Notes the slots that a script has used. The next one with this declared slot is expected to
    /// use the same, although it may not declare them.
    pub(super) fn note_script(&mut self, declared: u16, used: &BTreeSet<u16>) {
        if used.len() > 1 {
            self.script_slots = Some((declared, used.iter().copied().collect()));
        } else {
            self.script_slots.take_if(|(known, _)| *known == declared);
        }
    }

    /// Notes the result of a run. One that keeps failing must not fail the batches of others.
    pub(super) fn note(&mut self, settled: &Settled, now_ms: u64) {
        self.is_excluded = *settled == Settled::Excluded;
        if matches!(settled, Settled::TooLarge | Settled::Outcome(Err(_))) {
            self.failed_ms = now_ms;
        }
    }
}

impl Connection {
    /// Returns the queue for a run, unless it is faster alone or could hold up other clients.
    pub(super) fn queue_for(&self, run: &Run, view: &NodeView, now_ms: u64) -> Option<QueueId> {
        let expected = self.membership.script_slots.as_ref();
        let expected =
            expected.filter(|(slot, _)| run.shape.has_scripts() && *slot == run.slots[0]);
        if !run.shape.writes()
            || expected.is_none() && run.slots.iter().all(|slot| *slot == run.slots[0])
            || !run.shape.is_valid(self.server.supports_0_1_1(view))
            || self.membership.is_excluded
            || now_ms.abs_diff(self.membership.failed_ms) < EXCLUSION_MS
            // Some keys stay locked, and one command on them would stop its whole batch.
            || self.server.transaction_stats().blocked > 0
        {
            return None;
        }
        let (mut groups, mut declared_slot) = (self.groups_of(&run.slots), None);
        if groups.len() == 1 {
            let (slot, used) = expected?;
            (groups, declared_slot) = (self.groups_of(used), Some(*slot));
        }
        if groups.len() == 1 {
            return None;
        }
        let absent = view.nodes().iter().filter(|node| !view.is_connected(node.id)).count();
        let mut sets = Vec::with_capacity(groups.len());
        for group in groups {
            view.leader(group)?;
            let (size, set) = view.with_group(group, |GroupSpec { replicas, .. }| {
                (replicas.len(), sum(replicas.iter().map(|node| node.0)))
            })?;
            // Another group may have lost its quorum, and keys here are about to be blocked.
            if 2 * absent >= size {
                return None;
            }
            sets.push(set);
        }
        sets.sort_unstable();
        sets.dedup();
        let (replica_sets, has_scripts) = (sum(sets.into_iter()), run.shape.has_scripts());
        Some(QueueId { replica_sets, has_scripts, declared_slot })
    }

    pub(super) fn join_queue(&mut self, id: QueueId, run: Run, context: &mut ProtocolContext<'_>) {
        let Membership { queues, is_member, .. } = &mut self.membership;
        let queues = queues.get_or_insert_with(|| self.server.batch_queues(self.shard));
        lock(queues).join(self.session.id, context.waker(), id, run);
        *is_member = true;
        self.poll_queue(context);
    }

    /// Takes the connection's next step as a member, if it is one.
    pub(super) fn poll_queue(&mut self, context: &mut ProtocolContext<'_>) {
        let Membership { queues: Some(queues), is_member: true, .. } = &self.membership else {
            return;
        };
        let checks = self.server.supports_0_1_1(context.view());
        let turn = lock(queues).poll(self.session.id, context.unix_micros(), checks);
        self.membership.is_carrier |= matches!(turn, Turn::Start(_) | Turn::Adopt(_));
        match turn {
            Turn::Queued(delay) => context.wake_after(delay),
            Turn::Wait => {}
            Turn::Start(run) => self.start_run(run, context),
            Turn::Adopt((job, layout)) => {
                self.forwarded.layout = layout;
                self.adopt_job(job, context);
            }
            Turn::Done(settled) => {
                self.membership.is_member = false;
                self.settle_run(settled, context);
            }
        }
    }

    /// Shares the result of the connection's job, if that was a batch. Returns its own part.
    pub(super) fn finish_batch(&mut self, settled: Settled, unix_micros: u64) -> Settled {
        let Membership { queues: Some(queues), is_carrier: true, .. } = &self.membership else {
            return settled;
        };
        let (own, is_shared) = lock(queues).finish(self.session.id, settled, unix_micros);
        (self.membership.is_member, self.membership.is_carrier) = (false, false);
        self.server.counters(self.shard).shared_batches.add(is_shared.into());
        own
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Membership { queues: Some(queues), is_member: true, .. } = &self.membership {
            let job = self.jobs.take_forwarded().map(|job| (job, self.forwarded.layout.take()));
            lock(queues).leave(self.session.id, job);
        }
    }
}

/// A hash of a set of numbers.
fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, |sum, number| sum.wrapping_add(hash(0, &number.to_le_bytes())))
}
