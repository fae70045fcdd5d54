//! The trimming options of XADD and XTRIM.

use super::references::{self, Policy};
use super::{groups, ids, store};
use crate::kv::partition::types::{Args, Error, Pages, PagesMut, Result};
use crate::rdb::StreamId;

/// With `~`, entries are removed in batches the size of a default stream node of Redis.
const BATCH_ENTRIES_MAX: u64 = 100;
const BATCH_BYTES_MAX: usize = 4096;
/// The most entries that `~` removes without a LIMIT.
const DEFAULT_LIMIT: u64 = 100 * BATCH_ENTRIES_MAX;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

/// The options that have been parsed.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// Zero means no limit.
    limit: Option<u64>,
    policy: Option<Policy>,
}

impl Trim {
    /// Parses the option at `at`. Returns the position after it, or `None` if there is none.
    pub(super) fn parse_option(&mut self, args: &Args<'_>, at: usize) -> Result<Option<usize>> {
        let unsigned = |at, error| u64::try_from(args.integer(at)?).map_err(|_| Error::new(error));
        let following = args.len() - at - 1;
        if following > 0 && (args.is(at, "maxlen") || args.is(at, "minid")) {
            if self.threshold.is_some() {
                return Err(Error::new(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not \
                     compatible",
                ));
            }
            let has_operator = following > 1 && matches!(args.at(at + 1), b"~" | b"=");
            self.is_approximate = has_operator && args.at(at + 1) == b"~";
            let value = at + 1 + usize::from(has_operator);
            self.threshold = Some(if args.is(at, "maxlen") {
                Threshold::MaxLen(unsigned(value, "ERR The MAXLEN argument must be >= 0.")?)
            } else {
                Threshold::MinId(ids::parse(args.at(value))?)
            });
            Ok(Some(value + 1))
        } else if following > 0 && args.is(at, "limit") {
            self.limit = Some(unsigned(at + 1, "ERR The LIMIT argument must be >= 0.")?);
            Ok(Some(at + 2))
        } else if let Some(policy) = Policy::parse(args, at).filter(|_| self.policy.is_none()) {
            self.policy = Some(policy);
            Ok(Some(at + 1))
        } else {
            Ok(None)
        }
    }

    /// Checks the combination of options. XTRIM `needs_threshold`.
    pub(super) fn validate(&self, needs_threshold: bool) -> Result<()> {
        Err(Error::new(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if needs_threshold => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    pub(super) fn has_reference_policy(&self) -> bool {
        self.policy.is_some_and(|policy| policy != Policy::Keep)
    }

    /// Fails if [`Trim::apply`] would take too long, after `added` further entries.
    pub(super) fn check<'a>(
        &self,
        stream: impl Pages<'a>,
        added: u64,
        args: &Args<'_>,
    ) -> Result<()> {
        if self.policy != Some(Policy::Delete) || !args.sees_groups() {
            return Ok(());
        }
        references::check_release(stream, self.count(stream) + added)
    }

    /// Removes the oldest entries, and returns their number.
    pub(super) fn apply(&self, stream: &mut impl PagesMut, args: &Args<'_>) -> u64 {
        let count = self.count(stream.view());
        match self.policy.filter(|_| args.sees_groups() && groups::count(stream.view()) > 0) {
            Some(Policy::Acknowledged) => {
                let among = match self.threshold {
                    Some(Threshold::MinId(id)) => store::rank(stream.view(), id),
                    _ => u64::MAX,
                };
                return references::remove_unreferenced(stream, count, among, args.meter());
            }
            Some(Policy::Delete) => references::release_oldest(stream, count, args.meter()),
            Some(Policy::Keep) | None => {}
        }
        store::remove(stream, 0..count);
        count
    }

    fn count<'a>(&self, stream: impl Pages<'a>) -> u64 {
        let excess = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => store::len(stream).saturating_sub(len),
            Some(Threshold::MinId(id)) => store::rank(stream, id),
        };
        if !self.is_approximate || excess == 0 {
            return excess;
        }
        let count = match self.limit.unwrap_or(DEFAULT_LIMIT) {
            0 => excess,
            limit => excess.min(limit),
        };
        if count == store::len(stream) {
            return count;
        }
        let entry_bytes = store::get(stream, 0).map_or(1, store::Entry::size);
        let batch = ((BATCH_BYTES_MAX / entry_bytes) as u64).clamp(1, BATCH_ENTRIES_MAX);
        count - count % batch
    }
}
