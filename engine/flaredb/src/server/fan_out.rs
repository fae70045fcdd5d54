//! Collects the results of a request sent to several groups, to be merged into one reply.
//!
//! A read covers every group that it began with: if a group has moved, the read is forwarded.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, RequestError};

use crate::command::{KeyScan, Merge};
use crate::kv::{ANSWER_BYTES_MAX, Answer, too_long};
use crate::state::scans::ScanPage;

/// The latest request to one group.
#[derive(Debug)]
struct Request {
    op: Op,
    forwarded: bool,
    /// The group had no leader and has not replied here. The winner of the election reports it.
    in_election: bool,
}

/// The results received so far for a request sent to several groups.
#[derive(Debug)]
pub(crate) struct FanOut {
    merge: Merge,
    expected: usize,
    /// Groups that have said all they have to say.
    done: usize,
    requests: BTreeMap<GroupId, Request>,
    outcomes: Vec<(GroupId, Outcome)>,
    /// The requested page, for SCAN.
    page: Option<ScanPage>,
    /// Keys are gathered, page by page.
    key_scan: Option<KeyScan>,
    /// Bytes and keys of these pages.
    bytes: usize,
    keys: usize,
}

impl FanOut {
    /// No answers yet, of so many.
    pub(crate) fn new(merge: Merge, expected: usize) -> Self {
        let outcomes = Vec::with_capacity(expected);
        Self {
            merge,
            expected,
            done: 0,
            requests: BTreeMap::new(),
            outcomes,
            page: None,
            key_scan: None,
            bytes: 0,
            keys: 0,
        }
    }

    /// The same for keys, of which each group has many pages.
    pub(crate) fn of_keys(key_scan: KeyScan, expected: usize) -> Self {
        Self { key_scan: Some(key_scan), ..Self::new(Merge::Join, expected) }
    }

    /// Collects one page of a SCAN.
    pub(crate) fn of_page(page: ScanPage) -> Self {
        Self { page: Some(page), ..Self::new(Merge::Page, 1) }
    }

    pub(crate) fn page(&self) -> Option<&ScanPage> {
        self.page.as_ref()
    }

    /// Whether the connection may have no other request in flight.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.merge != Merge::Text
    }

    /// Records the first request to a group.
    pub(crate) fn begin(&mut self, group: GroupId, op: Op, in_election: bool) {
        self.requests.insert(group, Request { op, forwarded: false, in_election });
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.requests.keys().copied().collect()
    }

    /// Whether the requests to a group must be forwarded to its leader.
    pub(crate) fn is_forwarded(&self, group: GroupId) -> bool {
        self.requests.get(&group).is_some_and(|request| request.forwarded)
    }

    /// How the answers become one reply.
    pub(crate) fn merge(&self) -> Merge {
        self.merge
    }

    /// How many groups are asked.
    pub(crate) fn expected(&self) -> usize {
        self.expected
    }

    /// Adds a group's answer. Gives what the group is to be asked next, if it has more to say.
    pub(crate) fn add(&mut self, group: GroupId, mut outcome: Outcome) -> Option<Op> {
        let next = outcome.as_ref().ok().and_then(|answer| self.next_page(answer));
        let read = self.requests.get_mut(&group).filter(|sent| matches!(sent.op, Op::Read(_)));
        if let Some(read) = read {
            let in_election = std::mem::take(&mut read.in_election);
            match outcome {
                // Forwarding would count the group once per replica. Only SCAN may repeat keys.
                Err(error) if is_redirect(error) && in_election && self.page.is_none() => {
                    self.done += 1;
                    return None;
                }
                Err(error) if is_redirect(error) && !read.forwarded => {
                    read.forwarded = true;
                    return Some(read.op.clone());
                }
                // The uncertain write only advances the clock, so the read is safe to retry.
                Err(RequestError::Uncertain { .. }) => outcome = Err(RequestError::NoLeader),
                _ => {}
            }
            if let Some(next) = &next {
                read.op = next.clone();
            }
        }
        self.outcomes.push((group, outcome));
        if self.bytes > ANSWER_BYTES_MAX {
            self.outcomes.clear();
            self.outcomes.push((group, Ok(too_long())));
        }
        self.done += usize::from(next.is_none());
        next
    }

    fn next_page(&mut self, answer: &Bytes) -> Option<Op> {
        let key_scan = self.key_scan.as_ref()?;
        let Some(Answer::Page { next, items }) = Answer::decode(answer) else {
            return None;
        };
        self.bytes += answer.len();
        self.keys += items.len();
        let more = self.keys < key_scan.limit && self.bytes <= ANSWER_BYTES_MAX;
        next.filter(|_| more).map(|from| key_scan.page(from))
    }

    /// All keys that were gathered, no more than were wanted.
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let pages = self.outcomes.iter().filter_map(|(_, outcome)| {
            match Answer::decode(outcome.as_ref().ok()?)? {
                Answer::Page { items, .. } => Some(items),
                _ => None,
            }
        });
        let limit = self.key_scan.as_ref().map_or(0, |key_scan| key_scan.limit);
        let keys: Vec<&[u8]> = pages.flat_map(|items| items.iter().flatten()).take(limit).collect();
        keys.into_iter()
    }

    /// Whether all groups have answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.done >= self.expected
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

fn is_redirect(error: RequestError) -> bool {
    matches!(error, RequestError::NotLeader { .. } | RequestError::UnknownGroup(_))
}

/// The error for a command without a slot, which cannot be redirected to one node.
pub(crate) fn without_redirect(error: RequestError) -> RequestError {
    if is_redirect(error) { RequestError::NoLeader } else { error }
}
