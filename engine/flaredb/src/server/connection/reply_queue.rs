//! Flushes queued replies in request order, no faster than the client reads them.
//!
//! A reply is not rendered until it can be sent. Large values share memory with the state machine,
//! so queueing them does not copy them.

use bytes::{Buf, Bytes};
use engine::{Outcome, ProtocolContext};

use super::{Connection, Pending, State};
use crate::kv::{ANSWER_BYTES_MAX, Answer, Items, TOO_LONG, failure, resp_header_bytes};
use crate::resp::Writer;
use crate::server::render;

/// Nothing is added to the output while this many bytes are waiting to be sent.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// A byte string longer than this leaves in pieces.
pub(super) const LONG_BYTES_MIN: usize = 64 << 10;

/// Whether the client has yet to read earlier output.
pub(super) fn is_behind(context: &mut ProtocolContext<'_>) -> bool {
    context.output().len() >= OUTPUT_BYTES_MAX
}

/// The value of an outcome that is a long one: a part of the same memory.
fn long_value(outcome: &Outcome) -> Option<Bytes> {
    let bytes = outcome.as_ref().ok().filter(|bytes| bytes.len() > LONG_BYTES_MIN)?;
    match Answer::decode(bytes)? {
        Answer::Bulk(value) => Some(bytes.slice_ref(value)),
        _ => None,
    }
}

/// Whether an answer is a string or an element. Only one element can exceed the reply limit.
pub(super) fn is_one_value(answer: &Bytes) -> bool {
    matches!(Answer::decode(answer), Some(Answer::Bulk(_) | Answer::Written([b'$', ..])))
        || answer.len() > ANSWER_BYTES_MAX
}

/// Replaces the answer to a read if it exceeds the reply limit in RESP. A group counts its own
/// encoding, in which an empty item takes one byte instead of six.
pub(super) fn within_limit(answer: Bytes) -> Bytes {
    let may_exceed = answer.len() > ANSWER_BYTES_MAX / 6;
    let exceeds = |all: Items<'_>| {
        let room = ANSWER_BYTES_MAX - resp_header_bytes(all.len());
        all.resp_bytes_max() > room && all.resp_bytes() > room
    };
    match Answer::decode(&answer).filter(|_| may_exceed) {
        Some(Answer::Array(all) | Answer::Map(all) | Answer::Pairs(all)) if exceeds(all) => {
            failure(TOO_LONG)
        }
        _ => answer,
    }
}

impl Connection {
    /// Sends the replies at the front of the queue that are known, as far as there is room.
    pub(super) fn flush(&mut self, context: &mut ProtocolContext<'_>) {
        let view = context.view();
        while let Some(pending) = self.queue.front_mut() {
            if !pending.is_known() {
                if matches!(pending.state, State::Stalled(_)) && self.settle_stalled(context) {
                    continue;
                }
                break;
            }
            if is_behind(context) {
                return;
            }
            if pending.is_muted {
                self.drop_front();
                continue;
            }
            let counters = self.server.client_counters(self.shard);
            let mut writer = Writer::new(context.output(), pending.version);
            match &mut pending.state {
                State::Outstanding | State::Stalled(_) | State::Moved(_) => break,
                State::Merged(fan_out) => {
                    render::merged(fan_out, view, &mut writer, counters);
                }
                State::Known(outcome) => {
                    self.waiting_bytes -= outcome.as_ref().map_or(0, Bytes::len);
                    if let Some(value) = long_value(outcome) {
                        writer.bulk_start(value.len());
                        self.waiting_bytes += value.len();
                        pending.state = State::Streaming(value);
                        continue;
                    }
                    let group = pending.route.group();
                    let names = self.server.names();
                    render::outcome(
                        outcome,
                        pending.slot,
                        group,
                        view,
                        names,
                        &mut writer,
                        counters,
                    );
                }
                State::Written(bytes) => {
                    self.waiting_bytes -= bytes.len();
                    writer.out.extend_from_slice(bytes);
                }
                State::Streaming(rest) => {
                    let piece = rest.len().min(OUTPUT_BYTES_MAX - writer.out.len());
                    writer.out.extend_from_slice(&rest[..piece]);
                    rest.advance(piece);
                    self.waiting_bytes -= piece;
                    if !rest.is_empty() {
                        continue;
                    }
                    writer.end();
                }
            }
            self.queue.pop_front();
            self.front += 1;
        }
        debug_assert!(
            !self.queue.is_empty() || self.waiting_bytes == 0 && self.deferred_reads.is_empty(),
            "only queued commands hold bytes or wait for the clock"
        );
        if self.closing && self.queue.is_empty() {
            if self.protocol_error { context.dismiss() } else { context.close() }
        }
    }

    /// Discards the known reply at the front of the queue.
    #[cold]
    fn drop_front(&mut self) {
        self.waiting_bytes -= match self.queue.pop_front().map(|pending| pending.state) {
            Some(State::Known(Ok(bytes))) => bytes.len(),
            Some(State::Written(bytes)) => bytes.len(),
            _ => 0,
        };
        self.front += 1;
    }

    /// Bytes of replies that are known and wait for the output to be sent. A value that is still in
    /// the state takes no memory of its own.
    pub(super) fn held_back_bytes(&self) -> usize {
        // Every call ends with a flush, so a completed reply that is still queued did not fit.
        if !self.queue.front().is_some_and(Pending::is_known) {
            return 0;
        }
        self.queued_reply_bytes()
    }

    #[cold]
    fn queued_reply_bytes(&self) -> usize {
        self.queue.iter().map(Pending::own_bytes).sum::<usize>().max(1)
    }
}

impl Pending {
    /// Whether nothing more has to come for the reply to leave.
    pub(super) fn is_known(&self) -> bool {
        match &self.state {
            State::Outstanding | State::Stalled(_) | State::Moved(_) => false,
            State::Known(_) | State::Merged(_) | State::Written(_) | State::Streaming(_) => true,
        }
    }

    /// Memory that goes when the reply has left.
    fn own_bytes(&self) -> usize {
        // These may share a buffer with other replies, but not with the state.
        let is_copy = self.writes || self.is_batched;
        match &self.state {
            State::Known(Ok(bytes)) | State::Streaming(bytes) if is_copy || bytes.is_unique() => {
                bytes.len()
            }
            State::Written(bytes) => bytes.len(),
            _ => 0,
        }
    }
}
