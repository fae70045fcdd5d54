//! Starts and ends the [`Job`]s of a connection.
//!
//! A blocking command and an exclusive fan-out run alone. Otherwise one job runs for each run of
//! forwarded commands, and one for each admin step.

use engine::{GroupId, Outcome, ProtocolContext, Ticket};

use super::Connection;
use crate::server::job::{Event, Finished, Job};
use crate::state::sequencing::Settled;

impl Connection {
    /// Starts the job of the command with this ticket.
    pub(super) fn start_job(
        &mut self,
        job: Job,
        command: Ticket,
        context: &mut ProtocolContext<'_>,
    ) {
        let event = self.jobs.add(job, command);
        self.drive(event, context);
    }

    /// Reports the outcome of a job's request.
    pub(super) fn settle_job(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        match self.jobs.find(ticket, outcome) {
            Some(event) => self.drive(event, context),
            // Only a blocking command abandons a round.
            None => self.blocking.cancel_late_registration(),
        }
        self.start_forwarded(context);
    }

    /// Lets a blocking command react to wake-ups and to the time.
    pub(super) fn wake_job(&mut self, context: &mut ProtocolContext<'_>) {
        if self.jobs.exclusive().is_some() {
            self.drive((0, Event::Wake), context);
        }
    }

    pub(super) fn poll_permits(&mut self, context: &mut ProtocolContext<'_>) {
        while let Some(refusal) = self.jobs.poll_permits(context) {
            self.drive(refusal, context);
        }
    }

    fn drive(&mut self, event: (usize, Event), context: &mut ProtocolContext<'_>) {
        let Some(Finished { job, owner, outcome, round, report, .. }) =
            self.jobs.drive(event, &self.server, context)
        else {
            return;
        };
        match job {
            Job::Blocking(job) => self.finish_blocking(&job, &round, outcome, context),
            Job::FanOut(fan_out) => self.finish_fan_out(fan_out, owner, context),
            Job::Keyed(_) | Job::Fence(_) | Job::Script(_) | Job::Combining(_) => {
                let settled =
                    Settled { outcome: Some(outcome), scripts: job.script_usage(&report) };
                self.finish_run(owner, settled, report.spans_groups, context);
            }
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
