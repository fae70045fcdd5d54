//! Keeps the [reservation](super::super::reservations) of a connection's large request.

use std::time::Instant;

use bytes::BytesMut;
use net::Sockets;

use super::{Call, Connection, Shared};
use crate::api::staging::LARGE_BYTES;
use crate::transport::client::reservations::{ReservationId, UNRESERVED_BYTES_MAX};

#[derive(Clone, Copy, Debug)]
pub(super) struct LargeRequest {
    id: ReservationId,
    /// The connection's total input before this request.
    start: u64,
    is_received: bool,
    /// Its share of `Shared::reserved_in_flight`.
    bytes_in_flight: usize,
}

/// What a connection may receive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Grant {
    pub(super) bytes: usize,
    /// It must not receive until it gets more.
    pub(super) is_pending: bool,
}

impl Connection {
    /// Whether the connection has a reservation, or has just been fed the start of a large request.
    #[inline]
    pub(super) fn needs_reservation(&self, was_fed: bool) -> bool {
        self.large.is_some() || was_fed && self.protocol.expected_bytes() > UNRESERVED_BYTES_MAX
    }

    /// Updates the reservation after a callback.
    #[inline]
    pub(super) fn reserve(
        &mut self,
        call: Call,
        input: &mut BytesMut,
        now: Instant,
        shared: &mut Shared,
        sockets: &mut Sockets,
    ) -> Grant {
        if !self.needs_reservation(call.feeding) {
            return Grant::default();
        }
        let grant = self.update_reservation(call, input, now, shared);
        sockets.set_extra_input(self.socket, grant.bytes);
        grant
    }

    #[cold]
    fn update_reservation(
        &mut self,
        call: Call,
        input: &mut BytesMut,
        now: Instant,
        shared: &mut Shared,
    ) -> Grant {
        let expected = self.protocol.expected_bytes();
        let is_receiving = expected > UNRESERVED_BYTES_MAX;
        // A connection that moves on to further requests may never be idle.
        let has_moved_on = self.large.as_ref().is_some_and(|large| large.is_received)
            && (call.consumed || is_receiving);
        if call.closing || has_moved_on || !is_receiving && !self.awaits_outcome() {
            self.end_reservation(shared);
            if call.closing || !is_receiving {
                return Grant::default();
            }
        }
        let all = &mut shared.reservations;
        let total = self.stats.total_input_bytes.read();
        let (id, start) = match &self.large {
            Some(large) => (large.id, large.start),
            None => (all.open(self.key), total.saturating_sub(self.unread as u64)),
        };
        all.note_received(id, total.saturating_sub(start) as usize);
        let before = all.bytes_of(id);
        let is_pending = !all.grow(id, if is_receiving { expected } else { 0 });
        let bytes = all.bytes_of(id);
        if bytes - before > UNRESERVED_BYTES_MAX {
            // Growing step by step would copy the input. The last receive may overshoot.
            input.reserve(bytes - before + UNRESERVED_BYTES_MAX);
        }
        let awaits_client = is_receiving && !(is_pending || call.full || self.awaits_outcome());
        all.note_input(id, awaits_client.then_some(total), now);
        if is_pending {
            shared.note_memory_wait(*self.peer, now);
        }
        let bytes_in_flight = if self.bytes > LARGE_BYTES { self.bytes.min(bytes) } else { 0 };
        let large = LargeRequest { id, start, is_received: !is_receiving, bytes_in_flight };
        shared.reserved_in_flight += bytes_in_flight;
        match &mut self.large {
            Some(old) => {
                shared.reserved_in_flight -= old.bytes_in_flight;
                **old = large;
            }
            None => self.large = Some(Box::new(large)),
        }
        Grant { bytes, is_pending }
    }

    pub(super) fn end_reservation(&mut self, shared: &mut Shared) {
        if let Some(large) = self.large.take() {
            shared.reservations.close(large.id);
            shared.reserved_in_flight -= large.bytes_in_flight;
        }
    }

    /// Disconnects a client that does not use its reservation.
    pub(in crate::transport::client) fn evict_stalled(
        &mut self,
        shared: &mut Shared,
        sockets: &mut Sockets,
    ) {
        shared.metrics.clients_evicted.add(1);
        tracing::warn!(peer = %self.peer, "client evicted: its large request has stalled");
        self.end_reservation(shared);
        self.disconnect(sockets);
    }
}
