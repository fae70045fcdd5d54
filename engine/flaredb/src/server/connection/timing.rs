//! Measures command latency for the statistics, SLOWLOG and LATENCY.

use std::sync::atomic::Ordering;

use engine::ProtocolContext;

use super::Connection;
use crate::command::session::Session;
use crate::command::{SPECS, Spec, Transform};
use crate::config::tuning::Tunable;
use crate::resp::Args;
use crate::state::Server;
use crate::state::slowlog::SlowCommand;

/// Of a command's first key, this beginning is kept.
const KEY_BYTES: usize = 32;

/// The start time and a summary of a command, kept until its result arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommandTrace {
    micros: u64,
    words: u32,
    key_length: u32,
    key: [u8; KEY_BYTES],
    /// Its number in the table.
    pub(super) command: u16,
    /// What the client is told in place of the answer.
    pub(super) transform: Option<Transform>,
}

impl CommandTrace {
    pub(super) fn new(spec: &Spec, args: &Args<'_>, micros: u64) -> Self {
        let key = spec.keys.fixed_range(args.len()).next().map_or(&b""[..], |first| args.at(first));
        let mut trace = Self {
            micros,
            words: args.len() as u32,
            key_length: key.len() as u32,
            key: [0; KEY_BYTES],
            command: spec.number,
            transform: None,
        };
        let kept = key.len().min(KEY_BYTES);
        trace.key[..kept].copy_from_slice(&key[..kept]);
        trace
    }

    /// The time since the command was parsed.
    pub(super) fn age_ms(&self, context: &ProtocolContext<'_>) -> u64 {
        context.unix_micros().abs_diff(self.micros) / 1000
    }

    /// The words that are known: the name, the beginning of the first key, and how much more there
    /// was.
    fn words(&self) -> Vec<Vec<u8>> {
        let spec = SPECS.get(usize::from(self.command));
        let mut words = vec![spec.map_or("", |spec| spec.name).as_bytes().to_vec()];
        let length = self.key_length as usize;
        if length > 0 {
            let mut key = self.key[..length.min(KEY_BYTES)].to_vec();
            if length > KEY_BYTES {
                key.extend(format!("... ({} more bytes)", length - KEY_BYTES).into_bytes());
            }
            words.push(key);
        }
        let more = (self.words as usize).saturating_sub(words.len());
        if more > 0 {
            words.push(format!("... ({more} more arguments)").into_bytes());
        }
        words
    }
}

impl Connection {
    /// Records the latency of a command whose result has arrived.
    pub(super) fn record_latency(&self, trace: &CommandTrace, context: &ProtocolContext<'_>) {
        let (now, counters) = (context.unix_micros(), self.server.door(self.shard));
        let took = now.saturating_sub(trace.micros);
        counters.times.record(trace.command, took);
        // Of many that were slow at the same time one tells enough.
        if took >= SLOW_MICROS_MIN && counters.slow_ms.read() != now / 1000 {
            counters.slow_ms.set(now / 1000);
            note_slow(&self.server, &self.session, trace, now, took);
        }
    }

    /// Resets the client's idle time.
    pub(super) fn mark_active(&self, context: &ProtocolContext<'_>) {
        self.session.active.store(context.unix_ms() / 1000, Ordering::Relaxed);
    }
}

/// Nothing shorter is looked at, whatever is set.
const SLOW_MICROS_MIN: u64 = 1000;

fn note_slow(server: &Server, session: &Session, trace: &CommandTrace, now: u64, took: u64) {
    let (at, tuning) = (now / 1_000_000, server.tuning());
    let limit = |tunable| u64::try_from(tuning.get(tunable)).ok();
    if limit(Tunable::SlowMicros).is_some_and(|limit| took >= limit) {
        let length = usize::try_from(tuning.get(Tunable::SlowCommands)).unwrap_or(0);
        let (client, client_name) = (session.addr, session.name.clone());
        let words = trace.words();
        let slow = SlowCommand { id: 0, at, micros: took, words, client, client_name };
        server.slow().note(slow, length);
    }
    if limit(Tunable::SpikeMillis).is_some_and(|limit| limit > 0 && took / 1000 >= limit) {
        server.slow().spike(at, took / 1000);
    }
}
