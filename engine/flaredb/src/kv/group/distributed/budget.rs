//! Divides the reply limit among the groups of a [read without locks](super::read).
//!
//! Each group first gets an equal share, and replies with only the size of answers that exceed it.
//! If the total is over the limit, the read fails. Otherwise it is repeated with room for these
//! sizes. So a round has at most twice the limit, however many groups it reads.

use bytes::Bytes;

use super::limits::Limits;
use super::plan::{FETCH_VALUE, KEYS_MAX, Plan};
use super::read::{Freshness, UNLIMITED, encode_read};
use super::trial::STEP_BYTES;
use crate::kv::format::Answer;
use crate::kv::format::answer::failure;
use crate::kv::partition::excerpt::ExcerptQuery;
use crate::kv::partition::read::ANSWER_BYTES_MAX;

/// The bytes by which the replies of the groups may exceed the merged reply.
const FRAMING_BYTES: usize = KEYS_MAX * STEP_BYTES;
/// With more groups, values are measured before they are fetched.
const UNMEASURED_GROUPS_MAX: usize = 8;
/// One repetition for uneven sizes, and one for values that have grown since.
const REPETITIONS_MAX: u8 = 2;

/// The next action after a round of reads.
#[derive(Debug)]
pub(crate) enum BudgetCheck {
    Proceed,
    /// The budget has changed.
    Repeat,
    TooLong,
}

/// The bytes that each group of a plan may reply with.
#[derive(Debug, Default)]
pub(crate) struct ReadBudget {
    pub(super) limits: Vec<usize>,
    repetitions: u8,
}

impl ReadBudget {
    pub(crate) fn new(plan: &Plan<'_>) -> Self {
        let groups = plan.groups().len();
        let share = (groups > 2).then_some(ANSWER_BYTES_MAX / groups);
        Self { limits: vec![share.unwrap_or(UNLIMITED); groups], repetitions: 0 }
    }

    /// Judges the replies of a round. If values keep outgrowing the budget, the read proceeds with
    /// replies that make it take locks.
    pub(crate) fn check(&mut self, replies: &[Bytes]) -> BudgetCheck {
        if replies.iter().map(size_of_reply).sum::<usize>() > ANSWER_BYTES_MAX + FRAMING_BYTES {
            return BudgetCheck::TooLong;
        }
        let is_incomplete = |reply: &Bytes| reported_size(reply).is_some();
        if self.repetitions == REPETITIONS_MAX || !replies.iter().any(is_incomplete) {
            return BudgetCheck::Proceed;
        }
        self.repetitions += 1;
        let share = ANSWER_BYTES_MAX / replies.len();
        for (limit, reply) in self.limits.iter_mut().zip(replies).filter(|it| *it.0 != UNLIMITED) {
            *limit = size_of_reply(reply) + share;
        }
        BudgetCheck::Repeat
    }
}

fn reported_size(reply: &[u8]) -> Option<usize> {
    let Answer::Integer(bytes) = Answer::decode(reply)? else { return None };
    u32::try_from(bytes).ok().map(|bytes| bytes as usize)
}

fn size_of_reply(reply: &Bytes) -> usize {
    reported_size(reply).unwrap_or(reply.len())
}

impl Plan<'_> {
    /// The query for each group that measures the values to fetch. `None` if the votes with these
    /// values are few.
    pub(crate) fn size_queries(&self, stamp: u64) -> Option<Vec<Bytes>> {
        if self.groups().len() <= UNMEASURED_GROUPS_MAX || !self.fetches() {
            return None;
        }
        let mut queries = vec![Vec::new(); self.groups().len()];
        for (key, _) in self.fetched.iter().filter(|(_, wanted)| **wanted == FETCH_VALUE) {
            queries[self.part_of(key)].push(ExcerptQuery::encode_whole(key));
        }
        let encode = |all: &Vec<Bytes>| {
            encode_read(stamp, 0, None, Freshness::Current, all.iter().map(|query| &query[..]))
        };
        queries.iter().any(|all| !all.is_empty()).then(|| queries.iter().map(encode).collect())
    }

    /// The reply that the transaction would have, if the replies to [`Plan::size_queries`] show
    /// that it would fetch too much.
    pub(crate) fn refusal_of_sizes(replies: &[Bytes]) -> Option<Bytes> {
        let limits = Limits::LARGE;
        let bytes: usize = replies.iter().filter_map(|reply| reported_size(reply)).sum();
        (bytes > limits.fetched_bytes + FRAMING_BYTES)
            .then(|| failure(limits.errors.fetched_too_much))
    }
}
