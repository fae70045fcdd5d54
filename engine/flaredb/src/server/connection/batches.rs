//! Hands a connection's runs to the [sequencer](crate::Sequencer) of its core.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;

use engine::{GroupSpec, NodeView, Op, ProtocolContext, Ticket};

use super::Connection;
use crate::kv::hash;
use crate::server::job::is_local_script;
use crate::state::permits::{OVERLOADED, Permit, schedule_check};
use crate::state::sequencing::{Input, QueueId, Run, ScriptCost, ScriptUsage, Settled, Waiter};

/// A connection whose own run has failed stays out of the queues for this long, in milliseconds.
const EXCLUSION_MS: u64 = 1000;

/// A run for a sequencer.
#[derive(Debug)]
struct SharedRun {
    /// The ticket of its first command.
    first: Ticket,
    permit: Permit,
    /// Set while it waits for the permit.
    unsent: Option<Input>,
    waiter: Arc<Waiter>,
}

impl SharedRun {
    /// Takes the result of a run that was sent. Until then, withdraws it if its client leaves.
    fn poll_result(&self, context: &mut ProtocolContext<'_>) -> Option<Settled> {
        let mut settled = self.waiter.take();
        match (&mut settled, self.waiter.is_withdrawn()) {
            // Without an outcome, the connection would run it alone.
            (Some(settled), true) => _ = settled.outcome.get_or_insert(Err(OVERLOADED)),
            (None, false) if self.permit.has_client_left(context) => self.waiter.withdraw(),
            (None, false) => schedule_check(context),
            (Some(_), false) | (None, true) => {}
        }
        settled
    }
}

#[derive(Debug, Default)]
pub(super) struct Membership {
    run: Option<Box<SharedRun>>,
    /// Its batch has failed, so the next run goes alone.
    is_excluded: bool,
    failed_ms: u64,
    /// The first declared slot of its latest script across slots, and all slots that this used.
    script_slots: Option<(u16, Arc<BTreeSet<u16>>)>,
}

impl Membership {
    pub(super) fn is_member(&self) -> bool {
        self.run.is_some()
    }

    /// Notes the slots that a script has used. The next one with this declared slot is expected to
    /// use the same, although it may not declare them.
    pub(super) fn note_script(&mut self, declared: u16, used: Arc<BTreeSet<u16>>) {
        if used.len() > 1 {
            self.script_slots = Some((declared, used));
        } else {
            self.script_slots.take_if(|(known, _)| *known == declared);
        }
    }

    pub(super) fn set_excluded(&mut self, is_excluded: bool) {
        self.is_excluded = is_excluded;
    }

    /// A connection whose runs keep failing must not fail the batches of others.
    pub(super) fn note_failure(&mut self, now_ms: u64) {
        self.failed_ms = now_ms;
    }
}

impl Connection {
    /// Returns the queue for a run, unless it is faster alone or could hold up other clients.
    pub(super) fn queue_for(
        &self,
        run: &Run,
        cost: ScriptCost,
        first_slot: u16,
        view: &NodeView,
        now_ms: u64,
    ) -> Option<QueueId> {
        let expected = self.membership.script_slots.as_ref();
        let expected = expected.filter(|(slot, _)| run.shape.has_scripts() && *slot == first_slot);
        if !run.shape.writes()
            || expected.is_none() && run.slots.len() == 1
            || !run.shape.is_valid()
            || !self.server.has_sequencer(self.shard)
            || matches!(&run.op, Op::Write(entry) if is_local_script(entry, &self.server, view))
            || self.membership.is_excluded
            || cost == ScriptCost::Excessive
            || now_ms.abs_diff(self.membership.failed_ms) < EXCLUSION_MS
            // Some keys stay locked, and one command on them would stop its whole batch.
            || self.server.transaction_stats().blocked > 0
        {
            return None;
        }
        let (mut groups, mut declared_slot) = (self.groups_of(&run.slots), None);
        if groups.len() == 1 {
            let (slot, used) = expected?;
            (groups, declared_slot) = (self.groups_of(&**used), Some(*slot));
        }
        if groups.len() == 1 {
            return None;
        }
        let absent = view.disconnected_count();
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
        let client = (cost == ScriptCost::High).then_some(self.session.id);
        Some(QueueId::Local { replica_sets, has_scripts, declared_slot, client })
    }

    /// `first` is the ticket of the run's first command.
    pub(super) fn join_queue(
        &mut self,
        id: QueueId,
        run: Run,
        first: Ticket,
        context: &mut ProtocolContext<'_>,
    ) {
        let waiter = Arc::new(Waiter::new(context.waker()));
        let permit =
            self.server.batch_permit(self.shard, &run.slots, context.waker(), context.unix_ms());
        let unsent = Some(Input::Run(id, run, Arc::downgrade(&waiter)));
        assert!(!self.membership.is_member(), "a connection has one run across groups at a time");
        self.membership.run = Some(Box::new(SharedRun { first, permit, unsent, waiter }));
        self.poll_queue(context);
    }

    /// Sends the connection's run once it has its permit, and takes its result once that has come.
    pub(super) fn poll_queue(&mut self, context: &mut ProtocolContext<'_>) {
        let Some(run) = &mut self.membership.run else { return };
        let settled = match run.unsent.is_some().then(|| run.permit.poll(context)) {
            None => run.poll_result(context),
            Some(Poll::Pending) => None,
            Some(Poll::Ready(Ok(()))) => {
                schedule_check(context);
                let input = run.unsent.take().into_iter();
                return input.for_each(|input| self.server.send_to_sequencer(self.shard, input));
            }
            Some(Poll::Ready(Err(error))) => {
                Some(Settled { outcome: Some(Err(error)), scripts: ScriptUsage::default() })
            }
        };
        if let Some(settled) = settled {
            let first = run.first;
            self.membership.run = None;
            self.finish_run(first, settled, true, context);
        }
    }
}

/// A hash of a set of numbers.
fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, |sum, number| sum.wrapping_add(hash(0, &number.to_le_bytes())))
}
