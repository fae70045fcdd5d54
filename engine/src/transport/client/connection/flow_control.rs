//! Decides after each callback whether a connection keeps receiving, pauses or closes.

use std::time::Instant;

use bytes::BytesMut;
use net::{OpenSocket, Sockets};

use super::{Call, Connection, Shared};

/// A client is disconnected when an incomplete command reaches this many unreserved bytes.
const INPUT_BYTES_MAX: usize = 8 << 20;
/// An incomplete command of up to this many bytes never causes an eviction.
const INPUT_BYTES_FREE: usize = 64 << 10;

impl Connection {
    /// Whether the connection is not paused, and its buffers are too small for any limit to apply.
    #[inline(always)]
    pub(super) fn is_within_limits(&self, shared: &Shared) -> bool {
        !(self.paused || self.asked_hold || self.closing)
            && self.unread_peak <= INPUT_BYTES_FREE
            && self.output_bytes <= shared.limits.connection_output_bytes
            && self.output_bytes <= shared.limits.connection_output_bytes_max
    }

    /// Keeps receiving, after the protocol has consumed all input.
    #[inline]
    pub(super) fn await_input(&mut self, socket: &mut OpenSocket<'_>, shared: &mut Shared) {
        (self.stalled, self.held) = (None, false);
        self.note_unread(0, shared);
        socket.pause(false);
        socket.hold(self.owes_replies());
    }

    /// Whether more replies may follow without further input.
    #[inline(always)]
    fn owes_replies(&self) -> bool {
        self.resuming || self.awaits_outcome() || self.has_buffered_replies()
    }

    /// Decides after a callback whether the connection continues, waits or closes.
    #[inline(never)]
    pub(super) fn settle(
        &mut self,
        call: Call,
        mut input: BytesMut,
        now: Instant,
        shared: &mut Shared,
        sockets: &mut Sockets,
    ) {
        let Call { feeding, consumed, full, shard_full, closing, earlier_output } = call;
        let grant = self.reserve(call, &mut input, now, shared, sockets);
        let limits = &shared.limits;
        let behind = self.output_bytes > limits.connection_output_bytes;
        let unread = shared.unread - self.unread + input.len();
        let unreserved = unread.saturating_sub(shared.reservations.bytes());
        // Only a wake-up can end such a pause, so keep reading to notice a client that closes.
        let awaits_wakeup = self.asked_hold
            && !(consumed || full || self.paused || grant.is_pending)
            && !self.awaits_outcome()
            && self.output_bytes == 0;
        // Unconsumed input is then an incomplete command, or the commands behind such a pause.
        let partial = feeding && !full && !behind && (!self.asked_hold || awaits_wakeup);
        let mut input_max = INPUT_BYTES_MAX + grant.bytes;
        if awaits_wakeup {
            // They cannot wait in the socket, because the end of stream would wait behind them.
            input_max = input_max.max(limits.client_input_bytes / 2);
            sockets.set_extra_input(self.socket, input_max - INPUT_BYTES_MAX);
        }
        let too_long = !grant.is_pending && input.len() >= input_max;
        let over_budget = input.len() > INPUT_BYTES_FREE
            && grant.bytes == 0
            && unreserved > limits.client_input_bytes;
        let input_exceeded = partial && (too_long || over_budget);
        let output_exceeded = self.overflows_shard_output(earlier_output, shared)
            || self.must_evict_for_output(now, shared);
        if (input_exceeded || output_exceeded) && !self.closing {
            shared.metrics.clients_evicted.add(1);
            let reason = if output_exceeded { "unsent replies" } else { "incomplete command" };
            tracing::warn!(peer = %self.peer, reason, "client evicted: buffer limit exceeded");
        }
        let closing = closing || input_exceeded || output_exceeded;
        if closing {
            input.clear();
        }
        if self.unread_peak > INPUT_BYTES_FREE && input.len() < self.unread_peak / 4 {
            // The budget counts unconsumed bytes, so a small remainder must not pin a large buffer.
            (input, self.unread_peak) = (BytesMut::from(&input[..]), 0);
        }
        self.note_unread(input.len(), shared);
        if let Some(place) = sockets.input(self.socket) {
            *place = input;
        }
        let full = full || behind || self.paused || grant.is_pending;
        self.reads_ahead &= !grant.is_pending;
        self.held = full || self.asked_hold;
        if shard_full && !closing && !self.waiting {
            self.waiting = true;
            shared.waiting.push_back(self.key);
        }
        if !feeding && self.unread > 0 && !full {
            self.feed_soon(shared);
        }
        sockets.pause(self.socket, self.held && !self.reads_ahead && !awaits_wakeup);
        // A client that half-closes its connection still receives all its replies.
        let owed = self.held && !awaits_wakeup || self.owes_replies();
        sockets.hold(self.socket, owed && !closing);
        self.closing = closing;
        if output_exceeded || closing && !self.paused {
            // Do not flush to a client that is not reading, nor while others may wait for this one.
            sockets.close(self.socket, !output_exceeded && !self.has_delegated);
        }
    }

    pub(super) fn note_unread(&mut self, unread: usize, shared: &mut Shared) {
        shared.unread = shared.unread - self.unread + unread;
        self.unread = unread;
        self.stats.input_bytes.set(unread as u64);
        self.unread_peak = self.unread_peak.max(unread);
    }
}
