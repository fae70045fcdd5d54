//! The budgets and wait queues shared by the client connections of a shard.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use net::log_limiter::LogLimiter;
use raft_core::GroupId;

use super::activity::Activity;
use super::reservations::Reservations;
use super::throttle::{AHEAD_BYTES_MAX, RateLimiter};
use crate::api::limits::{Limits, soft_output_limit};
use crate::api::protocol::Ticket;
use crate::api::request::Op;
use crate::api::waker::WakeQueue;
use crate::telemetry::metrics::ShardMetrics;

/// A connection with at most this much input can always have one request in flight.
const SMALL_INPUT_BYTES: usize = 4 << 10;

/// State shared by all connections. The queues hold connection keys.
pub(super) struct Shared {
    pub(super) shard: usize,
    pub(super) limits: Limits,
    pub(super) metrics: Arc<ShardMetrics>,
    /// Requests in flight over all open connections.
    pub(super) outstanding: usize,
    /// Connections that wait for a write which another one submits.
    pub(super) delegated: usize,
    /// Bytes of the requests in flight.
    pub(super) bytes: usize,
    /// The part of `bytes` that counts toward the reservations instead of `Limits::client_bytes`.
    pub(super) reserved_in_flight: usize,
    pub(super) reservations: Reservations,
    /// Unconsumed input bytes.
    pub(super) unread: usize,
    /// Unsent reply bytes.
    pub(super) output_bytes: usize,
    /// The part of `output_bytes` that waits for peer connections.
    forwarded_output_bytes: usize,
    /// The [`soft_output_limit`], which every callback needs.
    pub(super) soft_output_bytes: usize,
    /// When a protocol last refused a request because of that limit.
    pub(super) output_refused_at: Option<Instant>,
    /// The time of the last send to a client with buffered replies.
    pub(super) sent_at: Instant,
    /// Recent client activity.
    pub(super) activity: Activity,
    pub(super) throttle: RateLimiter,
    log_limiter: LogLimiter<IpAddr>,
    /// Connections waiting for shard capacity, oldest first.
    pub(super) waiting: VecDeque<u64>,
    /// The connection being fed was taken from `waiting`.
    pub(super) serving: bool,
    /// The node is shutting down, and discards new input.
    pub(super) is_stopping: bool,
    /// Held connections that may continue.
    pub(super) resume: VecDeque<u64>,
    /// Paused connections, by deadline.
    pub(super) paused: BTreeSet<(Instant, u64)>,
    /// The timers that protocols have set, by deadline.
    pub(super) timers: BTreeSet<(Instant, u64)>,
    pub(super) wake_queue: Arc<dyn WakeQueue>,
    /// The requests submitted by the current callback.
    pub(super) submitted: Vec<(GroupId, Op, Ticket)>,
}

impl Shared {
    pub(super) fn new(
        shard: usize,
        limits: Limits,
        metrics: Arc<ShardMetrics>,
        wake_queue: Arc<dyn WakeQueue>,
    ) -> Self {
        Self {
            shard,
            reserved_in_flight: 0,
            reservations: Reservations::new(limits.client_input_bytes / 2),
            soft_output_bytes: soft_output_limit(limits.client_output_bytes),
            limits,
            metrics,
            outstanding: 0,
            delegated: 0,
            bytes: 0,
            unread: 0,
            output_bytes: 0,
            forwarded_output_bytes: 0,
            output_refused_at: None,
            sent_at: Instant::now(),
            activity: Activity::new(Instant::now()),
            throttle: RateLimiter::new(Instant::now()),
            log_limiter: LogLimiter::new(),
            waiting: VecDeque::new(),
            serving: false,
            is_stopping: false,
            resume: VecDeque::new(),
            paused: BTreeSet::new(),
            timers: BTreeSet::new(),
            wake_queue,
            submitted: Vec::new(),
        }
    }

    pub(super) fn client_output_bytes(&self) -> usize {
        self.output_bytes - self.forwarded_output_bytes
    }

    pub(super) fn note_forwarded_output(&mut self, bytes: usize) {
        self.output_bytes = self.client_output_bytes() + bytes;
        self.forwarded_output_bytes = bytes;
    }

    fn unreserved_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.reserved_in_flight)
    }

    /// Whether the shard has capacity for more client requests.
    pub(super) fn has_room(&self) -> bool {
        self.outstanding < self.limits.client_requests
            && self.unreserved_bytes() < self.limits.client_bytes
    }

    /// Returns the requests and bytes that a connection may submit. It gets no capacity while
    /// others are waiting, except for one request if it has none in flight, so that deep pipelines
    /// do not delay a client that sends one request at a time. A small one gets through even if
    /// large requests have used up the budget, because those may wait for seconds.
    pub(super) fn room(&self, in_flight: usize, input_bytes: usize) -> (usize, usize) {
        let limits = &self.limits;
        let behind = !self.serving && !self.waiting.is_empty();
        let (requests, bytes) = if behind {
            (0, 0)
        } else {
            let requests = limits.client_requests.saturating_sub(self.outstanding);
            (requests, limits.client_bytes.saturating_sub(self.unreserved_bytes()))
        };
        let fits =
            input_bytes <= SMALL_INPUT_BYTES || self.unreserved_bytes() < 2 * limits.client_bytes;
        let least = usize::from(in_flight == 0 && fits);
        (requests.max(least), bytes.max(least))
    }

    /// Whether to read ahead on a connection with `unread` unconsumed bytes.
    pub(super) fn may_read_ahead(&self, unread: usize) -> bool {
        unread < AHEAD_BYTES_MAX && self.unread < self.limits.client_input_bytes / 4
    }

    /// Counts and logs the throttling of a client.
    pub(super) fn note_throttled(&mut self, peer: SocketAddr, now: Instant) {
        const MESSAGE: &str = "throttling a client with a large command backlog to protect \
                               other clients; see limits.throttle_bytes_per_second";
        self.metrics.throttle_pauses.add(1);
        if self.log_limiter.allow(peer.ip(), MESSAGE, now) {
            tracing::warn!(%peer, "{MESSAGE}");
        }
    }

    /// Logs that a large request waits for its reservation.
    pub(super) fn note_memory_wait(&mut self, peer: SocketAddr, now: Instant) {
        const MESSAGE: &str = "a large request waits for the memory of earlier ones; see \
                               limits.core_client_input_bytes_max";
        if self.log_limiter.allow(peer.ip(), MESSAGE, now) {
            tracing::info!(%peer, "{MESSAGE}");
        }
    }

    /// Takes a connection whose pause has ended.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<u64> {
        self.paused.first().filter(|(until, _)| *until <= now)?;
        self.paused.pop_first().map(|(_, key)| key)
    }
}
