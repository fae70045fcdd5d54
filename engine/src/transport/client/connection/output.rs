//! Accounts for the unsent replies of a connection, and decides when they get it evicted.

use std::time::{Duration, Instant};

use super::{Connection, Shared};

/// A client that has read nothing for this long is *stalled*.
const STALL: Duration = Duration::from_secs(5);
/// The interval between checks for a stall.
const STALL_CHECK: Duration = Duration::from_millis(100);

impl Connection {
    /// Whether a writer's output has grown from `earlier` bytes by a large reply, while the other
    /// replies exceed the shard's limit. Writes that start together all pass a protocol's check of
    /// the soft limit, so nothing else bounds their replies.
    pub(super) fn overflows_shard_output(&self, earlier: usize, shared: &Shared) -> bool {
        self.output_bytes.saturating_sub(earlier) > shared.limits.connection_output_bytes
            && self.owes_write
            && shared.output_bytes - self.output_bytes > shared.limits.client_output_bytes
    }

    /// Applies the output limits. While a write's reply or a large value is owed, they pause the
    /// client's input instead, for as long as it keeps reading.
    ///
    /// The soft limit evicts a client only if a request is refused while that client is stalled.
    pub(super) fn must_evict_for_output(&mut self, now: Instant, shared: &mut Shared) -> bool {
        let limits = &shared.limits;
        let is_behind = self.output_bytes > limits.connection_output_bytes;
        let is_over = self.output_bytes > limits.connection_output_bytes_max
            || is_behind && shared.client_output_bytes() > limits.client_output_bytes;
        let has_large_reply = || {
            shared.client_output_bytes() / 4 <= limits.client_output_bytes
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
        let deadline = self.stalled.get_or_insert_with(|| Box::new((unsent, now))).1 + STALL;
        let room_needed_at = if is_over { Some(now) } else { shared.output_refused_at };
        room_needed_at.is_some_and(|at| at >= deadline)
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

    use bytes::BytesMut;
    use net::{SocketLimits, Sockets};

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
            shared.output_refused_at = Some(now);
            assert_eq!(client.must_evict_for_output(now, shared), seconds == 15);
        }
    }

    #[test]
    fn below_the_hard_limit_only_a_refusal_evicts_a_stalled_client() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for forwarded_mib in [0, 100] {
            let (client, shared) = &mut connect(false);
            // Together, the clients reach the limit exactly.
            shared.output_bytes = 510 << 20;
            client.note_output(2 << 20, shared);
            shared.note_forwarded_output(forwarded_mib << 20);
            for (seconds, refused) in [(0, None), (60, None), (61, Some(4)), (62, Some(62))] {
                shared.output_refused_at = refused.map(at);
                let is_evicted = client.must_evict_for_output(at(seconds), shared);
                assert_eq!(is_evicted, seconds == 62, "{seconds} s, {forwarded_mib} MiB");
            }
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
