//! Short reads of long strings: GETBIT, STRLEN, and GETRANGE of a few bytes.
//!
//! The string's owner answers them in the same read as its version and excerpt, so the string is
//! not copied.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::format::codec::with_stamp;
use crate::kv::format::entry::Step;
use crate::kv::format::{Query, Write};
use crate::kv::partition::request::Decoded;

/// The short reads of one run. A further one needs its whole string.
pub(super) const SHORT_READS_MAX: usize = 1024;
/// The size of a short read's query, and of its range.
const BYTES_MAX: usize = 1024;

/// The answers to the short reads of one string, by query.
pub(super) type ShortAnswers = BTreeMap<Bytes, Vec<u8>>;

/// If a step is a short read, returns its query without the timestamp, which differs between runs.
pub(super) fn short_query(step: Step<'_>, command: Decoded<'_>) -> Option<Bytes> {
    let Step::Read(query) = step else { return None };
    let is_short = match command {
        Decoded::Collection(operation) => operation.command().name == "getbit",
        Decoded::Query(Query::Length(_)) => true,
        Decoded::Query(Query::Range { start, end, .. }) => {
            (start < 0) == (end < 0) && start.abs_diff(end) < BYTES_MAX as u64
        }
        _ => false,
    };
    (is_short && query.len() <= BYTES_MAX).then(|| with_stamp(Bytes::copy_from_slice(query), 0))
}

/// Whether a step may give one of its keys another value.
pub(super) fn may_change_value(step: Step<'_>, command: Decoded<'_>) -> bool {
    matches!(step, Step::Write(_))
        && !matches!(command, Decoded::Write(Write::Expire { .. } | Write::Persist(_)))
}
