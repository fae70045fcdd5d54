//! Evaluates a request whose keys are in several slots, on copies of the keys.
//!
//! One atomic read fetches the version, expiry time and DUMP payload of each key. The effects entry
//! then commits as a distributed transaction.

use bytes::Bytes;
use engine::NodeView;

use super::Runner;
use super::request::Request;
use super::store::{Scope, Store, Versions};
use super::verdict::Verdict;
use crate::kv::entry::{self, Step};
use crate::kv::partition::Partition;
use crate::kv::query::{self, LifeUnit};
use crate::kv::request::{Envelope, Mutation};
use crate::kv::{Answer, Query, Write, distributed, restored};

/// The most keys that are copied. Each takes three steps of a distributed read.
pub(crate) const KEYS_MAX: usize = distributed::KEYS_MAX / 4;
/// The size of all DUMP payloads.
const COPIED_BYTES_MAX: usize = 4 << 20;
/// The elements, scores, field names and values of all copies.
const COPIED_WORDS_MAX: usize = 50_000;
/// The size of the effects entry. The rest of a log entry is for the routes.
const ENTRY_BYTES_MAX: usize = (4 << 20) - (64 << 10);

/// Copies of some keys.
#[derive(Debug)]
pub(crate) struct Scratch {
    partition: Partition,
    versions: Versions,
}

/// The result of an evaluation on copies.
#[derive(Debug)]
pub(crate) enum Evaluated {
    /// There is nothing to commit.
    Final(Verdict),
    /// The effects entry.
    Commit(Bytes),
}

impl Scratch {
    /// Encodes the transaction that reads `keys`.
    pub(crate) fn read(keys: &[Vec<u8>], stamp: u64) -> Bytes {
        let steps = keys.iter().flat_map(|key| {
            let unit = LifeUnit { millis: true, absolute: true };
            let version = query::versions(stamp, [&key[..]].into_iter());
            [version, Query::Life { key, unit }.encode(stamp), Query::Dump(key).encode(stamp)]
        });
        let steps = Vec::from_iter(steps.map(|query| Step::Read(&query).encode()));
        entry::transaction(stamp, std::iter::empty(), steps.iter().map(Vec::as_slice))
    }

    /// Copies `keys` from the reply to [`Scratch::read`], which was sent at `unix_ms`. `restore`
    /// encodes the RESTORE of a key, its expiry time or 0, and its payload.
    ///
    /// Returns `None` if the values are too large.
    pub(crate) fn load(
        keys: &[Vec<u8>],
        reply: &[u8],
        unix_ms: u64,
        mut restore: impl FnMut(&[u8], i64, &[u8]) -> Option<Bytes>,
    ) -> Option<Self> {
        let (mut versions, mut values, mut now) = (Versions::new(), Vec::new(), unix_ms);
        let all = match Answer::decode(reply) {
            Some(Answer::Answers(all)) => Some(all.iter()),
            _ => None,
        };
        let mut answers = all.into_iter().flatten().map(|answer| Answer::decode(answer?));
        for key in keys {
            let (Answer::Array(version), Answer::Integer(expiry)) =
                (answers.next()??, answers.next()??)
            else {
                return None;
            };
            versions.insert(key.clone(), version.iter().next()??.try_into().ok()?);
            match answers.next()?? {
                Answer::Nil => {}
                Answer::Bulk(payload) => values.push((key, expiry.max(0), payload)),
                _ => return None,
            }
            // A key that its owner has reported is alive, even if this node's clock is ahead.
            now = u64::try_from(expiry).map_or(now, |expiry| now.min(expiry.saturating_sub(1)));
        }
        if values.iter().map(|(.., payload)| payload.len()).sum::<usize>() > COPIED_BYTES_MAX {
            return None;
        }
        // Building the collections takes time in proportion to their elements.
        let (mut writes, mut words) = (Vec::new(), 0);
        for (key, expiry, payload) in values {
            let write = restore(key, expiry, payload)?;
            words += Envelope::of_entry(&write).steps().map(words_of).sum::<usize>();
            writes.push(Some(write).filter(|_| words <= COPIED_WORDS_MAX)?);
        }
        let mut partition = Partition::scratch(unix_ms, now);
        for write in writes {
            let mut answer = Vec::new();
            partition.write_speculatively(&write, &mut answer);
            matches!(Answer::decode(&restored(answer.into()))?, Answer::Status(_)).then_some(())?;
        }
        Some(Self { partition, versions })
    }

    /// Ends a request with an error, unless its session has the reply to an earlier attempt.
    pub(crate) fn abort(
        request: Request<'_>,
        first_key: &[u8],
        error: &str,
        now: u64,
    ) -> Evaluated {
        let (verdict, once) = (Verdict::aborted(error), request.envelope().once());
        let (mut partition, versions) = (Partition::scratch(0, now), Versions::new());
        let mut store = Store::new(&mut partition, Scope::Copies(&versions), ENTRY_BYTES_MAX);
        store.locate_at(first_key);
        let entry = once.and_then(|_| store.effects_entry(&verdict, request, now));
        entry.map_or(Evaluated::Final(verdict), Evaluated::Commit)
    }

    /// Runs a request. `first_key` is absent if no key of it is known yet.
    pub(crate) fn evaluate(
        mut self,
        request: Request<'_>,
        first_key: Option<&[u8]>,
        runner: &dyn Runner,
        view: &NodeView,
    ) -> Evaluated {
        let scope = Scope::Copies(&self.versions);
        let mut store = Store::new(&mut self.partition, scope, ENTRY_BYTES_MAX);
        first_key.into_iter().for_each(|key| store.locate_at(key));
        let (verdict, once) = (store.evaluate(request, runner, view), request.envelope().once());
        // A session may have the reply to an earlier attempt, which took another path.
        let commits = match verdict {
            Verdict::Done { .. } => store.has_steps() || once.is_some(),
            Verdict::Aborted { .. } => once.is_some(),
            Verdict::NeedsKeys(_) => false,
        };
        let entry =
            commits.then(|| store.effects_entry(&verdict, request, store.unix_ms())).flatten();
        entry.map_or(Evaluated::Final(verdict), Evaluated::Commit)
    }
}

/// The number of elements, scores, field names and values that a step of RESTORE adds.
fn words_of(step: Step<'_>) -> usize {
    let Step::Write(entry) = step else { return 0 };
    match Mutation::decode(entry) {
        Some((_, Mutation::Collection(operation))) => operation.args().len(),
        Some((_, Mutation::Write(Write::HashSet { pairs, .. }))) => pairs.len(),
        _ => 1,
    }
}
