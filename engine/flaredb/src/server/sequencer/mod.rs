//! The sequencer of a core, which runs the writes across groups of many clients as batches.
//!
//! A connection hands each run to the sequencer of its own core. That keeps it, unless a hint says
//! that its keys are contended. It then goes to the sequencer that the hint names, where the runs
//! of all cores and nodes share one transaction instead of waiting for each other's locks.
//!
//! `queues` forms the batches, and `batch` runs them. `conflicts` derives the hints, `contention`
//! sends and follows them, and `delegation` follows the runs that were sent to other nodes.

mod batch;
mod conflicts;
mod contention;
mod delegation;
mod queues;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::{NodeId, Op, Outcome, Protocol, ProtocolContext, Ticket};

use self::batch::{Batch, Member, Origin};
use self::conflicts::PairScores;
use self::contention::WaitShare;
use self::delegation::Delegations;
use self::queues::Queues;
use super::job::{Event, Finished, Job, Jobs, is_changed, is_job};
use crate::kv::request::Envelope;
use crate::slots::slot_of;
use crate::state::Server;
use crate::state::sequencing::{Header, Input, QueueId, Run, Waiter};

/// Combines the writes across groups of many clients into shared transactions.
///
/// Create one per shard in the engine builder's `worker` factory. Without it, each
/// [`Connection`](crate::Connection) runs its own transactions.
#[derive(Debug)]
pub struct Sequencer {
    server: Arc<Server>,
    shard: usize,
    queues: Queues<Member>,
    jobs: Jobs<Task>,
    delegations: Delegations,
    waits: WaitShare,
    pairs: PairScores,
}

/// What a job is for.
#[derive(Debug)]
enum Task {
    Batch(Batch),
    /// The fence of this connection's delegated run.
    Fence(Weak<Waiter>),
}

impl Sequencer {
    /// Creates the sequencer of a shard.
    #[must_use]
    pub fn new(shard: usize, server: Arc<Server>) -> Self {
        let (queues, jobs, (delegations, waits, pairs)) =
            (Queues::new(), Jobs::of_sequencer(shard), Default::default());
        Self { server, shard, queues, jobs, delegations, waits, pairs }
    }

    /// Queues a run here, or sends it to the sequencer of its contended keys.
    fn route(
        &mut self,
        queue: QueueId,
        run: Run,
        waiter: Weak<Waiter>,
        conflicts: u8,
        context: &ProtocolContext<'_>,
    ) {
        let (server, view) = (&self.server, context.view());
        if let Some((anchor, replica_sets)) = self.follow_hints(queue, &run, context) {
            server.counters(self.shard).contended_commands.add(run.shape.requests() as u64);
            let leader = view.leader(server.slot_table().group_of(anchor.slot()));
            if let Some(node) = leader.filter(|node| *node != view.node())
                && self.delegate(node, anchor, replica_sets, &run, &waiter, context)
            {
                return;
            }
            if self.server.has_sequencer(anchor.core()) {
                let input = Input::Run(QueueId::Contended(anchor, replica_sets), run, waiter);
                return self.server.send_to_sequencer(anchor.core(), input);
            }
        }
        self.queues.push(
            queue,
            run.shape,
            Member { run, origin: Origin::Connection(waiter), conflicts },
        );
    }

    fn receive(
        &mut self,
        node: NodeId,
        header: Header,
        payload: Bytes,
        context: &mut ProtocolContext<'_>,
    ) {
        match header {
            Header::Run { anchor, core, sequence, key, shape, replica_sets }
                if slot_of(&key) == anchor.slot() =>
            {
                let (_, slots) = Envelope::of_entry(&payload).slots();
                let run = Run { op: Op::Write(payload), slots, shape };
                let origin =
                    Origin::Node { node, core, sequence, key: key.into(), is_withdrawn: false };
                self.queues.push(
                    QueueId::Contended(anchor, replica_sets),
                    shape,
                    Member { run, origin, conflicts: 0 },
                );
            }
            Header::Run { .. } => tracing::warn!(%node, "malformed delegated request ignored"),
            Header::Result { sequence, status, .. } => {
                self.end_delegation(sequence, status, payload, context)
            }
            Header::Hint(hint) => self.server.hints().apply(&hint, context.unix_ms()),
            Header::Withdraw { sequences, .. } => {
                self.queues.members_mut().for_each(|it| it.note_withdrawals(node, &sequences));
            }
        }
    }

    fn start_job(&mut self, job: Job, task: Task, context: &mut ProtocolContext<'_>) {
        let event = self.jobs.add(job, task);
        self.drive(event, context);
    }

    fn drive(&mut self, event: (usize, Event), context: &mut ProtocolContext<'_>) {
        let Some(Finished { job, owner, outcome, rounds, report, .. }) =
            self.jobs.drive(event, &self.server, context)
        else {
            return;
        };
        match owner {
            Task::Batch(batch) => {
                self.update_hints(&batch, &job, &report, context);
                let is_local = matches!(batch.id.queue, QueueId::Local { .. });
                if is_local && outcome.as_ref().is_ok_and(|reply| is_changed(reply)) {
                    return self.reroute(batch, context);
                }
                self.finish_batch(
                    batch,
                    job.script_usage(&report),
                    outcome,
                    rounds,
                    context.unix_micros(),
                );
            }
            Task::Fence(waiter) => self.finish_fence(&waiter, outcome),
        }
    }

    /// Starts the batches that are due, and sets the timer.
    fn advance(&mut self, context: &mut ProtocolContext<'_>) {
        let now = context.unix_micros();
        while let Some((id, members)) = self.queues.start(now, Member::is_withdrawn) {
            self.start_batch(id, members, context);
        }
        let check = self.check_delegations(context);
        let delay = self.queues.delay(now).into_iter().chain(check).min();
        context.wake_after(delay.map_or(Duration::MAX, Duration::from_micros));
    }
}

impl Protocol for Sequencer {
    fn on_bytes(&mut self, _: &mut BytesMut, _: &mut ProtocolContext<'_>) {}

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        if let Some(event) = self.jobs.find(ticket, outcome).filter(|_| is_job(ticket)) {
            self.drive(event, context);
            self.advance(context);
        }
    }

    fn on_wake(&mut self, context: &mut ProtocolContext<'_>) {
        for input in self.server.take_sequencer_inputs(self.shard, || context.waker()) {
            match input {
                Input::Run(queue, run, waiter) => self.route(queue, run, waiter, 0, context),
                Input::Forward(group, op) => context.forward(group, op, Ticket::NOBODY),
                Input::Message(node, header, payload) => {
                    self.receive(node, header, payload, context)
                }
            }
        }
        self.advance(context);
    }
}
