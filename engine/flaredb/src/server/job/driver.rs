//! Drives the [`Job`]s of a connection or a sequencer: sends their requests and reports outcomes.

use std::cell::RefCell;
use std::task::Poll;
use std::time::Duration;

use engine::{GroupId, Op, Outcome, ProtocolContext, Ticket};

use super::{Cluster, Event, Job, Next, Outgoing, Report, Requests, Round};
use crate::kv::is_data_query;
use crate::state::Server;
use crate::state::permits::Permit;

/// The top bits of a job's ticket. The others hold a round number and the index of a request.
const TICKET_TAG: u64 = 0b10;
const TICKET_TAG_SHIFT: u32 = 62;
const INDEX_BITS: u32 = 16;

pub(crate) fn is_job(ticket: Ticket) -> bool {
    ticket.0 >> TICKET_TAG_SHIFT == TICKET_TAG
}

/// Sends a request to its group's leader, or to this node's replica if a lease may cover it.
///
/// Such a read has no order with other requests. It needs none, because a connection starts no
/// other job on its keys until this one has ended.
fn dispatch(group: GroupId, op: Op, ticket: Ticket, context: &mut ProtocolContext<'_>) {
    match op {
        Op::Read(query) if context.view().uses_read_leases() && is_data_query(&query) => {
            context.read_on_follower(group, query, ticket);
        }
        op => context.forward(group, op, ticket),
    }
}

/// Running jobs, oldest first. `T` says what each is for.
#[derive(Debug)]
pub(in crate::server) struct Jobs<T> {
    shard: usize,
    /// The members of a sequencer's batches already have permits.
    takes_permits: bool,
    running: Vec<Running<T>>,
    /// The number of the latest round of any job.
    round_number: u32,
}

#[derive(Debug)]
struct Running<T> {
    job: Job,
    owner: T,
    round_number: u32,
    round: Round,
    rounds: u64,
    report: Report,
    permit: Option<Box<JobPermit>>,
}

/// The permit that a job keeps from its first transaction across groups to its end.
#[derive(Debug)]
struct JobPermit {
    permit: Permit,
    /// The round that waits for it.
    unsent: Requests,
}

/// A job that has ended.
pub(in crate::server) struct Finished<T> {
    pub(in crate::server) job: Job,
    pub(in crate::server) owner: T,
    pub(in crate::server) outcome: Outcome,
    /// Its last round, and the number of its rounds.
    pub(in crate::server) round: Round,
    pub(in crate::server) rounds: u64,
    pub(in crate::server) report: Report,
}

impl<T> Running<T> {
    fn ticket(&self, index: usize) -> Ticket {
        assert!(index >> INDEX_BITS == 0, "a job has at most one request per slot");
        let round = u64::from(self.round_number) << INDEX_BITS;
        Ticket(TICKET_TAG << TICKET_TAG_SHIFT | round | index as u64)
    }

    fn send(&self, requests: Requests, context: &mut ProtocolContext<'_>) {
        for (index, (group, op)) in requests.into_iter().enumerate() {
            dispatch(group, op, self.ticket(index), context);
        }
    }

    fn awaits_permit(&self) -> bool {
        self.permit.as_ref().is_some_and(|it| !it.unsent.is_empty())
    }

    /// Sends the round that waits for the permit if it can. Returns its outcome if it is refused.
    fn poll_permit(&mut self, context: &mut ProtocolContext<'_>) -> Option<Event> {
        let JobPermit { permit, unsent } = self.permit.as_deref_mut()?;
        let Poll::Ready(result) = permit.poll(context) else { return None };
        let requests = std::mem::take(unsent);
        if let Err(error) = result {
            self.permit = None;
            return Some(Event::Outcome(0, Err(error)));
        }
        self.send(requests, context);
        None
    }
}

impl<T> Jobs<T> {
    pub(in crate::server) fn new(shard: usize) -> Self {
        Self { shard, takes_permits: true, running: Vec::new(), round_number: 0 }
    }

    pub(in crate::server) fn of_sequencer(shard: usize) -> Self {
        Self { takes_permits: false, ..Self::new(shard) }
    }

    pub(in crate::server) fn awaits_permit(&self) -> bool {
        self.running.iter().any(Running::awaits_permit)
    }

    /// Continues the jobs that have got their permits. Returns the event of one that is refused.
    pub(in crate::server) fn poll_permits(
        &mut self,
        context: &mut ProtocolContext<'_>,
    ) -> Option<(usize, Event)> {
        let mut waiting = self.running.iter_mut().enumerate().filter(|(_, it)| it.awaits_permit());
        waiting.find_map(|(place, running)| Some((place, running.poll_permit(context)?)))
    }

    /// The job that runs alone, if there is one.
    #[inline]
    pub(in crate::server) fn exclusive(&self) -> Option<&Job> {
        self.running.first().map(|running| &running.job).filter(|job| match job {
            Job::Keyed(_) | Job::Script(_) | Job::Combining(_) | Job::Fence(_) => false,
            Job::Blocking(_) => true,
            Job::FanOut(fan_out) => fan_out.is_exclusive(),
        })
    }

    pub(in crate::server) fn is_blocked(&self) -> bool {
        matches!(self.exclusive(), Some(Job::Blocking(_)))
    }

    /// Adds a job. Returns its position and first event, for [`Jobs::drive`].
    pub(in crate::server) fn add(&mut self, job: Job, owner: T) -> (usize, Event) {
        assert!(self.exclusive().is_none(), "parsing pauses for an exclusive job");
        self.round_number = self.round_number.wrapping_add(1);
        let (round_number, (round, rounds, report)) = (self.round_number, Default::default());
        self.running.push(Running {
            job,
            owner,
            round_number,
            round,
            rounds,
            report,
            permit: None,
        });
        (self.running.len() - 1, Event::Start)
    }

    /// Returns the position and the event for a request's outcome, unless its round was abandoned.
    pub(in crate::server) fn find(
        &self,
        ticket: Ticket,
        outcome: Outcome,
    ) -> Option<(usize, Event)> {
        let (number, index) = ((ticket.0 >> INDEX_BITS) as u32, usize::from(ticket.0 as u16));
        let place = self.running.iter().position(|running| running.round_number == number)?;
        Some((place, Event::Outcome(index, outcome)))
    }

    /// Passes an event to the job at this position. Removes and returns the job if it has ended.
    pub(in crate::server) fn drive(
        &mut self,
        (place, event): (usize, Event),
        server: &Server,
        context: &mut ProtocolContext<'_>,
    ) -> Option<Finished<T>> {
        let (table, view, unix_ms) = (server.slot_table(), context.view(), context.unix_ms());
        let (shard, unawaited, running) =
            (self.shard, &RefCell::default(), &mut self.running[place]);
        let report = &RefCell::new(std::mem::take(&mut running.report));
        let cluster = Cluster { server, shard, table, view, unix_ms, unawaited, report };
        let is_start = matches!(event, Event::Start);
        let next = running.job.resume(event, &mut running.round, cluster);
        running.report = report.take();
        for (group, op) in unawaited.take() {
            context.forward(group, op, Ticket::NOBODY);
        }
        if !is_start {
            self.send_acknowledgements(server, context);
        }
        let running = &mut self.running[place];
        if matches!(next, Next::Send(_) | Next::Pause) {
            self.round_number = self.round_number.wrapping_add(1);
            (running.round_number, running.rounds) = (self.round_number, running.rounds + 1);
        }
        let needs_permit = std::mem::take(&mut running.report.needs_permit)
            && self.takes_permits
            && running.permit.is_none();
        match next {
            Next::Send(unsent) => match needs_permit.then(|| running.job.keys()).flatten() {
                Some(keys) => {
                    let (leaderless, waker) = (running.report.leaderless, context.waker());
                    let permit = server.transaction_permit(&keys, leaderless, waker, unix_ms);
                    running.permit = Some(Box::new(JobPermit { permit, unsent }));
                    let refusal = running.poll_permit(context)?;
                    return self.drive((place, refusal), server, context);
                }
                None => running.send(unsent, context),
            },
            Next::Continue(requests) => {
                for Outgoing { index, group, op, is_forwarded } in requests {
                    match is_forwarded {
                        true => dispatch(group, op, running.ticket(index), context),
                        false => context.submit(group, op, running.ticket(index)),
                    }
                }
            }
            Next::Pause => context.wait_for_tick(running.ticket(0)),
            Next::Wait => {}
            Next::Finish(outcome) => {
                let Running { job, owner, round, rounds, report, .. } = self.running.remove(place);
                return Some(Finished { job, owner, outcome, round, rounds, report });
            }
        }
        if let Job::Blocking(job) = &running.job {
            context.wake_after(job.delay_ms(unix_ms).map_or(Duration::MAX, Duration::from_millis));
        }
        None
    }

    /// Frees the large replies of the core's idle sessions.
    pub(in crate::server) fn send_acknowledgements(
        &self,
        server: &Server,
        context: &mut ProtocolContext<'_>,
    ) {
        for (group, entry) in server.take_acknowledgements(self.shard, context.unix_ms()) {
            context.forward(group, Op::Write(entry), Ticket::NOBODY);
        }
    }
}
