//! One attempt of a forwarded request: the rounds that reach its keys, wherever they are.

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};
use smallvec::SmallVec;

use super::{Cluster, Delegates, EAGER_MS, Next, Outcomes, Requests, WAIT_MS_MAX};
use crate::kv::distributed::{
    BeginOptions, BudgetCheck, CopyFlags, Delegate, Plan, ReadBudget, ReadRound, rerouted,
    take_lock_wait,
};
use crate::kv::entry::UNSTAGED_BYTES_MAX;
use crate::kv::handoff::Inspect;
use crate::kv::script::is_reserved;
use crate::kv::{Answer, Query, WATCH_VERSION, Write, changed_reply, failure, query, routing};
use crate::slots::SlotList;

/// A lock request is at most this many times as long as its transaction's request.
const LOCK_GROWTH_MAX: usize = 16;

/// The round that is in flight.
#[derive(Debug)]
enum Phase {
    /// The request itself, to the owner of its only slot.
    Single,
    /// An entry that advances the clock for a read.
    Clock,
    /// Reads without locks, and the replies of the round before.
    Read(Option<ReadRound>),
    /// Reads the sizes of the values that the transaction would fetch.
    Sizes,
    /// Registers the keys of a WATCH in each of their groups.
    Watch,
    Transaction,
    /// A request whose round trip paces the wait for a slot. Its reply may be a slot table.
    Probe,
    Pause,
}

#[derive(Debug)]
pub(super) struct Attempt {
    op: Op,
    slots: SlotList,
    /// It goes to one group as it is, not as a distributed transaction.
    is_single: bool,
    writes: bool,
    /// A read replies `Changed` where it would have to take locks.
    avoids_locks: bool,
    /// A read replies after one round, which [`Attempt::confirm`] can confirm.
    is_unconfirmed: bool,
    /// A deposed leader may serve the first round of a read.
    may_be_stale: bool,
    /// The request has a session that the node has added, so no reply is cached for it yet.
    has_own_session: bool,
    /// The key that locates the coordinator and the session, unless that is the first.
    locator: Option<Bytes>,
    delegates: Delegates,
    yields: bool,
    budget: ReadBudget,
    /// The owners of `slots` in the current attempt.
    routes: SmallVec<[(u16, GroupId); 1]>,
    phase: Phase,
    since_ms: u64,
}

impl Attempt {
    /// `slots` are those of the request's keys, and not empty.
    pub(super) fn new(
        op: Op,
        slots: SlotList,
        writes: bool,
        avoids_locks: bool,
        unix_ms: u64,
    ) -> Self {
        // A batch of reads has the form of a write.
        let is_single = slots.len() == 1 && writes == matches!(op, Op::Write(_));
        Self {
            op,
            slots,
            is_single,
            writes,
            avoids_locks,
            is_unconfirmed: false,
            may_be_stale: true,
            has_own_session: false,
            locator: None,
            delegates: Vec::new(),
            yields: false,
            budget: ReadBudget::default(),
            routes: SmallVec::new(),
            phase: Phase::Pause,
            since_ms: unix_ms,
        }
    }

    pub(super) fn with_own_session(self) -> Self {
        Self { has_own_session: true, ..self }
    }

    pub(super) fn yielding(self, yields: bool) -> Self {
        Self { yields, ..self }
    }

    /// With a `locator`, the request gets an extended begin entry. Delegates need one.
    pub(super) fn located_at(self, locator: Option<Bytes>, delegates: Delegates) -> Self {
        Self { is_single: self.is_single && locator.is_none(), locator, delegates, ..self }
    }

    /// Makes a read without locks reply after one round, with values from different times.
    pub(super) fn unconfirmed(self, may_be_stale: bool) -> Self {
        Self { is_unconfirmed: true, may_be_stale, ..self }
    }

    /// Whether such a reply may have missed writes that had ended before the read began.
    pub(super) fn may_be_stale(&self) -> bool {
        self.may_be_stale && matches!(self.phase, Phase::Read(Some(_)))
    }

    /// After such a reply, sends the second round, unless the reply is atomic. The next reply is
    /// atomic, or `Changed`. It differs from the first if the read had to start over.
    pub(super) fn confirm(&mut self, cluster: Cluster<'_>) -> Option<Next> {
        let Phase::Read(Some(_)) = self.phase else { return None };
        self.is_unconfirmed = false;
        Some(Next::Send(queries(&self.plan(), &self.budget, false, cluster)))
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
                return self.send(Phase::Probe, route.group(), advance_clock(cluster));
            }
            self.routes.push((slot, route.group()));
        }
        if self.is_single {
            return self.send(Phase::Single, self.routes[0].1, self.op.clone());
        }
        // Mail is addressed to one generation of a group.
        for run in self.routes.chunk_by_mut(|a, b| a.1 == b.1) {
            // An unknown group is new or merged away, and gossip will tell which.
            let Some(group) = cluster.view.with_group(run[0].1, |spec| spec.id) else {
                self.phase = Phase::Pause;
                return Next::Pause;
            };
            run.iter_mut().for_each(|route| route.1 = group);
        }
        let plan = self.plan();
        if plan.groups().len() > 1 {
            cluster.report.borrow_mut().spans_groups = true;
        }
        if matches!(&self.op, Op::Read(query) if query::is_watch(query)) {
            let requests = to_groups(&plan, plan.watch_queries(cluster.unix_ms));
            self.phase = Phase::Watch;
            return Next::Send(requests);
        } else if plan.is_read_only() {
            let budget = ReadBudget::new(&plan);
            // A read of one group has no second round.
            let may_be_stale = self.may_be_stale
                && plan.groups().len() > 1
                && cluster.server.supports_extended_begin(cluster.view);
            let requests = queries(&plan, &budget, may_be_stale, cluster);
            (self.budget, self.may_be_stale) = (budget, may_be_stale);
            return self.read(requests, None);
        }
        // A client's retry must get its cached reply, whatever the keys hold now.
        let may_refuse = self.has_own_session || !plan.has_session();
        match may_refuse.then(|| plan.size_queries(cluster.unix_ms)).flatten() {
            Some(queries) => {
                let requests = to_groups(&plan, queries);
                self.phase = Phase::Sizes;
                Next::Send(requests)
            }
            None => self.begin(self.begin_request(&plan, cluster)),
        }
    }

    /// Continues with the outcomes of the last round, in the order of its requests.
    pub(super) fn resume(&mut self, mut outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        match (&self.phase, &mut outcomes[..]) {
            (Phase::Single, [Ok(reply)]) if rerouted(reply).is_none() => {
                self.phase = Phase::Pause;
                self.after_single(std::mem::take(reply), cluster)
            }
            _ => self.resume_any(outcomes, cluster),
        }
    }

    #[inline(never)]
    fn resume_any(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let phase = std::mem::replace(&mut self.phase, Phase::Pause);
        let replies: SmallVec<[Bytes; 1]> = match (outcomes.into_iter().collect(), &phase) {
            (Ok(replies), _) => replies,
            // The route names a group that was merged away. Gossip will correct it.
            (Err(RequestError::UnknownGroup(_)), _) => return Next::Pause,
            (Err(RequestError::Uncertain { .. }), phase)
                if !self.writes || !matches!(phase, Phase::Single | Phase::Transaction) =>
            {
                return Next::Pause;
            }
            (Err(error), _) => return Next::Finish(Err(error)),
        };
        if let Some(group) = replies.iter().find_map(|reply| rerouted(reply)) {
            return self.ask_for_routes(group);
        }
        let mut reply = replies.first().cloned().unwrap_or_default();
        match phase {
            Phase::Single => unreachable!("its only reply is handled by `resume`"),
            // The leader would restamp a plain retry, which could then be behind again.
            Phase::Clock => match &self.op {
                Op::Read(query) => {
                    let op = Op::Read(Query::Recent(query).encode(0));
                    self.send(Phase::Single, self.routes[0].1, op)
                }
                _ => unreachable!("only a read waits for the clock"),
            },
            Phase::Read(earlier) => self.after_read(earlier, replies.into_vec(), cluster),
            Phase::Sizes => {
                let is_large = cluster.server.supports_large_values(cluster.view);
                match Plan::refusal_of_sizes(&replies, is_large) {
                    Some(refusal) => Next::Finish(Ok(refusal)),
                    None => self.begin(self.begin_request(&self.plan(), cluster)),
                }
            }
            Phase::Watch => match replies.iter().position(|it| routing::moved(it).is_some()) {
                Some(part) => self.ask_for_routes(self.plan().groups()[part]),
                None => Next::Finish(Ok(self.plan().watch_reply(&replies))),
            },
            Phase::Transaction => {
                if let Some(millis) = take_lock_wait(&mut reply) {
                    let counters = cluster.server.counters(cluster.shard);
                    counters.lock_waits.add(1);
                    counters.lock_wait_milliseconds.add(millis);
                    cluster.report.borrow_mut().is_contended = true;
                }
                Next::Finish(Ok(reply))
            }
            Phase::Probe => {
                Inspect::merge_reply(&reply, cluster.table);
                let is_eager = cluster.unix_ms.abs_diff(self.since_ms) <= EAGER_MS;
                if is_eager { self.start(cluster) } else { Next::Pause }
            }
            Phase::Pause => self.start(cluster),
        }
    }

    fn after_single(&mut self, reply: Bytes, cluster: Cluster<'_>) -> Next {
        let group = self.routes[0].1;
        if routing::moved(&reply).is_some() {
            self.ask_for_routes(group)
        } else if let Some(Answer::Behind { .. }) = Answer::decode(&reply) {
            self.send(Phase::Clock, group, advance_clock(cluster))
        } else {
            Next::Finish(Ok(reply))
        }
    }

    fn after_read(
        &mut self,
        earlier: Option<ReadRound>,
        replies: Vec<Bytes>,
        cluster: Cluster<'_>,
    ) -> Next {
        if let Some(refusal) = replies.iter().find(|it| self.avoids_locks && is_reserved(it)) {
            return Next::Finish(Ok(refusal.clone()));
        } else if let Some(refusal) = replies.iter().find(|it| ReadRound::is_refusal(it)) {
            return self.exceed_limit(refusal.clone(), cluster);
        } else if replies.iter().any(|it| ReadRound::is_retry(it)) {
            return self.start(cluster);
        }
        match self.budget.check(&replies) {
            BudgetCheck::Proceed => {}
            BudgetCheck::Repeat => {
                return self.read(queries(&self.plan(), &self.budget, false, cluster), None);
            }
            BudgetCheck::TooLong => {
                return self.exceed_limit(failure(self.plan().too_long()), cluster);
            }
        }
        match (ReadRound::new(replies), earlier) {
            (Some(round), None) if !round.is_atomic() && self.is_unconfirmed => {
                let reply = round.reply(&self.plan());
                self.phase = Phase::Read(Some(round));
                Next::Finish(Ok(reply))
            }
            (Some(round), None) if !round.is_atomic() => {
                self.read(queries(&self.plan(), &self.budget, false, cluster), Some(round))
            }
            (Some(round), earlier) if earlier.as_ref().is_none_or(|e| round.confirms(e)) => {
                drop(earlier);
                Next::Finish(Ok(round.reply(&self.plan())))
            }
            _ if self.avoids_locks => Next::Finish(Ok(changed_reply())),
            _ => self.begin(self.begin_request(&self.plan(), cluster)),
        }
    }

    /// Ends a read with the error of a limit, or repeats it if its values may be stale.
    fn exceed_limit(&mut self, error: Bytes, cluster: Cluster<'_>) -> Next {
        if !std::mem::take(&mut self.may_be_stale) {
            return Next::Finish(Ok(error));
        }
        self.budget = ReadBudget::new(&self.plan());
        self.read(queries(&self.plan(), &self.budget, false, cluster), None)
    }

    fn plan(&self) -> Plan<'_> {
        let plan = Plan::new(&self.op, &self.routes);
        plan.unwrap_or_else(|| unreachable!("every command with keys in several slots has a plan"))
    }

    fn read(&mut self, requests: Requests, earlier: Option<ReadRound>) -> Next {
        self.phase = Phase::Read(earlier);
        Next::Send(requests)
    }

    /// Returns the coordinator and the entry that begins the transaction there.
    fn begin_request(&self, plan: &Plan<'_>, cluster: Cluster<'_>) -> (GroupId, Bytes) {
        let Cluster { server, shard, view, unix_ms, .. } = cluster;
        let (locator, spans_groups) = (self.locator.as_deref(), plan.groups().len() > 1);
        let coordinator =
            locator.map_or(plan.coordinator(), |key| plan.groups()[plan.part_of(key)]);
        let is_extended = locator.is_some() || spans_groups && server.supports_extended_begin(view);
        let delegates = self.delegates.iter().map(|it| Delegate {
            key: &it.key[..],
            sequence: it.sequence,
            block: it.block,
        });
        let is_fast = server.has_fast_transactions();
        // A request that must be staged needs that version anyway.
        let is_large = self.op.bytes() > UNSTAGED_BYTES_MAX
            || plan.may_be_large(&self.op) && server.supports_large_values(view);
        let options = (is_extended || is_large).then(|| BeginOptions {
            locks_early: is_fast && spans_groups && self.may_lock_early(coordinator, cluster),
            replies_early: is_fast,
            yields: self.yields && is_extended,
            locator,
            delegates: delegates.collect(),
            waiting_since: None,
            is_large,
        });
        let mut entry = Plan::begin(options.as_ref(), &self.op, &self.routes, unix_ms);
        if plan.fetches() {
            // WATCH makes the same test, and relies on these flags.
            let version = server
                .node_without(WATCH_VERSION, view)
                .map_or(WATCH_VERSION, |_| server.command_version(view));
            entry = CopyFlags::new(version, !spans_groups).append(&entry);
        }
        server.counters(shard).cross_group_transactions.add(spans_groups.into());
        (coordinator, entry)
    }

    /// Whether early lock requests will be carried and fit into their entries. A coordinator
    /// without a quorum could not release them.
    fn may_lock_early(
        &self,
        coordinator: GroupId,
        Cluster { server, shard, view, .. }: Cluster<'_>,
    ) -> bool {
        let has_quorum = view.with_group(coordinator, |spec| {
            2 * spec.replicas.iter().filter(|node| view.is_connected(**node)).count()
                > spec.replicas.len()
        });
        // A host without sequencers may be one that carries only the mailboxes' streams.
        server.has_sequencer(shard)
            && has_quorum == Some(true)
            && LOCK_GROWTH_MAX * self.op.bytes() <= server.entry_bytes_max()
    }

    fn begin(&mut self, (coordinator, entry): (GroupId, Bytes)) -> Next {
        self.send(Phase::Transaction, coordinator, Op::Write(entry))
    }

    fn ask_for_routes(&mut self, group: GroupId) -> Next {
        self.send(Phase::Probe, group, Op::Read(Inspect::SlotTable.encode()))
    }

    fn send(&mut self, phase: Phase, group: GroupId, op: Op) -> Next {
        self.phase = phase;
        Next::Send(SmallVec::from_buf([(group, op)]))
    }
}

/// The requests of one round of reads.
fn queries(
    plan: &Plan<'_>,
    budget: &ReadBudget,
    may_be_stale: bool,
    cluster: Cluster<'_>,
) -> Requests {
    to_groups(plan, ReadRound::queries(plan, budget, may_be_stale, cluster.unix_ms))
}

fn to_groups(plan: &Plan<'_>, queries: Vec<Bytes>) -> Requests {
    plan.groups().iter().copied().zip(queries.into_iter().map(Op::Read)).collect()
}

fn advance_clock(cluster: Cluster<'_>) -> Op {
    Op::Write(Write::AdvanceClock.encode(cluster.unix_ms))
}
