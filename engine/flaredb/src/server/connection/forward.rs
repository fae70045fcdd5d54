//! Forwards commands: all those of the standalone port, and those with keys in several slots.
//!
//! They take effect in send order because only one [`Job`] runs at a time, and never together with
//! a request that is not forwarded. To keep pipelines fast, a run of simple writes or of reads
//! becomes one job: a transaction with one step per command. Scripts take this path on both ports,
//! because they may have to be run again.

use std::collections::VecDeque;

use engine::{Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::{Connection, State};
use crate::command::CommandError;
use crate::kv::distributed::{KEYS_MAX, is_over_limit};
use crate::kv::request::{Envelope, step_of};
use crate::kv::script::is_call;
use crate::kv::{Answer, entry, hash, memory};
use crate::server::job::{Job, KeyedJob, ScriptJob, without_redirect};
use crate::slots::Route;

/// Parsing pauses while this many commands or bytes wait. A batch has at most as many.
const COMMANDS_MAX: usize = 256;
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
    is_batchable: bool,
    has_script: bool,
}

impl Command {
    fn writes(&self) -> bool {
        matches!(self.op, Op::Write(_))
    }
}

/// The forwarded commands of a connection.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    commands: VecDeque<Command>,
    bytes: usize,
    /// How many of the first commands belong to the running job.
    running: usize,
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
        if self.order.has_fences() && self.refuse_if_fenced(&self.groups_of(&slots), context) {
            self.watching = None;
            return;
        }
        let command = Command { ticket: self.ticket(), op, slots, is_batchable, has_script };
        self.push(0, Route::default(), values, command.writes(), State::Outstanding);
        self.forwarded.bytes += command.op.bytes();
        self.forwarded.commands.push_back(command);
    }

    pub(super) fn groups_of(&self, slots: &[u16]) -> Vec<engine::GroupId> {
        let table = self.server.slot_table();
        let mut groups = Vec::from_iter(slots.iter().map(|slot| table.group_of(*slot)));
        groups.dedup();
        groups
    }

    /// Starts the next job, unless one is running.
    #[inline]
    pub(super) fn start_forwarded(&mut self, context: &mut ProtocolContext<'_>) {
        while self.forwarded.is_busy() && self.forwarded.running == 0 {
            let (job, commands) = self.next_job(context);
            self.forwarded.running = commands;
            self.start_job(job, self.forwarded.commands[0].ticket, context);
        }
    }

    /// Returns the job for the first commands, and their number.
    fn next_job(&self, context: &ProtocolContext<'_>) -> (Job, usize) {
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
        (Job::Keyed(KeyedJob::new(op, slots, first.writes(), context.unix_ms())), commands)
    }

    /// A run of scripts in one slot becomes one request.
    fn next_script_job(&self, context: &ProtocolContext<'_>) -> (Job, usize) {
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
        // The ID is logged. The shift gives the same IDs as in the releases, which fixtures pin.
        let origin = [context.view().node().0, self.session.id, first.ticket.0 << 16];
        let id = hash(context.unix_micros(), origin.map(u64::to_le_bytes).as_flattened());
        let job = ScriptJob::new(entry, id, commands > 1, &self.server, context.unix_ms());
        (Job::Script(Box::new(job)), commands)
    }

    /// Gives the commands of the finished job their replies.
    pub(super) fn finish_forwarded(&mut self, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let commands = std::mem::take(&mut self.forwarded.running);
        debug_assert!((1..=self.forwarded.commands.len()).contains(&commands));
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
            if let Some(error) = self.refusal_to_fence(&outcome) {
                self.fence_groups(&self.groups_of(&slots), error);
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
