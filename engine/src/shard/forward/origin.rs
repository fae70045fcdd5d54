//! The origin's side of forwarding: one queue per group, sent in rounds.
//!
//! A round is one pipeline to one node, which may be this node. After a refusal the receiver fences
//! the pipeline, so no later request of the round takes effect. The origin waits for the remaining
//! outcomes and resends the refused requests, in their original order, in the next round.
//!
//! A write is resent only after a refusal. If its outcome is lost, it is `Uncertain`. The timeouts
//! detect a silent receiver: they do not run while the queue ahead of a request moves.

use std::collections::{BTreeMap, BTreeSet};

use multi_raft::PeerShard;
use raft_core::{GroupId, NodeId, Storage, Tick};

use super::Forwarding;
use super::detached::Detached;
use super::stream::{Attempt, BACKOFF_TICKS_MAX, Outcomes, Queued, Stream};
use super::wire::{Body, HEADER_BYTES, PAYLOAD_BYTES_MAX, Record};
use crate::api::busy::BusyCause;
use crate::api::protocol::PipelineId;
use crate::api::reply::{Access, Forwarded, LOCAL_SESSION, ReplyTo};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::view::GroupSpec;
use crate::shard::requests::deferred::DEFERRAL_TIMEOUTS;
use crate::shard::{Context, Effects, Shard, earliest};

/// How long the oldest attempt of a round may take, in election timeouts.
pub(super) const ATTEMPT_TIMEOUTS: u64 = 6;
/// How often that time is granted again while the receiver still leads. Its command may be slow,
/// and a repetition would only queue behind it.
const EXTENSIONS_MAX: u8 = 3;
/// How long a deferred reply may take, in election timeouts. By then the receiver has given up or
/// repeated the deferral, even after the longest stall that costs it no leader.
const REPLY_LOST_TIMEOUTS: u64 =
    DEFERRAL_TIMEOUTS + net::BUSY_GRACE_TIMEOUTS as u64 + ATTEMPT_TIMEOUTS;
/// How long a request is retried, in election timeouts since it was queued.
const RETRY_TIMEOUTS: u64 = 8;

/// The requests that this shard is forwarding.
#[derive(Debug, Default)]
pub(super) struct Origin {
    streams: BTreeMap<GroupId, Box<Stream>>,
    /// The streams to advance in the next turn.
    due: Vec<GroupId>,
    /// Takes the place of a stream while that is advanced.
    placeholder: Option<Box<Stream>>,
    /// When each stream must be advanced at the latest.
    timers: BTreeSet<(Tick, GroupId)>,
    /// Outcomes to handle in the next turn, in order of arrival.
    outcomes: Outcomes,
    deferred: Detached<Queued>,
    /// The size of all queued requests.
    bytes: usize,
    last_id: u64,
    last_pipeline: PipelineId,
}

impl Origin {
    pub(super) fn record_outcome(&mut self, group: GroupId, id: u64, outcome: Outcome) {
        self.outcomes.push_back((group, id, Some(outcome)));
    }

    pub(super) fn record_deferral(&mut self, group: GroupId, id: u64) {
        self.outcomes.push_back((group, id, None));
    }

    pub(super) fn postpone(&mut self, group: GroupId, id: u64, now: Tick) {
        match self.streams.get_mut(&group).is_some_and(|stream| stream.postpone(id, now)) {
            true => self.due.push(group),
            false => self.record_outcome(group, id, Err(RequestError::LOST)),
        }
    }

    fn abandon_deferred(&mut self, is_lost: impl Fn(NodeId, GroupId) -> bool) {
        let lost = self.deferred.due(Tick(u64::MAX)).filter(|(_, to, group)| is_lost(*to, *group));
        self.outcomes.extend(lost.map(|(id, _, group)| (group, id, Some(Err(RequestError::LOST)))));
    }

    /// The outcomes that `peer` still owes are lost.
    pub(super) fn peer_lost(&mut self, peer: PeerShard) {
        for (group, stream) in &mut self.streams {
            if peer.serves(stream.receiver, *group) {
                stream.abandon(*group, &mut self.outcomes);
            }
        }
        self.abandon_deferred(|receiver, group| peer.serves(receiver, group));
    }

    /// When [`Shard::advance_forwarding`] has work next.
    #[inline(always)]
    pub(super) fn next_deadline(&self, now: Tick) -> Option<Tick> {
        let is_due = !self.outcomes.is_empty() || !self.due.is_empty();
        let next = if is_due { Some(now) } else { self.timers.first().map(|(at, _)| *at) };
        earliest([next, self.deferred.next_deadline()])
    }
}

impl Forwarding {
    /// The number of forwarded requests whose reply is deferred.
    pub(in crate::shard) fn deferred_elsewhere(&self) -> usize {
        self.origin.deferred.len()
    }

    /// Ends the pause of the requests that wait for a leader of `group`.
    pub(in crate::shard) fn note_new_leader(&mut self, group: GroupId) {
        for address in [group, GroupId(group.number())] {
            if self.origin.streams.get_mut(&address).is_some_and(|stream| stream.end_pause()) {
                self.origin.due.push(address);
            }
        }
    }

    /// Follows a redirect, and stays with a busy leader. Otherwise alternates between the leader
    /// hint, which may be stale, and a search. A local voter learns the leader by itself; without
    /// one, the search asks each reachable node in turn.
    fn choose_receiver(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        stream: &Stream,
    ) -> NodeId {
        let nodes = [ctx.node].into_iter().chain(self.peers_for(group));
        let hint = match stream.error {
            Some(RequestError::NotLeader { leader }) => Some(leader),
            Some(RequestError::Busy { .. } | RequestError::Replaying) => Some(stream.receiver),
            _ => stream.leader.filter(|_| stream.failures.is_multiple_of(2)),
        };
        if let Some(hinted) = nodes.clone().find(|node| Some(*node) == hint) {
            return hinted;
        }
        let runs = ctx.replicas.of_number(group).is_some_and(|replica| !replica.stopped);
        let votes = runs && ctx.voters(ctx.resolve(group)).contains(&ctx.node);
        let turn = if votes { 0 } else { (stream.failures / 2) as usize % nodes.clone().count() };
        nodes.clone().nth(turn).unwrap_or(ctx.node)
    }
}

impl<S: Storage> Shard<S> {
    /// Queues a write or a linearizable read for the group's leader.
    pub(in crate::shard) fn forward(
        &mut self,
        group: GroupId,
        op: Op,
        reply_to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let retry_until = self.ctx.after_timeouts(RETRY_TIMEOUTS);
        let origin = &mut self.forwarding.origin;
        if op.bytes() > PAYLOAD_BYTES_MAX {
            return self.reject(group, reply_to, RequestError::TooLarge, io);
        }
        // A group without a quorum can fill the budget. Other groups still get one request each.
        let has_requests = || origin.streams.get(&group).is_some_and(|it| !it.is_empty());
        let budget = op.share_of(self.ctx.limits.parked_bytes_max);
        if origin.bytes > budget
            && (origin.bytes > budget.saturating_mul(2) || has_requests())
            && (!reply_to.is_mail() || reply_to.is_datagram())
        {
            return self.refuse(group, reply_to, BusyCause::Requests, io);
        }
        origin.bytes += HEADER_BYTES + op.queued_bytes();
        let waiting = &mut origin.streams.entry(group).or_default().waiting;
        waiting.push_back(Queued { op, reply_to, retry_until, attempted: false });
        if waiting.len() == 1 {
            origin.due.push(group);
        }
    }

    /// Delivers outcomes, and sends the requests that are due.
    pub(in crate::shard) fn advance_forwarding(&mut self, io: &mut impl Effects) {
        self.settle_forwarded(io);
        if self.forwarding.origin.deferred.next_deadline().is_some_and(|at| at <= self.ctx.now) {
            self.expire_detached(io);
        }
        if self.forwarding.relays.next_deadline().is_some() {
            self.expire_relays(self.ctx.now, io);
        }
        let Origin { timers, due, .. } = &mut self.forwarding.origin;
        while timers.first().is_some_and(|(at, _)| *at <= self.ctx.now) {
            due.extend(timers.pop_first().map(|(_, group)| group));
        }
        // Groups are served in ascending order.
        due.sort_unstable_by(|a, b| b.cmp(a));
        due.dedup();
        while let Some(group) = self.forwarding.origin.due.pop() {
            self.advance_and_schedule(group, io);
        }
    }

    fn advance_and_schedule(&mut self, group: GroupId, io: &mut impl Effects) {
        let origin = &mut self.forwarding.origin;
        let Some(place) = origin.streams.get_mut(&group) else { return };
        let mut stream = std::mem::replace(place, origin.placeholder.take().unwrap_or_default());
        let next = self.advance_stream(group, &mut stream, io);
        let origin = &mut self.forwarding.origin;
        let next = next.map(|at| at.max(Tick(self.ctx.now.0 + 1)));
        // A timer that is too early does no harm, so most requests change none.
        if stream.timer.zip(next).is_none_or(|(timer, next)| timer <= self.ctx.now || next < timer)
        {
            if let Some(old) = std::mem::replace(&mut stream.timer, next) {
                origin.timers.remove(&(old, group));
            }
            origin.timers.extend(next.map(|at| (at, group)));
        }
        origin.placeholder = match next {
            Some(_) => origin.streams.insert(group, stream),
            None => origin.streams.remove(&group),
        };
        debug_assert!(origin.placeholder.as_ref().is_some_and(|it| it.is_empty()));
    }

    /// Gives up on the deferred replies that are overdue.
    #[cold]
    fn expire_detached(&mut self, io: &mut impl Effects) {
        for (id, receiver, group) in
            Vec::from_iter(self.forwarding.origin.deferred.due(self.ctx.now))
        {
            let (excused, origin) =
                (self.forwarding.backlog_until(receiver, group), &mut self.forwarding.origin);
            if excused > self.ctx.now {
                origin.deferred.renew(id, excused);
            } else {
                origin.record_outcome(group, id, Err(RequestError::LOST));
            }
        }
        self.settle_forwarded(io);
    }

    /// The shard stops: gives every queued request its outcome.
    pub(in crate::shard) fn end_forwarding(&mut self, io: &mut impl Effects) {
        let Origin { streams, outcomes, .. } = &mut self.forwarding.origin;
        streams.iter_mut().for_each(|(group, stream)| stream.abandon(*group, outcomes));
        self.forwarding.origin.abandon_deferred(|_, _| true);
        self.settle_forwarded(io);
        self.expire_relays(Tick(u64::MAX), io);
        self.forwarding.origin.timers.clear();
        self.forwarding.origin.due.clear();
        for (group, mut stream) in std::mem::take(&mut self.forwarding.origin.streams) {
            stream.end_round(self.ctx.now);
            for request in stream.postponed.into_iter().chain(stream.waiting) {
                self.finish_forwarded(group, request, Err(RequestError::Stopped), io);
            }
        }
    }

    /// Delivers the outcomes that have come, from other nodes or from this shard's own groups.
    #[inline]
    pub(in crate::shard) fn settle_forwarded(&mut self, io: &mut impl Effects) {
        if !self.forwarding.origin.outcomes.is_empty() {
            self.settle_outcomes(io);
        }
    }

    #[inline(never)]
    fn settle_outcomes(&mut self, io: &mut impl Effects) {
        while let Some((group, id, outcome)) = self.forwarding.origin.outcomes.pop_front() {
            let lost_at = self.ctx.after_timeouts(REPLY_LOST_TIMEOUTS);
            let next_lost_at = self.ctx.after_timeouts(ATTEMPT_TIMEOUTS);
            let origin = &mut self.forwarding.origin;
            if outcome.is_none() && origin.deferred.renew(id, lost_at) {
                continue;
            } else if let Some(request) = origin.deferred.remove(id) {
                let outcome = outcome.unwrap_or_else(|| unreachable!("a deferral renews"));
                self.finish_forwarded(group, request, outcome, io);
                continue;
            }
            let Some(stream) = origin.streams.get_mut(&group) else { continue };
            let receiver = stream.receiver;
            if stream.sent.front().is_some_and(|oldest| oldest.id == id) {
                stream.sent.get_mut(1).into_iter().for_each(|next| next.lost_at = next_lost_at);
            }
            let finished = match &outcome {
                Some(outcome) => stream.settle(id, outcome),
                None => stream.detach(id),
            };
            if stream.is_empty() {
                stream.reset();
            } else if stream.sent.is_empty() {
                origin.due.push(group);
            }
            match (finished, outcome) {
                (Some(request), Some(outcome)) => {
                    self.finish_forwarded(group, request, outcome, io)
                }
                (Some(request), None) => {
                    origin.deferred.insert(id, lost_at, receiver, group, request)
                }
                (None, _) => {}
            }
        }
    }

    fn finish_forwarded(
        &mut self,
        group: GroupId,
        request: Queued,
        outcome: Outcome,
        io: &mut impl Effects,
    ) {
        self.forwarding.origin.bytes -= HEADER_BYTES + request.op.queued_bytes();
        match outcome {
            Ok(_) => self.reply(request.reply_to, outcome, io),
            Err(error) => self.reject(group, request.reply_to, error, io),
        }
    }

    #[cold]
    fn refuse_postponed(&mut self, group: GroupId, read: Queued, io: &mut impl Effects) {
        self.ctx.metrics.requests_refused.add(1);
        self.finish_forwarded(group, read, Err(BusyCause::Requests.error()), io);
    }

    /// Returns when the stream must be advanced again, or `None` if it is empty.
    fn advance_stream(
        &mut self,
        group: GroupId,
        stream: &mut Stream,
        io: &mut impl Effects,
    ) -> Option<Tick> {
        if let Some(oldest) =
            stream.sent.front_mut().filter(|oldest| oldest.lost_at <= self.ctx.now)
        {
            oldest.lost_at = self.forwarding.backlog_until(stream.receiver, group);
            // A closed round holds up all later requests.
            let leads =
                stream.round.is_some() && self.ctx.view.leader(group) == Some(stream.receiver);
            if oldest.lost_at <= self.ctx.now && leads && oldest.extensions < EXTENSIONS_MAX {
                oldest.lost_at = self.ctx.after_timeouts(ATTEMPT_TIMEOUTS);
                oldest.extensions += 1;
            }
        }
        if stream.next_repetition().is_some_and(|at| at <= self.ctx.now) {
            for read in stream.repeat_postponed(self.ctx.now) {
                self.refuse_postponed(group, read, io);
            }
        }
        match stream.sent.front() {
            Some(oldest) if oldest.lost_at <= self.ctx.now => {
                stream.abandon(group, &mut self.forwarding.origin.outcomes)
            }
            Some(_) => check_receiver(&self.ctx, group, stream),
            None => self.begin_round(group, stream, io),
        }
        if stream.refused.is_empty() {
            self.send_waiting(group, stream, io);
        }
        let idle = stream.waiting.front().map(|_| stream.resume_at);
        let check = Tick(self.ctx.now.0 + BACKOFF_TICKS_MAX);
        stream
            .sent
            .front()
            .map(|oldest| oldest.lost_at.min(check))
            .or(idle)
            .or(stream.next_repetition())
    }

    /// Nothing is in flight: fails the requests that cannot succeed, and chooses the next receiver.
    fn begin_round(&mut self, group: GroupId, stream: &mut Stream, io: &mut impl Effects) {
        if !stream.refused.is_empty() {
            stream.end_round(self.ctx.now);
        }
        let leader = self.ctx.view.leader(group);
        let exists = |spec: &GroupSpec| spec.id == group || group.generation() == 0;
        let error = match stream.error.unwrap_or(RequestError::NoLeader) {
            // The last receiver merely had no replica.
            RequestError::UnknownGroup(_)
                if self.ctx.view.with_group(group, exists) == Some(true) =>
            {
                leader
                    .filter(|leader| self.forwarding.peers_for(group).any(|id| id == *leader))
                    .map_or(RequestError::NoLeader, |leader| RequestError::NotLeader { leader })
            }
            error => error,
        };
        // Every reachable node was asked.
        let is_final = matches!(error, RequestError::UnknownGroup(_))
            && stream.failures > 2 * self.forwarding.peers_for(group).count() as u64 + 1;
        while stream
            .waiting
            .front()
            .is_some_and(|first| is_final || first.retry_until <= self.ctx.now)
        {
            let Some(request) = stream.waiting.pop_front() else { break };
            self.finish_forwarded(group, request, Err(error), io);
        }
        if self.ctx.is_on_disk && error.busy_cause() == Some(BusyCause::DiskFull) {
            self.fail_blocking_writes(group, stream, error, io);
        }
        if !stream.waiting.is_empty() && stream.resume_at <= self.ctx.now {
            let pipeline = self.forwarding.origin.last_pipeline.next();
            self.forwarding.origin.last_pipeline = pipeline;
            (stream.round, stream.leader) = (Some(pipeline), leader);
            stream.receiver = self.forwarding.choose_receiver(&self.ctx, group, stream);
        }
    }

    /// Stops retrying the writes that a full database refuses, if reads or deletions wait behind.
    #[cold]
    fn fail_blocking_writes(
        &mut self,
        group: GroupId,
        stream: &mut Stream,
        error: RequestError,
        io: &mut impl Effects,
    ) {
        let last =
            stream.waiting.iter().rposition(|it| !self.disk.needs_space(&self.ctx, group, &it.op));
        let Some(last) = last else { return };
        for (place, request) in std::mem::take(&mut stream.waiting).into_iter().enumerate() {
            match place < last && self.disk.needs_space(&self.ctx, group, &request.op) {
                true => self.finish_forwarded(group, request, Err(error), io),
                false => stream.waiting.push_back(request),
            }
        }
    }

    fn send_waiting(&mut self, group: GroupId, stream: &mut Stream, io: &mut impl Effects) {
        let (node, Some(pipeline)) = (stream.receiver, stream.round) else { return };
        while let Some(mut request) = stream.waiting.pop_front() {
            while let Some(read) = stream.take_postponed_before(&request) {
                self.refuse_postponed(group, read, io);
            }
            let link = self.forwarding.link_to(node, group);
            if link.as_ref().is_some_and(|link| link.is_congested()) {
                return stream.waiting.push_front(request);
            }
            let is_too_large = link.is_some() && request.op.bytes() > PAYLOAD_BYTES_MAX;
            let fence = self.pipelines.fence(group, &request.reply_to);
            if let Some(error) = fence.or(is_too_large.then_some(RequestError::TooLarge)) {
                self.finish_forwarded(group, request, Err(error), io);
                continue;
            }
            let is_retry = std::mem::replace(&mut request.attempted, true);
            self.ctx.metrics.forwarding_retries.add(is_retry.into());
            self.forwarding.origin.last_id += 1;
            let (id, op) = (self.forwarding.origin.last_id, request.op.clone());
            let follows = request.reply_to.follows_writes();
            stream.sent.push_back(Attempt {
                id,
                lost_at: self.ctx.after_timeouts(ATTEMPT_TIMEOUTS),
                extensions: 0,
                request,
                is_overtaken: false,
            });
            if matches!(op, Op::Read(_)) {
                self.forwarding.send_term(&self.ctx, node, group, id);
                self.ctx.metrics.leases().remote_reads.add((node != self.ctx.node).into());
            }
            if let Some(link) = self.forwarding.link_to(node, group) {
                Record { group, id, body: Body::Request { op, pipeline, follows } }
                    .encode(&mut link.output);
                self.ctx.metrics.forwarded_sent.add(1);
            } else {
                assert_eq!(node, self.ctx.node, "a round ends with its peer connection");
                let to = ReplyTo::Forwarded(Forwarded {
                    session: LOCAL_SESSION,
                    group,
                    id,
                    pipeline,
                    access: Access::of(&op),
                    follows,
                });
                // The request was admitted when it was queued.
                self.ctx.requests += 1;
                self.pipelines.lift_older(group, &to);
                self.route(self.ctx.resolve(group), op, to, None, io);
            }
        }
    }
}

/// If a peer was replaced as the leader, it may be frozen: sends it nothing more, and waits one
/// more election timeout for its outcomes.
fn check_receiver(ctx: &Context<impl Storage>, group: GroupId, stream: &mut Stream) {
    let is_new = |leader| leader != stream.receiver && Some(leader) != stream.leader;
    let replaced = stream.receiver != ctx.node && ctx.view.leader(group).is_some_and(is_new);
    if replaced && stream.round.take().is_some() {
        let deadline = ctx.after_timeouts(1);
        stream.sent.iter_mut().for_each(|sent| sent.lost_at = sent.lost_at.min(deadline));
    }
}
