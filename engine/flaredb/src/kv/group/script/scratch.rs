//! Evaluates a request whose keys are in several slots, on copies of the keys.
//!
//! One read fetches the version and an excerpt of each key. The effects entry then commits as a
//! distributed transaction.

use bytes::Bytes;
use engine::NodeView;

use super::effects::{Effects, Versions};
use super::needs::{Needs, Parts};
use super::request::Request;
use super::short_reads::{LongString, ShortAnswers};
use super::store::{Scope, Store};
use super::{Guesses, Runner};
use crate::kv::format::Answer;
use crate::kv::format::entry::{self, Step};
use crate::kv::format::query::{self};
use crate::kv::partition::Partition;
use crate::kv::partition::excerpt::{EXCERPT_BYTES_MAX, Excerpt};
use crate::kv::partition::image::SplitImage;
use crate::kv::partition::verdict::Verdict;

/// The hash fields of all excerpts, each of which takes time to store.
const COPIED_FIELDS_MAX: usize = 1_000_000;

/// Copies of some keys.
#[derive(Debug)]
pub(crate) struct Scratch {
    partition: Partition,
    versions: Versions,
    /// Set if the copies are excerpts.
    parts: Parts,
    numbers_messages: bool,
    ignored_locks: bool,
}

/// The result of an evaluation on copies.
#[derive(Debug)]
pub(crate) enum Evaluated {
    /// There is nothing to commit.
    Final(Verdict),
    /// The effects entry. Only that of a request that has run to its end watches its keys.
    Commit { entry: Bytes, is_watching: bool },
}

impl Evaluated {
    /// Whether the result is right only if the copies were all current at one time.
    pub(crate) fn needs_atomic_read(&self) -> bool {
        !matches!(self, Self::Final(Verdict::NeedsKeys(_)) | Self::Commit { is_watching: true, .. })
    }
}

impl Scratch {
    /// Encodes the transaction that reads excerpts of `keys`. It may take locks if `is_logged`.
    pub(crate) fn read(keys: &[Vec<u8>], needs: &Needs, is_logged: bool, stamp: u64) -> Bytes {
        let steps = keys.iter().flat_map(|key| {
            let version = query::versions(stamp, [&key[..]].into_iter());
            [version, needs.query(key, is_logged)].into_iter().chain(needs.short_reads(key))
        });
        transaction_of(steps, stamp)
    }

    /// Copies `keys` from the reply to [`Scratch::read`], which was sent at `unix_ms`.
    ///
    /// Returns `None` if the excerpts are too large.
    pub(crate) fn load(
        keys: &[Vec<u8>],
        needs: &Needs,
        reply: &[u8],
        unix_ms: u64,
    ) -> Option<Self> {
        let (mut versions, mut excerpts, mut now) = (Versions::new(), Vec::new(), unix_ms);
        let (mut answers, mut short_answers, mut fields) = (answers_of(reply), Vec::new(), 0);
        for key in keys {
            versions.insert(key.clone(), version_of(Answer::decode(answers.next()??)?)?);
            let excerpt = Excerpt::of(Answer::decode(answers.next()??)?)?;
            let mut short = ShortAnswers::new();
            for query in needs.short_reads(key) {
                short.insert(query, answers.next()??.to_vec());
            }
            short_answers.push(short);
            let hash = SplitImage::of(excerpt.image).filter(|it| it.is_hash);
            fields += hash.map_or(0, |hash| hash.count);
            now = before(
                now,
                excerpt.expiry().into_iter().chain(hash.and_then(|it| it.first_expiry)),
            );
            excerpts.push(excerpt);
        }
        if excerpts.iter().map(|excerpt| excerpt.image.len()).sum::<usize>() > EXCERPT_BYTES_MAX
            || fields > COPIED_FIELDS_MAX
        {
            return None;
        }
        let (mut partition, mut parts) = (Partition::scratch(unix_ms, now), Parts::new(needs));
        let copies = excerpts.into_iter().zip(short_answers);
        for (key, (Excerpt { omitted, image }, short)) in keys.iter().zip(copies) {
            if !image.is_empty() {
                partition.store_part(key, image, 0, omitted)?;
            }
            if omitted == 0 && image.len() <= needs.small_bytes() {
                parts.add_small(key);
            } else {
                parts.add_large(&mut partition, key, (omitted > 0).then_some(needs));
                parts.add_long_string(key, LongString::new(omitted, short));
            }
        }
        Some(Self { partition, versions, parts, numbers_messages: false, ignored_locks: false })
    }

    /// Ends a request with an error, unless its session has the reply to an earlier attempt.
    pub(crate) fn abort(
        request: Request<'_>,
        first_key: &[u8],
        error: &str,
        now: u64,
    ) -> Evaluated {
        let (verdict, once) = (Verdict::aborted(error), request.envelope().once());
        let effects = Effects { first_key: Some(first_key.to_vec()), ..Effects::default() };
        match once.and_then(|_| effects.entry(&verdict, request, now)) {
            Some(entry) => Evaluated::Commit { entry, is_watching: false },
            None => Evaluated::Final(verdict),
        }
    }

    /// Makes each message say which script has published it.
    pub(crate) fn with_numbered_messages(self, numbers_messages: bool) -> Self {
        Self { numbers_messages, ..self }
    }

    /// If the read has `ignored_locks`, even a request without writes needs a commit.
    pub(crate) fn with_ignored_locks(self, ignored_locks: bool) -> Self {
        Self { ignored_locks, ..self }
    }

    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Lets a run on excerpts continue past missing keys. It still counts as incomplete.
    pub(crate) fn with_guesses(mut self, guesses: Guesses) -> Self {
        self.parts.set_guesses(guesses);
        self
    }

    /// Runs a request. `first_key` is absent if no key of it is known yet. Also returns what
    /// another run would need of the keys.
    pub(crate) fn evaluate(
        mut self,
        request: Request<'_>,
        first_key: Option<&[u8]>,
        runner: &dyn Runner,
        view: &NodeView,
    ) -> (Evaluated, Needs) {
        let scope = Scope::Copies(&self.versions);
        let mut store = Store::new(&mut self.partition, scope, request.effects_bytes_max())
            .with_parts(&mut self.parts);
        if self.numbers_messages {
            store.number_messages();
        }
        first_key.into_iter().for_each(|key| store.locate_at(key));
        let (verdict, once) = (store.evaluate(request, runner, view), request.envelope().once());
        let (now, effects) = (store.unix_ms(), store.into_effects());
        // A session may have the reply to an earlier attempt, which took another path.
        let commits = match verdict {
            Verdict::Done { .. } => {
                !effects.writes.is_empty() || once.is_some() || self.ignored_locks
            }
            Verdict::Aborted { .. } => once.is_some(),
            Verdict::NeedsKeys(_) => false,
        };
        let is_watching = matches!(verdict, Verdict::Done { .. });
        let evaluated = match commits.then(|| effects.entry(&verdict, request, now)).flatten() {
            Some(entry) => Evaluated::Commit { entry, is_watching },
            None => Evaluated::Final(verdict),
        };
        (evaluated, self.parts.into_needs(&self.partition))
    }
}

/// Returns the latest time up to `now` at which none of these expiry times is reached. A key or
/// hash field that its owner has reported is alive, even if this node's clock is ahead.
fn before(now: u64, expiries: impl IntoIterator<Item = u64>) -> u64 {
    expiries.into_iter().fold(now, |now, expiry| now.min(expiry.saturating_sub(1)))
}

fn transaction_of(queries: impl Iterator<Item = Bytes>, stamp: u64) -> Bytes {
    let steps = Vec::from_iter(queries.map(|query| Step::Read(&query).encode()));
    entry::transaction(stamp, std::iter::empty(), steps.iter().map(Vec::as_slice))
}

/// The answers in the reply to a transaction. Any other reply has none.
fn answers_of(reply: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    let all = match Answer::decode(reply) {
        Some(Answer::Answers(all)) => Some(all.iter()),
        _ => None,
    };
    all.into_iter().flatten()
}

fn version_of(answer: Answer<'_>) -> Option<[u8; 8]> {
    let Answer::Array(versions) = answer else { return None };
    versions.iter().next()??.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::answer::{ArrayWriter, bulk};

    #[test]
    fn excerpts_have_a_million_hash_fields_together() {
        for excess in [0, 1] {
            let mut reply = Vec::new();
            {
                let mut answers = ArrayWriter::answers(&mut reply);
                for fields in [500_000, 500_000 + excess] {
                    let (mut version, mut excerpt) = (Vec::new(), Vec::new());
                    ArrayWriter::array(&mut version).item(Some(&[0; 8]));
                    // A whole hash without a deadline. It repeats one empty field, which is faster.
                    bulk(&mut excerpt, &[vec![0, 0, 1], vec![0; 3 * fields]].concat());
                    answers.item(Some(&version));
                    answers.item(Some(&excerpt));
                }
            }
            let scratch = Scratch::load(&["a".into(), "b".into()], &Needs::new(0), &reply, 1);
            assert_eq!(scratch.is_some(), excess == 0);
        }
    }
}
