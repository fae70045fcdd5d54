//! One attempt of a forwarded request: the rounds that reach its keys, wherever they are.
//!
//! It finds the owners of the request's slots. A request in one slot then goes to its owner as it
//! is. Across slots, it becomes a [`read`] without locks or a [`transaction`].

mod read;
mod transaction;

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};
use smallvec::SmallVec;

pub(super) use self::read::ReadMode;
use self::read::{ReadStep, Reader};
pub(super) use self::transaction::{CommitOptions, NodeSession, ScriptLocks};
use super::{Cluster, EAGER_MS, Next, Outcomes, Requests, WAIT_MS_MAX};
use crate::kv::distributed::{Freshness, Plan, rerouted, take_lock_wait};
use crate::kv::handoff::Inspect;
use crate::kv::request::Envelope;
use crate::kv::{Answer, Query, Write, query, routing};
use crate::slots::SlotList;

/// The purpose of the round in flight.
#[derive(Clone, Copy, Debug)]
enum State {
    /// The request has had no effect, and needs something before it can be sent.
    Awaiting(Prerequisite),
    /// The [`Reader`] reads its keys without locks.
    Reading,
    /// The request itself is in flight. Only in this state can a write take effect.
    Submitted(Form),
}

#[derive(Clone, Copy, Debug)]
enum Prerequisite {
    /// The end of a pause.
    Tick,
    /// A slot's owner. The round trip paces the wait, and its reply may be a slot table.
    Route,
    /// An entry that advances the group's clock for a read.
    Clock,
    /// The sizes of the values that the transaction would fetch.
    Sizes,
}

/// How a request is submitted.
#[derive(Clone, Copy, Debug)]
enum Form {
    /// As it is, to the owner of its only slot.
    Single,
    /// As a WATCH in each group of its keys.
    Watch,
    /// As the entry that begins a transaction at its coordinator.
    Transaction,
}

const PAUSED: State = State::Awaiting(Prerequisite::Tick);

#[derive(Debug)]
pub(super) struct Attempt {
    op: Op,
    slots: SlotList,
    writes: bool,
    options: CommitOptions,
    reader: Reader,
    /// The owners of `slots` at the last start.
    routes: SmallVec<(u16, GroupId), 1>,
    state: State,
    since_ms: u64,
}

impl Attempt {
    /// `slots` are those of the request's keys, and not empty.
    pub(super) fn new(op: Op, slots: SlotList, writes: bool, unix_ms: u64) -> Self {
        Self {
            op,
            slots,
            writes,
            options: CommitOptions::default(),
            reader: Reader::new(ReadMode::Atomic, Freshness::MayBeStale),
            routes: SmallVec::new(),
            state: PAUSED,
            since_ms: unix_ms,
        }
    }

    pub(super) fn with_options(self, options: CommitOptions) -> Self {
        Self { options, ..self }
    }

    pub(super) fn reading(self, mode: ReadMode, freshness: Freshness) -> Self {
        Self { reader: Reader::new(mode, freshness), ..self }
    }

    /// Whether the reply of a first round may have missed writes that had ended before it began.
    pub(super) fn may_be_stale(&self) -> bool {
        self.reader.may_be_stale()
    }

    /// After such a reply, sends the second round, unless the reply is atomic. The next reply is
    /// atomic, or `Changed`. It differs from the first if the read had to start over.
    pub(super) fn confirm(&mut self, cluster: Cluster<'_>) -> Option<Next> {
        if !self.reader.is_unconfirmed() {
            return None;
        }
        let requests = self.reader.confirm(&plan_of(&self.op, &self.routes), cluster.unix_ms);
        Some(self.send_all(State::Reading, requests))
    }

    /// Sends the request on the current routes. No earlier round has had any effect.
    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        if cluster.unix_ms.abs_diff(self.since_ms) > WAIT_MS_MAX {
            return Next::Finish(Err(RequestError::NoLeader));
        }
        self.routes.clear();
        for &slot in &self.slots {
            let route = cluster.table.route(slot);
            if route.is_in_transit() {
                return self.ask_for_routes(route.group());
            } else if route.is_throttled() && self.writes {
                // The timestamps also tell the group when its handoff has stalled.
                let op = advance_clock(cluster);
                return self.send(State::Awaiting(Prerequisite::Route), route.group(), op);
            }
            self.routes.push((slot, route.group()));
        }
        if self.is_single() && !self.is_local_block(cluster) {
            return self.send(State::Submitted(Form::Single), self.routes[0].1, self.op.clone());
        }
        self.start_across_slots(cluster)
    }

    /// Whether it goes to one group as it is, not as a distributed transaction.
    fn is_single(&self) -> bool {
        // A batch of reads has the form of a write.
        self.slots.len() == 1
            && self.writes == matches!(self.op, Op::Write(_))
            && self.options.locator.is_none()
    }

    /// Whether it is a `MULTI` block of reads in one slot that a follower on this node can answer.
    /// It has the form of a write, which only a leader would accept.
    fn is_local_block(&self, cluster: Cluster<'_>) -> bool {
        let (view, group) = (cluster.view, self.routes[0].1);
        view.uses_read_leases()
            && matches!(&self.op, Op::Write(entry) if Envelope::of_transaction(entry).is_some())
            && view.leader(group) != Some(view.node())
            && cluster.reads_locally(group)
            && Plan::new(&self.op, &self.routes).is_some_and(|plan| plan.is_read_only())
    }

    fn start_across_slots(&mut self, cluster: Cluster<'_>) -> Next {
        // Mail is addressed to one generation of a group.
        for routes in self.routes.chunk_by_mut(|a, b| a.1 == b.1) {
            // An unknown group is new or merged away, and gossip will tell which.
            let Some(group) = cluster.view.with_group(routes[0].1, |spec| spec.id) else {
                self.state = PAUSED;
                return Next::Pause;
            };
            routes.iter_mut().for_each(|route| route.1 = group);
        }
        let plan = plan_of(&self.op, &self.routes);
        if plan.groups().len() > 1 {
            cluster.report.borrow_mut().spans_groups = true;
        }
        if matches!(&self.op, Op::Read(query) if query::is_watch(query)) {
            let requests = to_groups(&plan, plan.watch_queries(cluster.unix_ms));
            return self.send_all(State::Submitted(Form::Watch), requests);
        } else if plan.is_read_only() && self.options.script_locks == ScriptLocks::NotKept {
            let requests = self.reader.start(&plan, cluster);
            return self.send_all(State::Reading, requests);
        }
        // A client's retry must get its cached reply, whatever the keys hold now.
        let may_refuse = self.options.session == NodeSession::Added || !plan.has_session();
        match may_refuse.then(|| plan.size_queries(cluster.unix_ms)).flatten() {
            Some(queries) => {
                let requests = to_groups(&plan, queries);
                self.send_all(State::Awaiting(Prerequisite::Sizes), requests)
            }
            None => self.begin(self.begin_request(&plan, cluster)),
        }
    }

    /// Continues with the outcomes of the last round, in the order of its requests.
    pub(super) fn resume(&mut self, mut outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        match (std::mem::replace(&mut self.state, PAUSED), &mut outcomes[..]) {
            (State::Submitted(Form::Single), [Ok(reply)]) if rerouted(reply).is_none() => {
                self.after_single(std::mem::take(reply), cluster)
            }
            (state, _) => self.resume_any(state, outcomes, cluster),
        }
    }

    #[inline(never)]
    fn resume_any(&mut self, state: State, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let may_have_written = self.writes && matches!(state, State::Submitted(_));
        let replies: Result<SmallVec<Bytes, 1>, _> = outcomes.into_iter().collect();
        let replies = match replies {
            Ok(replies) => replies,
            // The route names a group that was merged away. Gossip will correct it.
            Err(RequestError::UnknownGroup(_)) => return Next::Pause,
            Err(RequestError::Uncertain { .. }) if !may_have_written => return Next::Pause,
            Err(error) => return Next::Finish(Err(error)),
        };
        if let Some(group) = replies.iter().find_map(|reply| rerouted(reply)) {
            return self.ask_for_routes(group);
        }
        match state {
            State::Awaiting(prerequisite) => self.after_wait(prerequisite, &replies, cluster),
            State::Reading => self.after_read(replies.into_vec(), cluster),
            State::Submitted(Form::Single) => unreachable!("`resume` handles its only reply"),
            State::Submitted(Form::Watch) => self.after_watch(&replies),
            State::Submitted(Form::Transaction) => after_transaction(replies[0].clone(), cluster),
        }
    }

    fn after_wait(
        &mut self,
        awaited: Prerequisite,
        replies: &[Bytes],
        cluster: Cluster<'_>,
    ) -> Next {
        match awaited {
            Prerequisite::Tick => self.start(cluster),
            Prerequisite::Route => {
                Inspect::merge_reply(&replies[0], cluster.table);
                let is_eager = cluster.unix_ms.abs_diff(self.since_ms) <= EAGER_MS;
                if is_eager { self.start(cluster) } else { Next::Pause }
            }
            Prerequisite::Clock => {
                let Op::Read(query) = &self.op else {
                    unreachable!("only a read awaits the clock")
                };
                // The leader would restamp a plain retry, which could then be behind again.
                let op = Op::Read(Query::Recent(query).encode(0));
                self.send(State::Submitted(Form::Single), self.routes[0].1, op)
            }
            Prerequisite::Sizes => match Plan::refusal_of_sizes(replies) {
                Some(refusal) => Next::Finish(Ok(refusal)),
                None => self.begin(self.begin_request(&self.plan(), cluster)),
            },
        }
    }

    fn after_single(&mut self, reply: Bytes, cluster: Cluster<'_>) -> Next {
        let group = self.routes[0].1;
        if routing::moved(&reply).is_some() {
            self.ask_for_routes(group)
        } else if let Some(Answer::Behind { .. }) = Answer::decode(&reply) {
            self.send(State::Awaiting(Prerequisite::Clock), group, advance_clock(cluster))
        } else {
            Next::Finish(Ok(reply))
        }
    }

    fn after_read(&mut self, replies: Vec<Bytes>, cluster: Cluster<'_>) -> Next {
        let plan = plan_of(&self.op, &self.routes);
        match self.reader.resume(replies, &plan, cluster.unix_ms) {
            ReadStep::Send(requests) => self.send_all(State::Reading, requests),
            ReadStep::Reply(reply) => Next::Finish(Ok(reply)),
            ReadStep::Restart => self.start(cluster),
            ReadStep::Lock => self.begin(self.begin_request(&plan, cluster)),
        }
    }

    fn after_watch(&mut self, replies: &[Bytes]) -> Next {
        match replies.iter().position(|it| routing::moved(it).is_some()) {
            Some(part) => self.ask_for_routes(self.plan().groups()[part]),
            None => Next::Finish(Ok(self.plan().watch_reply(replies))),
        }
    }

    fn plan(&self) -> Plan<'_> {
        plan_of(&self.op, &self.routes)
    }

    fn begin(&mut self, (coordinator, entry): (GroupId, Bytes)) -> Next {
        self.send(State::Submitted(Form::Transaction), coordinator, Op::Write(entry))
    }

    fn ask_for_routes(&mut self, group: GroupId) -> Next {
        let op = Op::Read(Inspect::SlotTable.encode());
        self.send(State::Awaiting(Prerequisite::Route), group, op)
    }

    fn send(&mut self, state: State, group: GroupId, op: Op) -> Next {
        self.send_all(state, SmallVec::from([(group, op)]))
    }

    fn send_all(&mut self, state: State, requests: Requests) -> Next {
        self.state = state;
        Next::Send(requests)
    }
}

fn after_transaction(mut reply: Bytes, cluster: Cluster<'_>) -> Next {
    if let Some(millis) = take_lock_wait(&mut reply) {
        let counters = cluster.server.counters(cluster.shard);
        counters.lock_waits.add(1);
        counters.lock_wait_milliseconds.add(millis);
        cluster.report.borrow_mut().is_contended = true;
    }
    Next::Finish(Ok(reply))
}

fn plan_of<'a>(op: &'a Op, routes: &[(u16, GroupId)]) -> Plan<'a> {
    let plan = Plan::new(op, routes);
    plan.unwrap_or_else(|| unreachable!("every command with keys in several slots has a plan"))
}

fn to_groups(plan: &Plan<'_>, queries: Vec<Bytes>) -> Requests {
    plan.groups().iter().copied().zip(queries.into_iter().map(Op::Read)).collect()
}

fn advance_clock(cluster: Cluster<'_>) -> Op {
    Op::Write(Write::AdvanceClock.encode(cluster.unix_ms))
}
