//! Keeps the commands of a pipeline in order when one of them is refused.
//!
//! A client resends a command that got a retryable refusal, so no later command for the same group
//! may take effect first. The shard guarantees that for the requests in flight (see
//! [`engine::Protocol::pipeline`]). A *fence* extends it to the commands that are not submitted
//! yet, and to the refusals that the connection makes itself.
//!
//! All fenced commands get the error of the first one, because clients resend by kind of error:
//! redis-py follows every MOVED before it retries a CLUSTERDOWN.
//!
//! RESP does not mark the end of a pipeline. A fence ends once the refusal is written and all input
//! is parsed, because only the bytes that arrive after that are likely to be a retry.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{GroupId, NodeView, Outcome, PipelineId, ProtocolContext, RequestError};

use super::{Connection, Pending, State, transaction};
use crate::server::job::without_redirect;
use crate::server::render;

/// The further input after which a fence ends even if the parser never catches up.
pub(super) const FENCE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
struct Fence {
    error: RequestError,
    /// The number of the first request after the refused one.
    from: u64,
    /// The refusal was an outcome: the shard may have a fence too, and later requests in flight.
    needs_drain: bool,
    /// No request to the group is in flight, so `error` cannot change.
    is_settled: bool,
    /// The input that may still be fenced. `None` until the refusal is written.
    bytes_left: Option<usize>,
}

/// The ordering state of a connection. The maps are keyed by group number.
#[derive(Debug, Default)]
pub(super) struct Order {
    pipeline: PipelineId,
    fences: BTreeMap<u64, Fence>,
    /// The number of the latest follower read.
    follower_reads: BTreeMap<u64, u64>,
    /// Parsing is paused until no request is in flight.
    draining: bool,
}

impl Order {
    pub(super) fn pipeline(&self) -> PipelineId {
        self.pipeline
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    /// Pauses parsing until no request is in flight, then starts a new pipeline. If a command is
    /// being executed, it stays in the input and is executed again.
    pub(super) fn drain(&mut self) {
        self.draining = true;
    }

    /// The refusal that a new command for `group` gets, if the group is fenced.
    pub(super) fn refusal(&self, group: GroupId) -> Option<RequestError> {
        self.fences.get(&group.number()).map(|fence| fence.error)
    }

    /// The first refusal, for any group, that precedes the request with this number.
    pub(super) fn refusal_before(&self, number: u64) -> Option<RequestError> {
        let earlier = self.fences.values().filter(|fence| fence.from <= number);
        earlier.min_by_key(|fence| fence.from).map(|fence| fence.error)
    }

    pub(super) fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }

    /// If one of `groups` is fenced, fences all of them and returns the refusal.
    pub(super) fn spread_fence(&mut self, groups: &[GroupId]) -> Option<RequestError> {
        let fence = *groups.iter().find_map(|group| self.fences.get(&group.number()))?;
        let error = without_redirect(fence.error);
        self.copy_fence(Fence { error, ..fence }, groups);
        Some(error)
    }

    /// Extends the latest fence, if there is any, to groups that have taken over slots. The
    /// connection does not remember which group had them.
    pub(super) fn inherit_fence(&mut self, groups: &[GroupId]) {
        if let Some(&fence) = self.fences.values().max_by_key(|fence| fence.from) {
            self.copy_fence(fence, groups);
        }
    }

    /// The copies end with the original. Fences with their own lifetimes would renew each other.
    fn copy_fence(&mut self, fence: Fence, groups: &[GroupId]) {
        for group in groups {
            let copy = Fence { needs_drain: false, is_settled: true, ..fence };
            self.fences.entry(group.number()).or_insert(copy);
        }
    }

    pub(super) fn note_follower_read(&mut self, group: GroupId, number: u64) {
        self.follower_reads.insert(group.number(), number);
    }

    /// Whether a follower read of `group` has no reply yet. It may turn out too stale, and the
    /// shard does not know that this is a refusal.
    pub(super) fn awaits_follower_read(&self, group: GroupId, front: u64) -> bool {
        self.follower_reads.get(&group.number()).is_some_and(|number| *number >= front)
    }

    /// Ends the fences that do not cover the new input. The replies before `front` are written,
    /// and the parser has left `unparsed` bytes of the earlier input.
    pub(super) fn end_fences(&mut self, front: u64, unparsed: usize) {
        if self.fences.is_empty() {
            return;
        }
        self.fences.retain(|_, fence| {
            if front < fence.from {
                return true;
            }
            let left = fence.bytes_left.get_or_insert(unparsed + FENCE_BYTES_MAX);
            if unparsed > 0 && *left > 0 {
                return true;
            }
            *left = 0;
            self.draining |= fence.needs_drain;
            fence.needs_drain
        });
    }

    pub(super) fn note_parsed(&mut self, bytes: usize) {
        if self.fences.is_empty() {
            return;
        }
        for left in self.fences.values_mut().filter_map(|fence| fence.bytes_left.as_mut()) {
            *left = left.saturating_sub(bytes);
        }
    }

    fn fence(&mut self, group: GroupId, error: RequestError, from: u64, needs_drain: bool) {
        debug_assert!(error.is_retryable(), "a fenced command has had no effect: {error}");
        let new = Fence { error, from, needs_drain, is_settled: !needs_drain, bytes_left: None };
        let fence = self.fences.entry(group.number()).or_insert(new);
        fence.needs_drain |= needs_drain;
        if from < fence.from {
            (fence.error, fence.from) = (error, from);
        }
    }
}

impl Connection {
    pub(super) fn has_requests_in_flight(&self) -> bool {
        self.routing.is_probing() || !self.queue.iter().all(Pending::is_known)
    }

    /// Resumes parsing if the requests in flight have drained.
    pub(super) fn finish_draining(&mut self) {
        if self.order.draining && !self.has_requests_in_flight() {
            let order = &mut self.order;
            order.fences.retain(|_, fence| fence.bytes_left != Some(0));
            order.follower_reads.clear();
            (order.pipeline, order.draining) = (order.pipeline.next(), false);
        }
    }

    /// Whether a request in flight may yet decide which error the commands for `group` get.
    pub(super) fn awaits_first_refusal(&mut self, group: GroupId) -> bool {
        let fence = self.order.fences.get_mut(&group.number());
        if fence.as_ref().is_some_and(|fence| fence.is_settled) {
            return false;
        }
        let awaits = self.queue.iter().any(|p| !p.is_known() && p.route.group() == group);
        if let Some(fence) = fence {
            fence.is_settled = !awaits;
        }
        awaits
    }

    /// Refuses the current command without submitting it, and fences its groups.
    pub(super) fn refuse_and_fence(
        &mut self,
        slot: u16,
        groups: &[GroupId],
        error: RequestError,
        context: &mut ProtocolContext<'_>,
    ) {
        let (view, group) = (context.view(), groups.first().copied().unwrap_or_default());
        let server = Arc::clone(&self.server);
        self.reply(context, |writer, counters| {
            render::error(&error, slot, group, view, server.names(), writer, counters);
        });
        self.fence_groups(groups, error);
    }

    /// Returns the error of a job if its client will resend the command. Only cluster clients do
    /// that by themselves.
    pub(super) fn refusal_to_fence(&self, outcome: &Outcome) -> Option<RequestError> {
        let error = outcome.as_ref().err().copied();
        error.filter(|error| error.is_retryable() && !self.session.standalone)
    }

    /// Fences groups from the next command on.
    pub(super) fn fence_groups(&mut self, groups: &[GroupId], error: RequestError) {
        for group in groups {
            self.order.fence(*group, error, self.next_number(), false);
        }
    }

    /// Applies the ordering rules to the final outcome of the request at `place` in the queue.
    #[inline(always)]
    pub(super) fn keep_order(
        &mut self,
        place: usize,
        group: GroupId,
        outcome: Outcome,
        view: &NodeView,
    ) -> Outcome {
        if outcome.is_ok() && self.order.fences.is_empty() {
            return outcome;
        }
        self.keep_order_across_refusal(place, group, outcome, view)
    }

    #[cold]
    fn keep_order_across_refusal(
        &mut self,
        place: usize,
        group: GroupId,
        outcome: Outcome,
        view: &NodeView,
    ) -> Outcome {
        let number = self.front + place as u64;
        let writes = self.queue.get(place).is_none_or(|pending| pending.writes);
        let fence = self.order.fences.get(&group.number()).filter(|fence| fence.from <= number);
        if let Some(fence) = fence {
            return if is_replaceable(&outcome, writes) { Err(fence.error) } else { outcome };
        }
        let error = match outcome {
            // The uncertain write only advances the clock, so the read is safe to retry.
            Err(RequestError::Uncertain { .. })
                if !writes && self.writes_after(place, group).next().is_none() =>
            {
                RequestError::NoLeader
            }
            // Choose between MOVED and CLUSTERDOWN once for the whole fence.
            Err(error) if error.is_retryable() => render::redirect_target(&error, view)
                .map_or(without_redirect(error), |leader| RequestError::NotLeader { leader }),
            _ => return outcome,
        };
        self.order.fence(group, error, number + 1, true);
        self.refuse_after(place, group, error);
        Err(error)
    }

    /// Replaces the outcomes that arrived before the refusal of the request at `place`.
    fn refuse_after(&mut self, place: usize, group: GroupId, error: RequestError) {
        for pending in self.queue.iter_mut().skip(place + 1) {
            let State::Known(outcome) = &mut pending.state else { continue };
            if pending.route.group() == group && is_replaceable(outcome, pending.writes) {
                self.waiting_bytes -= outcome.as_ref().map_or(0, |reply| reply.len());
                *outcome = Err(error);
            }
        }
    }

    /// The states of the writes to `group` that follow the request at `place`.
    pub(super) fn writes_after(
        &self,
        place: usize,
        group: GroupId,
    ) -> impl Iterator<Item = &State> {
        let later = self.queue.iter().skip(place.saturating_add(1));
        later.filter(move |p| p.writes && p.route.group() == group).map(|p| &p.state)
    }
}

/// Whether a request had no effect, so that a fence's error may replace its outcome.
fn is_replaceable(outcome: &Outcome, writes: bool) -> bool {
    match outcome {
        // A completed WATCH has registered its keys. The fence refuses its transaction.
        Ok(reply) => !writes && reply != transaction::OK,
        Err(error) => !writes || error.is_retryable(),
    }
}
