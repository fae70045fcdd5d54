//! Accounts for the input and output of a connection, and applies their limits.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::{OpenSocket, Sockets};

use super::{Call, Connection, Shared};

/// A client is disconnected when an incomplete command reaches this many unreserved bytes.
const INPUT_BYTES_MAX: usize = 8 << 20;
/// An incomplete command of up to this many bytes never causes an eviction.
const INPUT_BYTES_FREE: usize = 64 << 10;
/// A client that is owed the reply to a write is evicted only after reading nothing for this long.
const STALL: Duration = Duration::from_secs(5);
/// The interval between checks for that.
const STALL_CHECK: Duration = Duration::from_millis(100);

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
        socket.hold(self.resuming || self.awaits_outcome() || self.has_buffered_replies());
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
            input_max = input_max.max(limits.client_input_bytes() / 2);
            sockets.set_extra_input(self.socket, input_max - INPUT_BYTES_MAX);
        }
        let too_long = !grant.is_pending && input.len() >= input_max;
        let over_budget = input.len() > INPUT_BYTES_FREE
            && grant.bytes == 0
            && unreserved > limits.client_input_bytes();
        let input_exceeded = partial && (too_long || over_budget);
        let output_exceeded = self.overflows_shard_output(earlier_output, shared)
            || self.must_evict_for_output(now, shared);
        if (input_exceeded || output_exceeded) && !self.closing {
            shared.metrics.clients_evicted().add(1);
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
        let owed = self.held && !awaits_wakeup
            || self.resuming
            || self.awaits_outcome()
            || self.has_buffered_replies();
        sockets.hold(self.socket, owed && !closing);
        self.closing = closing;
        if output_exceeded || closing && !self.paused {
            // Do not flush to a client that is not reading, nor while others may wait for this one.
            sockets.close(self.socket, !output_exceeded && !self.has_delegated);
        }
    }

    /// Whether a writer's output has grown from `earlier` bytes by a large reply, while the other
    /// replies exceed the shard's limit. Writes that start together all pass a protocol's check of
    /// the soft limit, so nothing else bounds their replies.
    pub(super) fn overflows_shard_output(&self, earlier: usize, shared: &Shared) -> bool {
        self.output_bytes.saturating_sub(earlier) > shared.limits.connection_output_bytes
            && self.owes_write
            && shared.output_bytes - self.output_bytes > shared.limits.client_output_bytes()
    }

    /// Applies the output limits. While a write's reply or a large value is owed, they pause the
    /// client's input instead, for as long as it keeps reading. The soft limit always does.
    pub(super) fn must_evict_for_output(&mut self, now: Instant, shared: &mut Shared) -> bool {
        let limits = &shared.limits;
        let is_behind = self.output_bytes > limits.connection_output_bytes;
        let is_over = self.output_bytes > limits.connection_output_bytes_max
            || is_behind && shared.output_bytes > limits.client_output_bytes();
        let has_large_reply = || {
            shared.output_bytes / 4 <= limits.client_output_bytes()
                && self.protocol.has_large_reply()
        };
        let must_keep_reading = match is_over {
            true => self.owes_write || has_large_reply(),
            false => is_behind && shared.output_bytes > shared.soft_output_bytes,
        };
        if !must_keep_reading {
            self.stalled = None;
            return is_over;
        }
        self.pause_until(now + STALL_CHECK, shared);
        let unsent = self.output_bytes - self.kept;
        self.stalled.take_if(|stall| stall.0 != unsent);
        now >= self.stalled.get_or_insert_with(|| Box::new((unsent, now))).1 + STALL
    }

    pub(super) fn note_unread(&mut self, unread: usize, shared: &mut Shared) {
        shared.unread = shared.unread - self.unread + unread;
        self.unread = unread;
        self.stats.input_bytes.set(unread as u64);
        self.unread_peak = self.unread_peak.max(unread);
    }

    /// Updates the output accounting, given the socket's unsent bytes.
    pub(super) fn note_output(&mut self, unsent: usize, shared: &mut Shared) {
        shared.output_bytes = shared.output_bytes - self.output_bytes + unsent + self.kept;
        self.output_bytes = unsent + self.kept;
        self.stats.output_bytes.set(self.output_bytes as u64);
        self.owes_write &= self.awaits_outcome() || self.output_bytes > 0;
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use net::SocketLimits;

    use super::*;
    use crate::api::limits::Limits;
    use crate::api::protocol::{Protocol, ProtocolContext, Ticket};
    use crate::api::request::Outcome;
    use crate::api::waker::WakeQueue;
    use crate::io::ring::Ring;

    /// A protocol that only reports whether it has a large reply.
    struct Stub(bool);

    impl Protocol for Stub {
        fn on_bytes(&mut self, _: &mut BytesMut, _: &mut ProtocolContext<'_>) {}

        fn on_outcome(&mut self, _: Ticket, _: Outcome, _: &mut ProtocolContext<'_>) {}

        fn has_large_reply(&self) -> bool {
            self.0
        }
    }

    impl WakeQueue for Stub {
        fn push(&self, _: u64) {}
    }

    fn connect(has_large_reply: bool) -> (Connection, Shared) {
        // These only provide a socket ID.
        let (wake, _) = UnixStream::pair().unwrap();
        let ring = Ring::new(&wake).unwrap();
        let mut sockets = Sockets::new(0, SocketLimits::default(), &ring.submitter()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let (socket, protocol) = (sockets.listen(listener), Box::new(Stub(has_large_reply)));
        let shared = Shared::new(0, Limits::default(), Arc::default(), Arc::new(Stub(false)));
        (Connection::new(0, socket, peer, Arc::default(), protocol), shared)
    }

    #[test]
    fn replies_to_other_nodes_count_toward_the_soft_and_the_hard_limit() {
        let ((client, shared), start) = (&mut connect(false), Instant::now());
        client.owes_write = true;
        client.note_output(2 << 20, shared);
        for (mib, overflows) in [(513, true), (512, false)] {
            shared.note_forwarded_output(mib << 20);
            assert_eq!(client.overflows_shard_output(0, shared), overflows);
        }
        for (mib, seconds) in [(254, 0), (254, 9), (255, 10), (255, 14), (255, 15)] {
            shared.note_forwarded_output(mib << 20);
            let now = start + Duration::from_secs(seconds);
            assert_eq!(client.must_evict_for_output(now, shared), seconds == 15);
        }
    }

    #[test]
    fn a_reader_of_a_large_value_stays_up_to_four_times_the_limit() {
        let (client, shared) = &mut connect(true);
        for (mib, is_evicted) in [(2048, false), (2049, true)] {
            client.note_output(mib << 20, shared);
            assert_eq!(client.must_evict_for_output(Instant::now(), shared), is_evicted);
        }
    }

    #[test]
    fn a_client_is_evicted_above_64_mib_and_gets_5_seconds_for_a_write_or_a_large_value() {
        let start = Instant::now();
        for (owes_write, is_large) in [(false, false), (true, false), (false, true)] {
            let (client, shared) = &mut connect(is_large);
            client.owes_write = owes_write;
            let mut is_evicted = |excess: usize, ms| {
                client.note_output((64 << 20) + excess, shared);
                client.must_evict_for_output(start + Duration::from_millis(ms), shared)
            };
            assert!(!is_evicted(0, 0) && !is_evicted(0, 9000));
            // The client reads one byte after 14 seconds.
            for (excess, ms) in [(2, 10_000), (1, 14_000), (1, 18_999)] {
                assert_eq!(is_evicted(excess, ms), !owes_write && !is_large, "{ms} ms");
            }
            assert!(is_evicted(1, 19_000));
        }
    }
}
