//! Forwards commands: all those of the standalone port, and those with keys in several slots.
//!
//! They take effect in send order because only one [`Job`] runs at a time, and never together with
//! a request that is not forwarded. To keep pipelines fast, consecutive commands form a *run*,
//! which is sent as one [batch](crate::kv::batch). A run that writes to several groups also shares
//! its job with those of [other connections](super::batches). Scripts take this path on both ports,
//! because they may have to be run again.
//!
//! With order per key, consecutive commands that each stay in one group form separate runs for
//! each group. These are in flight together, and take no locks.

use std::collections::{BTreeMap, VecDeque};

use engine::{GroupId, Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::slow_scripts::SlowScripts;
use super::{Connection, State};
use crate::command::CommandError;
use crate::kv::batch::{Layout, Shape, merge};
use crate::kv::distributed::KEYS_MAX;
use crate::kv::later;
use crate::kv::request::Envelope;
use crate::server::job::{Job, without_redirect};
use crate::slots::{Route, SlotList};
use crate::state::permits::OVERLOADED;
use crate::state::sequencing::{Run, ScriptCost, Settled};

/// Parsing pauses while this many commands or bytes wait.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 10;
/// A shorter run is faster one command at a time, unless all its keys are in one group.
const BATCH_COMMANDS_MIN: usize = 4;
/// With order per key, this many writes to different slots of a group are sent separately.
const SEPARATE_WRITES_MAX: usize = 4;

/// A command that has no outcome yet.
#[derive(Debug)]
struct Command {
    ticket: Ticket,
    op: Op,
    /// In ascending order, and not empty.
    slots: SlotList,
    /// Its kind and size, which decide what it can share a batch with.
    /// `None` if it must run alone, or is [unshaped](Forwarded::has_unshaped).
    shape: Option<Shape>,
    /// The connection had order per key when it sent the command.
    orders_per_key: bool,
}

/// The commands of a run that has started.
#[derive(Debug)]
struct StartedRun {
    commands: Vec<Command>,
    /// Set if there are several.
    layout: Option<Layout>,
}

/// The forwarded commands of a connection.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    /// In send order.
    waiting: VecDeque<Command>,
    /// The only command has one key and no script, so it needs no shape until another joins it.
    has_unshaped: bool,
    started: Vec<StartedRun>,
    slow_scripts: SlowScripts,
    /// A run has failed so that later commands could overtake it or its retry. They get this error.
    refusal: Option<RequestError>,
    /// The number and the size of the commands without an outcome.
    count: usize,
    bytes: usize,
}

impl Forwarded {
    pub(super) fn is_busy(&self) -> bool {
        self.count > 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.count >= COMMANDS_MAX || self.bytes >= BYTES_MAX
    }

    /// Takes back commands that have had no effect.
    fn requeue(&mut self, commands: impl IntoIterator<Item = Command>) {
        self.waiting.extend(commands);
        self.waiting.make_contiguous().sort_by_key(|command| command.ticket);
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
        let (keys, mut slots) = request.slots();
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
        let is_unshaped = !self.forwarded.is_busy() && keys == 1 && !request.has_script();
        if std::mem::replace(&mut self.forwarded.has_unshaped, is_unshaped)
            && let Some(first) = self.forwarded.waiting.front_mut()
        {
            first.shape = Shape::of(&first.op, 1);
        }
        let mut shape = if is_unshaped { None } else { Shape::of(&op, keys) };
        if shape.is_none() && slots.len() > 1 && self.batches_moves() {
            shape = Shape::of_move_or_pop(&op, keys);
        }
        let writes = matches!(op, Op::Write(_));
        let orders_per_key = self.session.orders_per_key();
        let command = Command { ticket: self.ticket(), op, slots, shape, orders_per_key };
        self.push(0, Route::default(), values, writes, State::Outstanding);
        self.forwarded.bytes += command.op.bytes();
        self.forwarded.count += 1;
        self.forwarded.waiting.push_back(command);
    }

    /// In a batch, the memory limit would not see that SMOVE adds data to a full node.
    fn batches_moves(&self) -> bool {
        !self.server.is_any_node_full()
    }

    pub(super) fn groups_of<'s>(&self, slots: impl IntoIterator<Item = &'s u16>) -> Vec<GroupId> {
        let table = self.server.slot_table();
        let mut groups = Vec::from_iter(slots.into_iter().map(|slot| table.group_of(*slot)));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Starts the next runs, unless some are in flight.
    #[inline]
    pub(super) fn start_forwarded(&mut self, context: &mut ProtocolContext<'_>) {
        while self.forwarded.is_busy() && self.forwarded.started.is_empty() {
            if self.forwarded.waiting.len() == 1 {
                // The run borrows the queue's allocation until it is settled.
                let only = Vec::from(std::mem::take(&mut self.forwarded.waiting));
                self.start_run(only, true, context);
                continue;
            }
            let by_group = self.take_runs_by_group();
            if by_group.is_empty() {
                let length = self.run_length();
                let commands = self.forwarded.waiting.drain(..length).collect();
                self.start_run(commands, true, context);
            }
            by_group.into_values().for_each(|commands| self.start_runs_in_group(commands, context));
        }
    }

    /// With order per key, takes the first commands as long as each stays in one group.
    fn take_runs_by_group(&mut self) -> BTreeMap<GroupId, Vec<Command>> {
        let (mut runs, waiting) = (BTreeMap::<_, Vec<_>>::new(), &mut self.forwarded.waiting);
        // Another thread may change the table meanwhile, and a slot must stay in one run.
        let (table, mut routes, mut sum) =
            (self.server.slot_table(), BTreeMap::new(), Shape::default());
        let mut group_of =
            |slot: &u16| *routes.entry(*slot).or_insert_with(|| table.group_of(*slot));
        while let Some(Command { slots, shape: Some(shape), orders_per_key: true, .. }) =
            waiting.front()
        {
            let group = group_of(&slots[0]);
            sum = sum + *shape;
            // A script may use keys that it does not declare.
            if sum.has_scripts() || !sum.is_valid() || slots.iter().any(|it| group_of(it) != group)
            {
                break;
            }
            runs.entry(group).or_default().extend(waiting.pop_front());
        }
        runs
    }

    /// With order per key, starts the commands of one group. A batch across slots costs more than a
    /// few separate writes.
    fn start_runs_in_group(
        &mut self,
        mut commands: Vec<Command>,
        context: &mut ProtocolContext<'_>,
    ) {
        let is_apart = |last: &Command, others: &[Command]| {
            matches!(last.op, Op::Write(_))
                && others
                    .iter()
                    .flat_map(|it| &it.slots)
                    .all(|slot| last.slots.binary_search(slot).is_err())
        };
        while (2..=SEPARATE_WRITES_MAX).contains(&commands.len())
            && commands.split_last().is_some_and(|(last, others)| is_apart(last, others))
        {
            self.start_run(Vec::from_iter(commands.pop()), false, context);
        }
        self.start_run(commands, false, context);
    }

    /// Counts the first command, and those after it that form a batch with it.
    fn run_length(&self) -> usize {
        let (all, first) = (&self.forwarded.waiting, &self.forwarded.waiting[0]);
        let Some(own) = first.shape else { return 1 };
        let (mut length, mut total) = (1, own);
        for next in all.iter().skip(1) {
            // The leader evaluates scripts in one slot, which is faster than a larger batch.
            let is_apart = own.has_scripts()
                && next.slots != first.slots
                && (first.slots.len() == 1 || next.slots.len() == 1);
            let sum = next.shape.map(|shape| total + shape);
            let Some(sum) = sum.filter(|sum| !is_apart && sum.is_valid()) else { break };
            (length, total) = (length + 1, sum);
        }
        let is_faster = length >= BATCH_COMMANDS_MIN
            || all.range(..length).any(|command| command.slots.len() > 1)
            || self.groups_of(all.range(..length).flat_map(|command| &command.slots)).len() == 1;
        if is_faster { length } else { 1 }
    }

    /// Starts the job of some commands. If it `may_share`, a sequencer may run them instead.
    fn start_run(
        &mut self,
        commands: Vec<Command>,
        may_share: bool,
        context: &mut ProtocolContext<'_>,
    ) {
        let shape = commands.iter().filter_map(|it| it.shape).fold(Shape::default(), |a, b| a + b);
        let mut slots = SlotList::with_capacity(commands.len());
        for command in &commands {
            command.slots.iter().for_each(|slot| slots.push(*slot));
        }
        let (op, layout) = if let [only] = &commands[..] {
            (only.op.clone(), None)
        } else {
            self.now = later(self.now, context.unix_ms());
            let (entry, layout) = merge(commands.iter().map(|it| &it.op), shape, self.now);
            slots.sort_unstable();
            slots.dedup();
            (Op::Write(entry), Some(layout))
        };
        let (run, first, first_slot) =
            (Run { op, slots, shape }, commands[0].ticket, commands[0].slots[0]);
        self.forwarded.started.push(StartedRun { commands, layout });
        let cost = self.forwarded.slow_scripts.cost_of(&run.op);
        let queue = may_share
            .then(|| self.queue_for(&run, cost, first_slot, context.view(), context.unix_ms()));
        if let Some(queue) = queue.flatten() {
            return self.join_queue(queue, run, first, context);
        }
        // A script's ID is logged. The shift gives the IDs of the releases, which fixtures pin.
        let mut job =
            Job::of_run(run, Vec::new(), [self.session.id, first.0 << 16], &self.server, context);
        if let Job::Script(job) = &mut job {
            job.set_slow(cost == ScriptCost::Excessive);
        }
        self.start_job(job, first, context);
    }

    /// Ends the run that begins with `first`.
    pub(super) fn finish_run(
        &mut self,
        first: Ticket,
        settled: Settled,
        spans_groups: bool,
        context: &mut ProtocolContext<'_>,
    ) {
        let place = self.forwarded.started.iter().position(|it| it.commands[0].ticket == first);
        let Some(place) = place else { unreachable!("a run ends once") };
        let run = self.forwarded.started.swap_remove(place);
        self.settle_run(run, settled, spans_groups, context);
        // The client may see a failure only once all runs have ended.
        if let Some(error) = self.forwarded.refusal.take_if(|_| self.forwarded.started.is_empty()) {
            while let Some(command) = self.forwarded.waiting.pop_front() {
                self.settle(command, Err(error), context);
            }
        }
    }

    /// Gives the commands of a run their replies, or queues them again.
    fn settle_run(
        &mut self,
        StartedRun { mut commands, layout }: StartedRun,
        Settled { outcome, scripts }: Settled,
        spans_groups: bool,
        context: &mut ProtocolContext<'_>,
    ) {
        if let Some(used) = scripts.slots {
            self.membership.note_script(commands[0].slots[0], used);
        }
        let ops = commands.iter().map(|it| &it.op);
        self.forwarded.slow_scripts.record(ops, scripts.cost, context.unix_ms());
        self.membership.set_excluded(outcome.is_none());
        let Some(outcome) = outcome else { return self.forwarded.requeue(commands) };
        if layout.is_none() && outcome.is_ok() && !spans_groups {
            let Some(only) = commands.pop() else { unreachable!("a run has a command") };
            if self.forwarded.waiting.capacity() == 0 {
                self.forwarded.waiting = commands.into();
            }
            return self.settle(only, outcome, context);
        }
        let outcome = outcome.map_err(without_redirect);
        let replies = layout.as_ref().and_then(|layout| layout.split(outcome.as_ref().ok()?));
        let is_too_large = layout.is_some()
            && replies.is_none()
            && matches!(outcome, Ok(_) | Err(RequestError::TooLarge | RequestError::TooNew { .. }));
        // Outside the batches, it would add to an overload.
        if is_too_large || outcome.as_ref().is_err_and(|error| *error != OVERLOADED) {
            self.membership.note_failure(context.unix_ms());
        }
        if is_too_large {
            // The batch had no effect, and its commands may succeed one at a time.
            return self
                .forwarded
                .requeue(commands.into_iter().map(|it| Command { shape: None, ..it }));
        } else if spans_groups {
            self.server.counters(self.shard).cross_group_commands.add(commands.len() as u64);
        }
        let mut replies = replies.into_iter().flatten();
        for command in commands {
            let place = self.place_of(command.ticket);
            if let Some(pending) = self.queue.get_mut(place) {
                pending.is_batched = layout.is_some();
            }
            self.settle(command, replies.next().map_or_else(|| outcome.clone(), Ok), context);
        }
        self.forwarded.refusal = match outcome {
            Err(OVERLOADED) => Some(OVERLOADED),
            Err(it) if it.is_retryable() || matches!(it, RequestError::Uncertain { .. }) => {
                Some(RequestError::NoLeader)
            }
            _ => self.forwarded.refusal,
        };
    }

    fn settle(&mut self, command: Command, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let Command { ticket, op, slots, .. } = command;
        self.forwarded.count -= 1;
        self.forwarded.bytes -= op.bytes();
        let outcome = self.limit_output(ticket, outcome, context);
        if let Some(error) = self.refusal_to_fence(&outcome) {
            self.fence_groups(&self.groups_of(&slots), error);
        }
        self.finish(ticket, outcome, context);
    }
}
