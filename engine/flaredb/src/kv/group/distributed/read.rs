//! Reads the keys of several groups without locks or log entries.
//!
//! The connection sends the same query to each group twice. If no key was locked or written in
//! either round or between them, the values were all current when the first round ended.
//! Equal values would not prove that, because a write can be reverted. So each reply also has a
//! *version*: a log index that is applied, and after which none of the keys was written. Only the
//! second round must be linearizable, since it would show a write that the first has missed.
//!
//! The query's operands are a list of queries. The reply is the version (8 bytes, little-endian)
//! and the list of answers. It is `Changed` if the request must take locks instead, and `OK` if
//! the leader has first had to log an entry to learn its index.
//!
//! A second form of the query starts with a [limit](super::budget) on bytes and one on
//! [work](crate::kv::work), as varints. If the answers exceed the first, the reply is their size as
//! an integer. That leaves out locked keys, whose values may be outdated.

use bytes::Bytes;
use engine::Index;

use super::budget::ReadBudget;
use super::limits::Limits;
use super::participant::put_reroute;
use super::plan::{Plan, is_over_limit};
use crate::kv::format::answer::{
    ArrayWriter, VERSIONED, changed, error, failure, integer, is_error,
};
use crate::kv::format::codec::{Operand, Reader, header, listing, set_stamp};
use crate::kv::format::entry::Step;
use crate::kv::format::{Answer, List, query};
use crate::kv::group::Kv;
use crate::kv::partition::keys::Keys;
use crate::kv::partition::work::{
    BATCH_WORK_MAX, TOO_MUCH_WORK, TRANSACTION_WORK_MAX, WorkLimit, WorkMeter,
};
use crate::plant::Plant;
use crate::slots::slot_of;

/// Slots share this many versions. A collision only makes a read take locks.
const BUCKETS: usize = 1024;
/// The marker and version before the answers of a reply.
const HEADER_BYTES: usize = 9;
/// The index is dropped after this many entries without a read.
const IDLE_ENTRIES: u64 = 1 << 16;
/// The limit of the query that has none.
pub(super) const UNLIMITED: usize = usize::MAX;

/// Which writes a round of reads may miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Current,
    /// Those of a later leader. A second round or a commit must validate the values.
    MayBeStale,
    /// Also those of the holder of a lock, and expiries. A commit must validate the values.
    IgnoresLocks,
}

pub(super) fn encode_read<'q>(
    stamp: u64,
    limit: usize,
    work_max: Option<u32>,
    freshness: Freshness,
    queries: impl Iterator<Item = &'q [u8]> + Clone,
) -> Bytes {
    if limit == UNLIMITED && work_max.is_none() && freshness == Freshness::Current {
        return listing(query::READ_KEYS, stamp, &[], queries);
    }
    let limits = [limit as u64, work_max.unwrap_or(TRANSACTION_WORK_MAX).into()];
    let operation = match freshness {
        Freshness::Current => query::READ_KEYS_WITHIN,
        Freshness::MayBeStale => query::READ_KEYS_UNCONFIRMED,
        Freshness::IgnoresLocks => query::READ_LOCKED_KEYS,
    };
    listing(operation, stamp, &limits.map(Operand::Varint), queries)
}

/// A decoded query of either form.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct KeysQuery<'a> {
    stamp: u64,
    limit: usize,
    work_max: u32,
    ignores_locks: bool,
    queries: &'a [u8],
}

impl<'a> KeysQuery<'a> {
    pub(in crate::kv) fn decode(data: &'a [u8]) -> Option<Self> {
        let (operation, stamp, operands) = header(data)?;
        let mut reader = Reader(operands);
        let (limit, work_max) = match operation {
            query::READ_KEYS => (UNLIMITED, TRANSACTION_WORK_MAX),
            query::READ_KEYS_WITHIN | query::READ_KEYS_UNCONFIRMED | query::READ_LOCKED_KEYS => {
                (reader.varint()?.try_into().ok()?, reader.varint()?.try_into().ok()?)
            }
            _ => return None,
        };
        let ignores_locks = operation == query::READ_LOCKED_KEYS;
        Some(Self { stamp, limit, work_max, ignores_locks, queries: reader.rest() })
    }

    /// The queries of its keys, unless they are malformed.
    pub(in crate::kv) fn queries(&self) -> Option<List<'a>> {
        Reader(self.queries).list()
    }
}

/// Why a read has no answers.
enum NoAnswers {
    Moved,
    NeedsLocks,
    /// They have this many bytes.
    OverLimit(usize),
    TooMuchWork,
}

/// When the slots of a replica were last written. Not replicated, and kept only while it is used.
#[derive(Debug)]
pub(in crate::kv) struct WriteIndex {
    versions: [Index; BUCKETS],
    applied: Index,
    last_read: Index,
}

impl WriteIndex {
    pub(in crate::kv) fn begin_entry(&mut self, index: Index) {
        self.applied = index;
    }

    pub(in crate::kv) fn note_write(&mut self, keys: Keys<'_>) {
        match keys {
            Keys::WritesAll => self.versions.fill(self.applied),
            keys => keys.first().into_iter().for_each(|key| self.note_slot(slot_of(key))),
        }
    }

    pub(super) fn note_slot(&mut self, slot: u16) {
        self.versions[usize::from(slot) % BUCKETS] = self.applied;
    }

    pub(in crate::kv) fn is_unused(&self) -> bool {
        self.applied.0 - self.last_read.0 > IDLE_ENTRIES
    }
}

impl Kv {
    pub(in crate::kv) fn read_keys(&mut self, query: KeysQuery<'_>, reply: &mut Vec<u8>) {
        let start = reply.len();
        let Err(cause) = self.try_read_keys(query, reply) else { return };
        reply.truncate(start);
        match cause {
            NoAnswers::Moved => put_reroute(reply, self.group),
            NoAnswers::NeedsLocks => changed(reply),
            NoAnswers::TooMuchWork => error(reply, TOO_MUCH_WORK),
            NoAnswers::OverLimit(bytes) => integer(reply, bytes as i64),
        }
    }

    fn try_read_keys(
        &mut self,
        KeysQuery { stamp, limit, work_max, ignores_locks, queries }: KeysQuery<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), NoAnswers> {
        // A replica that was just restored does not know its log index.
        let (applied, mut needs_locks) = (self.applied, self.applied.0 == 0);
        let new =
            || Box::new(WriteIndex { versions: [applied; BUCKETS], applied, last_read: applied });
        if !needs_locks {
            self.write_index.get_or_insert_with(new).last_read = applied;
        }
        out.push(VERSIONED);
        let (head, mut version, mut answer) = (out.len(), Index(0), Vec::new());
        out.extend_from_slice(&[0; 8]);
        let mut answers = ArrayWriter::answers(out);
        let (mut read_bytes, mut answer_bytes, mut meter) = (0, 0, WorkMeter::unlogged(work_max));
        let mut stamped: Vec<u8> = Vec::new();
        for query in Reader(queries).list().ok_or(NoAnswers::NeedsLocks)?.iter() {
            let key = Keys::of_read(query).first().ok_or(NoAnswers::NeedsLocks)?;
            let slot = slot_of(key);
            let index = self.owner(slot).ok_or(NoAnswers::Moved)?;
            if needs_locks && limit == UNLIMITED {
                break;
            } else if self.is_locked(key) && !ignores_locks && !Plant::ReadIgnoresLock.is_enabled()
            {
                needs_locks = true;
                continue;
            }
            if let Some(writes) = &self.write_index {
                version = version.max(writes.versions[usize::from(slot) % BUCKETS]);
            }
            answer.clear();
            let mut shared = None;
            if read_bytes <= Limits::LARGE.result_bytes {
                let partition = &mut self.partitions[index];
                read_bytes += partition.fields_scanned_by(query).unwrap_or(0);
                meter.begin(partition, Step::Read(query)).or(Err(NoAnswers::TooMuchWork))?;
                let named = partition.name_used_pages(query);
                stamped.clear();
                stamped.extend_from_slice(named.as_deref().unwrap_or(query));
                set_stamp(&mut stamped, stamp);
                if ignores_locks {
                    partition.answer_now(&stamped, &mut answer);
                } else if work_max > BATCH_WORK_MAX {
                    shared = partition.answer(&stamped, &mut answer);
                } else if partition.answer_step(&stamped, None, &mut answer).is_some() {
                    // A long read exceeds the limit of a batch. Sent alone, it can run in steps.
                    return Err(NoAnswers::TooMuchWork);
                }
                meter.end(partition, Step::Read(query), answer.len());
                read_bytes += shared.as_ref().map_or(answer.len(), Bytes::len);
            }
            if read_bytes > Limits::LARGE.result_bytes {
                (shared, answer) = (None, Vec::new());
                error(&mut answer, Limits::LARGE.errors.read_too_long);
            }
            let answer = shared.as_deref().unwrap_or(&answer);
            // The expiry of a key must be logged before it is reported.
            needs_locks |= !Answer::is_final(answer);
            answer_bytes += answer.len();
            if answer_bytes <= limit {
                answers.item(Some(answer));
            }
        }
        if answer_bytes > limit {
            return Err(NoAnswers::OverLimit(answer_bytes));
        } else if needs_locks {
            return Err(NoAnswers::NeedsLocks);
        }
        out[head..head + 8].copy_from_slice(&version.0.to_le_bytes());
        Ok(())
    }
}

/// The replies of all groups of a plan to one round of reads.
#[derive(Debug)]
pub(crate) struct ReadRound(Vec<Bytes>);

impl ReadRound {
    /// The query for each group of a read-only plan.
    pub(crate) fn queries(
        plan: &Plan<'_>,
        budget: &ReadBudget,
        freshness: Freshness,
        stamp: u64,
    ) -> Vec<Bytes> {
        let mut queries = vec![Vec::new(); plan.groups().len()];
        for step in &plan.steps {
            if let Some(Step::Read(query)) = Step::decode(&step.encoded) {
                queries[step.part].push(query);
            }
        }
        let limited = queries.iter().zip(&budget.limits);
        limited
            .map(|(all, limit)| {
                encode_read(
                    stamp,
                    *limit,
                    plan.work_max.map(WorkLimit::units),
                    freshness,
                    all.iter().copied(),
                )
            })
            .collect()
    }

    /// Whether a group's reply refuses the whole request.
    pub(crate) fn is_refusal(reply: &[u8]) -> bool {
        is_error(reply, TOO_MUCH_WORK)
    }

    /// Whether a group's reply asks for the query again.
    pub(crate) fn is_retry(reply: &[u8]) -> bool {
        reply == b"+OK"
    }

    /// Returns `None` if the request must take locks.
    pub(crate) fn new(replies: Vec<Bytes>) -> Option<Self> {
        let is_valid = |reply: &Bytes| reply.len() > HEADER_BYTES && reply[0] == VERSIONED;
        replies.iter().all(is_valid).then_some(Self(replies))
    }

    /// Whether this round confirms an `earlier` one. An expiry is not a write, but it is logged
    /// before it shows, and changes an answer for good.
    pub(crate) fn confirms(&self, earlier: &Self) -> bool {
        let skipped = if Plant::ReadComparesValues.is_enabled() { HEADER_BYTES } else { 0 };
        self.0.iter().zip(&earlier.0).all(|(new, old)| new[skipped..] == old[skipped..])
    }

    /// Whether this round needs no confirmation.
    pub(crate) fn is_atomic(&self) -> bool {
        self.0.len() == 1 || Plant::SecondReadSkipped.is_enabled()
    }

    /// The reply to the request.
    pub(crate) fn reply(&self, plan: &Plan<'_>) -> Bytes {
        let results = Vec::from_iter(self.0.iter().map(|reply| Some(&reply[HEADER_BYTES..])));
        let reply = plan.merge_results(&results);
        let (Some(Answer::Answers(all)), Some(_)) = (Answer::decode(&reply), plan.limit) else {
            return reply.into();
        };
        let cut = all.iter().flatten().find(|answer| is_over_limit(answer));
        match cut.map(|answer| is_error(answer, Limits::PLAIN.errors.read_too_long)) {
            Some(true) => failure(Limits::PLAIN.errors.group_too_long),
            Some(false) => failure(plan.too_long()),
            None => reply.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_a_first_round_does_not_change() {
        let query = encode_read(1, 5, Some(6), Freshness::MayBeStale, [&b"q"[..]].into_iter());
        assert_eq!(hex::encode(&query), "0124010000000000000005060171");
        assert_eq!(KeysQuery::decode(&query).map(|it| (it.limit, it.work_max)), Some((5, 6)));
        let query = encode_read(1, 5, Some(6), Freshness::IgnoresLocks, [&b"q"[..]].into_iter());
        assert_eq!(hex::encode(&query), "0125010000000000000005060171");
    }
}
