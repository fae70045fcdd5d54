//! Short reads of long strings: GETBIT, STRLEN, and GETRANGE of a few bytes.
//!
//! The string's owner answers them in the same read as its version and excerpt, so the string is
//! not copied. A SETBIT within the string counts as the GETBIT that has its reply, and the run
//! remembers the new bit.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::format::answer::written;
use crate::kv::format::codec::with_stamp;
use crate::kv::format::entry::Step;
use crate::kv::format::{Answer, Query, Write};
use crate::kv::partition::request::Decoded;
use crate::kv::partition::types::Operation;
use crate::resp::number::parse_i64;

/// The short reads of one run. A further one needs its whole string.
pub(super) const SHORT_READS_MAX: usize = 1024;
/// The size of a short read's query, and of its range.
const BYTES_MAX: usize = 1024;

/// The answers to the short reads of one string, by query.
pub(super) type ShortAnswers = BTreeMap<Bytes, Vec<u8>>;

/// How a short read is served without its string.
#[derive(Debug)]
pub(super) enum ShortRead {
    Answered(Vec<u8>),
    /// The next read will bring the answer. Until then, the command runs on an empty string.
    Requested,
    /// Likewise, but the run goes on with this answer.
    Guessed(Vec<u8>),
}

/// The arguments of GETBIT or SETBIT.
#[derive(Clone, Copy, Debug)]
struct Bit {
    offset: u64,
    new: Option<bool>,
}

impl Bit {
    fn of(command: Decoded<'_>) -> Option<Self> {
        let Decoded::Collection(operation) = command else { return None };
        let new = match operation.command().name {
            "getbit" => None,
            "setbit" if operation.args().at(3) == b"0" => Some(false),
            "setbit" if operation.args().at(3) == b"1" => Some(true),
            _ => return None,
        };
        let offset = parse_i64(operation.args().at(2))?.try_into().ok()?;
        Some(Self { offset, new })
    }
}

fn bit_answer(is_set: bool) -> Vec<u8> {
    let mut answer = Vec::new();
    written(&mut answer, if is_set { b":1\r\n" } else { b":0\r\n" });
    answer
}

/// The known parts of a string that was not copied.
#[derive(Debug)]
pub(super) struct LongString {
    length: u64,
    answers: ShortAnswers,
    /// The bits that the run has written, by offset.
    new_bits: BTreeMap<u64, bool>,
}

impl LongString {
    pub(super) fn new(length: u64, answers: ShortAnswers) -> Self {
        Self { length, answers, new_bits: BTreeMap::new() }
    }

    /// Serves a command, given its [`short_query`]. Returns `None` if it needs the whole string.
    pub(super) fn serve(&mut self, query: &Bytes, command: Decoded<'_>) -> Option<ShortRead> {
        // Reads that depend on earlier answers would take one run each.
        let answer = if self.answers.is_empty() { None } else { Some(self.answers.get(query)?) };
        // An error may come from a limit of the whole read.
        let has_failed =
            answer.is_some_and(|it| matches!(Answer::decode(it), None | Some(Answer::Error(_))));
        let is_outdated =
            matches!(command, Decoded::Query(Query::Range { .. })) && !self.new_bits.is_empty();
        if has_failed || is_outdated {
            return None;
        }
        let own = match Bit::of(command) {
            None => return Some(answer.cloned().map_or(ShortRead::Requested, ShortRead::Answered)),
            Some(Bit { offset, new: None }) => self.new_bits.get(&offset).copied(),
            // Growth has limits, which the command checks on the whole string.
            Some(Bit { offset, .. }) if offset / 8 >= self.length => return None,
            Some(Bit { offset, new: Some(new) }) => self.new_bits.insert(offset, new),
        };
        Some(match answer {
            Some(answer) => ShortRead::Answered(own.map_or_else(|| answer.clone(), bit_answer)),
            None => ShortRead::Guessed(bit_answer(own.unwrap_or(false))),
        })
    }
}

/// If a step is a short read, returns its query without the timestamp, which differs between runs.
pub(super) fn short_query(step: Step<'_>, command: Decoded<'_>) -> Option<Bytes> {
    let Step::Read(query) = step else {
        let (offset, key) = (Bit::of(command)?.offset.to_string(), command.keys().first()?);
        let query = Operation::encode_named("getbit", &[key, offset.as_bytes()]);
        return (query.len() <= BYTES_MAX).then_some(query);
    };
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
