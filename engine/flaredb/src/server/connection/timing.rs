//! Measures commands for the statistics, SLOWLOG, LATENCY and HOTKEYS.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};
use engine::ProtocolContext;

use super::Connection;
use crate::command::{Category, SPECS, Spec, Transform};
use crate::config::tuning::Tunable;
use crate::kv::hash;
use crate::resp::Args;
use crate::slots::slot_of;
use crate::state::hot_keys::{Purpose, SampledKey};
use crate::state::slowlog::SlowCommand;

/// As in Redis, the slow log has this many words of a command, and this many bytes of a word.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;
/// The words of completed commands are dropped once they have this many bytes.
const STALE_BYTES_MAX: usize = 16 << 10;
/// Above this, only the names of further commands are kept.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// With a threshold of at least this, a core logs one slow command per millisecond.
const SLOW_MICROS: u64 = 1000;
const PURPOSES: [Purpose; 2] = [Purpose::Status, Purpose::Command];

/// The start time and a summary of a command, kept until its result arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommandTrace {
    micros: u64,
    /// The position of its words in [`KeptWords`].
    offset: usize,
    words: u32,
    kept_words: u8,
    /// Its number in the table.
    pub(super) command: u16,
    /// Converts the answer into the reply that the client receives.
    pub(super) transform: Option<Transform>,
}

impl CommandTrace {
    /// The trace of a command that is answered at once, unless [`Connection::needs_words`].
    pub(super) fn without_words(spec: &Spec, micros: u64) -> Self {
        Self { micros, command: spec.number, ..Self::default() }
    }

    /// The time since the command was parsed.
    pub(super) fn age_ms(&self, context: &ProtocolContext<'_>) -> u64 {
        context.unix_micros().abs_diff(self.micros) / 1000
    }
}

/// The words of the commands in flight, each as its length and its first bytes.
///
/// A command with a shortened word is followed by a count of long keys, and the position, slot and
/// hash of each. The count is 0 unless keys are being sampled.
#[derive(Debug, Default)]
pub(super) struct KeptWords {
    bytes: Vec<u8>,
    /// The number of bytes that were dropped before these.
    start: usize,
}

impl KeptWords {
    /// Call it when no command is in flight. It also frees what a deep pipeline has needed.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.start += self.bytes.len();
        self.bytes.clear();
        if self.bytes.capacity() > STALE_BYTES_MAX {
            self.bytes.shrink_to(STALE_BYTES_MAX);
        }
    }

    /// Returns the words as the slow log shows them, their full size, and the bytes after them.
    fn of(&self, trace: &CommandTrace) -> (Vec<Vec<u8>>, usize, &[u8]) {
        let rest = trace.offset.checked_sub(self.start).and_then(|at| self.bytes.get(at..));
        let (mut rest, mut size) = (rest.unwrap_or_default(), 0);
        let mut words = Vec::from_iter((0..trace.kept_words).map_while(|_| {
            let length = rest.try_get_u32_le().ok()? as usize;
            let word;
            (word, rest) = rest.split_at_checked(length.min(WORD_BYTES_MAX))?;
            size += length;
            Some(match length - word.len() {
                0 => word.to_vec(),
                more => [word, format!("... ({more} more bytes)").as_bytes()].concat(),
            })
        }));
        if words.is_empty() {
            words.push(SPECS[usize::from(trace.command)].name.into());
        }
        (words, size, rest)
    }

    /// Returns the distinct keys of a command, and the full size of its words.
    fn keys_of(&self, trace: &CommandTrace) -> (BTreeSet<SampledKey>, usize) {
        let (words, size, mut rest) = self.of(trace);
        let positions =
            SPECS[usize::from(trace.command)].keys.positions(words.len(), &|at| &words[at]);
        let whole =
            positions.filter_map(|at| words.get(at)).filter(|key| key.len() <= WORD_BYTES_MAX);
        let mut keys = BTreeSet::from_iter(whole.map(|key| (key.clone(), slot_of(key))));
        if words.iter().any(|word| word.len() > WORD_BYTES_MAX) {
            for _ in 0..rest.get_u8() {
                let (at, slot, digest) = (rest.get_u8(), rest.get_u16_le(), rest.get_u32_le());
                // The hash tells apart keys that differ only in the omitted bytes.
                let suffix = format!(" #{digest:08x}");
                keys.insert(([&words[usize::from(at)][..], suffix.as_bytes()].concat(), slot));
            }
        }
        (keys, size)
    }
}

impl Connection {
    /// Starts the trace of a command.
    #[inline(always)]
    pub(super) fn begin_trace(&mut self, spec: &Spec, args: &Args<'_>, micros: u64) {
        if self.queue.is_empty() {
            self.kept_words.clear();
        }
        let KeptWords { bytes, start } = &mut self.kept_words;
        let stale =
            self.queue.front().map_or(0, |oldest| oldest.trace.offset.saturating_sub(*start));
        if stale >= STALE_BYTES_MAX {
            *start += bytes.drain(..stale).len();
        }
        // The arguments of these may hold passwords.
        let is_private = matches!(spec.category, Category::Server | Category::Connection);
        let kept = match args.len() {
            _ if is_private || bytes.len() > KEPT_BYTES_MAX => 0,
            all @ ..=WORDS_MAX => all,
            _ => WORDS_MAX - 1,
        };
        let (offset, words, kept_words) = (*start + bytes.len(), args.len() as u32, kept as u8);
        let mut is_shortened = false;
        for word in args.from(0).take(kept) {
            is_shortened |= word.len() > WORD_BYTES_MAX;
            bytes.extend_from_slice(&(word.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&word[..word.len().min(WORD_BYTES_MAX)]);
        }
        if is_shortened {
            self.keep_long_keys(spec, args, kept);
        }
        let command = spec.number;
        self.trace = CommandTrace { micros, offset, words, kept_words, command, transform: None };
    }

    /// Whether the slow log or a sample of hot keys records even a command that takes no time.
    pub(super) fn needs_words(&self) -> bool {
        let is_sampling = |purpose| self.now < self.server.key_sample_end(purpose);
        self.server.tuning().get(Tunable::SlowMicros) == 0
            || is_sampling(Purpose::Status)
            || is_sampling(Purpose::Command)
    }

    /// Appends the long keys among the first `kept` words; see [`KeptWords`].
    #[inline(never)]
    fn keep_long_keys(&mut self, spec: &Spec, args: &Args<'_>, kept: usize) {
        let is_sampling = PURPOSES.iter().any(|it| self.now < self.server.key_sample_end(*it));
        let bytes = &mut self.kept_words.bytes;
        let count_at = bytes.len();
        bytes.put_u8(0);
        if !is_sampling {
            return;
        }
        let positions = spec.keys.positions(args.len(), &|at| args.at(at));
        for at in positions.filter(|at| *at < kept && args.at(*at).len() > WORD_BYTES_MAX) {
            bytes[count_at] += 1;
            bytes.put_u8(at as u8);
            bytes.put_u16_le(slot_of(args.at(at)));
            bytes.put_u32_le(hash(0, args.at(at)) as u32);
        }
    }

    /// Records the latency of a command whose result has arrived.
    #[inline(always)]
    pub(super) fn record_latency(&self, trace: &CommandTrace, context: &ProtocolContext<'_>) {
        let (now, counters) = (context.unix_micros(), self.server.client_counters(self.shard));
        let took = now.saturating_sub(trace.micros);
        counters.times.record(trace.command, took);
        let logs_all =
            (0..SLOW_MICROS as i64).contains(&self.server.tuning().get(Tunable::SlowMicros));
        if logs_all || took >= SLOW_MICROS && counters.slow_ms.read() != now / 1000 {
            counters.slow_ms.set(now / 1000);
            self.note_slow(trace, now, took);
        }
    }

    /// Offers a completed or queued command to the samples of hot keys that are running.
    #[inline]
    pub(super) fn sample_keys(&self, trace: &CommandTrace, reply_bytes: usize, unix_micros: u64) {
        let describe = || {
            let (keys, bytes) = self.kept_words.keys_of(trace);
            let usage = [1, unix_micros.saturating_sub(trace.micros), (bytes + reply_bytes) as u64];
            (keys, usage)
        };
        for purpose in PURPOSES {
            if self.now < self.server.key_sample_end(purpose) {
                self.server.sample_keys(purpose, self.shard, describe);
            }
        }
    }

    /// Resets the client's idle time, and updates its line in CLIENT LIST.
    pub(super) fn mark_active(&self, commands: u64, context: &ProtocolContext<'_>) {
        self.session.publish_activity(self.trace.command, context.unix_ms());
        self.session.activity.commands.add(commands);
    }

    #[cold]
    fn note_slow(&self, trace: &CommandTrace, now: u64, took: u64) {
        let (at, tuning) = (now / 1_000_000, self.server.tuning());
        let limit = |tunable| u64::try_from(tuning.get(tunable)).ok();
        if limit(Tunable::SlowMicros).is_some_and(|limit| took >= limit) {
            let length = usize::try_from(tuning.get(Tunable::SlowCommands)).unwrap_or(0);
            let (client, client_name) = (self.session.addr, self.session.name.clone());
            let (mut words, ..) = self.kept_words.of(trace);
            if let more @ 1.. = (trace.words as usize).saturating_sub(words.len()) {
                words.push(format!("... ({more} more arguments)").into_bytes());
            }
            let slow = SlowCommand { id: 0, at, micros: took, words, client, client_name };
            self.server.slow().note(slow, length);
        }
        if limit(Tunable::SpikeMillis).is_some_and(|limit| limit > 0 && took / 1000 >= limit) {
            self.server.slow().spike(at, took / 1000);
        }
    }
}
