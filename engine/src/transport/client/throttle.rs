//! Throttles clients with a large command backlog while interactive clients are active.
//!
//! Even with few requests in flight, such clients keep the CPU, network and disk busy, and other
//! requests queue at each. A backlog is only visible by reading ahead, which is done for clients
//! that send continuously.

use std::time::{Duration, Instant};

use crate::api::request::Op;
use crate::api::view::NodeView;

/// The weight of a write in addition to its bytes: every replica logs and applies it.
const WRITE_WEIGHT: u64 = 384;
/// The weight of any other request in addition to its bytes.
pub(super) const READ_WEIGHT: u64 = 64;
/// Reply bytes per unit of weight. Replies are neither replicated nor persisted.
const REPLY_BYTES_PER_WEIGHT: u64 = 8;
/// The maximum weight of a burst from an interactive client.
const INTERACTIVE_WEIGHT_MAX: u64 = 64 << 10;
/// The backlog, in bytes, at which throttling starts. It stops at half this size.
pub(super) const AHEAD_BYTES_MAX: usize = 1 << 20;
/// The backlog above which throttling starts when the read-ahead budget is exhausted.
pub(super) const AHEAD_BYTES_MIN: usize = 128 << 10;
/// The maximum credit that a connection earns while it has no backlog. It lets a connection that
/// carries a whole application's load catch up at full speed after a stall.
const CREDIT_MAX: u64 = 1 << 30;
/// How long unused rate accumulates, as a burst allowance for new connections without credit.
const BURST_MAX: Duration = Duration::from_secs(4);
/// The longest pause, short enough not to trigger an idle timeout.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long throttling lasts after an interactive request, in microseconds. A client that polls
/// once per second barely slows a bulk client.
const EXPECTED_MICROS: u64 = 20_000;

/// Returns the weight of a request, without its bytes.
pub(super) fn weight_of(op: &Op) -> u64 {
    if matches!(op, Op::Write(_)) { WRITE_WEIGHT } else { READ_WEIGHT }
}

/// Returns the weight of input and reply bytes.
pub(super) fn weight_of_bytes(bytes_in: usize, bytes_out: usize) -> u64 {
    bytes_in as u64 + bytes_out as u64 / REPLY_BYTES_PER_WEIGHT
}

/// Whether any shard had a recent interactive request. Requests cross shards, so all count.
pub(super) fn has_interactive_clients(view: &NodeView, unix_micros: u64) -> bool {
    let mut asked = view.shards().iter().map(|shard| shard.last_interactive_micros.read());
    asked.any(|at| at.abs_diff(unix_micros) < EXPECTED_MICROS)
}

/// The input of a connection that the protocol has not consumed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    /// Bytes already received.
    pub(super) bytes: usize,
    /// The socket has more data.
    pub(super) has_more: bool,
    /// The read-ahead limit is reached, and the input waits for capacity rather than for the rest
    /// of a command.
    pub(super) is_long: bool,
}

/// The current traffic class of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    /// A small burst with no backlog.
    Interactive,
    /// Neither interactive nor bulk.
    Moderate,
    /// A sustained backlog. `owed` is the weight to charge to the rate limiter.
    Bulk { owed: u64 },
}

/// Classifies the traffic of one connection.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The weight since the backlog was last empty.
    weight: u64,
    credit: u64,
    throttled: bool,
}

impl Demand {
    /// Whether the client has sent more without a break than an interactive one does.
    pub(super) fn is_sustained(&self) -> bool {
        self.weight > INTERACTIVE_WEIGHT_MAX
    }

    /// Records work of this weight and the remaining backlog, and returns the traffic class.
    pub(super) fn add(&mut self, weight: u64, backlog: Backlog) -> Traffic {
        self.weight += weight;
        let is_little = !self.is_sustained();
        self.throttled |= backlog.is_long;
        self.throttled &= backlog.has_more || backlog.bytes > AHEAD_BYTES_MAX / 2;
        if !self.throttled && !backlog.has_more {
            self.credit = (self.credit + weight).min(CREDIT_MAX);
        }
        let is_done = backlog.bytes == 0 && !backlog.has_more;
        if is_done {
            self.weight = 0;
        }
        match (is_little, is_done) {
            (true, true) => Traffic::Interactive,
            (true, false) | (false, true) => Traffic::Moderate,
            (false, false) => {
                let throttled = if self.throttled { weight } else { 0 };
                let covered = throttled.min(self.credit);
                self.credit -= covered;
                Traffic::Bulk { owed: throttled - covered }
            }
        }
    }
}

/// The rate limit shared by the throttled clients of a shard.
#[derive(Debug)]
pub(super) struct RateLimiter {
    /// The time up to which the rate is consumed.
    used_until: Instant,
}

impl RateLimiter {
    pub(super) fn new(now: Instant) -> Self {
        Self { used_until: now }
    }

    /// Charges `weight` against `rate` per second. Returns the end of the required pause, if any.
    pub(super) fn charge(&mut self, weight: u64, rate: u64, now: Instant) -> Option<Instant> {
        let price = Duration::from_nanos(weight.saturating_mul(1_000_000_000).checked_div(rate)?);
        let forfeit = now.saturating_duration_since(self.used_until).saturating_sub(BURST_MAX);
        self.used_until = (self.used_until + forfeit + price).min(now + PAUSE_MAX);
        Some(self.used_until).filter(|until| weight > 0 && *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const NONE: Backlog = Backlog { bytes: 0, has_more: false, is_long: false };
    const SOME: Backlog = Backlog { bytes: 400_000, ..NONE };
    const ENDLESS: Backlog = Backlog { bytes: AHEAD_BYTES_MAX, has_more: true, is_long: true };

    #[test]
    fn who_is_never_done_but_not_far_ahead_owes_nothing() {
        let mut demand = Demand::default();
        assert!((0..100).all(|_| demand.add(MIB, SOME) == Traffic::Bulk { owed: 0 }));
        assert_eq!(demand.add(1, NONE), Traffic::Moderate);
        assert_eq!(demand.add(1, NONE), Traffic::Interactive);
    }

    #[test]
    fn a_flood_lasts_until_its_end_is_seen() {
        let mut demand = Demand::default();
        assert_eq!(demand.add(MIB, ENDLESS), Traffic::Bulk { owed: MIB });
        assert_eq!(demand.add(7, Backlog { has_more: true, ..SOME }), Traffic::Bulk { owed: 7 });
        assert_eq!(demand.add(7, SOME), Traffic::Bulk { owed: 0 });
    }

    #[test]
    fn who_has_kept_up_may_catch_up_as_much() {
        let mut demand = Demand::default();
        assert!((0..1024).all(|_| demand.add(1024, NONE) == Traffic::Interactive));
        assert_eq!(demand.add(MIB + 5, ENDLESS), Traffic::Bulk { owed: 5 });
    }

    #[test]
    fn floods_wait_once_what_was_saved_is_spent() {
        let start = Instant::now();
        let (mut throttle, now) = (RateLimiter::new(start), start + 100 * BURST_MAX);
        assert_eq!(throttle.charge(BURST_MAX.as_secs() * MIB, MIB, now), None);
        assert_eq!(throttle.charge(MIB / 4, MIB, now), Some(now + Duration::from_millis(250)));
        assert_eq!(throttle.charge(0, MIB, now), None, "who owes nothing does not wait for them");
        assert_eq!(throttle.charge(100 * MIB, MIB, now), Some(now + PAUSE_MAX));
    }
}
