//! Forwards commands: all those of the standalone port, and those with keys in several slots.
//!
//! They take effect in send order because only one [`Job`] runs at a time, and never together with
//! a request that is not forwarded. To keep pipelines fast, a run of simple writes or of reads
//! becomes one job: a transaction with one step per command. Scripts take this path on both ports,
//! because they may have to be run again.

pub(super) mod job;
mod script;

use std::collections::VecDeque;

use bytes::Bytes;
use engine::{Op, Outcome, ProtocolContext, RequestError, Ticket};

use self::job::{Cluster, Job, Next};
use self::script::ScriptJob;
use super::{Connection, State};
use crate::command::CommandError;
use crate::kv::distributed::{KEYS_MAX, is_over_limit};
use crate::kv::request::{Envelope, step_of};
use crate::kv::script::is_call;
use crate::kv::{Answer, entry, hash, memory};
use crate::server::fan_out::without_redirect;
use crate::slots::Route;

/// The ticket of the first request of a round. No command number is this high.
const FIRST_TICKET: u64 = u64::MAX - (1 << 16);
/// Parsing pauses while this many commands or bytes wait. A batch has at most as many.
const COMMANDS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;
/// A shorter run is faster one command at a time, unless all its keys are in one group.
const BATCH_COMMANDS_MIN: usize = 4;

/// Probes have higher tickets, so check for those first.
pub(super) fn is_forwarded(ticket: Ticket) -> bool {
    (FIRST_TICKET..Ticket::NOBODY.0).contains(&ticket.0)
}

/// A command that has no outcome yet.
#[derive(Debug)]
struct Command {
    ticket: Ticket,
    op: Op,
    /// In ascending order, and not empty.
    slots: Vec<u16>,
    is_batchable: bool,
    has_script: bool,
}

impl Command {
    fn writes(&self) -> bool {
        matches!(self.op, Op::Write(_))
    }
}

#[derive(Debug)]
enum Work {
    Plain(Job),
    Script(Box<ScriptJob>),
}

/// The job for the first commands of the queue.
#[derive(Debug)]
struct Running {
    job: Work,
    commands: usize,
    outcomes: Vec<Outcome>,
    awaited: usize,
}

/// The forwarded commands of a connection.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    commands: VecDeque<Command>,
    bytes: usize,
    running: Option<Box<Running>>,
}

impl Forwarded {
    pub(super) fn is_busy(&self) -> bool {
        !self.commands.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX || self.bytes >= BYTES_MAX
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
        let request = Envelope::of_op(&op);
        let ((keys, mut slots), has_script) = (request.slots(), request.has_script());
        let is_batchable = match has_script {
            true => is_call(step_of(&op)) && slots.len() == 1,
            false => self.session.standalone && request.is_batchable(),
        };
        if slots.len() > 1 && keys > KEYS_MAX {
            self.watching = None;
            return self.refuse(&CommandError::MANY_KEYS, context);
        }
        if slots.is_empty() {
            slots.push(0);
        }
        if self.order.has_fences() {
            let groups = self.groups_of(&slots);
            if self.has_new_routes() {
                self.order.inherit_fence(&groups);
            }
            if let Some(error) = self.order.spread_fence(&groups) {
                self.watching = None;
                return self.refuse_and_fence(0, &groups, error, context);
            }
        }
        let command = Command { ticket: self.ticket(), op, slots, is_batchable, has_script };
        self.push(0, Route::default(), values, command.writes(), State::Outstanding);
        self.forwarded.bytes += command.op.bytes();
        self.forwarded.commands.push_back(command);
    }

    fn groups_of(&self, slots: &[u16]) -> Vec<engine::GroupId> {
        let table = self.server.slot_table();
        let mut groups = Vec::from_iter(slots.iter().map(|slot| table.group_of(*slot)));
        groups.dedup();
        groups
    }

    /// Starts the next job, unless one is running.
    #[inline]
    pub(super) fn start_forwarded(&mut self, context: &mut ProtocolContext<'_>) {
        while self.forwarded.is_busy() && self.forwarded.running.is_none() {
            let mut running = self.next_job(context);
            let next = match &mut running.job {
                Work::Plain(job) => job.start(self.cluster(context)),
                Work::Script(job) => job.start(self.cluster(context)),
            };
            self.take_step(running, next, context);
        }
    }

    fn cluster<'a>(&'a self, context: &ProtocolContext<'a>) -> Cluster<'a> {
        Cluster {
            table: self.server.slot_table(),
            view: context.view(),
            unix_ms: context.unix_ms(),
        }
    }

    fn next_job(&self, context: &ProtocolContext<'_>) -> Box<Running> {
        let (all, first) = (&self.forwarded.commands, &self.forwarded.commands[0]);
        if first.has_script {
            return self.next_script_job(context);
        }
        let joins = |next: &&Command| !next.has_script && next.writes() == first.writes();
        let run = all.iter().take_while(|next| next.is_batchable && joins(next));
        let mut slots = Vec::from_iter(run.clone().map(|command| command.slots[0]));
        let commands = slots.len();
        slots.sort_unstable();
        slots.dedup();
        let is_batch = commands > 1
            && (commands >= BATCH_COMMANDS_MIN || self.groups_of(&slots).len() == 1)
            && self.server.node_without_transactions(context.view()).is_none();
        let (op, slots, commands) = if is_batch {
            let steps = Vec::from_iter(run.map(|command| step_of(&command.op).encode()));
            let steps = steps.iter().map(Vec::as_slice);
            (Op::Write(entry::transaction(self.now, std::iter::empty(), steps)), slots, commands)
        } else {
            (first.op.clone(), first.slots.clone(), 1)
        };
        let job = Work::Plain(Job::new(op, slots, first.writes(), context.unix_ms()));
        Box::new(Running { job, commands, outcomes: Vec::new(), awaited: 0 })
    }

    /// A run of scripts in one slot becomes one request.
    fn next_script_job(&self, context: &ProtocolContext<'_>) -> Box<Running> {
        let (all, first) = (&self.forwarded.commands, &self.forwarded.commands[0]);
        let joins = |next: &&Command| next.has_script && next.slots == first.slots;
        let run = all.iter().take_while(|next| next.is_batchable && joins(next));
        let commands = run.clone().count().max(1);
        let entry = match &first.op {
            Op::Write(entry) if commands == 1 => entry.clone(),
            _ => {
                let steps = Vec::from_iter(run.map(|command| step_of(&command.op).encode()));
                entry::transaction(self.now, std::iter::empty(), steps.iter().map(Vec::as_slice))
            }
        };
        let origin = [context.view().node().0, self.session.id, first.ticket.0];
        let id = hash(context.unix_micros(), origin.map(u64::to_le_bytes).as_flattened());
        let job = ScriptJob::new(entry, id, commands > 1, &self.server, context.unix_ms());
        let job = Work::Script(Box::new(job));
        Box::new(Running { job, commands, outcomes: Vec::new(), awaited: 0 })
    }

    /// Records the outcome of one request of the running job.
    pub(super) fn settle_forwarded(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        let Some(running) = &mut self.forwarded.running else { return };
        running.outcomes[(ticket.0 - FIRST_TICKET) as usize] = outcome;
        running.awaited -= 1;
        let Some(mut running) = self.forwarded.running.take_if(|r| r.awaited == 0) else { return };
        let outcomes = std::mem::take(&mut running.outcomes);
        let next = match &mut running.job {
            Work::Plain(job) => job.resume(outcomes, self.cluster(context)),
            Work::Script(job) => job.resume(outcomes, self.cluster(context)),
        };
        self.take_step(running, next, context);
        self.start_forwarded(context);
    }

    fn take_step(
        &mut self,
        mut running: Box<Running>,
        next: Next,
        context: &mut ProtocolContext<'_>,
    ) {
        running.awaited = match next {
            Next::Finish(outcome) => return self.finish_job(running.commands, outcome, context),
            Next::Pause => {
                context.wait_for_tick(Ticket(FIRST_TICKET));
                1
            }
            Next::Send(requests) => {
                let count = requests.len();
                for ((group, op), ticket) in requests.into_iter().zip(FIRST_TICKET..) {
                    context.forward(group, op, Ticket(ticket));
                }
                count
            }
        };
        running.outcomes.resize(running.awaited, Ok(Bytes::new()));
        self.forwarded.running = Some(running);
    }

    fn finish_job(&mut self, commands: usize, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let outcome = outcome.map_err(without_redirect);
        if commands > 1 && self.exceeds_batch_limits(&outcome) {
            let batch = self.forwarded.commands.iter_mut().take(commands);
            return batch.for_each(|command| command.is_batchable = false);
        }
        let mut answers = match outcome.as_ref().map(|reply| (reply, Answer::decode(reply))) {
            Ok((reply, Some(Answer::Answers(all)))) if commands > 1 => {
                Some(all.iter().flatten().map(|answer| reply.slice_ref(answer)))
            }
            _ => None,
        };
        // After these errors, later commands could overtake the command or its retry.
        let breaks_order = |error: &RequestError| {
            error.is_retryable() || matches!(error, RequestError::Uncertain { .. })
        };
        let failed = outcome.as_ref().is_err_and(breaks_order);
        for place in 0..if failed { self.forwarded.commands.len() } else { commands } {
            let Some(Command { ticket, slots, .. }) = self.forwarded.pop() else { break };
            let outcome = match answers.as_mut().and_then(Iterator::next) {
                Some(answer) => Ok(answer),
                None if place < commands => outcome.clone(),
                None => Err(RequestError::NoLeader),
            };
            // Only cluster clients resend by themselves.
            if let (Err(error), false) = (&outcome, self.session.standalone) {
                if error.is_retryable() {
                    self.fence_groups(&self.groups_of(&slots), *error);
                }
            }
            self.finish(ticket, outcome, context);
        }
    }

    /// Whether a batch had no effect, and its commands might succeed one at a time.
    fn exceeds_batch_limits(&self, outcome: &Outcome) -> bool {
        match outcome.as_ref().map(|reply| Answer::decode(reply)) {
            Ok(Some(Answer::Answers(all))) if !self.forwarded.commands[0].writes() => {
                all.iter().flatten().any(is_over_limit)
            }
            Ok(_) => outcome.as_ref().is_ok_and(|reply| memory::is_out_of_memory(reply)),
            Err(error) => matches!(error, RequestError::TooLarge | RequestError::TooNew { .. }),
        }
    }
}
