//! The event trace: always hashed, and recorded as text on request.

use crate::{NANOS_PER_MS, Nanos};

/// The trace of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    /// The hash at the end of the run, if further events follow.
    frozen_hash: Option<u64>,
    from: Nanos,
    until: Nanos,
    lines: Vec<String>,
}

impl Trace {
    /// Creates a trace that keeps the text of the events in `from..=until`.
    pub(crate) fn new(from: Nanos, until: Nanos) -> Self {
        Self { hash: 0xCBF2_9CE4_8422_2325, frozen_hash: None, from, until, lines: Vec::new() }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.frozen_hash.unwrap_or(self.hash)
    }

    /// Leaves all later events out of the hash.
    pub(crate) fn freeze_hash(&mut self) {
        self.frozen_hash = Some(self.hash);
    }

    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    fn mix(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01B3).rotate_left(23);
    }

    /// Records an event. Only `now` and `words` are hashed, so the text can change freely. `text`
    /// is called only if the line is kept.
    pub(crate) fn note(&mut self, now: Nanos, words: &[u64], text: impl FnOnce() -> String) {
        self.mix(now);
        words.iter().for_each(|word| self.mix(*word));
        self.print(now, text);
    }

    /// Records a line without changing the hash.
    pub(crate) fn print(&mut self, now: Nanos, text: impl FnOnce() -> String) {
        if now >= self.from && now <= self.until {
            let (ms, rest) = (now / NANOS_PER_MS, now % NANOS_PER_MS / 1000);
            self.lines.push(format!("{ms:>7}.{rest:03} ms  {}", text()));
        }
    }
}
