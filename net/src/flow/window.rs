//! A limit on the bytes in flight that follows the round-trip time.
//!
//! The lowest round-trip time is that of the path, and any more is time in a queue. Once per
//! *round*, which is one round trip, the limit grows or shrinks toward a target for that time.

use std::collections::VecDeque;
use std::time::Duration;

const BYTES_MIN: u64 = 32 << 10;
/// The largest limit, which allows 240 MiB/s at a round-trip time of 50 ms.
pub(super) const BYTES_MAX: u64 = 12 << 20;
/// Added with each growth, so that the windows on one link approach equal shares.
const GROWTH_BYTES: u64 = 8 << 10;
/// A shorter period of high delay is a busy CPU rather than a queue.
const CONGESTION_TIME: Duration = Duration::from_millis(50);
/// This much time in queues endangers leaders, so the limit shrinks at once.
const SEVERE_DELAY: Duration = Duration::from_millis(100);
/// An unused window starts again after this time, because others may share its link by then.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// A delay that lasts this long at the lowest limit has another cause, such as a new route.
const REBASE_TIME: Duration = Duration::from_secs(1);
/// The most delay that is excused in that way. Windows that took each other's queues for the path
/// would otherwise raise the delay without end.
const REBASE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Round {
    /// The acknowledgement of this offset ends it.
    end: u64,
    lowest_rtt: Duration,
    peak_in_flight: u64,
}

impl Round {
    const fn until(end: u64) -> Self {
        Self { end, lowest_rtt: Duration::MAX, peak_in_flight: 0 }
    }
}

/// Offsets count the bytes that were ever sent.
#[derive(Debug)]
pub(super) struct Window {
    /// The accepted time in queues, besides a quarter of the path's round-trip time.
    target: Duration,
    /// The limit of a new or idle window.
    initial: u64,
    limit: u64,
    sent: u64,
    acknowledged: u64,
    /// The offsets whose acknowledgement is timed, each with its send time.
    probes: VecDeque<(u64, Duration)>,
    acknowledged_at: Duration,
    round: Round,
    lowest_rtt: Duration,
    /// The round-trip time that counts as free of queues.
    base_rtt: Duration,
    /// Since when every round has exceeded the target.
    congested_since: Option<Duration>,
}

impl Window {
    pub(super) const fn new(target: Duration, initial: u64) -> Self {
        Self {
            target,
            initial,
            limit: initial,
            sent: 0,
            acknowledged: 0,
            probes: VecDeque::new(),
            acknowledged_at: Duration::ZERO,
            round: Round::until(0),
            lowest_rtt: Duration::MAX,
            base_rtt: Duration::MAX,
            congested_since: None,
        }
    }

    pub(super) const fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) const fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) const fn in_flight(&self) -> u64 {
        self.sent - self.acknowledged
    }

    pub(super) const fn room(&self) -> u64 {
        self.limit.saturating_sub(self.in_flight())
    }

    /// Returns the bytes that were sent since the last probe.
    pub(super) fn unprobed(&self) -> u64 {
        self.sent - self.probes.back().map_or(self.acknowledged, |(offset, _)| *offset)
    }

    pub(super) const fn add_sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// Starts timing the acknowledgement of all bytes so far, and returns their offset.
    pub(super) fn probe(&mut self, now: Duration) -> u64 {
        self.probes.push_back((self.sent, now));
        self.sent
    }

    /// Call it before sending more than a few bytes.
    pub(super) fn restart_if_idle(&mut self, now: Duration) {
        if self.probes.is_empty() && now >= self.acknowledged_at + IDLE_TIME {
            (self.limit, self.congested_since) = (self.initial, None);
        }
    }

    /// Stops waiting for the bytes in flight.
    pub(super) fn forget_in_flight(&mut self) {
        self.probes.clear();
        self.acknowledged = self.sent;
    }

    /// Takes the acknowledgement of the probes up to `offset`.
    pub(super) fn acknowledge(&mut self, offset: u64, now: Duration) {
        let count = self.probes.partition_point(|(probed, _)| *probed <= offset);
        let Some((offset, sent_at)) = self.probes.drain(..count).next_back() else { return };
        let rtt = now.saturating_sub(sent_at);
        self.lowest_rtt = self.lowest_rtt.min(rtt);
        self.base_rtt = self.base_rtt.min(rtt);
        self.round.lowest_rtt = self.round.lowest_rtt.min(rtt);
        self.round.peak_in_flight = self.round.peak_in_flight.max(self.in_flight());
        let bytes = offset - self.acknowledged;
        (self.acknowledged, self.acknowledged_at) = (offset, now);
        if rtt > self.base_rtt + self.base_rtt / 4 + SEVERE_DELAY {
            self.limit = self.limit.saturating_sub(bytes - bytes / 4).max(BYTES_MIN);
            self.round.lowest_rtt = rtt;
        }
        if offset >= self.round.end {
            let round = std::mem::replace(&mut self.round, Round::until(self.sent + 1));
            self.limit = self.next_limit(&round, now).clamp(BYTES_MIN, BYTES_MAX);
        }
    }

    fn next_limit(&mut self, round: &Round, now: Duration) -> u64 {
        let accepted = self.base_rtt + self.base_rtt / 4 + self.target;
        let ideal = self.limit as f64 * accepted.div_duration_f64(round.lowest_rtt);
        // A change shows only in the round after the next, so a full step would oscillate.
        let half_step = (self.limit / 2).saturating_add(ideal as u64 / 2).min(2 * self.limit);
        let is_used = round.peak_in_flight > self.limit / 2;
        if round.lowest_rtt <= accepted {
            self.congested_since = None;
            return match is_used || self.limit < self.initial {
                true => half_step + GROWTH_BYTES,
                false => (self.limit - self.limit / 8).max(self.initial),
            };
        }
        let began = now.saturating_sub(round.lowest_rtt - accepted);
        let congested_for = now.saturating_sub(*self.congested_since.get_or_insert(began));
        if self.limit == BYTES_MIN && congested_for >= REBASE_TIME {
            self.base_rtt = round.lowest_rtt.min(self.lowest_rtt + REBASE_MAX);
        }
        if is_used && congested_for >= CONGESTION_TIME { half_step } else { self.limit }
    }
}
