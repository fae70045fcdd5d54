//! Forwards commands: all those of the standalone port, and those with keys in several slots.
//!
//! They take effect in send order because only one [`Job`] runs at a time, and never together with
//! a request that is not forwarded. To keep pipelines fast, a run of commands becomes one
//! [batch](crate::kv::batch). A run that writes to several groups also shares its job with those of
//! [other connections](super::batch_queue). Scripts take this path on both ports, because they may
//! have to be run again.

use std::collections::VecDeque;

use engine::{NodeView, Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::batch_queue::{Run, Settled};
use super::{Connection, State};
use crate::command::CommandError;
use crate::kv::batch::{Layout, Shape, merge};
use crate::kv::distributed::KEYS_MAX;
use crate::kv::request::Envelope;
use crate::kv::{hash, later};
use crate::server::job::{Job, KeyedJob, ScriptJob, without_redirect};
use crate::slots::Route;

/// Parsing pauses while this many commands or bytes wait.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 10;
/// A shorter run is faster one command at a time, unless all its keys are in one group.
const BATCH_COMMANDS_MIN: usize = 4;

/// A command that has no outcome yet.
#[derive(Debug)]
struct Command {
    ticket: Ticket,
    op: Op,
    /// In ascending order, and not empty.
    slots: Vec<u16>,
    /// `None` if it must run alone.
    shape: Option<Shape>,
}

/// The forwarded commands of a connection.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    commands: VecDeque<Command>,
    bytes: usize,
    /// How many of the first commands belong to the running job.
    running: usize,
    /// Set while this connection's job is a batch of several commands.
    pub(super) layout: Option<Layout>,
}

impl Forwarded {
    pub(super) fn is_busy(&self) -> bool {
        !self.commands.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX || self.bytes >= BYTES_MAX
    }

    /// The lowest declared slot of the first command. There must be one.
    pub(super) fn first_slot(&self) -> u16 {
        self.commands[0].slots[0]
    }

    fn pop(&mut self) -> Option<Command> {
        self.commands.pop_front().inspect(|command| self.bytes -= command.op.bytes())
    }
}

impl Connection {
    /// Whether a command must wait, because the requests in flight took the other path.
    #[inline]
    pub(super) fn must_change_path(&self, forwards: bool) -> bool {
        match forwards {
            true => !self.forwarded.is_busy() && self.has_requests_in_flight(),
            false => self.forwarded.is_busy(),
        }
    }

    /// Queues the current command. Its reply may have up to `values` values.
    pub(super) fn forward(&mut self, op: Op, values: usize, context: &mut ProtocolContext<'_>) {
        let (keys, mut slots) = Envelope::of_op(&op).slots();
        if slots.len() > 1 && keys > KEYS_MAX {
            self.abandon_watching();
            return self.refuse(&CommandError::MANY_KEYS, context);
        }
        if slots.is_empty() {
            slots.push(0);
        }
        if self.order.has_fences() && self.refuse_if_fenced(&self.groups_of(&slots), context) {
            return self.abandon_watching();
        }
        let (shape, writes) = (Shape::of(&op, keys), matches!(op, Op::Write(_)));
        let command = Command { ticket: self.ticket(), op, slots, shape };
        self.push(0, Route::default(), values, writes, State::Outstanding);
        self.forwarded.bytes += command.op.bytes();
        self.forwarded.commands.push_back(command);
    }

    pub(super) fn groups_of(&self, slots: &[u16]) -> Vec<engine::GroupId> {
        let table = self.server.slot_table();
        let mut groups = Vec::from_iter(slots.iter().map(|slot| table.group_of(*slot)));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Starts the next job, unless one is running.
    #[inline]
    pub(super) fn start_forwarded(&mut self, context: &mut ProtocolContext<'_>) {
        while self.forwarded.is_busy() && self.forwarded.running == 0 {
            let run = self.next_run(context.view());
            self.forwarded.running = run.ops.len();
            match self.queue_for(&run, context.view(), context.unix_ms()) {
                Some(queue) => self.join_queue(queue, run, context),
                None => self.start_run(run, context),
            }
        }
    }

    /// Returns the first command, and those after it that form a batch with it.
    fn next_run(&self, view: &NodeView) -> Run {
        let (all, first) = (&self.forwarded.commands, &self.forwarded.commands[0]);
        let (ops, slots) = (vec![first.op.clone()], first.slots.clone());
        let mut run = Run { ops, slots, shape: first.shape.unwrap_or_default() };
        if all.len() == 1 || first.shape.is_none() {
            return run;
        }
        let (own, checks) = (run.shape, self.server.supports_0_1_1(view));
        let mut spans_slots = first.slots.len() > 1;
        for next in all.iter().skip(1) {
            // The leader evaluates scripts in one slot, which is faster than a larger batch.
            let is_apart = own.has_scripts()
                && next.slots != first.slots
                && (first.slots.len() == 1 || next.slots.len() == 1);
            let sum = next.shape.map(|shape| run.shape + shape);
            let Some(shape) = sum.filter(|sum| !is_apart && sum.is_valid(checks)) else { break };
            run.ops.push(next.op.clone());
            run.slots.extend(&next.slots);
            run.shape = shape;
            spans_slots |= next.slots.len() > 1;
        }
        let is_faster = run.ops.len() >= BATCH_COMMANDS_MIN
            || spans_slots
            || self.groups_of(&run.slots).len() == 1;
        if !is_faster || self.server.node_without_transactions(view).is_some() {
            run.ops.truncate(1);
            run.slots.truncate(first.slots.len());
            run.shape = own;
        }
        run
    }

    /// Starts the job of a run, which may have the commands of other connections too.
    pub(super) fn start_run(&mut self, run: Run, context: &mut ProtocolContext<'_>) {
        let Run { mut ops, mut slots, shape } = run;
        let (ticket, is_batch) = (self.forwarded.commands[0].ticket, ops.len() > 1);
        let (op, writes) = if is_batch {
            self.now = later(self.now, context.unix_ms());
            let supports_metered = self.server.supports_0_1_1(context.view());
            let (entry, layout) = merge(ops.iter(), shape, self.now, supports_metered);
            self.forwarded.layout = Some(layout);
            slots.sort_unstable();
            slots.dedup();
            (Op::Write(entry), shape.writes())
        } else {
            let writes = matches!(ops[0], Op::Write(_));
            (ops.swap_remove(0), writes)
        };
        let job = match op {
            Op::Write(entry) if Envelope::of_entry(&entry).has_script() => {
                // The ID is logged. The shift gives the IDs of the releases, which fixtures pin.
                let origin = [context.view().node().0, self.session.id, ticket.0 << 16];
                let id = hash(context.unix_micros(), origin.map(u64::to_le_bytes).as_flattened());
                let job = ScriptJob::new(entry, id, is_batch, &self.server, context.unix_ms());
                Job::Script(Box::new(job))
            }
            op => Job::Keyed(Box::new(KeyedJob::new(op, slots, writes).with_batch(is_batch))),
        };
        self.start_job(job, ticket, context);
    }

    /// Handles the outcome of this connection's job.
    pub(super) fn finish_forwarded(&mut self, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let settled = match (self.forwarded.layout.take(), outcome.map_err(without_redirect)) {
            (Some(layout), Ok(reply)) => {
                layout.split(&reply).map_or(Settled::TooLarge, Settled::Replies)
            }
            (Some(_), Err(RequestError::TooLarge | RequestError::TooNew { .. })) => {
                Settled::TooLarge
            }
            (_, outcome) => Settled::Outcome(outcome),
        };
        let settled = self.finish_batch(settled, context.unix_micros());
        self.settle_run(settled, context);
    }

    /// Gives the commands of the current run their replies, or leaves them for another job.
    pub(super) fn settle_run(&mut self, settled: Settled, context: &mut ProtocolContext<'_>) {
        let commands = std::mem::take(&mut self.forwarded.running);
        debug_assert!((1..=self.forwarded.commands.len()).contains(&commands));
        self.membership.note(&settled, context.unix_ms());
        // After these errors, later commands could overtake the command or its retry.
        let breaks_order = |error: &RequestError| {
            error.is_retryable() || matches!(error, RequestError::Uncertain { .. })
        };
        match settled {
            Settled::Replies(all) => all.into_iter().for_each(|it| self.settle(Ok(it), context)),
            Settled::Outcome(outcome) => {
                (0..commands).for_each(|_| self.settle(outcome.clone(), context));
                while outcome.as_ref().is_err_and(breaks_order) && self.forwarded.is_busy() {
                    self.settle(Err(RequestError::NoLeader), context);
                }
            }
            Settled::TooLarge => {
                let run = self.forwarded.commands.iter_mut().take(commands);
                run.for_each(|command| command.shape = None);
            }
            Settled::Excluded => {}
        }
    }

    /// Gives the first command its outcome.
    fn settle(&mut self, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let Some(Command { ticket, slots, .. }) = self.forwarded.pop() else { return };
        if let Some(error) = self.refusal_to_fence(&outcome) {
            self.fence_groups(&self.groups_of(&slots), error);
        }
        self.finish(ticket, outcome, context);
    }
}
