//! Jobs: the state machines of commands that take several round trips. They perform no I/O; a
//! `driver` sends their requests and reports the outcomes.
//!
//! - A *run* is the commands that a connection or a sequencer submits together, as one request.
//! - Its *job* gets it a reply, and ensures that it takes effect at most once.
//! - An *attempt* takes the request to the owners of its keys. The job makes another only if the
//!   first certainly had no effect.
//! - A *round* is the requests to groups that a job has in flight together.
//!
//! For example, a lone `SET` is a run of one command, and takes one attempt of one round. If its
//! slot has moved, that attempt needs further rounds. If its leader fails, the job sends a
//! [fence](crate::kv::resend), and makes a second attempt unless the `SET` was applied.

mod attempt;
mod blocking;
mod driver;
mod fan_out;
mod fence;
mod keyed;
mod listing;
mod script;

use std::cell::RefCell;
use std::sync::Arc;

use engine::{GroupId, Index, LogId, NodeView, Op, Outcome, ProtocolContext, RequestError, Term};
use smallvec::SmallVec;

use self::attempt::CommitOptions;
pub(super) use self::blocking::BlockingJob;
pub(super) use self::driver::{Finished, Jobs, is_job};
pub(super) use self::fan_out::{FanOut, Request};
pub(super) use self::fence::FenceJob;
pub(super) use self::keyed::KeyedJob;
use self::script::CombiningJob;
pub(super) use self::script::{ScriptJob, is_changed, is_local_script, publish_messages};
use crate::kv::distributed::Delegate;
use crate::kv::hash;
use crate::kv::request::Envelope;
use crate::slots::SlotTable;
use crate::state::Server;
use crate::state::sequencing::{Run, ScriptCost, ScriptUsage};

/// The error of a write whose outcome was lost before its entry was known.
pub(super) const LOST: RequestError = RequestError::Uncertain { id: LogId::new(Term(0), Index(0)) };

/// The requests of other nodes in a batch. The key of the first locates the coordinator.
pub(super) type Delegates = Vec<Delegate<bytes::Bytes>>;

/// The requests of a round.
type Requests = SmallVec<(GroupId, Op), 1>;
/// The outcomes of a round, in the order of its requests. Most rounds have one.
type Outcomes = SmallVec<Outcome, 1>;

/// How long a command waits for the new owner of its slot. Covers the election of a leader.
pub(super) const WAIT_MS_MAX: u64 = 5000;
/// How long a request is run or sent again, in milliseconds.
const RETRY_MS_MAX: u64 = 20_000;
/// A longer wait is probably for an election, so the connection then pauses between probes.
pub(super) const EAGER_MS: u64 = 20;

/// What a job needs to route its requests.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) server: &'a Server,
    pub(super) shard: usize,
    pub(super) table: &'a SlotTable,
    pub(super) view: &'a NodeView,
    pub(super) unix_ms: u64,
    /// Collects requests to forward whose outcomes nobody needs.
    pub(super) unawaited: &'a RefCell<Vec<(GroupId, Op)>>,
    pub(super) report: &'a RefCell<Report>,
}

impl Cluster<'_> {
    /// Whether this node can expect to answer the reads of a group under a lease.
    fn reads_locally(&self, group: GroupId) -> bool {
        let view = self.view;
        view.uses_read_leases()
            && view.lease_obstacle().is_none()
            && view.with_group(group, |spec| spec.replicas.contains(&view.node())) == Some(true)
    }
}

/// The events of a job that decide how later work is routed.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) spans_groups: bool,
    /// Its next request joins lock queues in several groups. The driver resets it.
    pub(super) needs_permit: bool,
    /// One of those groups that has no leader.
    pub(super) leaderless: Option<GroupId>,
    /// It has waited for a lock, or another client has made its scripts run again.
    pub(super) is_contended: bool,
    pub(super) script_cost: ScriptCost,
}

/// What has happened to a job.
pub(super) enum Event {
    Start,
    /// The outcome of the request with this index in the current round.
    Outcome(usize, Outcome),
    /// The connection's timer has fired, or its waker was called.
    Wake,
}

/// What the driver does next for a job.
pub(super) enum Next {
    /// Forward these requests as a new round, and ignore the outcomes of earlier rounds.
    Send(Requests),
    /// Send these requests within the current round.
    Continue(Vec<Outgoing>),
    /// Wait for a tick, and report that as the only outcome of a new round.
    Pause,
    /// Wait for the next event.
    Wait,
    Finish(Outcome),
}

/// A request that joins the current round.
pub(super) struct Outgoing {
    pub(super) index: usize,
    pub(super) group: GroupId,
    pub(super) op: Op,
    /// Whether it goes to the leader on any node, or to the local replica.
    pub(super) is_forwarded: bool,
}

/// A job. All but a fan-out continue only when they have all outcomes of a round.
#[derive(Debug)]
pub(super) enum Job {
    Keyed(Box<KeyedJob>),
    Script(Box<ScriptJob>),
    Combining(Box<CombiningJob>),
    Blocking(Box<BlockingJob>),
    FanOut(Box<FanOut>),
    Fence(Box<FenceJob>),
}

impl Job {
    /// Creates the job of a run. `origin` tells it from the others of this node.
    pub(super) fn of_run(
        run: Run,
        delegates: Delegates,
        origin: [u64; 2],
        server: &Arc<Server>,
        context: &ProtocolContext<'_>,
    ) -> Self {
        let is_batch = run.shape.requests() > 1 || !delegates.is_empty();
        match run.op {
            Op::Write(entry)
                if is_batch && run.shape.has_scripts()
                    || Envelope::of_entry(&entry).has_script() =>
            {
                let origin = [context.view().node().0, origin[0], origin[1]];
                let id = hash(context.unix_micros(), origin.map(u64::to_le_bytes).as_flattened());
                let prefers_copies = is_local_script(&entry, server, context.view());
                let job = ScriptJob::new(entry, id, is_batch, server, context.unix_ms())
                    .preferring_copies(prefers_copies);
                Self::Script(Box::new(job.with_delegates(delegates)))
            }
            op if !is_batch && CombiningJob::suits(&op, &run.slots, context.view()) => {
                let unix_ms = context.unix_ms();
                Self::Combining(Box::new(CombiningJob::new(op, run.slots, server, unix_ms)))
            }
            op => {
                let writes = if is_batch { run.shape.writes() } else { matches!(op, Op::Write(_)) };
                let job = KeyedJob::new(op, run.slots, writes).with_batch(is_batch);
                Self::Keyed(Box::new(job.with_options(CommitOptions::of(delegates))))
            }
        }
    }

    /// Lets the job of a run end at its first conflict, with no effect and the reply `Changed`.
    /// The run must watch no keys.
    pub(super) fn set_yields(&mut self, yields: bool) {
        match self {
            Self::Keyed(job) => job.set_yields(yields),
            Self::Script(job) => job.set_yields(yields),
            Self::Combining(_) | Self::Blocking(_) | Self::FanOut(_) | Self::Fence(_) => {}
        }
    }

    /// The keys of its permit. A blocking command gets that by itself, because it has a timeout.
    fn keys(&self) -> Option<Vec<&[u8]>> {
        match self {
            Self::Keyed(job) => Some(job.keys()),
            Self::Combining(job) => Some(job.keys()),
            Self::Script(job) => job.commit_keys(),
            Self::Blocking(_) | Self::FanOut(_) | Self::Fence(_) => None,
        }
    }

    pub(super) fn script_usage(&self, report: &Report) -> ScriptUsage {
        let Self::Script(job) = self else { return ScriptUsage::default() };
        ScriptUsage { slots: Some(Arc::new(job.slots().clone())), cost: report.script_cost }
    }

    /// Handles an event. `round` collects the outcomes for this job.
    pub(super) fn resume(&mut self, event: Event, round: &mut Round, cluster: Cluster<'_>) -> Next {
        let next = match (self, event) {
            (Self::Keyed(job), Event::Start) => job.start(cluster),
            (Self::Combining(job), Event::Start) => job.start(cluster),
            (Self::Script(job), Event::Start) => job.start(cluster),
            (Self::Fence(job), Event::Start) => job.start(cluster),
            (Self::FanOut(job), Event::Start) => job.start(cluster),
            (Self::Blocking(job), Event::Start | Event::Wake) => job.advance(cluster),
            (_, Event::Wake) => Next::Wait,
            (Self::FanOut(job), Event::Outcome(index, outcome)) => {
                job.resume(index, outcome, cluster)
            }
            (job, Event::Outcome(index, outcome)) => match round.add(index, outcome) {
                Some(all) => job.end_round(all, cluster),
                None => Next::Wait,
            },
        };
        match &next {
            Next::Send(requests) => round.begin(requests.len()),
            Next::Pause => round.begin(1),
            Next::Continue(_) | Next::Wait | Next::Finish(_) => {}
        }
        next
    }

    fn end_round(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        match self {
            Self::Keyed(job) => job.resume(outcomes, cluster),
            Self::Combining(job) => job.resume(outcomes, cluster),
            Self::Script(job) => job.resume(outcomes, cluster),
            Self::Blocking(job) => job.resume(outcomes, cluster),
            Self::Fence(job) => job.resume(outcomes, cluster),
            Self::FanOut(_) => unreachable!("a fan-out takes its outcomes one at a time"),
        }
    }
}

/// The outcomes of the requests that were sent together.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Empty for a round of one request.
    outcomes: Vec<Option<Outcome>>,
    awaited: usize,
}

impl Round {
    pub(super) fn is_in_flight(&self) -> bool {
        self.awaited > 0
    }

    fn begin(&mut self, requests: usize) {
        assert!(requests > 0, "an empty round would never end");
        (self.outcomes, self.awaited) = (Vec::new(), requests);
        if requests > 1 {
            self.outcomes.resize(requests, None);
        }
    }

    /// Records an outcome. If it is the last, returns all in the order of their requests.
    fn add(&mut self, index: usize, outcome: Outcome) -> Option<Outcomes> {
        if self.outcomes.is_empty() {
            assert!(std::mem::take(&mut self.awaited) == 1, "a request has one outcome");
            return Some(SmallVec::from([outcome]));
        }
        let earlier = self.outcomes[index].replace(outcome);
        assert!(earlier.is_none(), "a request has one outcome");
        self.awaited -= 1;
        (self.awaited == 0).then(|| self.outcomes.drain(..).flatten().collect())
    }
}

fn is_redirect(error: RequestError) -> bool {
    matches!(error, RequestError::NotLeader { .. } | RequestError::UnknownGroup(_))
}

/// The error for a command that cannot be redirected to one node.
pub(super) fn without_redirect(error: RequestError) -> RequestError {
    if is_redirect(error) { RequestError::NoLeader } else { error }
}
