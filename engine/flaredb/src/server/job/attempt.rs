//! One attempt of a forwarded request: the rounds that reach its keys, wherever they are.

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};
use smallvec::SmallVec;

use super::{Cluster, Delegates, EAGER_MS, Next, Outcomes, Requests, WAIT_MS_MAX};
use crate::kv::distributed::{
    BeginOptions, BudgetCheck, CopyFlags, Delegate, Freshness, Plan, ReadBudget, ReadRound,
    rerouted, take_lock_wait,
};
use crate::kv::entry::UNSTAGED_BYTES_MAX;
use crate::kv::handoff::Inspect;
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

/// How a read across groups ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// With values from one instant, for which it takes locks if need be.
    Atomic,
    /// Likewise, but with the reply `Changed` where it would have to take locks.
    WithoutLocks,
    /// Like `WithoutLocks`, but after one round, which [`Attempt::confirm`] can confirm.
    FirstRound,
}

/// How a request runs as a distributed transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct CommitOptions {
    /// The key that locates the coordinator and the session, unless that is the first. With it,
    /// the request gets an extended begin entry. Delegates and scripts need one.
    pub(super) locator: Option<Bytes>,
    pub(super) delegates: Delegates,
    /// Instead of waiting for a lock, it ends with the reply `Changed`.
    pub(super) yields: bool,
    /// The ID of the script that keeps the locks after a conflict.
    pub(super) script: Option<u64>,
    /// That script already has locks, which this transaction takes over.
    pub(super) has_locks: bool,
    /// It gets no session of this node, because it has exceeded the limits of one.
    pub(super) skips_session: bool,
}

impl CommitOptions {
    pub(super) fn of(delegates: Delegates) -> Self {
        Self { locator: delegates.first().map(|it| it.key.clone()), delegates, ..Self::default() }
    }
}

#[derive(Debug)]
pub(super) struct Attempt {
    op: Op,
    slots: SlotList,
    writes: bool,
    /// The request has a session that the node has added, so no reply is cached for it yet.
    has_own_session: bool,
    options: CommitOptions,
    read_mode: ReadMode,
    /// That of the first round of a read.
    freshness: Freshness,
    budget: ReadBudget,
    /// The owners of `slots` in the current attempt.
    routes: SmallVec<[(u16, GroupId); 1]>,
    phase: Phase,
    since_ms: u64,
}

impl Attempt {
    /// `slots` are those of the request's keys, and not empty.
    pub(super) fn new(op: Op, slots: SlotList, writes: bool, unix_ms: u64) -> Self {
        Self {
            op,
            slots,
            writes,
            has_own_session: false,
            options: CommitOptions::default(),
            read_mode: ReadMode::Atomic,
            freshness: Freshness::MayBeStale,
            budget: ReadBudget::default(),
            routes: SmallVec::new(),
            phase: Phase::Pause,
            since_ms: unix_ms,
        }
    }

    pub(super) fn with_own_session(self) -> Self {
        Self { has_own_session: true, ..self }
    }

    pub(super) fn with_options(self, options: CommitOptions) -> Self {
        Self { options, ..self }
    }

    pub(super) fn reading(self, read_mode: ReadMode, freshness: Freshness) -> Self {
        Self { read_mode, freshness, ..self }
    }

    /// Whether the reply of a first round may have missed writes that had ended before it began.
    pub(super) fn may_be_stale(&self) -> bool {
        self.freshness != Freshness::Current && matches!(self.phase, Phase::Read(Some(_)))
    }

    /// Whether it goes to one group as it is, not as a distributed transaction.
    fn is_single(&self) -> bool {
        // A batch of reads has the form of a write.
        self.slots.len() == 1
            && self.writes == matches!(self.op, Op::Write(_))
            && self.options.locator.is_none()
    }

    /// After such a reply, sends the second round, unless the reply is atomic. The next reply is
    /// atomic, or `Changed`. It differs from the first if the read had to start over.
    pub(super) fn confirm(&mut self, cluster: Cluster<'_>) -> Option<Next> {
        let Phase::Read(Some(_)) = self.phase else { return None };
        self.read_mode = ReadMode::WithoutLocks;
        Some(Next::Send(self.later_queries(cluster)))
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
        if self.is_single() {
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
        } else if plan.is_read_only() && self.options.script.is_none() {
            let budget = ReadBudget::new(&plan);
            // A read of one group has no second round.
            let is_confirmed =
                plan.groups().len() > 1 && cluster.server.supports_extended_begin(cluster.view);
            let freshness = match self.freshness {
                Freshness::MayBeStale if !is_confirmed => Freshness::Current,
                other => other,
            };
            let requests = queries(&plan, &budget, freshness, cluster);
            (self.budget, self.freshness) = (budget, freshness);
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
        if let Some(refusal) = replies.iter().find(|it| ReadRound::is_refusal(it)) {
            return self.exceed_limit(refusal.clone(), cluster);
        } else if replies.iter().any(|it| ReadRound::is_retry(it)) {
            return self.start(cluster);
        }
        match self.budget.check(&replies) {
            BudgetCheck::Proceed => {}
            BudgetCheck::Repeat => {
                return self.read(self.later_queries(cluster), None);
            }
            BudgetCheck::TooLong => {
                return self.exceed_limit(failure(self.plan().too_long()), cluster);
            }
        }
        match (ReadRound::new(replies), earlier) {
            (Some(round), None) if !round.is_atomic() && self.read_mode == ReadMode::FirstRound => {
                let reply = round.reply(&self.plan());
                self.phase = Phase::Read(Some(round));
                Next::Finish(Ok(reply))
            }
            (Some(round), None) if !round.is_atomic() => {
                self.read(self.later_queries(cluster), Some(round))
            }
            (Some(round), earlier) if earlier.as_ref().is_none_or(|e| round.confirms(e)) => {
                drop(earlier);
                Next::Finish(Ok(round.reply(&self.plan())))
            }
            _ if self.read_mode != ReadMode::Atomic => Next::Finish(Ok(changed_reply())),
            _ => self.begin(self.begin_request(&self.plan(), cluster)),
        }
    }

    /// Ends a read with the error of a limit, or repeats it if its values may be stale.
    fn exceed_limit(&mut self, error: Bytes, cluster: Cluster<'_>) -> Next {
        if self.freshness != Freshness::MayBeStale {
            return Next::Finish(Ok(error));
        }
        (self.budget, self.freshness) = (ReadBudget::new(&self.plan()), Freshness::Current);
        self.read(self.later_queries(cluster), None)
    }

    /// The requests of a round of reads that is not the first.
    fn later_queries(&self, cluster: Cluster<'_>) -> Requests {
        let freshness = match self.freshness {
            Freshness::MayBeStale => Freshness::Current,
            other => other,
        };
        queries(&self.plan(), &self.budget, freshness, cluster)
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
        let CommitOptions { yields, script, has_locks, .. } = self.options;
        let (locator, spans_groups) = (self.options.locator.as_deref(), plan.groups().len() > 1);
        let coordinator =
            locator.map_or(plan.coordinator(), |key| plan.groups()[plan.part_of(key)]);
        let is_extended = locator.is_some() || spans_groups && server.supports_extended_begin(view);
        let delegates = self.options.delegates.iter().map(|it| Delegate {
            key: &it.key[..],
            sequence: it.sequence,
            block: it.block,
        });
        let joins_queues = spans_groups && !has_locks;
        let is_fast = server.has_fast_transactions();
        // A request that must be staged needs that version anyway.
        let is_large = self.op.bytes() > UNSTAGED_BYTES_MAX
            || plan.may_be_large(&self.op) && server.supports_large_values(view);
        let options = (is_extended || is_large).then(|| BeginOptions {
            locks_early: is_fast && joins_queues && self.may_lock_early(coordinator, cluster),
            replies_early: is_fast,
            yields: yields && is_extended,
            locator,
            delegates: delegates.collect(),
            waiting_since: None,
            is_large,
            script,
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
        // A request that waits for a leader must not take the permits of those that can run.
        let has_leader = |it: &GroupId| view.leader(*it).is_some_and(|it| view.is_connected(it));
        cluster.report.borrow_mut().needs_permit =
            joins_queues && plan.groups().iter().all(has_leader);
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
    freshness: Freshness,
    cluster: Cluster<'_>,
) -> Requests {
    to_groups(plan, ReadRound::queries(plan, budget, freshness, cluster.unix_ms))
}

fn to_groups(plan: &Plan<'_>, queries: Vec<Bytes>) -> Requests {
    plan.groups().iter().copied().zip(queries.into_iter().map(Op::Read)).collect()
}

fn advance_clock(cluster: Cluster<'_>) -> Op {
    Op::Write(Write::AdvanceClock.encode(cluster.unix_ms))
}
