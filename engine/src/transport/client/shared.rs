//! What the client connections of a shard have in common: its budgets, and the queues they wait in.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use raft_core::GroupId;

use super::activity::Activity;
use super::throttle::{AHEAD_BYTES_MAX, RateLimiter};
use crate::api::limits::Limits;
use crate::api::protocol::Ticket;
use crate::api::request::Op;
use crate::telemetry::log_limiter::LogLimiter;
use crate::telemetry::metrics::ShardMetrics;

/// What all connections use together. In the queues they stand by their keys.
pub(super) struct Shared {
    pub(super) shard: usize,
    pub(super) limits: Limits,
    pub(super) metrics: Arc<ShardMetrics>,
    /// Requests under way of all connections that are still there.
    pub(super) outstanding: usize,
    /// Bytes of these requests.
    pub(super) bytes: usize,
    /// Bytes of input that connections left unread.
    pub(super) unread: usize,
    /// Bytes of output that connections have not taken.
    pub(super) output_bytes: usize,
    /// When a client last took output that was in the way of more.
    pub(super) sent_at: Instant,
    /// Who has asked for something of late.
    pub(super) activity: Activity,
    pub(super) throttle: RateLimiter,
    log_limiter: LogLimiter<IpAddr>,
    /// Who waits for room on the shard, the longest waiting first.
    pub(super) waiting: VecDeque<u64>,
    /// The connection being fed is one of them.
    pub(super) serving: bool,
    /// Who was held and may go on.
    pub(super) resume: VecDeque<u64>,
    /// Who is not listened to, and until when.
    pub(super) paused: BTreeSet<(Instant, u64)>,
    /// What the protocol that is being called has submitted.
    pub(super) submitted: Vec<(GroupId, Op, Ticket)>,
}

impl Shared {
    pub(super) fn new(shard: usize, limits: Limits, metrics: Arc<ShardMetrics>) -> Self {
        Self {
            shard,
            limits,
            metrics,
            outstanding: 0,
            bytes: 0,
            unread: 0,
            output_bytes: 0,
            sent_at: Instant::now(),
            activity: Activity::new(Instant::now()),
            throttle: RateLimiter::new(Instant::now()),
            log_limiter: LogLimiter::new(),
            waiting: VecDeque::new(),
            serving: false,
            resume: VecDeque::new(),
            paused: BTreeSet::new(),
            submitted: Vec::new(),
        }
    }

    /// Whether the shard takes more from clients.
    pub(super) fn has_room(&self) -> bool {
        self.outstanding < self.limits.door_requests && self.bytes < self.limits.door_bytes
    }

    /// How many more requests and bytes the shard takes from a connection that has so many under
    /// way. Behind those who wait it gets none, but one if it has none: who asks one thing at a
    /// time is not held up by those who ask for thousands.
    pub(super) fn room(&self, in_flight: usize) -> (usize, usize) {
        let limits = &self.limits;
        let behind = !self.serving && !self.waiting.is_empty();
        let (requests, bytes) = if behind {
            (0, 0)
        } else {
            let requests = limits.door_requests.saturating_sub(self.outstanding);
            (requests, limits.door_bytes.saturating_sub(self.bytes))
        };
        let least = usize::from(in_flight == 0 && self.bytes < 2 * limits.door_bytes);
        (requests.max(least), bytes.max(least))
    }

    /// Whether a connection with so many unread bytes may get more before it needs them.
    pub(super) fn may_read_ahead(&self, unread: usize) -> bool {
        unread < AHEAD_BYTES_MAX && self.unread < self.limits.door_input_bytes / 4
    }

    /// A client that floods was put off.
    pub(super) fn note_throttled(&mut self, peer: SocketAddr, now: Instant) {
        const MESSAGE: &str = "a client is far ahead of its answers and is slowed down for the sake \
                            of others; limits.flood_bytes_per_second says how much";
        self.metrics.flood_pauses.add(1);
        if self.log_limiter.allow(peer.ip(), MESSAGE, now) {
            tracing::warn!(%peer, "{MESSAGE}");
        }
    }

    /// A connection that was put off and whose time has come.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<u64> {
        self.paused.first().filter(|(until, _)| *until <= now)?;
        self.paused.pop_first().map(|(_, key)| key)
    }
}
