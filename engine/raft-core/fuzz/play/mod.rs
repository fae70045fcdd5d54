//! Interprets bytes as a sequence of inputs. The fuzzer and the replay tests share this code.
//!
//! The first byte selects [`alone`], one core with faulty peers and a failing disk, or
//! [`together`], four correct nodes under an adversarial scheduler. The following bytes are
//! settings, then inputs. Every byte sequence is a valid, deterministic run, and a prefix of the
//! bytes gives a prefix of the run.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a run that cannot go on fails")]

mod alone;
mod reader;
mod tally;
mod together;
mod words;

use alone::alone;
pub(crate) use tally::Tally;
use together::together;

/// One run.
pub(crate) fn run(bytes: &[u8]) -> Tally {
    match bytes.split_first() {
        Some((first, rest)) if first % 2 == 0 => alone(rest),
        Some((_, rest)) => together(rest),
        None => Tally::default(),
    }
}
