//! The arguments of a collection command.

use smallvec::SmallVec;

use super::{Error, Limits, Meter, Result, double};
use crate::kv::format::entry::VALUE_BYTES_MAX;
use crate::resp::number::parse_i64;

/// Longer timeouts would overflow a deadline in Unix milliseconds.
const TIMEOUT_MS_MAX: f64 = 9e18;

/// The words of a command. Position 0 is its name in lower case.
#[derive(Debug)]
pub(crate) struct Args<'a> {
    words: SmallVec<&'a [u8], 16>,
    context: Context,
    meter: Meter,
}

/// The parameters that an entry or query has besides its words.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context {
    pub(super) stamp: u64,
    /// A random seed, a string limit or a time, depending on the command.
    pub(super) parameter: u64,
    pub(super) sees_groups: bool,
}

impl<'a> Args<'a> {
    pub(super) fn new(
        words: impl IntoIterator<Item = &'a [u8]>,
        context: Context,
        limits: &'static Limits,
    ) -> Self {
        Self { words: words.into_iter().collect(), context, meter: Meter::new(limits) }
    }

    /// Counts the work that is not proportional to the arguments or the reply.
    pub(crate) fn meter(&self) -> &Meter {
        &self.meter
    }

    pub(crate) fn len(&self) -> usize {
        self.words.len()
    }

    /// The word at a position. Empty past the end.
    pub(crate) fn at(&self, position: usize) -> &'a [u8] {
        self.words.get(position).copied().unwrap_or_default()
    }

    /// The words from a position on.
    pub(crate) fn from(&self, position: usize) -> &[&'a [u8]] {
        self.words.get(position..).unwrap_or_default()
    }

    /// Whether the word at a position is `word`, ignoring case.
    pub(crate) fn is(&self, position: usize, word: &str) -> bool {
        self.at(position).eq_ignore_ascii_case(word.as_bytes())
    }

    pub(crate) fn integer(&self, position: usize) -> Result<i64> {
        parse_i64(self.at(position)).ok_or(Error::NOT_AN_INTEGER)
    }

    /// Parses a timeout in seconds, and returns it in milliseconds. Zero means no timeout.
    pub(crate) fn timeout(&self, position: usize) -> Result<u64> {
        match double::parse(self.at(position)).map(|seconds| (seconds * 1000.0).ceil()) {
            None => Err(Error::new("ERR timeout is not a float or out of range")),
            Some(ms) if ms < 0.0 => Err(Error::new("ERR timeout is negative")),
            Some(ms) if ms > TIMEOUT_MS_MAX => Err(Error::new("ERR timeout is out of range")),
            Some(ms) => Ok(ms as u64),
        }
    }

    /// The only source of randomness, equal on all replicas. Zero without the `RANDOM` flag.
    pub(crate) fn seed(&self) -> u64 {
        self.context.parameter
    }

    /// The length to which a command with the `SIZED` flag may extend a string.
    pub(super) fn string_bytes_max(&self) -> u64 {
        self.context.parameter.min(VALUE_BYTES_MAX as u64)
    }

    /// The time of a write with [`ExactForm::WithTime`](super::ExactForm), given the group clock.
    pub(super) fn write_time(&self, clock_ms: u64) -> u64 {
        Some(self.context.parameter).filter(|unix_ms| *unix_ms > 0).unwrap_or(clock_ms)
    }

    /// The time of a read, given the group clock, which stands still while nothing is written.
    pub(super) fn read_time(&self, clock_ms: u64) -> u64 {
        clock_ms.max(self.context.stamp)
    }

    /// Whether a command that predates consumer groups takes them into account.
    pub(super) fn sees_groups(&self) -> bool {
        self.context.sees_groups
    }
}
