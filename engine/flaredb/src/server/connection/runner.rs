//! Runs the [`Job`]s of a connection: sends their requests, reports outcomes and sets the timer.
//!
//! A blocking command and an exclusive fan-out run alone. Otherwise one job runs for the forwarded
//! commands, and one for each admin step.

use std::cell::RefCell;
use std::time::Duration;

use engine::{GroupId, Op, Outcome, ProtocolContext, Ticket};

use super::Connection;
use crate::plant::Plant;
use crate::server::job::{Cluster, Event, Job, Next, Outgoing, Round};

/// The top bits of a job's ticket. The others hold a round number and the index of a request.
const TICKET_TAG: u64 = 0b10;
const TICKET_TAG_SHIFT: u32 = 62;
const INDEX_BITS: u32 = 16;

pub(super) fn is_job(ticket: Ticket) -> bool {
    ticket.0 >> TICKET_TAG_SHIFT == TICKET_TAG
}

/// The jobs of a connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    running: Vec<Running>,
    /// The number of the latest round of any job.
    round_number: u32,
}

impl Jobs {
    /// The job that runs alone, if there is one.
    #[inline]
    pub(super) fn exclusive(&self) -> Option<&Job> {
        self.running.first().map(|running| &running.job).filter(|job| match job {
            Job::Keyed(_) | Job::Script(_) => false,
            Job::Blocking(_) => true,
            Job::FanOut(fan_out) => fan_out.is_exclusive(),
        })
    }

    pub(super) fn is_blocked(&self) -> bool {
        matches!(self.exclusive(), Some(Job::Blocking(_)))
    }

    /// Removes the job of the forwarded commands.
    pub(super) fn take_forwarded(&mut self) -> Option<Running> {
        let is_forwarded = |it: &Running| matches!(it.job, Job::Keyed(_) | Job::Script(_));
        Some(self.running.remove(self.running.iter().position(is_forwarded)?))
    }
}

#[derive(Debug)]
pub(super) struct Running {
    job: Job,
    /// The ticket of the job's first command.
    command: Ticket,
    round_number: u32,
    round: Round,
}

impl Running {
    fn ticket(&self, index: usize) -> Ticket {
        assert!(index >> INDEX_BITS == 0, "a job has at most one request per slot");
        let round = u64::from(self.round_number) << INDEX_BITS;
        Ticket(TICKET_TAG << TICKET_TAG_SHIFT | round | index as u64)
    }
}

impl Connection {
    /// Starts the job of the command with this ticket.
    pub(super) fn start_job(
        &mut self,
        job: Job,
        command: Ticket,
        context: &mut ProtocolContext<'_>,
    ) {
        let running = Running { job, command, round_number: 0, round: Round::default() };
        self.add_job(running, Event::Start, context);
    }

    /// Continues the job of a connection that has closed.
    pub(super) fn adopt_job(&mut self, running: Running, context: &mut ProtocolContext<'_>) {
        let restarts = Plant::OrphanedBatchRestarted.is_enabled();
        self.add_job(running, if restarts { Event::Start } else { Event::Adopted }, context);
    }

    fn add_job(&mut self, running: Running, event: Event, context: &mut ProtocolContext<'_>) {
        assert!(self.jobs.exclusive().is_none(), "parsing pauses for an exclusive job");
        let jobs = &mut self.jobs;
        jobs.round_number = jobs.round_number.wrapping_add(1);
        jobs.running.push(Running { round_number: jobs.round_number, ..running });
        self.drive(self.jobs.running.len() - 1, event, context);
    }

    /// Reports the outcome of a job's request.
    pub(super) fn settle_job(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        let (number, index) = ((ticket.0 >> INDEX_BITS) as u32, usize::from(ticket.0 as u16));
        match self.jobs.running.iter().position(|running| running.round_number == number) {
            Some(place) => self.drive(place, Event::Outcome(index, outcome), context),
            // Only a blocking command abandons a round.
            None => self.blocking.cancel_late_registration(),
        }
        self.start_forwarded(context);
    }

    /// Lets a blocking command react to wake-ups and to the time.
    pub(super) fn wake_job(&mut self, context: &mut ProtocolContext<'_>) {
        if self.jobs.exclusive().is_some() {
            self.drive(0, Event::Wake, context);
        }
    }

    fn drive(&mut self, place: usize, event: Event, context: &mut ProtocolContext<'_>) {
        let (table, view, unix_ms) = (self.server.slot_table(), context.view(), context.unix_ms());
        let (server, shard, unawaited) = (&*self.server, self.shard, &RefCell::default());
        let cluster = Cluster { server, shard, table, view, unix_ms, unawaited };
        let running = &mut self.jobs.running[place];
        let next = running.job.resume(event, &mut running.round, cluster);
        for (group, op) in unawaited.take() {
            context.forward(group, op, Ticket::NOBODY);
        }
        for (group, entry) in server.take_acknowledgements(shard, unix_ms) {
            context.forward(group, Op::Write(entry), Ticket::NOBODY);
        }
        if matches!(next, Next::Send(_) | Next::Pause) {
            self.jobs.round_number = self.jobs.round_number.wrapping_add(1);
            running.round_number = self.jobs.round_number;
        }
        match next {
            Next::Send(requests) => {
                for (index, (group, op)) in requests.into_iter().enumerate() {
                    context.forward(group, op, running.ticket(index));
                }
            }
            Next::Continue(requests) => {
                for Outgoing { index, group, op, is_forwarded } in requests {
                    match is_forwarded {
                        true => context.forward(group, op, running.ticket(index)),
                        false => context.submit(group, op, running.ticket(index)),
                    }
                }
            }
            Next::Pause => context.wait_for_tick(running.ticket(0)),
            Next::Wait => {}
            Next::Finish(outcome) => return self.finish_job(place, outcome, context),
        }
        if let Job::Blocking(job) = &running.job {
            context.wake_after(job.delay_ms(unix_ms).map_or(Duration::MAX, Duration::from_millis));
        }
    }

    fn finish_job(&mut self, place: usize, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let Running { job, command, round, .. } = self.jobs.running.remove(place);
        match job {
            Job::Keyed(_) => self.finish_forwarded(outcome, context),
            Job::Script(job) => {
                self.membership.note_script(self.forwarded.first_slot(), job.slots());
                self.finish_forwarded(outcome, context);
            }
            Job::Blocking(job) => self.finish_blocking(&job, &round, outcome, context),
            Job::FanOut(fan_out) => self.finish_fan_out(fan_out, command, context),
        }
    }

    /// Refuses the current command if an earlier refusal has fenced one of its groups.
    pub(super) fn refuse_if_fenced(
        &mut self,
        groups: &[GroupId],
        context: &mut ProtocolContext<'_>,
    ) -> bool {
        if self.has_new_routes() {
            self.order.inherit_fence(groups);
        }
        let refusal = self.order.spread_fence(groups);
        refusal.inspect(|error| self.refuse_and_fence(0, groups, *error, context)).is_some()
    }
}
