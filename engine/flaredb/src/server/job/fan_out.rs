//! Collects the results of a request sent to several groups, to be merged into one reply.
//!
//! A read covers every slot that it began with. If a leader has changed, the read is forwarded. If
//! slots have moved to another group, the request follows them.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, RequestError};

use super::{Cluster, Next, Outgoing, WAIT_MS_MAX, is_redirect, without_redirect};
use crate::command::{KeyScan, Merge};
use crate::kv::handoff::Inspect;
use crate::kv::{
    ANSWER_BYTES_MAX, Answer, PAGE_BYTES, Query, SCAN_COUNT_MAX, TOO_LONG, Write, failure, query,
    resp_header_bytes, routing,
};
use crate::slots::{SlotSet, SlotTable};
use crate::state::scans::ScanPage;
use crate::state::topology::remote_leader;

/// The pages of keys that may be in flight. Each has about 1 MiB at most.
const PAGES_IN_FLIGHT_MAX: usize = 32;

/// How often a page of a SCAN may continue with another request. Its count is a limit too.
const CONTINUATIONS_MAX: u64 = 1024;

/// The latest request to one group.
#[derive(Debug)]
pub(crate) struct Request {
    group: GroupId,
    /// The slots that it has yet to cover. Empty if it addresses the group as a whole.
    slots: SlotSet,
    op: Op,
    /// Whether `op` is sent with the slots. Old versions understand only a write without them.
    names_slots: bool,
    forwarded: bool,
    /// The group had no leader and has not replied here. The winner of the election reports it.
    in_election: bool,
    /// The group is being asked for its slot table, because the owner of the slots is uncertain.
    probing: bool,
    /// The query to repeat once the entry that advances the group clock is applied.
    deferred: Option<Bytes>,
}

impl Request {
    /// A request for the group as a whole.
    pub(crate) fn new(group: GroupId, op: Op) -> Self {
        let (slots, deferred) = (SlotSet::default(), None);
        let [names_slots, forwarded, in_election, probing] = [false; 4];
        Self { group, slots, op, names_slots, forwarded, in_election, probing, deferred }
    }

    /// Requests for `slots`, one per owner.
    pub(crate) fn for_slots(slots: &SlotSet, op: &Op, table: &SlotTable) -> Vec<Self> {
        let names_slots = !routing::is_plain_clear(op) || !table.is_initial();
        let request = |((group, in_transit), slots)| Self {
            slots,
            names_slots,
            probing: in_transit,
            ..Self::new(group, op.clone())
        };
        table.divide(slots).into_iter().map(request).collect()
    }

    pub(crate) fn forwarded(self) -> Self {
        Self { forwarded: true, ..self }
    }

    fn is_forwarded(&self) -> bool {
        self.forwarded || self.probing
    }

    /// Returns the next request if the outcome shows that the group clock was behind a read, or has
    /// now been advanced for it.
    fn follow_clock(&mut self, outcome: &Outcome, unix_ms: u64) -> Option<Op> {
        let (deferred, answer) = (self.deferred.take(), outcome.as_ref().ok()?);
        match deferred {
            // The leader would restamp a plain retry, which could then be behind again for as long
            // as keys keep expiring. This one is evaluated at the group clock.
            Some(query) if self.is_forwarded() => Some(Op::Read(Query::Recent(&query).encode(0))),
            Some(query) => Some(Op::Read(query)),
            None if Answer::is_final(answer) => None,
            None => {
                let Answer::Behind { query, .. } = Answer::decode(answer)? else { return None };
                self.deferred = Some(answer.slice_ref(query));
                let stamp = query::stamp(query).unwrap_or(0).max(unix_ms);
                Some(Op::Write(Write::AdvanceClock.encode(stamp)))
            }
        }
    }

    fn outgoing(&self, index: usize, op: Op) -> Outgoing {
        Outgoing { index, group: self.group, op, is_forwarded: self.is_forwarded() }
    }

    /// The operation to submit to the group.
    fn op(&self) -> Op {
        match self {
            Self { probing: true, .. } => Op::Read(Inspect::SlotTable.encode()),
            Self { names_slots: true, .. } => routing::for_slots(&self.op, &self.slots),
            _ => self.op.clone(),
        }
    }
}

/// The results received so far for a request sent to several groups.
#[derive(Debug)]
pub(crate) struct FanOut {
    merge: Merge,
    /// Requests for slots are disjoint, so there are at most as many as there are slots.
    requests: Vec<Request>,
    /// The indexes of the requests that have yet to be sent.
    unsent: VecDeque<usize>,
    in_flight: usize,
    outcomes: Vec<(GroupId, Outcome)>,
    /// For SCAN, the run that is being read.
    page: Option<ScanPage>,
    /// The cursor after the answers so far.
    next_cursor: u64,
    continuations_left: u64,
    /// Keys are gathered, page by page.
    key_scan: Option<KeyScan>,
    /// The size of these pages in RESP, and their keys.
    bytes: usize,
    keys: usize,
    /// The reply is an error, so further pages are useless.
    has_failed: bool,
    /// A redirect is a failure to forward, and a SCAN cursor stays valid.
    hides_redirects: bool,
    since_ms: u64,
}

impl FanOut {
    pub(crate) fn new(merge: Merge, requests: Vec<Request>) -> Self {
        Self {
            merge,
            outcomes: Vec::with_capacity(requests.len()),
            requests,
            unsent: VecDeque::new(),
            in_flight: 0,
            page: None,
            next_cursor: 0,
            continuations_left: CONTINUATIONS_MAX,
            key_scan: None,
            bytes: 0,
            keys: 0,
            has_failed: false,
            hides_redirects: false,
            since_ms: 0,
        }
    }

    /// Gathers or flushes the keys of `slots`.
    pub(crate) fn of_keys(key_scan: KeyScan, slots: &SlotSet, table: &SlotTable) -> Self {
        let requests = Request::for_slots(slots, &key_scan.page(0), table);
        let merge = if key_scan.is_flush { Merge::All } else { Merge::Join };
        Self { key_scan: Some(key_scan), ..Self::new(merge, requests) }
    }

    /// Collects one page of a SCAN.
    pub(crate) fn of_page(page: ScanPage, op: &Op, table: &SlotTable) -> Self {
        let requests = Request::for_slots(&first_run(&page.slots.into(), table), op, table);
        Self { page: Some(page), ..Self::new(Merge::Page, requests) }
    }

    /// Sends every request to its group's leader, on whichever node that is.
    pub(crate) fn forward_all(&mut self) {
        self.requests.iter_mut().for_each(|request| request.forwarded = true);
        self.hides_redirects = true;
    }

    /// Keeps a page of a SCAN from continuing in groups other than [`FanOut::groups`].
    pub(crate) fn stay_in_group(&mut self) {
        self.continuations_left = 0;
    }

    /// The cursor after a page of a SCAN.
    pub(crate) fn next_cursor(&self) -> u64 {
        self.next_cursor
    }

    /// Whether the connection may have no other request in flight.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.merge != Merge::Text
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.requests.iter().map(|request| request.group).collect()
    }

    /// How the answers become one reply.
    pub(crate) fn merge(&self) -> Merge {
        self.merge
    }

    pub(super) fn start(&mut self, Cluster { view, unix_ms, .. }: Cluster<'_>) -> Next {
        self.since_ms = unix_ms;
        for request in self.requests.iter_mut().filter(|request| !request.is_forwarded()) {
            request.in_election = view.leader(request.group) != Some(view.node())
                && remote_leader(view, request.group).is_none();
        }
        self.send(0..self.requests.len())
    }

    /// Continues with the outcome of one request. The job finishes with an empty reply, because the
    /// client's reply is rendered from the answers.
    pub(super) fn resume(&mut self, index: usize, outcome: Outcome, cluster: Cluster<'_>) -> Next {
        // The reply to an admin step is text, whatever it begins with.
        if self.merge != Merge::Text {
            let request = &mut self.requests[index];
            if let Some(op) = request.follow_clock(&outcome, cluster.unix_ms) {
                return Next::Continue(vec![request.outgoing(index, op)]);
            }
        }
        let outcome =
            if self.hides_redirects { outcome.map_err(without_redirect) } else { outcome };
        let overdue = cluster.unix_ms.abs_diff(self.since_ms) > WAIT_MS_MAX;
        let next = self.add(index, outcome, cluster.table, overdue);
        self.in_flight -= 1;
        self.send(next)
    }

    /// Queues requests, and sends as many as may be in flight.
    fn send(&mut self, indexes: impl IntoIterator<Item = usize>) -> Next {
        self.unsent.extend(indexes);
        let mut count = self.unsent.len();
        if self.key_scan.is_some() {
            count =
                if self.has_failed { 0 } else { count.min(PAGES_IN_FLIGHT_MAX - self.in_flight) };
        }
        self.in_flight += count;
        if self.in_flight == 0 {
            return Next::Finish(Ok(Bytes::new()));
        }
        let outgoing =
            |index: usize| self.requests[index].outgoing(index, self.requests[index].op());
        Next::Continue(self.unsent.drain(..count).map(outgoing).collect())
    }

    /// Adds the outcome of the request at `index`. Returns the indexes of the requests to submit
    /// next. Once `overdue`, the search for the owner of a slot fails.
    fn add(
        &mut self,
        index: usize,
        outcome: Outcome,
        table: &SlotTable,
        overdue: bool,
    ) -> Vec<usize> {
        let request = &mut self.requests[index];
        let in_election = std::mem::take(&mut request.in_election);
        let is_read =
            request.probing || matches!(request.op, Op::Read(_)) && self.merge != Merge::Text;
        let outcome = match outcome {
            Ok(reply) if self.merge == Merge::Text => Ok(reply),
            Ok(_) if request.probing && overdue => Err(RequestError::NoLeader),
            Ok(reply) if request.probing => {
                Inspect::merge_reply(&reply, table);
                let (slots, op) = (std::mem::take(&mut request.slots), request.op.clone());
                return self.follow_slots(Some(index), &slots, &op, table);
            }
            Ok(reply) if routing::moved(&reply).is_some() => {
                request.probing = true;
                return vec![index];
            }
            Ok(reply) => return self.add_reply(index, reply, table),
            // Forwarding would count the group once per replica. Only SCAN may repeat keys.
            Err(error) if is_read && is_redirect(error) && in_election && self.page.is_none() => {
                if matches!(error, RequestError::NotLeader { .. }) {
                    return Vec::new();
                }
                // Without a replica here, no node is known to report these slots.
                Err(RequestError::NoLeader)
            }
            Err(error) if is_read && is_redirect(error) && !request.is_forwarded() => {
                request.forwarded = true;
                return vec![index];
            }
            // The uncertain write only advances the clock, so the read is safe to retry.
            Err(RequestError::Uncertain { .. }) if is_read => Err(RequestError::NoLeader),
            Err(error) => Err(error),
        };
        self.has_failed |= outcome.is_err();
        self.outcomes.push((request.group, outcome));
        Vec::new()
    }

    fn add_reply(&mut self, index: usize, reply: Bytes, table: &SlotTable) -> Vec<usize> {
        if self.merge == Merge::SlotTable {
            Inspect::merge_reply(&reply, table);
        }
        let request = &mut self.requests[index];
        let (covered, answer) =
            routing::covered(&reply).unwrap_or_else(|| (request.slots.clone(), reply));
        let (group, op, rest) =
            (request.group, request.op.clone(), request.slots.difference(&covered));
        request.slots = covered;
        if self.page.is_some() {
            return Vec::from_iter(self.add_run(answer, table).map(|()| index));
        }
        let mut next = Vec::new();
        if let Some(op) = self.next_page(&answer) {
            self.requests[index].op = op;
            next.push(index);
        }
        self.outcomes.push((group, Ok(answer)));
        if resp_header_bytes(self.keys) + self.bytes > ANSWER_BYTES_MAX {
            self.has_failed = true;
            self.outcomes = vec![(group, Ok(failure(TOO_LONG)))];
        }
        if !rest.is_empty() {
            // Slots that were split off keep their scan order, so they continue at the same place.
            next.extend(self.follow_slots(None, &rest, &op, table));
        }
        next
    }

    /// Adds an answer to the only request of a SCAN. Returns `Some` if that is to be sent again,
    /// for the next run, because the page has fewer keys than its count.
    fn add_run(&mut self, answer: Bytes, table: &SlotTable) -> Option<()> {
        let (page, request) = (self.page.as_mut()?, &mut self.requests[0]);
        if let [run, _, ..] = *request.slots.ranges() {
            // The cursor cannot skip the later ranges, so their keys would be returned twice.
            request.slots = run.into();
            return Some(());
        }
        self.outcomes.push((request.group, Ok(answer.clone())));
        let Answer::Page { next, items } = Answer::decode(&answer)? else { return None };
        let last = request.slots.bounds()?.last;
        self.next_cursor = page.next_cursor(last, next);
        self.bytes += answer.len();
        let Op::Read(query) = &request.op else { return None };
        let (stamp, Query::Scan { count, only, pattern, .. }) = Query::decode(query)? else {
            return None;
        };
        let count = count.min(SCAN_COUNT_MAX as u64).saturating_sub(items.len() as u64);
        self.continuations_left = self.continuations_left.min(count).checked_sub(1)?;
        if next.is_some() || self.bytes >= PAGE_BYTES || !page.advance(last) {
            return None;
        }
        let op = Op::Read(Query::Scan { from: 0, count, only, pattern }.encode(stamp));
        let run = Request::for_slots(&first_run(&page.slots.into(), table), &op, table).pop()?;
        *request = Request { forwarded: self.hides_redirects, ..run };
        Some(())
    }

    /// Creates the requests that send `op` to the current owners of `slots`. The first one replaces
    /// the request at `free`.
    fn follow_slots(
        &mut self,
        mut free: Option<usize>,
        slots: &SlotSet,
        op: &Op,
        table: &SlotTable,
    ) -> Vec<usize> {
        let run = self.page.as_ref().map(|_| first_run(slots, table));
        let requests = Request::for_slots(run.as_ref().unwrap_or(slots), op, table);
        let store = |request: Request| match free.take() {
            Some(index) => {
                self.requests[index] = request.forwarded();
                index
            }
            None => {
                self.requests.push(request.forwarded());
                self.requests.len() - 1
            }
        };
        requests.into_iter().map(store).collect()
    }

    fn next_page(&mut self, answer: &Bytes) -> Option<Op> {
        let key_scan = self.key_scan.as_ref()?;
        let Some(Answer::Page { next, items }) = Answer::decode(answer) else {
            return None;
        };
        self.bytes += items.resp_bytes();
        self.keys += items.len();
        next.filter(|_| self.keys < key_scan.limit).map(|from| key_scan.page(from))
    }

    /// The collected keys, up to the requested number.
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let pages = self.outcomes.iter().filter_map(|(_, outcome)| {
            match Answer::decode(outcome.as_ref().ok()?)? {
                Answer::Page { items, .. } => Some(items),
                _ => None,
            }
        });
        let limit = self.key_scan.as_ref().map_or(usize::MAX, |key_scan| key_scan.limit);
        let keys: Vec<&[u8]> = pages.flat_map(|items| items.iter().flatten()).take(limit).collect();
        keys.into_iter()
    }

    /// The answers in the order of groups.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (GroupId, Answer<'_>)> {
        let mut known: Vec<_> = self
            .outcomes
            .iter()
            .filter_map(|(group, outcome)| Some((*group, Answer::decode(outcome.as_ref().ok()?)?)))
            .collect();
        known.sort_by_key(|(group, _)| *group);
        known.into_iter()
    }

    /// The answers as texts, put one after the other.
    pub(crate) fn text(&self) -> Vec<u8> {
        let texts = self.outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().ok());
        texts.flat_map(|text| text.iter().copied()).collect()
    }

    /// The failure to report. An uncertain write takes precedence.
    pub(crate) fn failure(&self) -> Option<RequestError> {
        let failures = self
            .outcomes
            .iter()
            .filter_map(|(group, outcome)| Some((*group, *outcome.as_ref().err()?)));
        failures
            .min_by_key(|(group, error)| (!matches!(error, RequestError::Uncertain { .. }), *group))
            .map(|(_, error)| error)
    }

    /// Whether some group has applied the write.
    pub(crate) fn has_written(&self) -> bool {
        self.merge == Merge::All && self.outcomes.iter().any(|(_, outcome)| outcome.is_ok())
    }

    /// Whether a page of a SCAN could not be forwarded to its group's leader.
    pub(crate) fn is_scan_moved(&self) -> bool {
        self.merge == Merge::Page && self.failure().is_some_and(is_redirect)
    }

    /// The failure, if the reply tells the client to resend the command.
    pub(crate) fn refusal(&self) -> Option<RequestError> {
        let failure = self.failure().filter(RequestError::is_retryable)?;
        (self.is_exclusive() && !self.has_written() && !self.is_scan_moved()).then_some(failure)
    }
}

/// Those of `slots` that share an assignment with the first one.
fn first_run(slots: &SlotSet, table: &SlotTable) -> SlotSet {
    let (all, first) = (table.assignments(), slots.first().unwrap_or(0));
    slots.intersection(&all[all.partition_point(|known| known.slots.last < first)].slots.into())
}
