//! Collects the results of a request sent to several groups, to be merged into one reply.

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, RequestError};

use crate::command::{KeyScan, Merge};
use crate::kv::{ANSWER_BYTES_MAX, Answer, too_long};

/// The results received so far for a request sent to several groups.
#[derive(Debug)]
pub(crate) struct FanOut {
    merge: Merge,
    expected: usize,
    /// Groups that have said all they have to say.
    done: usize,
    outcomes: Vec<(GroupId, Outcome)>,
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
        Self { merge, expected, done: 0, outcomes, key_scan: None, bytes: 0, keys: 0 }
    }

    /// The same for keys, of which each group has many pages.
    pub(crate) fn of_keys(key_scan: KeyScan, expected: usize) -> Self {
        Self { key_scan: Some(key_scan), ..Self::new(Merge::Join, expected) }
    }

    /// Whether many pages of keys are gathered: what is sent to the groups meanwhile would be seen
    /// by some of them.
    pub(crate) fn is_key_scan(&self) -> bool {
        self.key_scan.is_some()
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
        if outcome.is_err() && self.outcomes.iter().any(|(other, _)| *other == group) {
            // Its new leader would give all its keys, but whoever asks has some already.
            outcome = Err(RequestError::NoLeader);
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

    /// The group that answered last.
    pub(crate) fn last_group(&self) -> Option<GroupId> {
        self.outcomes.last().map(|(group, _)| *group)
    }

    /// The failure to tell the client of. One that leaves a write's fate open goes before the
    /// others. That a group is led elsewhere is no failure of a read: its leader answers for it.
    pub(crate) fn failure(&self) -> Option<(GroupId, RequestError)> {
        let failures = self.outcomes.iter().filter_map(|(group, outcome)| match outcome {
            Err(RequestError::NotLeader { .. } | RequestError::UnknownGroup(_))
                if !matches!(self.merge, Merge::All | Merge::Text) =>
            {
                None
            }
            Ok(_) => None,
            Err(error) => Some((*group, *error)),
        });
        failures
            .min_by_key(|(group, error)| (!matches!(error, RequestError::Uncertain { .. }), *group))
    }
}
