//! Collects the calls for each range into batches, and has each batch applied once.
//!
//! A logged batch whose outcome was lost is *in doubt*. It is repeated unchanged, at the owner of
//! its anchor, until that replies. Any other refused batch is dissolved, and its jobs call again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use engine::internal::bare::follower_read;
use engine::{BusyCause, GroupId, NodeView, Op, Outcome, RequestError};

use super::jobs::Jobs;
use super::link::{Call, Event, RETRY_MS, Route, Shared, WaitId, is_outage};
use crate::bounds::copy;
use crate::counters::Count;
use crate::error::Failure;
use crate::plant::Plant;
use crate::wire::{self, BatchHeader, BatchReply, Class, Entry, Received, Response};

/// The batches in flight for each range and route. Later calls wait, and so form larger batches.
const IN_FLIGHT_MAX: usize = 4;
const CALLS_MAX: usize = 256;
/// Only a batch of one call is larger.
const BYTES_MAX: usize = 512 << 10;

type QueueId = (GroupId, Route);

#[derive(Debug, Default)]
struct Queue {
    /// The waits, each with the version of the table that has chosen this queue.
    calls: VecDeque<(WaitId, u64)>,
    in_flight: usize,
}

#[derive(Debug)]
pub(super) struct Batch {
    queue: QueueId,
    calls: Vec<WaitId>,
    op: Op,
    /// The anchor and the slot of a logged batch.
    receipt: Option<(Bytes, u32)>,
    is_in_doubt: bool,
    sent_ms: u64,
}

impl Batch {
    /// Returns the request for `group`. Any replica can serve an unlogged batch, because bounds and
    /// locks are replicated. Without leases, that would be no faster than asking the leader.
    pub(super) fn request(&self, group: GroupId, view: &NodeView) -> (GroupId, Op) {
        match &self.op {
            Op::Read(query) if view.uses_read_leases() => follower_read(group, query, view),
            op => (group, op.clone()),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Batcher {
    queues: BTreeMap<QueueId, Queue>,
    /// The queues that have got a call or finished a batch since the last flush.
    changed: BTreeSet<QueueId>,
    /// The receipts of the unfinished batches.
    receipts: BTreeSet<(Bytes, u32)>,
    last_sequence: u64,
    /// The batches in doubt, with the time of their next attempt.
    repeats: VecDeque<(u64, Batch)>,
}

impl Batcher {
    pub(super) fn enqueue(&mut self, id: WaitId, call: &Call, shared: &Shared) {
        let queue = (shared.table.owner(call.key()), call.route);
        let calls = &mut self.queues.entry(queue).or_default().calls;
        // Earlier calls have marked the queue, or wait for a batch to finish.
        if calls.is_empty() {
            self.changed.insert(queue);
        }
        calls.push_back((id, shared.table.version()));
    }

    pub(super) fn next_timer_ms(&self) -> Option<u64> {
        self.repeats.front().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the batches to send, with their receivers.
    pub(super) fn flush<T>(
        &mut self,
        jobs: &mut Jobs<T>,
        shared: &Shared,
    ) -> Vec<(GroupId, Batch)> {
        let mut due = Vec::new();
        while self.next_timer_ms().is_some_and(|at_ms| at_ms <= shared.now_ms) {
            let Some((_, batch)) = self.repeats.pop_front() else { break };
            let is_awaited = batch.calls.iter().any(|id| jobs.wait(*id).is_some());
            match &batch.receipt {
                Some((anchor, _)) if is_awaited => due.push((shared.table.owner(anchor), batch)),
                _ => self.finish(&batch),
            }
        }
        while let Some(id) = self.changed.pop_first() {
            let mut queue = self.queues.remove(&id).unwrap_or_default();
            while queue.in_flight < IN_FLIGHT_MAX {
                let calls = self.take_calls(id.0, &mut queue, jobs, shared);
                let Some(batch) = self.build(id, &calls, shared) else { break };
                if batch.receipt.is_some() {
                    batch.calls.iter().for_each(|call| jobs.mark_sent(*call));
                }
                shared.counters.add(Count::Batches);
                queue.in_flight += 1;
                due.push((id.0, batch));
            }
            if queue.in_flight > 0 {
                self.queues.insert(id, queue);
            }
        }
        due
    }

    /// Takes the calls of one batch. Those whose keys have moved go to other queues.
    fn take_calls<'a, T>(
        &mut self,
        group: GroupId,
        queue: &mut Queue,
        jobs: &'a Jobs<T>,
        shared: &Shared,
    ) -> Vec<(WaitId, &'a Call)> {
        let (mut calls, mut bytes) = (Vec::with_capacity(queue.calls.len().min(CALLS_MAX)), 0);
        while let Some((id, version)) = queue.calls.pop_front() {
            let Some(call) = jobs.call(id) else { continue };
            if version != shared.table.version() && shared.table.owner(call.key()) != group {
                self.enqueue(id, call, shared);
                continue;
            }
            bytes += call.bytes();
            if calls.len() == CALLS_MAX || (bytes > BYTES_MAX && !calls.is_empty()) {
                queue.calls.push_front((id, version));
                break;
            }
            calls.push((id, call));
        }
        calls
    }

    fn build(
        &mut self,
        queue: QueueId,
        calls: &[(WaitId, &Call)],
        shared: &Shared,
    ) -> Option<Batch> {
        let (group, Route { class, is_logged }) = queue;
        calls.first()?;
        let header = is_logged.then(|| {
            // At the range's start, a receipt replaces an earlier one. But a merge keeps moving it.
            let redirected = calls.iter().filter(|(_, call)| call.was_redirected);
            let anchor = redirected.map(|(_, call)| call.key()).max().map(copy);
            let start = || shared.table.start_of(group).cloned();
            self.header(anchor.or_else(start).unwrap_or_default(), shared)
        });
        let receipt = header.as_ref().map(|header| (header.anchor.clone(), header.slot));
        let mut bytes = match header {
            Some(header) => {
                let entry = match shared.time_ms.filter(|_| shared.uses_time) {
                    Some(time_ms) => Entry::TimedBatch(header, time_ms),
                    None => Entry::Batch(header),
                };
                Class { format: class.format.max(wire::BATCH_FORMAT), ..class }.frame(&entry)
            }
            None => {
                let has_ticked = shared.uses_time && calls.iter().any(|(_, call)| call.has_ticked);
                class.frame(&shared.read_header(has_ticked))
            }
        };
        bytes.reserve_exact(calls.iter().map(|(_, call)| call.bytes()).sum());
        calls.iter().for_each(|(_, call)| call.append(&mut bytes));
        let op = if is_logged { Op::Write(bytes.into()) } else { Op::Read(bytes.into()) };
        let calls = calls.iter().map(|(id, _)| *id).collect();
        Some(Batch { queue, calls, op, receipt, is_in_doubt: false, sent_ms: shared.now_ms })
    }

    /// Takes the lowest free slot at `anchor`.
    fn header(&mut self, anchor: Bytes, shared: &Shared) -> BatchHeader {
        let mut slot = 0;
        while !self.receipts.insert((anchor.clone(), slot)) {
            slot += 1;
        }
        self.last_sequence += 1;
        let Shared { router, issued_ms, unix_ms, .. } = *shared;
        let (sequence, retention_ms) = (self.last_sequence, shared.expiry_age_ms());
        BatchHeader { anchor, router, slot, sequence, issued_ms, unix_ms, retention_ms }
    }

    fn finish(&mut self, batch: &Batch) {
        if let Some(receipt) = &batch.receipt {
            self.receipts.remove(receipt);
        }
        self.queues.entry(batch.queue).and_modify(|queue| queue.in_flight -= 1);
        self.changed.insert(batch.queue);
    }

    /// Handles the outcome of a batch that was sent to `group`. Returns whether a key has moved.
    pub(super) fn receive(
        &mut self,
        group: GroupId,
        mut batch: Batch,
        outcome: Outcome,
        shared: &mut Shared,
    ) -> bool {
        let reply = outcome.map(|reply| wire::decode_batch_reply(&reply));
        let mut has_moved = false;
        match &reply {
            Ok(Some(
                BatchReply::Moved(bounds) | BatchReply::Served { bounds: bounds @ Some(_), .. },
            )) => {
                shared.table.learn(group, bounds.as_ref());
                batch.is_in_doubt &= !Plant::RedirectEndsDoubt.is_enabled();
                has_moved = true;
            }
            Ok(Some(BatchReply::Expired(horizon_ms))) => {
                shared.issued_ms = shared.issued_ms.max(*horizon_ms);
            }
            Err(RequestError::Uncertain { .. }) => batch.is_in_doubt = batch.receipt.is_some(),
            Err(error) if is_outage(error) => {
                // They may hold locks, and batches in doubt keep their places for the whole outage.
                let queued = self.queues.get_mut(&batch.queue).map(|queue| queue.calls.drain(..));
                let queued = queued.into_iter().flatten();
                shared.woken.extend(queued.map(|(id, _)| (id, Event::Refused(*error))));
            }
            _ => {}
        }
        if batch.is_in_doubt && matches!(reply, Err(_) | Ok(Some(BatchReply::Moved(_)))) {
            shared.counters.add(Count::RepeatedBatches);
            self.repeats.push_back((shared.now_ms + RETRY_MS, batch));
            return has_moved;
        }
        self.finish(&batch);
        let calls = batch.calls.into_iter();
        if let Ok(Some(BatchReply::Served { responses, .. })) = reply {
            if batch.receipt.is_some() && !batch.is_in_doubt {
                shared.commit_sent_ms = Some(batch.sent_ms);
            }
            let unserved = std::iter::repeat_with(|| Event::Ready);
            let events = responses.into_iter().map(Event::Response).chain(unserved);
            shared.woken.extend(calls.zip(events));
        } else {
            shared.woken.extend(calls.map(|id| (id, refusal(&reply, batch.is_in_doubt))));
        }
        has_moved
    }
}

/// Returns the event for each call of a batch that was not served.
fn refusal(reply: &Result<Option<BatchReply<Received>>, RequestError>, is_in_doubt: bool) -> Event {
    Event::Failed(match reply {
        _ if is_in_doubt => Failure::Uncertain,
        Ok(Some(BatchReply::Moved(_))) => return Event::Response(Response::Moved.into()),
        Ok(Some(BatchReply::Expired(_))) => return Event::Ready,
        Ok(Some(BatchReply::TooNew)) => {
            Failure::TooNew("the range's leader lacks this query; upgrade all nodes".to_owned())
        }
        Ok(_) => Failure::unexpected_reply(),
        Err(error @ RequestError::TooNew { .. }) => Failure::TooNew(error.to_string()),
        Err(error @ RequestError::TooLarge) => Failure::TooLarge(error.to_string()),
        Err(error) if error.busy_cause() == Some(BusyCause::DiskFull) => Failure::DiskFull,
        Err(error) => return Event::Refused(*error),
    })
}
